//! Keeps the rules among the local facts up to date. What the swarm no longer says, or does not say yet, stays as it was last, so
//! a service that is being removed or a manager that is locked opens nothing.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use proto::{
    error::ApiError,
    model::{
        Owner, PortConfig, ServiceId, ServiceOutline, Workload,
        policy::{Clients, Policy},
    },
    rules,
};

use super::SandboxRequest;
use crate::{assigned::Assigned, desired::LocalFacts};

pub(super) struct Policies {
    /// With the swarm's default for published ports. Containers start before the swarm is known.
    default_file: PathBuf,
    /// Those of the services with tasks here, and what they were parsed from.
    parsed: BTreeMap<ServiceId, (Arc<ServiceOutline>, Arc<Policy>)>,
}

impl Policies {
    pub fn open(state_dir: &Path) -> Self {
        Self { default_file: state_dir.join("publish-from"), parsed: BTreeMap::new() }
    }

    /// If the file is damaged, ports are closed until the swarm is known.
    pub fn stored_default(&self) -> Option<Clients> {
        let loaded =
            durable::load_as(&self.default_file, |text| String::from_utf8_lossy(text).parse::<Clients>());
        loaded.unwrap_or_else(|_| Some(Clients::default()))
    }

    pub fn set_default(&self, local: &mut LocalFacts, clients: Option<&Clients>) {
        if local.default_clients.as_ref() == clients {
            return;
        }
        local.default_clients = clients.cloned();
        let stored = match clients {
            Some(clients) => {
                durable::save(&self.default_file, clients.to_string().as_bytes(), durable::PRIVATE)
            }
            None => durable::remove(&self.default_file),
        };
        if let Err(error) = stored {
            tracing::warn!(%error, "cannot store the swarm's default for published ports; the next start lacks it until the swarm is known");
        }
    }

    pub fn follow(&mut self, local: &mut LocalFacts, assigned: &Assigned) {
        let LocalFacts { sandboxes, policies, .. } = local;
        policies.retain(|id, _| sandboxes.contains_key(id));
        let mut parsed = BTreeMap::new();
        for (id, sandbox) in sandboxes {
            match &sandbox.workload.owner {
                Owner::Task(task) => {
                    let Some(service) = assigned.services.get(&task.service_id) else { continue };
                    let (_, policy) =
                        parsed.entry(service.id.clone()).or_insert_with(|| self.of_service(service));
                    policies.insert(id.clone(), Arc::clone(policy));
                    sandbox.host_ports.iter_mut().for_each(|port| follow_service(port, service));
                }
                Owner::User { .. } | Owner::Runtime { .. } => {
                    let policy =
                        policies.entry(id.clone()).or_insert_with(|| of_container(&sandbox.workload));
                    sandbox.host_ports.iter_mut().for_each(|port| port.from = policy.clients_of(port));
                }
            }
        }
        self.parsed = parsed;
    }

    fn of_service(&self, service: &Arc<ServiceOutline>) -> (Arc<ServiceOutline>, Arc<Policy>) {
        let known = self.parsed.get(&service.id).filter(|(source, _)| Arc::ptr_eq(source, service));
        known.cloned().unwrap_or_else(|| {
            let policy = Policy::of_service(&service.labels, &service.endpoint).unwrap_or_default();
            (Arc::clone(service), Arc::new(policy))
        })
    }
}

/// Refuses networks that would lead past a workload's rules. For a new task the managers have done so.
pub(super) fn check(
    SandboxRequest { workload, networks, .. }: &SandboxRequest,
    local: &LocalFacts,
) -> Result<(), ApiError> {
    let policy = match local.policies.get(&workload.id) {
        Some(policy) => Arc::clone(policy),
        None if workload.task().is_some() => return Ok(()),
        None => of_container(workload),
    };
    // Callers only count on overlays, and containers with such a label may have been on other networks before they did.
    let policy = Policy { callers: None, ..Policy::clone(&policy) };
    networks
        .iter()
        .try_for_each(|network| rules::policy::on_network(&workload.described(), &policy, &network.spec))
}

/// Only containers from before there were rules can have malformed ones.
fn of_container(workload: &Workload) -> Arc<Policy> {
    Arc::new(Policy::of_container(&workload.spec.labels).unwrap_or_default())
}

/// Gives a host-mode port the clients that its service has for it now.
fn follow_service(bound: &mut PortConfig, service: &ServiceOutline) {
    let same = service.endpoint.ports.iter().filter(|port| {
        (port.mode, port.protocol, port.target) == (bound.mode, bound.protocol, bound.target)
            && [0, bound.published].contains(&port.published)
    });
    if let Some(port) = same.max_by_key(|port| port.published) {
        bound.from.clone_from(&port.from);
    }
}
