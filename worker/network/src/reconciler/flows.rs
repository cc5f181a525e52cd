//! Finds conntrack entries that have to be deleted, because they lead to the wrong place:
//!
//! * of a UDP sender without pauses, whose task is gone, or which began before the port was published;
//! * of unanswered connections to a task that has gone without a drain, or whose node has died;
//! * of a container's UDP sender that began while the firewall was flushed, and so is not masqueraded;
//! * of callers that a task no longer accepts;
//! * of clients that a published port no longer admits. Its rule stops their packets, but the entry would still translate them
//!   once the firewall is flushed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use gossip::{EndpointRecord, EndpointState, PeerView};
use ipnet::IpNet;
use kernel::{ConntrackFilter, Family, IpFamily, Ns, Observed, Step};
use proto::model::{
    NetworkId, Port, Protocol, WorkloadId,
    policy::{Clients, PolicyMode, PortRange, Ports},
};

use crate::{
    desired::{
        Admission, CallerRules, Callers, KnownCallers, MeshPorts, NodeDesired, RestrictedPort, Translation,
    },
    plan::{Plan, balancer},
};

const TCP: u8 = 6;
const UDP: u8 = 17;

type Addresses = BTreeSet<(NetworkId, IpAddr)>;

/// The entries to delete after a change from one desired state and gossip view to the next: one step per namespace.
pub(super) fn to_forget(
    (before, old): (&NodeDesired, &PeerView),
    (desired, now): (&NodeDesired, &PeerView),
) -> Vec<Step> {
    let mut filters: BTreeMap<Ns, Vec<ConntrackFilter>> = BTreeMap::new();
    for (record, protocol) in lost(old, now) {
        let tracked = desired.sandboxes.values().filter(|s| s.translation == Translation::Table);
        for sandbox in tracked.filter(|s| s.networks().any(|n| *n == record.network)) {
            let found = record.addrs.iter().map(|addr| to(*addr, protocol));
            filters.entry(Ns::Path(sandbox.netns.clone())).or_default().extend(found);
        }
        if let Some(network) = desired.networks.get(&record.network).filter(|n| balancer::exists(n)) {
            let found = record.addrs.iter().map(|addr| to(*addr, protocol));
            filters.entry(network.ns.clone()).or_default().extend(found);
        }
        let mesh = before.mesh.as_ref().filter(|mesh| mesh.id == record.network);
        if let Some(mesh) = mesh.filter(|mesh| mesh.publishes(&record.service, protocol)) {
            // Tasks on this node are reached by their addresses on the gateway bridge.
            let reached = record.addrs.iter().map(|addr| mesh.local_tasks.get(addr).unwrap_or(addr));
            filters.entry(Ns::Host).or_default().extend(reached.map(|addr| to(*addr, protocol)));
        }
    }
    filters.entry(Ns::Host).or_default().extend(taken_down(before, old, desired));
    let changed = changed_udp_ports(before, desired);
    filters.entry(Ns::Host).or_default().extend(changed.into_iter().flat_map(|ports| {
        let families = IpFamily::BOTH.map(ConntrackFilter::family);
        families.map(|family| ConntrackFilter { proto: Some(UDP), ports_here: Some(ports), ..family })
    }));
    filters.entry(Ns::Host).or_default().extend(no_longer_admitted(before, desired));
    for (id, sandbox) in &desired.sandboxes {
        let old = before.sandboxes.get(id).map_or(&Callers::Unsaid, |s| &s.callers);
        for addr in newly_denied(old, &sandbox.callers) {
            let filter =
                ConntrackFilter { orig_src: Some(addr), ..ConntrackFilter::family(IpFamily::of(addr)) };
            filters.entry(Ns::Path(sandbox.netns.clone())).or_default().push(filter);
        }
    }
    filters.retain(|_, filters| !filters.is_empty());
    filters.into_iter().map(|(ns, filters)| Step::FlushConntrack { ns, filters }).collect()
}

