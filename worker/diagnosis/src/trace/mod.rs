//! Why a connection does not arrive.
//!
//! The source's node `walk`s its tables, the backends' nodes list their sockets, and the source connects. `destination`, `policy` and
//! `delivery` turn these [`facts`] into hops. The tables predict, and the connection decides: if it arrives, what should have
//! stopped it is only a warning.

mod delivery;
mod destination;
pub mod facts;
mod firewalls;
mod policy;
#[cfg(test)]
mod tests;
mod walk;

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use proto::{
    error::ApiError,
    model::{Node, NodeId, NodeState, Port, Protocol, policy::PolicyMode},
    parse::trace::Target,
};

use self::facts::{Attempt, Backend, Outcome, Route, Watched};
pub use self::walk::{Snapshot, short_name};
use crate::{Directory, Evidence, Finding};

/// TCP sends its first packet at least three times meanwhile.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
pub const MAX_CONNECTIONS: usize = 32;
const MAX_INSPECTED_BACKENDS: usize = 16;
const MAX_WATCHED_NODES: usize = 6;
/// Connections to a published port for each backend. Its balancer cannot be told which one to take.
const TRIES_PER_BACKEND: usize = 8;

#[derive(Debug)]
pub struct Trace {
    pub arrived: bool,
    /// The first that has failed is the cause.
    pub hops: Vec<Hop>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hop {
    pub step: Step,
    pub result: Verdict,
    pub message: String,
    pub help: String,
}

/// The API has these names in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Source,
    Name,
    Network,
    Vip,
    Port,
    Policy,
    Backends,
    Nodes,
    Firewall,
    Listener,
    Connection,
    Program,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Ok,
    Warning,
    Failed,
    Unknown,
}

/// All that the nodes have said.
#[derive(Default)]
pub struct Observations {
    /// The container or machine that has connected.
    pub client: String,
    /// The client of a published port that the user has asked about. No connection can be made from there.
    pub client_addr: Option<IpAddr>,
    /// The node of the container, or of the published port.
    pub node: Option<NodeId>,
    pub to: Option<Target>,
    /// None if the user has named none and nothing is known to listen.
    pub port: Option<Port>,
    pub protocol: Protocol,
    pub route: Route,
    pub inspected: Vec<Inspected>,
    pub attempts: Vec<Attempt>,
    /// Where the connections have begun.
    pub client_node: Option<NodeId>,
    /// The hosts at which one that fails was followed, in the order of its way.
    pub watched: Vec<(Option<NodeId>, Watched)>,
}

/// A backend, and where it listens.
pub struct Inspected {
    pub backend: Backend,
    pub listeners: Result<Vec<SocketAddr>, ApiError>,
}

impl Trace {
    pub fn cause(&self) -> Option<&Hop> {
        self.hops.iter().find(|hop| hop.result == Verdict::Failed)
    }

    /// Adds where the connection ends to the finding about its symptom.
    pub(crate) fn cite_in(&self, finding: &mut Finding, seen: &Observations, directory: &Directory) {
        let nodes = seen.route.backends.iter().flat_map(|backend| &backend.node).chain(&seen.client_node);
        finding.way.extend(nodes.map(|id| directory.names.get(id)));
        let Some(cause) = self.cause() else { return };
        if !cause.help.is_empty()
            && !finding.evidence.iter().any(|evidence| matches!(evidence, Evidence::Hop(_)))
        {
            finding.help = format!("{}; {}", cause.help, finding.help);
        }
        finding.because(Evidence::Hop(cause.clone()));
    }
}

impl Route {
    /// The backends whose sockets are worth a look: one on each node first, since faults tend to be a node's.
    pub fn sample(&self) -> Vec<Backend> {
        let mut nodes = BTreeSet::new();
        let (first, rest): (Vec<_>, Vec<_>) =
            self.backends.iter().cloned().partition(|b| nodes.insert(b.node.clone()));
        first.into_iter().chain(rest).take(MAX_INSPECTED_BACKENDS).collect()
    }
}

impl Observations {
    /// The port that stands in if the user has named none.
    pub fn lowest_open_port(&self) -> Option<Port> {
        let listening = self.inspected.iter().flat_map(|backend| backend.listeners.iter().flatten());
        listening.min_by_key(|at| (at.ip().is_loopback(), at.port())).map(SocketAddr::port)
    }

    fn is_refused_by_program(&self) -> bool {
        self.inspected.iter().any(|backend| delivery::listening(backend, self).0 == Verdict::Failed)
    }

