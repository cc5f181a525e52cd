//! Who may open connections to a task over its overlays. Converts the names and labels in the service's spec to addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use persistent::OrdMap;
use proto::model::{
    Caller, NetworkId, ServiceId,
    policy::{PolicyMode, Ports},
};

use super::{LocalFacts, LocalSandbox, NodeDesired, Swarm, sources::Sources};
use crate::assigned::Assigned;

/// Where a caller may connect. Empty for one that is refused.
pub type Admission = BTreeSet<Ports>;
/// Known endpoints on a task's overlays. Others are not known yet.
pub type KnownCallers = OrdMap<IpAddr, Admission>;

/// What the text of a table depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CallerRules {
    /// Those of all rules.
    pub ports: BTreeSet<Ports>,
    pub mode: PolicyMode,
}

/// Who may open connections to a workload over its overlays.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Callers {
    /// Not known (yet): the current rules stay.
    #[default]
    Unsaid,
    /// Everybody.
    All,
    /// Only those that the service allows.
    Known(KnownCallers, CallerRules),
}

impl Callers {
    pub fn rules(&self) -> Option<&CallerRules> {
        match self {
            Self::Known(_, rules) => Some(rules),
            Self::Unsaid | Self::All => None,
        }
    }
}

/// Where the tasks of `other` may connect to those of `own`, which has these callers.
pub fn admission(callers: &[Caller], own: &ServiceId, other: &ServiceId, assigned: &Assigned) -> Admission {
    if other == own {
        return [Ports::All].into();
    }
    // Uses the managers' data about the other service, since nodes could claim any name for theirs.
    let known = assigned.services.get(other);
    known.map(|service| Caller::ports_among(callers, &service.name, &service.labels)).unwrap_or_default()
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

    pub(super) fn of(&mut self, sandbox: &LocalSandbox, local: &LocalFacts) -> Callers {
        let (Some(swarm), workload) = (self.swarm, &sandbox.workload) else { return Callers::Unsaid };
        let (own, callers, mode) = if let Some(task) = workload.task() {
            // The service may be removed before its tasks.
            let Some(service) = swarm.assigned.services.get(&task.service_id) else { return Callers::Unsaid };
            (&service.id, &service.endpoint.callers, PolicyMode::of(&service.labels))
        } else {
            let both = workload.owner.attachment().zip(local.policies.get(&workload.id));
            let Some((attachment, policy)) = both else { return Callers::Unsaid };
            (&attachment.service, &policy.callers, policy.mode)
        };
        let Some(callers) = callers else { return Callers::All };
        let lets_in = |other: &ServiceId| admission(callers, own, other, swarm.assigned);
        let networks: Vec<NetworkId> = sandbox.networks.iter().map(|network| network.id.clone()).collect();
        let sources = self.sources;
        let earlier =
            self.earlier.filter(|earlier| networks.iter().all(|id| earlier.sources.has_same(sources, id)));
        let known = self.known.entry((own.clone(), networks)).or_insert_with_key(|key| {
            let earlier = earlier.and_then(|earlier| Some((earlier.callers.get(key)?, &earlier.sources)));
            following(earlier, &key.1, sources, lets_in)
        });
        Callers::Known(
            known.clone(),
            CallerRules { ports: callers.iter().map(Caller::ports).collect(), mode },
        )
    }
}

fn following(
    earlier: Option<(&KnownCallers, &Sources)>,
    networks: &[NetworkId],
    sources: &Sources,
    lets_in: impl Fn(&ServiceId) -> Admission,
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
        persistent::assign(&mut known, &subnet.gateway, Some([Ports::All].into()));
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
            .of(&w.local.sandboxes[task], &w.local)
    }

    /// The callers that the first task accepts or refuses, by the last byte of their IPv4 addresses.
    fn let_in(w: &World, task: &WorkloadId) -> Vec<(u8, bool)> {
        let Callers::Known(known, _) = callers(w, task) else { panic!("everybody, or nobody has said") };
        let v4 = known.iter().filter_map(|(addr, ports)| match addr {
            IpAddr::V4(addr) => Some((addr.octets()[3], !ports.is_empty())),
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
