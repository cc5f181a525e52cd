//! Carries out an import. After an error the import can be repeated, since existing objects are skipped.

use docker_api::{
    file::{FileCreateResponse, FileSpec},
    network::{NetworkCreateRequest, NetworkCreateResponse},
    node::DockerNode,
    service::{ServiceCreateResponse, spec::ServiceSpec},
};

use super::plan::{Decision, Entry, Step};
use crate::{
    api::Client,
    cmd::service::{
        image::{self, AUTH},
        references,
    },
    exit::Failure,
    output::{self, error_line},
    view::service::image_of,
};

/// Creates all objects of a plan.
///
/// # Errors
/// The first error of the daemon; what was created before stays.
pub(super) async fn all(rn: &Client, entries: Vec<Entry>, with_registry_auth: bool) -> Result<(), Failure> {
    for Entry { object, decision } in entries {
        let Decision::Create(step, _) = decision else { continue };
        let made = match step {
            Step::Network(request) => network(rn, &request).await,
            Step::Secret(spec) => file(rn, "secrets", &spec).await,
            Step::Config(spec) => file(rn, "configs", &spec).await,
            Step::Labels(node) => labels(rn, &node).await,
            Step::Service(spec) => {
                let image = with_registry_auth.then(|| image_of(&spec.task_template));
                let auth = image.map(image::credentials).transpose()?.flatten();
                service(rn, spec, auth.as_deref()).await
            }
        };
        made.map_err(|failure| {
            Failure::local(format!("{object}: {failure}"))
                .with_help("fix the cause and import again; what was already imported is kept")
        })?;
        output::line(&format!("Imported {object}"));
    }
    Ok(())
}

pub async fn network(rn: &Client, request: &NetworkCreateRequest) -> Result<(), Failure> {
    let made: NetworkCreateResponse = rn.post(&["networks", "create"]).body(request).json().await?;
    if !made.warning.is_empty() {
        error_line(&made.warning);
    }
    Ok(())
}

async fn labels(rn: &Client, node: &DockerNode) -> Result<(), Failure> {
    let update = rn.post(&["nodes", &node.id, "update"]).query("version", node.meta.version.index);
    update.body(&node.spec).done().await
}

pub async fn file(rn: &Client, kinds: &str, spec: &FileSpec) -> Result<(), Failure> {
    rn.post(&[kinds, "create"]).body(spec).json::<FileCreateResponse>().await.map(drop)
}

pub async fn service(rn: &Client, spec: ServiceSpec, auth: Option<&str>) -> Result<(), Failure> {
    // Secrets and configs were created before, so they all have ids now.
    let spec = references::with_ids(rn, spec).await?;
    let mut request = rn.post(&["services", "create"]).body(&spec);
    if let Some(auth) = auth {
        request = request.header(AUTH, auth);
    }
    let made: ServiceCreateResponse = request.json().await?;
    made.warnings.iter().for_each(|text| error_line(text));
    Ok(())
}
