//! Reads the sets in which rules note connections (`plan/rulesets/records.rs`), names their ends, and judges them by the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use kernel::{
    Cause, Ns,
    counters::{Counters, FlowKey},
};
use proto::model::{
    NetworkId, Port, Protocol, WorkloadId,
    policy::{Policy, PolicyMode, Ports},
};

use super::{Crossing, End, Flows, Remote, Transport, Verdict, directory, growth};
use crate::{
    desired::{Callers, KnownCallers, LocalFacts, NodeDesired, RestrictedPorts},
    egress::{self, Attachment, Egress, Lookups},
    plan::rulesets::{
        CALLERS_TABLE,
        records::{self, ATTEMPTS, OUTGOING},
    },
    services::ServiceTable,
};

/// What a set's elements are, and all that it takes to name them.
enum Source {
    /// Connections of containers that have passed.
    Outgoing,
    /// Those that `--allow-to` has refused.
    Destinations,
    Clients(RestrictedPorts),
    Callers {
        server: End,
        networks: Vec<NetworkId>,
        known: KnownCallers,
        mode: PolicyMode,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    ns: Ns,
    table: String,
    set: &'static str,
}

struct Resident {
    end: End,
    attachment: Attachment,
    lookups: Lookups,
}

pub(crate) struct BorderCollector {
    flows: Arc<Flows>,
    egress: Arc<Egress>,
    sources: BTreeMap<Place, Source>,
    residents: BTreeMap<IpAddr, Resident>,
    /// The sandboxes, and the rules by which their connections are judged.
    policies: BTreeMap<WorkloadId, Option<Arc<Policy>>>,
    table: Arc<ServiceTable>,
    /// Kept open, because closing a netfilter socket waits for the kernel to clean up after transactions.
    open: BTreeMap<Ns, Counters>,
    /// The counters when they were read last.
    seen: BTreeMap<Place, BTreeMap<FlowKey, u64>>,
}

impl BorderCollector {
    pub fn new(flows: Arc<Flows>, egress: Arc<Egress>) -> Self {
        let (sources, residents, policies, table, open, seen) = Default::default();
        Self { flows, egress, sources, residents, policies, table, open, seen }
    }

    /// Takes what was noted so far if the pass is going to remove a container, or to change its rules.
    pub fn before_pass(&mut self, desired: &NodeDesired, local: &LocalFacts) {
        let is_same = |(id, policy): (&WorkloadId, &Option<_>)| {
            desired.sandboxes.contains_key(id) && local.policies.get(id) == policy.as_ref()
        };
        if !self.policies.iter().all(is_same) {
            self.collect();
        }
        // An open socket would keep its namespace alive.
        self.open
            .retain(|ns, _| ns.path().is_none_or(|path| desired.sandboxes.values().any(|s| s.netns == path)));
    }

    pub fn after_pass(&mut self, desired: &NodeDesired, local: &LocalFacts, have_sandboxes_changed: bool) {
        self.sources = sources(desired, local);
        self.seen.retain(|place, _| self.sources.contains_key(place));
        self.table = Arc::clone(&desired.table);
        self.policies =
            desired.sandboxes.keys().map(|id| (id.clone(), local.policies.get(id).cloned())).collect();
        if !have_sandboxes_changed {
            return;
        }
        self.residents.clear();
        for (id, sandbox) in &desired.sandboxes {
            let Some(end) = local.sandboxes.get(id).map(|wanted| End::of(&wanted.workload)) else { continue };
            for attachment in egress::attachments(sandbox) {
                let (addr, lookups) = (attachment.addr, self.egress.lookups(id));
                self.residents.insert(addr, Resident { end: end.clone(), attachment, lookups });
            }
        }
    }

    pub fn collect(&mut self) {
        for place in Vec::from_iter(self.sources.keys().cloned()) {
            match self.read(&place) {
                Ok(grown) => grown.into_iter().for_each(|(key, count)| self.note(&place, key, count)),
                Err(error) => {
                    tracing::debug!(?place, %error, "cannot read the connections that rules have noted")
                }
            }
        }
    }

    /// By how much each flow has grown.
    fn read(&mut self, place: &Place) -> Result<Vec<(FlowKey, u64)>, Cause> {
        let counters = self.open.remove(&place.ns).map_or_else(|| Counters::open(&place.ns), Ok)?;
        let counters = self.open.entry(place.ns.clone()).or_insert(counters);
        let mut now = BTreeMap::new();
        for set in records::sets(place.set) {
            now.append(&mut counters.by_flow(&place.table, &set)?);
        }
        let seen = self.seen.entry(place.clone()).or_default();
        let grown = now.iter().map(|(key, count)| (*key, growth(seen.get(key), *count)));
        let grown = grown.filter(|(_, count)| *count > 0).collect();
        *seen = now;
        Ok(grown)
    }

