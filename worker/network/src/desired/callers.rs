//! Who may open connections to a task over its overlays. Converts the names and labels in the service's spec to addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use proto::model::{NetworkId, ServiceId, ServiceOutline};

use super::{LocalSandbox, Swarm};
use crate::assigned::Assigned;

/// Known endpoints on a task's overlays, and whether each may open connections to it. Others are not known yet.
pub type KnownCallers = BTreeMap<IpAddr, bool>;

/// Who may open connections to a workload over its overlays.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Callers {
    /// Not known (yet): the current rules stay.
    #[default]
    Unsaid,
    /// Everybody.
    All,
    /// Only those that the service allows.
    Known(Arc<KnownCallers>),
}

/// Whether the tasks of `other` may open connections to those of `service`.
pub fn admits(service: &ServiceOutline, other: &ServiceId, assigned: &Assigned) -> bool {
    let Some(callers) = &service.endpoint.callers else { return true };
    // Uses the managers' data about the other service, since nodes could claim any name for theirs.
    let known = assigned.services.get(other);
    *other == service.id || known.is_some_and(|s| callers.iter().any(|caller| caller.is(&s.name, &s.labels)))
}

/// Computes the callers, once for all tasks of a service.
pub(super) struct CallerLists<'a> {
    swarm: Option<Swarm<'a>>,
    known: BTreeMap<(ServiceId, Vec<NetworkId>), Arc<KnownCallers>>,
}

impl<'a> CallerLists<'a> {
    pub(super) fn new(swarm: Option<Swarm<'a>>) -> Self {
        Self { swarm, known: BTreeMap::new() }
    }

    pub(super) fn of(&mut self, sandbox: &LocalSandbox) -> Callers {
        let Some((swarm, task)) = self.swarm.zip(sandbox.workload.task()) else { return Callers::Unsaid };
        // The service may be removed before its tasks.
        let Some(service) = swarm.assigned.services.get(&task.service_id) else { return Callers::Unsaid };
        if service.endpoint.callers.is_none() {
            return Callers::All;
        }
        let lets_in = |other: &ServiceId| admits(service, other, swarm.assigned);
        let networks: Vec<NetworkId> = sandbox.networks.iter().map(|network| network.id.clone()).collect();
        let known = self.known.entry((service.id.clone(), networks.clone()));
        Callers::Known(Arc::clone(
            known.or_insert_with(|| Arc::new(known_callers(swarm, &networks, lets_in))),
        ))
    }
}

fn known_callers(
    swarm: Swarm<'_>,
    networks: &[NetworkId],
    lets_in: impl Fn(&ServiceId) -> bool,
) -> KnownCallers {
    let (mut known, mut doubtful) = (KnownCallers::new(), BTreeSet::new());
    let mut services: BTreeMap<&ServiceId, bool> = BTreeMap::new();
    for record in networks.iter().flat_map(|network| swarm.view.endpoints_of(network)) {
        let is_in = *services.entry(&record.service).or_insert_with(|| lets_in(&record.service));
        for addr in &record.addrs {
            if known.insert(*addr, is_in).is_some_and(|other| other != is_in) {
                doubtful.insert(*addr);
            }
        }
    }
    // The address has a new owner, which not every record shows yet.
    known.retain(|addr, _| !doubtful.contains(addr));
    // A task that the load balancer leads to itself sees the gateway's address.
    let overlays = networks.iter().filter_map(|id| swarm.assigned.networks.get(id)?.allocation.as_ref());
    known.extend(overlays.flat_map(|allocation| &allocation.subnets).map(|subnet| (subnet.gateway, true)));
    known
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use gossip::EndpointState;
    use proto::model::WorkloadId;

    use super::*;
    use crate::fixture::{World, id};

    fn world() -> (World, WorkloadId) {
        let mut w = World::new();
        for (n, name) in (2..).zip(["db", "api", "other"]) {
            w.service(name, &[&format!("10.0.1.{n}")], 0, &[]);
        }
        let db = w.task("db", 1, "a", 30, EndpointState::Ready);
        w.task("db", 2, "b", 31, EndpointState::Ready);
        w.task("api", 1, "b", 40, EndpointState::Starting);
        w.task("other", 1, "c", 50, EndpointState::Ready);
        (w, WorkloadId::from(&db))
    }

    /// The callers that the first task accepts or refuses, by the last byte of their IPv4 addresses.
    fn let_in(w: &World, task: &WorkloadId) -> Vec<(u8, bool)> {
        let Callers::Known(known) = CallerLists::new(Some(w.swarm())).of(&w.local.sandboxes[task]) else {
            panic!("everybody, or nobody has said")
        };
        let v4 = known.iter().filter_map(|(addr, is_in)| match addr {
            IpAddr::V4(addr) => Some((addr.octets()[3], *is_in)),
            IpAddr::V6(_) => None,
        });
        assert_eq!(known.len(), 2 * v4.clone().count(), "both families alike");
        let (gateway, tasks): (Vec<_>, _) = v4.partition(|(host, _)| *host == 1);
        assert_eq!(gateway, [(1, true)]);
        tasks
    }

    #[test]
    fn names_and_labels_become_addresses() {
        let (mut w, task) = world();
        let of = |w: &World| CallerLists::new(Some(w.swarm())).of(&w.local.sandboxes[&task]);
        assert_eq!(of(&w), Callers::All);
        let list = |w: &mut World, callers: &[&str]| {
            let callers = callers.iter().map(|caller| caller.parse().unwrap()).collect();
            w.service_mut("db").endpoint.callers = Some(callers);
        };
        list(&mut w, &[]);
        assert_eq!(let_in(&w, &task), [(30, true), (31, true), (40, false), (50, false)]);
        list(&mut w, &["api"]);
        assert_eq!(let_in(&w, &task), [(30, true), (31, true), (40, true), (50, false)]);
        list(&mut w, &["label=tier=front"]);
        w.service_mut("other").labels.insert("tier".into(), "front".into());
        assert_eq!(let_in(&w, &task), [(30, true), (31, true), (40, false), (50, true)]);
        Arc::make_mut(&mut w.assigned.services).remove(&id::<ServiceId>("db"));
        assert_eq!(of(&w), Callers::Unsaid);
    }

    #[test]
    fn an_address_between_two_owners_waits() {
        let (mut w, task) = world();
        w.service_mut("db").endpoint.callers = Some(vec!["api".parse().unwrap()]);
        w.task("other", 2, "b", 40, EndpointState::Ready);
        assert_eq!(let_in(&w, &task), [(30, true), (31, true), (50, false)]);
    }
}