/// Endpoints with flows to delete since `before`. Of UDP, all flows to a task that is gone, or whose node has died. Of TCP, only
/// unanswered ones: the client repeats its SYN, which then goes to another task. A drain has waited for those, but this node sees
/// none if the task crashes, or ends while its node is cut off.
fn lost<'a>(before: &'a PeerView, now: &'a PeerView) -> impl Iterator<Item = (&'a EndpointRecord, Protocol)> {
    let nodes = persistent::changes(&before.nodes, &now.nodes).map(|change| change.key);
    let dead: BTreeSet<_> = nodes.filter(|node| before.is_alive(node) && !now.is_alive(node)).collect();
    let mut lost = Vec::new();
    for network in before.endpoints.networks() {
        let earlier = before.endpoints.on(network);
        for record in dead.iter().flat_map(|node| earlier.of_node(node)) {
            lost.extend([(&**record, Protocol::Udp), (&**record, Protocol::Tcp)]);
        }
        let withdrawn =
            now.endpoints.on(network).changes_since(earlier).filter(|change| change.new.is_none());
        for record in withdrawn.filter_map(|change| change.old).filter(|record| !dead.contains(&record.node))
        {
            lost.extend(protocols_to_forget(record).map(|protocol| (&**record, protocol)));
        }
    }
    lost.into_iter()
}

/// For a task that is gone.
fn protocols_to_forget(record: &EndpointRecord) -> impl Iterator<Item = Protocol> + use<> {
    let undrained = (record.state == EndpointState::Ready).then_some(Protocol::Tcp);
    [Protocol::Udp].into_iter().chain(undrained)
}

/// The mesh's flows to tasks whose sandbox on this node has gone before gossip shows them as withdrawn. Once it does, their addresses
/// on the gateway bridge are no longer known.
fn taken_down(before: &NodeDesired, view: &PeerView, now: &NodeDesired) -> Vec<ConntrackFilter> {
    let (Some(mesh), Some(next)) = (&before.mesh, &now.mesh) else { return Vec::new() };
    let gone = mesh.local_tasks.iter().filter(|(addr, _)| !next.local_tasks.contains_key(addr));
    let mut filters = Vec::new();
    for (addr, on_bridge) in gone {
        for record in view.endpoints.on(&mesh.id).at(*addr) {
            let published =
                protocols_to_forget(record).filter(|protocol| mesh.publishes(&record.service, *protocol));
            filters.extend(published.map(|protocol| to(*on_bridge, protocol)));
        }
    }
    filters
}

/// UDP ports (first and last) that are published on this machine now but were not before, or the reverse, or that lead to another
/// container. A client that sends without a pause to a closed port has a flow too, which leads to the machine itself.
fn changed_udp_ports(before: &NodeDesired, now: &NodeDesired) -> BTreeSet<(Port, Port)> {
    let own = |desired: &NodeDesired| -> BTreeSet<_> {
        let own = desired.ports.gateway.iter().chain(&desired.ports.bridges);
        let own = own.filter(|(port, _)| port.protocol == Protocol::Udp);
        own.flat_map(|(port, to)| to.iter().map(|to| (port.port, *to))).collect()
    };
    let mut changed: BTreeSet<_> =
        own(before).symmetric_difference(&own(now)).map(|(port, _)| (*port, *port)).collect();
    let none = MeshPorts::new();
    let [before, now] = [before, now].map(|desired| desired.mesh.as_ref().map_or(&none, |mesh| &mesh.ports));
    let opened_or_closed =
        persistent::changes(before, now).filter(|change| change.old.is_none() || change.new.is_none());
    let udp = opened_or_closed.map(|change| change.key.0).filter(|range| range.protocol == Protocol::Udp);
    changed.extend(udp.map(|range| (range.first, range.last)));
    changed
}

/// The connections of other machines that a new or changed rule for a port's clients refuses. This machine's containers keep
/// theirs, since the rule may admit them by the address that they call.
fn no_longer_admitted(before: &NodeDesired, now: &NodeDesired) -> Vec<ConntrackFilter> {
    let mut filters = Vec::new();
    for (table, ports) in now.restricted_ports() {
        let old = before.restricted_ports().find(|(name, _)| *name == table).map(|(_, old)| old);
        if old == Some(ports) {
            continue;
        }
        let unchanged: BTreeSet<_> = old.into_iter().flat_map(|old| enforced(old)).collect();
        for rule in enforced(ports).filter(|rule| !unchanged.contains(rule)) {
            let admitted: Clients = rule.clients.subnets().chain(now.routed_subnets()).collect();
            let has_family = |family: &IpFamily| rule.addr.is_none_or(|addr| IpFamily::of(addr) == *family);
            filters.extend(IpFamily::BOTH.into_iter().filter(has_family).map(|family| ConntrackFilter {
                proto: Some(rule.ports.protocol.number()),
                ports_here: Some((rule.ports.first, rule.ports.last)),
                orig_dst: rule.addr.filter(|addr| !addr.is_unspecified()),
                except_from: Some(admitted.clone()),
                ..ConntrackFilter::family(family)
            }));
        }
    }
    filters
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ClientRule<'a> {
    addr: Option<IpAddr>,
    ports: PortRange,
    clients: &'a Clients,
}

