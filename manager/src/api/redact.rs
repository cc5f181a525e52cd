//! Removes secrets from replies. Registry credentials are only sent to the nodes that pull the image, and the content of
//! secrets to the nodes whose tasks use them, but neither to clients.

use proto::{
    model::{FileSpec, Payload, Secret, Service, ServiceSpec, Task},
    pb,
};

/// A service without registry credentials.
pub(super) fn service(service: &Service) -> pb::Service {
    let mut shown = pb::Service::from(service);
    let specs = [shown.spec.as_mut(), shown.previous_spec.as_deref_mut()];
    for task in specs.into_iter().flatten().filter_map(|spec| spec.task.as_mut()) {
        strip(task);
    }
    shown
}

/// A task without registry credentials.
pub(super) fn task(task: &Task) -> pb::Task {
    let mut shown = pb::Task::from(task);
    if let Some(spec) = &mut shown.spec {
        strip(spec);
    }
    shown
}

/// A secret without its content.
pub(super) fn secret(secret: &Secret) -> pb::Secret {
    Secret { id: secret.id.clone(), meta: secret.meta, spec: without_content(&secret.spec) }.into()
}

/// The spec of a secret or config without its content.
pub(super) fn without_content(spec: &FileSpec) -> FileSpec {
    FileSpec { data: Payload::default(), ..spec.clone() }
}

fn strip(task: &mut pb::TaskSpec) {
    if let Some(container) = &mut task.container {
        container.pull_auth = None;
    }
}

/// If a new spec has no registry credentials, keeps the current ones: the client that sends the spec has never seen them.
pub(super) fn with_known_auth(mut spec: ServiceSpec, known: &ServiceSpec) -> ServiceSpec {
    let auth = &mut spec.task.container.pull_auth;
    if auth.is_none() {
        auth.clone_from(&known.task.container.pull_auth);
    }
    spec
}