    fn note(&self, place: &Place, key: FlowKey, count: u64) {
        let transport = Transport::Packets { protocol: key.protocol, port: key.port };
        match self.sources.get(place) {
            Some(Source::Outgoing) => self.note_outgoing(key, count, None),
            Some(Source::Destinations) => self.note_outgoing(key, count, Some(Verdict::Refused)),
            Some(Source::Clients(ports)) => {
                let mut ports = ports.iter().filter(|port| port.is_at(key.dst));
                let Some(port) = ports.find(|port| Ports::Range(port.ports).includes(port_of(key))) else {
                    return;
                };
                let (to, remote) = (port.server.clone(), Some(Remote::Addr(key.src)));
                let crossing =
                    Crossing { from: End::Outside, to, remote, transport, verdict: refusal(port.mode) };
                self.flows.cross(crossing, None, count);
            }
            Some(Source::Callers { server, networks, known, mode }) => {
                let caller =
                    networks.iter().find_map(|network| directory::owner(&self.table, network, key.src));
                let Some(from) = caller.filter(|caller| caller != server) else { return };
                let is_admitted =
                    known.get(&key.src).into_iter().flatten().any(|ports| ports.includes(port_of(key)));
                let verdict =
                    if is_admitted && *mode == PolicyMode::Audit { Verdict::Allowed } else { refusal(*mode) };
                self.flows.cross(
                    Crossing { from, to: server.clone(), remote: None, transport, verdict },
                    None,
                    count,
                );
            }
            None => {}
        }
    }

    /// `verdict`: none for a connection that has passed.
    fn note_outgoing(&self, key: FlowKey, count: u64, verdict: Option<Verdict>) {
        let Some(Resident { end, attachment, lookups }) = self.residents.get(&key.src) else { return };
        // The machine's firewall may see what stays on a bridge.
        let is_neighbour = attachment.neighbours.iter().any(|subnet| subnet.contains(&key.dst));
        let is_for_nobody = key.dst.is_multicast() || key.dst == IpAddr::from([255; 4]);
        if is_for_nobody || (is_neighbour && self.residents.contains_key(&key.dst)) {
            return;
        }
        let (names, policy) = (lookups.names(key.dst), lookups.policy());
        let audited = policy.as_ref().filter(|policy| policy.mode == PolicyMode::Audit);
        let audited = audited.and_then(|policy| policy.destinations.as_ref());
        let remotes =
            names.iter().cloned().map(Remote::Name).chain(names.is_empty().then_some(Remote::Addr(key.dst)));
        for remote in remotes {
            let would_pass = audited.is_none_or(|rules| match &remote {
                Remote::Name(name) => rules.allows_name(name) && rules.allows(key.dst, &names, port_of(key)),
                Remote::Addr(_) => rules.allows(key.dst, &names, port_of(key)),
            });
            let verdict = verdict.unwrap_or(if would_pass { Verdict::Allowed } else { Verdict::Audited });
            let transport = Transport::Packets { protocol: key.protocol, port: key.port };
            let crossing =
                Crossing { from: end.clone(), to: End::Outside, remote: Some(remote), transport, verdict };
            self.flows.cross(crossing, Some(key.dst), count);
        }
    }
}

fn refusal(mode: PolicyMode) -> Verdict {
    if mode == PolicyMode::Audit { Verdict::Audited } else { Verdict::Refused }
}

fn port_of(key: FlowKey) -> Option<(Protocol, Port)> {
    Protocol::of_number(key.protocol).map(|protocol| (protocol, key.port))
}

fn sources(desired: &NodeDesired, local: &LocalFacts) -> BTreeMap<Place, Source> {
    let (names, mut all) = (&desired.names, BTreeMap::new());
    let of_host = |table: &String, set| Place { ns: Ns::Host, table: table.clone(), set };
    for (table, ports) in desired.restricted_ports() {
        all.insert(of_host(table, ATTEMPTS), Source::Clients(Arc::clone(ports)));
    }
    let mut tables = BTreeSet::new();
    for (id, sandbox) in &desired.sandboxes {
        tables.extend(sandbox.gateway.as_ref().map(|_| (&names.gateway_table, OUTGOING)));
        let is_on_bridge = sandbox.interfaces.iter().any(|interface| *interface.link.peer().0 == Ns::Host);
        tables.extend(is_on_bridge.then_some((&names.bridge_table, OUTGOING)));
        tables.extend(sandbox.is_confined.then_some((&names.egress_table, ATTEMPTS)));
        if let (Callers::Known(known, rules), Some(wanted)) = (&sandbox.callers, local.sandboxes.get(id)) {
            let place =
                Place { ns: Ns::Path(sandbox.netns.clone()), table: CALLERS_TABLE.to_owned(), set: ATTEMPTS };
            let (server, networks) = (End::of(&wanted.workload), sandbox.networks().cloned().collect());
            all.insert(place, Source::Callers { server, networks, known: known.clone(), mode: rules.mode });
        }
    }
    for (table, set) in tables {
        all.insert(
            of_host(table, set),
            if set == OUTGOING { Source::Outgoing } else { Source::Destinations },
        );
    }
    all
}