fn enforced(ports: &[RestrictedPort]) -> impl Iterator<Item = ClientRule<'_>> {
    let enforced = ports.iter().filter(|port| port.mode == PolicyMode::Enforce);
    enforced.map(|port| ClientRule { addr: port.addr, ports: port.ports, clients: &port.clients })
}

/// Callers that could open some connections to a task before, and cannot any more.
fn newly_denied(before: &Callers, now: &Callers) -> Vec<IpAddr> {
    let Callers::Known(now, CallerRules { mode: PolicyMode::Enforce, .. }) = now else { return Vec::new() };
    let (unknown, everything) = (KnownCallers::new(), Admission::from([Ports::All]));
    let (before, at_first) = match before {
        Callers::Unsaid => return Vec::new(),
        Callers::All | Callers::Known(_, CallerRules { mode: PolicyMode::Audit, .. }) => {
            (&unknown, Some(&everything))
        }
        Callers::Known(before, _) => (before, None),
    };
    let has_lost = |old: &Admission, new: &Admission| !new.contains(&Ports::All) && !old.is_subset(new);
    let denied = persistent::changes(before, now).filter(|change| {
        change.old.or(at_first).zip(change.new).is_some_and(|(old, new)| has_lost(old, new))
    });
    denied.map(|change| *change.key).collect()
}

/// Connections of a sandbox with translation at sockets whose destination is gone.
pub(super) struct Orphans {
    /// The sandbox.
    pub(super) workload: WorkloadId,
    /// Addresses of tasks that are gone, or whose node has died.
    pub(super) gone: BTreeSet<IpAddr>,
    /// Only those that were not drained.
    pub(super) died: BTreeSet<IpAddr>,
}

/// The counterpart for sandboxes that translate at their sockets.
pub(super) fn orphans(old: &PeerView, (desired, now): (&NodeDesired, &PeerView)) -> Vec<Orphans> {
    let addrs = |protocol| -> Addresses {
        let lost = lost(old, now).filter(|(_, of)| *of == protocol);
        lost.flat_map(|(r, _)| r.addrs.iter().map(|a| (r.network.clone(), *a))).collect()
    };
    let (gone, died) = (addrs(Protocol::Udp), addrs(Protocol::Tcp));
    let here = desired.sandboxes.values().filter(|s| s.translation == Translation::Sockets);
    let found = here.map(|sandbox| {
        let on_its_networks = |all: &Addresses| {
            let here = all.iter().filter(|(network, _)| sandbox.networks().any(|n| n == network));
            here.map(|(_, addr)| *addr).collect()
        };
        Orphans {
            workload: sandbox.workload.clone(),
            gone: on_its_networks(&gone),
            died: on_its_networks(&died),
        }
    });
    found.filter(|orphans: &Orphans| !orphans.gone.is_empty()).collect()
}

/// Tells which addresses belonged to tasks that went while the daemon was not running. No view of this process has shown them, so
/// they are known only as destinations of flows.
pub(super) struct Vacant {
    subnets: Vec<IpNet>,
    used: BTreeSet<IpAddr>,
}

impl Vacant {
    pub(super) fn of(desired: &NodeDesired, view: &PeerView) -> Self {
        let gateways = desired.networks.values().flat_map(|network| &network.gateways);
        let mut subnets: Vec<IpNet> = gateways.map(|gateway| gateway.subnet()).collect();
        if let Some(mesh) = &desired.mesh {
            subnets.extend(mesh.subnets.iter().copied().chain(desired.gateway.nets()));
        }
        let announced = view.endpoints.iter().filter(|record| view.is_alive(&record.node));
        let mut used: BTreeSet<IpAddr> = announced.flat_map(|record| record.addrs.iter().copied()).collect();
        // A task of this node may not have been announced again yet.
        let own = desired.sandboxes.values().flat_map(|s| s.interfaces.iter().chain(&s.gateway));
        used.extend(own.flat_map(|interface| &interface.addrs).map(|addr| addr.addr));
        Self { subnets, used }
    }

