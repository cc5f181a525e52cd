//! `stack rm`.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use compose_file::translate::Namespace;
use docker_api::{file::File, network::NetworkInspect, service::Service};
use futures::future::join_all;
use proto::error::Reason;

use super::{members, wait};
use crate::{
    api::Client,
    exit::Failure,
    output::{self, error_line},
};

/// How long to retry removing what stopping tasks still use, and the pause in between. Tasks have 10 s to stop by default.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);

/// The error for an object that could not be removed.
pub(super) fn failed(kind: &str, name: &str, error: &Failure) -> Failure {
    Failure::local(format!("Failed to remove {kind} {name}: {error}"))
}

/// Removes stacks; after an error, continues with the next.
pub(super) async fn run(rn: &Client, stacks: &[Namespace], detach: bool) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for stack in stacks {
        if let Err(failure) = one(rn, stack, detach).await {
            failures.push(failure);
        }
    }
    match failures.len() {
        1 => Err(failures.remove(0)),
        _ => Failure::all(failures),
    }
}

async fn one(rn: &Client, stack: &Namespace, detach: bool) -> Result<(), Failure> {
    let members = members(stack)?;
    let services: Vec<Service> = rn.get(&["services"]).filters(&members).json().await?;
    let networks: Vec<NetworkInspect> = rn.get(&["networks"]).filters(&members).json().await?;
    let secrets: Vec<File> = rn.get(&["secrets"]).filters(&members).json().await?;
    let configs: Vec<File> = rn.get(&["configs"]).filters(&members).json().await?;
    if services.is_empty() && networks.is_empty() && secrets.is_empty() && configs.is_empty() {
        error_line(&format!("Nothing found in stack: {}", stack.name()));
        return Ok(());
    }
    let removed_services: BTreeSet<String> = services.iter().map(|s| s.id.clone()).collect();
    let named = |file: File| (file.id, file.spec.name);
    // Users before what they use.
    let all: [(&str, Vec<(String, String)>); 4] = [
        ("service", services.into_iter().map(|s| (s.id, s.spec.name)).collect()),
        ("secret", secrets.into_iter().map(named).collect()),
        ("config", configs.into_iter().map(named).collect()),
        ("network", networks.into_iter().map(|n| (n.id, n.name)).collect()),
    ];
    let mut is_whole = true;
    for (kind, mut objects) in all {
        // Networks are free when the tasks have ended, however long that takes.
        if kind == "network" && !detach && is_whole {
            wait::until_gone(rn, stack, &removed_services).await?;
        }
        objects.sort_by(|a, b| a.1.cmp(&b.1));
        let deadline = Instant::now() + IN_USE_TIMEOUT;
        // rnd itself waits for the tasks before it refuses to remove a network, so remove all networks at the same time.
        let at_once = if kind == "network" { objects.len().max(1) } else { 1 };
        for some in objects.chunks(at_once) {
            some.iter().for_each(|(_, name)| output::line(&format!("Removing {kind} {name}")));
            let removed = join_all(some.iter().map(|(id, _)| remove(rn, kind, id, deadline))).await;
            for ((_, name), result) in some.iter().zip(removed) {
                if let Err(failure) = result {
                    error_line(&failed(kind, name, &failure).to_string());
                    is_whole = false;
                }
            }
        }
    }
    if is_whole {
        return Ok(());
    }
    let name = stack.name();
    Err(Failure::local(format!("failed to remove some resources from stack: {name}")).with_help(format!(
        "to remove the rest when nothing uses it any more, repeat: rnctl stack rm {name}"
    )))
}

async fn remove(rn: &Client, kind: &str, id: &str, deadline: Instant) -> Result<(), Failure> {
    let kinds = format!("{kind}s");
    loop {
        match rn.delete(&[&kinds, id]).done().await {
            // Somebody else has removed it.
            Err(failure) if failure.is_not_found() => return Ok(()),
            // Its tasks are still stopping.
            Err(failure) if kind != "service" && Instant::now() < deadline && failure.is(Reason::InUse) => {
                tokio::time::sleep(PAUSE).await;
            }
            other => return other,
        }
    }
}
