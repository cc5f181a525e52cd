//! Who may open connections to a task over its overlays. Converts the names and labels in the service's spec to addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use persistent::OrdMap;
use proto::model::{NetworkId, ServiceId, ServiceOutline};

use super::{LocalSandbox, NodeDesired, Swarm, sources::Sources};
use crate::assigned::Assigned;

/// Known endpoints on a task's overlays, and whether each may open connections to it. Others are not known yet.
pub type KnownCallers = OrdMap<IpAddr, bool>;

/// Who may open connections to a workload over its overlays.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Callers {
    /// Not known (yet): the current rules stay.
    #[default]
    Unsaid,
    /// Everybody.
    All,
    /// Only those that the service allows.
    Known(KnownCallers),
}

/// Whether the tasks of `other` may open connections to those of `service`.
pub fn admits(service: &ServiceOutline, other: &ServiceId, assigned: &Assigned) -> bool {
    let Some(callers) = &service.endpoint.callers else { return true };
    // Uses the managers' data about the other service, since nodes could claim any name for theirs.
    let known = assigned.services.get(other);
    *other == service.id || known.is_some_and(|s| callers.iter().any(|caller| caller.is(&s.name, &s.labels)))
}

/// The callers of each service on some networks.
pub(super) type Lists = BTreeMap<(ServiceId, Vec<NetworkId>), KnownCallers>;

/// Computes the callers, once for all tasks of a service.
pub(super) struct CallerLists<'a> {
    earlier: Option<&'a NodeDesired>,
    swarm: Option<Swarm<'a>>,
    sources: &'a Sources,
    known: Lists,
}

impl<'a> CallerLists<'a> {
    pub(super) fn new(
        earlier: Option<&'a NodeDesired>,
        swarm: Option<Swarm<'a>>,
        sources: &'a Sources,
    ) -> Self {
        let earlier = earlier.filter(|earlier| Arc::ptr_eq(&earlier.sources.services, &sources.services));
        Self { earlier, swarm, sources, known: Lists::new() }
    }

    pub(super) fn into_lists(self) -> Lists {
        self.known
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
        let sources = self.sources;
        let earlier =
            self.earlier.filter(|earlier| networks.iter().all(|id| earlier.sources.has_same(sources, id)));
        let known = self.known.entry((service.id.clone(), networks)).or_insert_with_key(|key| {
            let earlier = earlier.and_then(|earlier| Some((earlier.callers.get(key)?, &earlier.sources)));
            following(earlier, &key.1, sources, lets_in)
        });
        Callers::Known(known.clone())
    }
}

fn following(
    earlier: Option<(&KnownCallers, &Sources)>,
    networks: &[NetworkId],
    sources: &Sources,
    lets_in: impl Fn(&ServiceId) -> bool,
) -> KnownCallers {
    let (known, before) = earlier.unzip();
    let mut known = known.cloned().unwrap_or_default();
    let touched: BTreeSet<IpAddr> =
        networks.iter().flat_map(|id| sources.touched_addrs(before, id)).collect();
    for addr in &touched {
        let records = networks.iter().flat_map(|id| sources.view.endpoints.on(id).at(*addr));
        let mut verdicts = records.map(|record| lets_in(&record.service));
        // If they differ, the address has a new owner, which not every record shows yet.
        let verdict = verdicts.next().filter(|first| verdicts.all(|other| other == *first));
        persistent::assign(&mut known, addr, verdict);
    }
    // A task that the load balancer leads to itself sees the gateway's address.
    let overlays = networks.iter().filter_map(|id| sources.networks.get(id)?.allocation.as_ref());
    for subnet in overlays.flat_map(|allocation| &allocation.subnets) {
        persistent::assign(&mut known, &subnet.gateway, Some(true));
    }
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

    fn callers(w: &World, task: &WorkloadId) -> Callers {
        CallerLists::new(None, Some(w.swarm()), &Sources::of(Some(w.swarm()), &w.local))
            .of(&w.local.sandboxes[task])
    }

    /// The callers that the first task accepts or refuses, by the last byte of their IPv4 addresses.
    fn let_in(w: &World, task: &WorkloadId) -> Vec<(u8, bool)> {
        let Callers::Known(known) = callers(w, task) else { panic!("everybody, or nobody has said") };
        let v4 = known.iter().filter_map(|(addr, is_in)| match addr {
            IpAddr::V4(addr) => Some((addr.octets()[3], *is_in)),
            IpAddr::V6(_) => None,
        });
        let (gateway, tasks): (Vec<_>, _) = v4.partition(|(host, _)| *host == 1);
        assert_eq!(known.len(), 2 * (gateway.len() + tasks.len()), "both families alike");
        assert_eq!(gateway, [(1, true)]);
        tasks
    }

    #[test]
    fn names_and_labels_become_addresses() {
        let (mut w, task) = world();
        let of = |w: &World| callers(w, &task);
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