    pub(super) fn contains(&self, addr: &IpAddr) -> bool {
        !self.used.contains(addr) && self.subnets.iter().any(|subnet| subnet.contains(addr))
    }

    /// Deletes the UDP flows to these addresses. `backends`: where those of a namespace lead.
    pub(super) fn to_forget(
        &self,
        desired: &NodeDesired,
        backends: impl Fn(&Ns) -> BTreeSet<IpAddr>,
    ) -> Vec<Step> {
        let mut namespaces: BTreeSet<Ns> = desired.mesh.iter().map(|_| Ns::Host).collect();
        namespaces.extend(desired.networks.values().filter(|n| balancer::exists(n)).map(|n| n.ns.clone()));
        let tracked = desired.sandboxes.values().filter(|s| s.translation == Translation::Table);
        namespaces.extend(tracked.map(|sandbox| Ns::Path(sandbox.netns.clone())));
        let step = |ns: Ns| {
            let gone = backends(&ns).into_iter().filter(|addr| self.contains(addr));
            let filters: Vec<_> = gone.map(|addr| to(addr, Protocol::Udp)).collect();
            (!filters.is_empty()).then_some(Step::FlushConntrack { ns, filters })
        };
        namespaces.into_iter().filter_map(step).collect()
    }
}

/// Deletes the containers' unanswered UDP flows, if the plan restores a table that masquerades. Without it they have left with
/// the container's own address, and a sender without pauses would keep that for ever.
pub(super) fn begun_without_masquerade(
    desired: &NodeDesired,
    observed: &Observed,
    plan: &Plan,
) -> Option<Step> {
    let (names, host) = (&desired.names, observed.ns(&Ns::Host)?);
    let restores = |step: &Step| {
        let Step::ApplyRuleset { ns: Ns::Host, ruleset } = step else { return false };
        let masquerades = [&names.gateway_table, &names.bridge_table].contains(&&ruleset.table);
        masquerades && host.tables.get(&(Family::Inet, ruleset.table.clone())).is_none_or(|seen| seen.altered)
    };
    if !plan.steps().any(restores) {
        return None;
    }
    let subnets: Vec<_> = desired.routed_subnets().collect();
    let interfaces = desired.sandboxes.values().flat_map(|s| s.interfaces.iter().chain(&s.gateway));
    let addrs = interfaces.flat_map(|interface| &interface.addrs).map(|own| own.addr);
    let from = |addr| ConntrackFilter {
        proto: Some(UDP),
        orig_src: Some(addr),
        unanswered: true,
        ..ConntrackFilter::family(IpFamily::of(addr))
    };
    let filters: Vec<_> =
        addrs.filter(|addr| subnets.iter().any(|subnet| subnet.contains(addr))).map(from).collect();
    (!filters.is_empty()).then_some(Step::FlushConntrack { ns: Ns::Host, filters })
}

/// Deletes entries of connections to an address that it has not answered.
pub(super) fn forget_opening(ns: Ns, addr: IpAddr) -> Step {
    Step::FlushConntrack { ns, filters: vec![to(addr, Protocol::Tcp)] }
}