    /// If nothing explains a failed connection yet: its destination, and the hosts at whose firewalls another is to be followed.
    pub fn to_watch(&self, directory: &Directory) -> Option<(SocketAddr, Vec<Option<NodeId>>)> {
        let failed = self.attempts.iter().rfind(|attempt| attempt.outcome != Outcome::Answered)?;
        if self.protocol != Protocol::Tcp || explain(self, directory).cause()?.step != Step::Connection {
            return None;
        }
        let backends = self
            .route
            .backends
            .iter()
            .filter(|backend| backend.addr.is_none_or(|addr| addr == failed.to.ip()));
        let mut nodes = vec![self.client_node.clone()];
        for node in [&self.node].into_iter().chain(backends.map(|backend| &backend.node)) {
            if !nodes.contains(node) && nodes.len() < MAX_WATCHED_NODES {
                nodes.push(node.clone());
            }
        }
        Some((failed.to, nodes))
    }

    /// Where a container is to connect. Each backend gets a connection of its own, or the result would depend on the balancer.
    pub fn destinations(&self) -> Vec<SocketAddr> {
        let balanced = self.inspected.iter().filter(|i| self.route.is_virtual && i.backend.is_ready);
        let addrs = self.route.addrs.iter().copied().chain(balanced.filter_map(|i| i.backend.addr));
        addrs.filter_map(|addr| Some((addr, self.port?).into())).take(MAX_CONNECTIONS).collect()
    }

    /// Which node is to connect to a published port, and where. From another node, a connection passes the same rules as a
    /// client's. The node's own skips some, and has to do if no other is among the port's clients.
    pub fn client_and_destinations(&self, directory: &Directory) -> (Option<NodeId>, Vec<SocketAddr>) {
        let node = self.node.as_ref();
        let advertised = node.and_then(|id| directory.nodes.get(id)?.description.as_ref()?.advertise_addr);
        let addr = self.route.addrs.first().copied().or(advertised).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let enforced = self.route.client_rule.as_ref().filter(|rule| rule.mode == PolicyMode::Enforce);
        let admits = |client: IpAddr| enforced.is_none_or(|rule| rule.clients.includes(client));
        let count = match self.inspected.len() {
            _ if self.route.dead_end.is_some() || self.client_addr.is_some_and(|client| !admits(client)) => 0,
            0 | 1 => 1,
            backends => (backends * TRIES_PER_BACKEND).min(MAX_CONNECTIONS),
        };
        let may_connect = |node: &Node| {
            enforced.is_none() || node.description.as_ref().and_then(|d| d.advertise_addr).is_some_and(admits)
        };
        let ready = directory
            .nodes
            .values()
            .filter(|n| n.status.state == NodeState::Ready && may_connect(n))
            .map(|n| &n.id);
        let others = ready.filter(|id| Some(*id) != node && Some(addr) == advertised);
        let client = others.min_by_key(|id| Some(*id) != directory.me.as_ref()).or(node);
        // Behind NAT a node does not reach its own public address.
        let is_own = client == node && enforced.is_some() && self.route.addrs.is_empty();
        let addr = if is_own { Ipv4Addr::LOCALHOST.into() } else { addr };
        (client.cloned(), vec![(addr, self.port.unwrap_or_default()).into(); count])
    }
}

pub fn explain(seen: &Observations, directory: &Directory) -> Trace {
    let mut way = Explanation { seen, route: &seen.route, directory, hops: Vec::new() };
    let goes_on = match (&seen.route.source, &seen.to) {
        (Some(source), Some(to)) => way.name_and_network(source, &to.host),
        _ => way.published_port(),
    };
    if goes_on {
        way.policy();
        way.backends();
        way.nodes();
        way.firewall();
        way.listener();
        way.connection();
    }
    let attempts = &seen.attempts;
    let arrived = goes_on && !attempts.is_empty() && attempts.iter().all(|a| a.outcome == Outcome::Answered);
    let overruled = way.hops.iter_mut().filter(|hop| arrived && hop.result == Verdict::Failed);
    overruled.for_each(|hop| hop.result = Verdict::Warning);
    let checked = way.hops.len();
    if arrived {
        way.program();
    }
    Trace { arrived: arrived && way.hops.len() == checked, hops: way.hops }
}

struct Explanation<'a> {
    seen: &'a Observations,
    route: &'a Route,
    directory: &'a Directory,
    hops: Vec<Hop>,
}

impl Explanation<'_> {
    fn add(&mut self, step: Step, result: Verdict, message: impl Into<String>, help: impl Into<String>) {
        self.hops.push(Hop { step, result, message: message.into(), help: help.into() });
    }

    fn pass(&mut self, step: Step, message: impl Into<String>) {
        self.add(step, Verdict::Ok, message, "");
    }

    fn fail(&mut self, step: Step, message: impl Into<String>, help: impl Into<String>) {
        self.add(step, Verdict::Failed, message, help);
    }

    fn has_failed(&self) -> bool {
        self.hops.iter().any(|hop| hop.result == Verdict::Failed)
    }

    fn described(&self, backend: &Backend) -> String {
        self.directory.located(&backend.name, backend.node.as_ref())
    }
}

/// The first few, sorted and each once.
fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    crate::finding::list(items.into_iter().map(|item| item.to_string()).collect::<BTreeSet<_>>())
}
