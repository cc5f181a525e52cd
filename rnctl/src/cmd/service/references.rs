//! The secrets and configs in a spec.

use docker_api::{file::File, service::spec::ServiceSpec};

use crate::{api::Client, exit::Failure};

/// Adds the ids of secrets and configs to a spec. dockerd needs them; rnd's managers look them up by name.
///
/// # Errors
/// The daemon does not answer.
pub async fn with_ids(rn: &Client, mut spec: ServiceSpec) -> Result<ServiceSpec, Failure> {
    if !rn.is_rnd() {
        add_ids(rn, &mut spec).await?;
    }
    Ok(spec)
}

/// The same for any daemon.
///
/// # Errors
/// The daemon does not answer.
pub async fn add_ids(rn: &Client, spec: &mut ServiceSpec) -> Result<(), Failure> {
    let Some(container) = &mut spec.task_template.container_spec else { return Ok(()) };
    let secrets = container.secrets.iter_mut().map(|s| ("secrets", &s.name, &mut s.id));
    let configs = container.configs.iter_mut().map(|c| ("configs", &c.name, &mut c.id));
    for (kind, name, id) in secrets.chain(configs).filter(|(_, _, id)| id.is_empty()) {
        let file: File = rn.get(&[kind, name]).json().await?;
        *id = file.id;
    }
    Ok(())
}