/// Flows that were translated to this address; of TCP, only unanswered ones.
fn to(addr: IpAddr, protocol: Protocol) -> ConntrackFilter {
    let (proto, unanswered) = if protocol == Protocol::Tcp { (TCP, true) } else { (UDP, false) };
    let family = ConntrackFilter::family(IpFamily::of(addr));
    ConntrackFilter { proto: Some(proto), reply_src: Some(addr), unanswered, ..family }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use gossip::EndpointState;
    use proto::model::BridgeOptions;

    use super::*;
    use crate::{fixture::World, services::ServiceTable};

    fn desired(w: &World) -> NodeDesired {
        let table = Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me));
        NodeDesired::compute(Some(w.swarm()), &w.local, table)
    }

    fn to_port(family: IpFamily, port: Port) -> ConntrackFilter {
        let family = ConntrackFilter::family(family);
        ConntrackFilter { proto: Some(UDP), ports_here: Some((port, port)), ..family }
    }

    #[test]
    fn flows_are_forgotten_where_a_udp_port_led_to_who_has_gone() {
        let mut w = World::new();
        w.bridge("own", &["10.80.0.0/24"], BridgeOptions::default(), false);
        w.container("none", &["own"], 2, 0);
        w.container("tcp", &["own"], 3, 8080);
        let with_udp = |w: &mut World, name: &str, port: u16| {
            let id = w.container(name, &["own"], 4, port);
            w.local.sandboxes.get_mut(&id).unwrap().host_ports[0].protocol = Protocol::Udp;
        };
        with_udp(&mut w, "udp", 5353);
        let before = desired(&w);
        w.local.sandboxes.clear();
        let of = |ports: &[Port]| {
            let both = |port| [IpFamily::V4, IpFamily::V6].map(|family| to_port(family, port));
            let filters = ports.iter().flat_map(|port| both(*port)).collect();
            [Step::FlushConntrack { ns: Ns::Host, filters }]
        };
        assert_eq!(to_forget((&before, &w.view), (&desired(&w), &w.view)), of(&[5353]));
        with_udp(&mut w, "next", 5353);
        assert_eq!(to_forget((&before, &w.view), (&desired(&w), &w.view)), [], "it is found by the same way");
        w.local.sandboxes.clear();
        with_udp(&mut w, "other", 5454);
        let forgotten = to_forget((&before, &w.view), (&desired(&w), &w.view));
        assert_eq!(forgotten, of(&[5353, 5454]), "at the same address");
    }

    /// What is deleted in the machine's own namespace.
    fn forgotten(before: &World, now: &World) -> Vec<ConntrackFilter> {
        let steps = to_forget((&desired(before), &before.view), (&desired(now), &now.view));
        let here = steps.into_iter().find_map(|step| match step {
            Step::FlushConntrack { ns: Ns::Host, filters } => Some(filters),
            _ => None,
        });
        here.unwrap_or_default()
    }

    #[test]
    fn flows_to_a_task_here_are_forgotten_if_its_sandbox_goes_before_its_record() {
        let mut w = World::new();
        w.service("web", &["10.0.1.2"], 8080, &[]);
        w.task("web", 1, "a", 11, EndpointState::Draining);
        let mut taken_down = w.clone();
        taken_down.local.sandboxes.clear();
        let flows = ["172.18.0.11", "fd18::b"].map(|addr| to(addr.parse().unwrap(), Protocol::Udp));
        assert_eq!(forgotten(&w, &taken_down), flows);
    }

    #[test]
    fn datagrams_to_a_published_port_are_balanced_again_when_their_task_or_the_port_goes() {
        let mut w = World::new();
        w.service("web", &["10.0.1.2"], 8080, &[]);
        let here = w.task("web", 1, "a", 11, EndpointState::Ready);
        let there = w.task("web", 2, "b", 12, EndpointState::Ready);
        let all = |protocol, addrs: [&str; 2]| addrs.map(|addr| to(addr.parse().unwrap(), protocol));
        let of_here = all(Protocol::Udp, ["172.18.0.11", "fd18::b"]);
        let of_there = all(Protocol::Udp, ["10.0.0.12", "fd00:1::c"]);
        let without = |task| {
            let mut w = w.clone();
            w.view.endpoints.retain(|record| record.task != task);
            w
        };
        let mut draining = w.clone();
        draining.edit_endpoints(|record| record.state = EndpointState::Draining);
        let drained = |task: &_| {
            let mut w = draining.clone();
            w.view.endpoints.retain(|record| record.task != *task);
            w
        };
        assert_eq!(forgotten(&draining, &drained(&here)), of_here);
        assert_eq!(forgotten(&draining, &drained(&there)), of_there);
        let mut dead = w.clone();
        dead.set_alive("b", false);
        let unanswered = all(Protocol::Tcp, ["10.0.0.12", "fd00:1::c"]);
        let both = [of_there, unanswered.clone()].concat();
        assert_eq!(forgotten(&w, &dead), both);
        assert_eq!(forgotten(&w, &without(there.clone())), both, "it has crashed");

        let mut only_tcp = w.clone();
        let ports = &mut only_tcp.service_mut("web").ports;
        ports.retain(|port| port.protocol == Protocol::Tcp);
        let port = [IpFamily::V4, IpFamily::V6].map(|family| to_port(family, 8080));
        assert_eq!(forgotten(&w, &only_tcp), port, "the port is closed");
        assert_eq!(forgotten(&only_tcp, &w), port, "the port is opened");
        let mut gone = only_tcp.clone();
        gone.view.endpoints.retain(|record| record.task != there);
        assert_eq!(forgotten(&only_tcp, &gone), unanswered, "no datagrams came to it");
    }
}
