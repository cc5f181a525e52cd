//! `GET /rn/flows`: who talks to whom. Kinds, causes and reasons are text, so that those of a newer node pass through.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use proto::model::{Port, Protocol, policy::Ports};
use serde::{Deserialize, Serialize};

use crate::time::parse_time;

/// What one node or several have counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Flows {
    /// TCP connections.
    pub flows: Vec<Flow>,
    /// Names that did not resolve.
    pub unresolved: Vec<Unresolved>,
    /// Packets that rn has dropped or rejected.
    pub drops: Vec<Dropped>,
    /// Connections of all protocols to the outside, and what rules have refused or audited.
    pub crossings: Vec<Crossing>,
    /// Callers that have had too many of those, so that the oldest are missing.
    pub incomplete: Vec<End>,
    /// Since when all nodes have been counting; empty if none has said so.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub watched_since: String,
    /// Nodes of which everything is missing.
    pub unanswered: Vec<Gap>,
    /// Nodes whose connections are missing.
    pub uncounted: Vec<Gap>,
}

/// One end of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct End {
    /// `service`, `container`, `network`, `outside` or `other`.
    pub kind: String,
    /// Empty for the last two.
    pub name: String,
}

/// The connections from one end to another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Flow {
    /// The client.
    pub from: End,
    /// The server.
    pub to: End,
    /// Established.
    pub opened: u64,
    /// Nobody listens, no task is ready, or the caller is not allowed.
    pub refused: u64,
    /// Timed out, unreachable, or given up by the client.
    pub failed: u64,
    /// The server's, sorted.
    pub ports: Vec<u16>,
}

impl Flow {
    /// A node remembers so many ports of a pair, so there may have been more.
    pub const MAX_PORTS: usize = 8;
}

/// The connections from one end to one port of another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Crossing {
    pub from: End,
    pub to: End,
    /// The name or the address of the end that is outside; empty between containers.
    pub remote: String,
    /// Some of that name's.
    pub addresses: Vec<IpAddr>,
    /// `tcp`, `udp`, `sctp`, `icmp` or a number; `dns` for a look-up of the name.
    pub protocol: String,
    /// 0 for a protocol without ports.
    pub port: u16,
    /// `allowed`, `audited` or `refused`.
    pub verdict: String,
    /// Since the daemons' start.
    pub count: u64,
    pub last_seen: String,
    /// How to allow it, unless it is allowed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub help: String,
}

impl Crossing {
    pub const LOOKUP: &str = "dns";

    /// None for a protocol without ports.
    pub fn transport(&self) -> Option<(Protocol, Port)> {
        Some((self.protocol.parse().ok()?, self.port))
    }

    pub fn is_refused(&self) -> bool {
        self.verdict == "refused"
    }

    /// The rule that allows no more than this, at its destination.
    pub fn ports(&self) -> Ports {
        Ports::of(self.transport())
    }

    /// The client, for a person.
    pub fn source(&self) -> String {
        if self.from.is_outside() { self.remote.clone() } else { self.from.to_string() }
    }

    /// The server, for a person.
    pub fn destination(&self) -> String {
        if self.to.is_outside() { self.remote.clone() } else { self.to.to_string() }
    }

    /// `443/tcp`, `icmp`.
    pub fn service(&self) -> String {
        if self.port == 0 { self.protocol.clone() } else { format!("{}/{}", self.port, self.protocol) }
    }
}

/// A name that did not resolve for one caller.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Unresolved {
    /// The caller.
    pub from: End,
    /// The name.
    pub name: String,
    /// That of the last query: `not-found`, `no-task`, `no-server` or `server-failed`.
    pub cause: String,
    /// Number of queries.
    pub count: u64,
    /// The time of the last one.
    pub last_seen: String,
}

/// The packets that a node has dropped for one reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Dropped {
    /// The node's name.
    pub node: String,
    /// The reason.
    pub reason: String,
    /// How many.
    pub packets: u64,
}

/// A node whose counts are missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Gap {
    /// Its name.
    pub node: String,
    /// Why.
    pub error: String,
}

impl End {
    pub fn is_outside(&self) -> bool {
        self.kind == "outside"
    }

    pub fn service(&self) -> Option<&str> {
        (self.kind == "service").then_some(&self.name)
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.kind.as_str(), self.name.as_str()) {
            ("service", name) => f.write_str(name),
            (kind, "") => write!(f, "({kind})"),
            (kind, name) => write!(f, "{name} ({kind})"),
        }
    }
}

/// A row of counts.
trait Row: Clone {
    type Key: Ord;

    /// What it is about.
    fn key(&self) -> Self::Key;

    fn counts(&mut self) -> impl Iterator<Item = &mut u64>;

    /// Takes over what the other row has beside its counts.
    fn absorb(&mut self, _other: &Self) {}

    fn combine(&mut self, other: &mut Self, operation: fn(u64, u64) -> u64) {
        self.counts().zip(other.counts()).for_each(|(own, other)| *own = operation(*own, *other));
    }
}

impl Row for Flow {
    type Key = (End, End);

    fn key(&self) -> Self::Key {
        (self.from.clone(), self.to.clone())
    }

    fn counts(&mut self) -> impl Iterator<Item = &mut u64> {
        [&mut self.opened, &mut self.refused, &mut self.failed].into_iter()
    }

    fn absorb(&mut self, other: &Self) {
        self.ports.extend(&other.ports);
        self.ports.sort_unstable();
        self.ports.dedup();
    }
}

impl Row for Crossing {
    type Key = (End, End, String, String, u16, String);

    fn key(&self) -> Self::Key {
        let Self { from, to, remote, protocol, port, verdict, .. } = self.clone();
        (from, to, remote, protocol, port, verdict)
    }

    fn counts(&mut self) -> impl Iterator<Item = &mut u64> {
        std::iter::once(&mut self.count)
    }

    fn absorb(&mut self, other: &Self) {
        self.addresses.extend(&other.addresses);
        self.addresses.sort_unstable();
        self.addresses.dedup();
    }
}

impl Row for Unresolved {
    type Key = (End, String);

    fn key(&self) -> Self::Key {
        (self.from.clone(), self.name.clone())
    }

    fn counts(&mut self) -> impl Iterator<Item = &mut u64> {
        std::iter::once(&mut self.count)
    }
}

impl Row for Dropped {
    type Key = (String, String);

    fn key(&self) -> Self::Key {
        (self.node.clone(), self.reason.clone())
    }

    fn counts(&mut self) -> impl Iterator<Item = &mut u64> {
        std::iter::once(&mut self.packets)
    }
}

/// Sorts rows, and adds those with the same key to the last of them.
fn summed<R: Row>(rows: Vec<R>) -> Vec<R> {
    let mut sums = BTreeMap::<R::Key, R>::new();
    for mut row in rows.into_iter().rev() {
        sums.entry(row.key())
            .and_modify(|sum| {
                sum.absorb(&row);
                sum.combine(&mut row, u64::saturating_add);
            })
            .or_insert(row);
    }
    sums.into_values().collect()
}

fn grown<R: Row>(now: &[R], before: Vec<R>) -> Vec<R> {
    let mut before: BTreeMap<_, _> = before.into_iter().map(|row| (row.key(), row)).collect();
    let mut rows = now.to_vec();
    rows.retain_mut(|row| {
        if let Some(before) = before.get_mut(&row.key()) {
            row.combine(before, u64::saturating_sub);
        }
        row.counts().any(|count| *count > 0)
    });
    rows
}

impl Flows {
    /// The sum of several nodes' counts, sorted.
    pub fn merged(nodes: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for node in nodes {
            all.flows.extend(node.flows);
            all.unresolved.extend(node.unresolved);
            all.drops.extend(node.drops);
            all.crossings.extend(node.crossings);
            all.incomplete.extend(node.incomplete);
            all.watched_since =
                std::cmp::max_by_key(all.watched_since, node.watched_since, |since| parse_time(since));
            all.unanswered.extend(node.unanswered);
            all.uncounted.extend(node.uncounted);
        }
        all.unresolved.sort_by_cached_key(|name| parse_time(&name.last_seen));
        all.crossings.sort_by_cached_key(|crossing| parse_time(&crossing.last_seen));
        all.incomplete.sort();
        all.incomplete.dedup();
        all.unanswered.sort();
        all.uncounted.sort();
        Self {
            flows: summed(all.flows),
            unresolved: summed(all.unresolved),
            drops: summed(all.drops),
            crossings: summed(all.crossings),
            ..all
        }
    }

    /// Who has connected to a service, and where. TCP is known for all callers, and other protocols while its callers are audited.
    pub fn calls_to<'a>(&'a self, service: &'a str) -> impl Iterator<Item = (&'a End, Ports)> {
        let is_call =
            move |from: &End, to: &End| to.service() == Some(service) && from != to && !from.is_outside();
        let opened = self.flows.iter().filter(move |flow| is_call(&flow.from, &flow.to) && flow.opened > 0);
        let by_tcp = opened.flat_map(|flow| {
            let is_complete = (1..Flow::MAX_PORTS).contains(&flow.ports.len());
            let each = flow.ports.iter().map(|port| Ports::of(Some((Protocol::Tcp, *port))));
            each.filter(move |_| is_complete)
                .chain((!is_complete).then_some(Ports::All))
                .map(|ports| (&flow.from, ports))
        });
        let passed =
            self.crossings.iter().filter(move |seen| is_call(&seen.from, &seen.to) && !seen.is_refused());
        by_tcp.chain(passed.map(|seen| (&seen.from, seen.ports())))
    }

    /// What a service has reached outside.
    pub fn calls_out_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Crossing> {
        let own = self.crossings.iter().filter(move |seen| seen.from.service() == Some(service));
        own.filter(|seen| seen.to.is_outside() && !seen.is_refused())
    }

    /// What is new since an earlier answer. No counts if a node has returned meanwhile, since all its past would look new.
    pub fn since(&self, before: Self) -> Self {
        let beyond = |these: &[Gap], those: &[Gap]| -> Vec<Gap> {
            these.iter().filter(|gap| those.iter().all(|other| other.node != gap.node)).cloned().collect()
        };
        let gaps = Self {
            unanswered: beyond(&self.unanswered, &before.unanswered),
            uncounted: beyond(&self.uncounted, &before.uncounted),
            ..Self::default()
        };
        if !beyond(&before.unanswered, &self.unanswered).is_empty() {
            return gaps;
        }
        Self {
            flows: grown(&self.flows, before.flows),
            unresolved: grown(&self.unresolved, before.unresolved),
            drops: grown(&self.drops, before.drops),
            crossings: grown(&self.crossings, before.crossings),
            ..gaps
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(counts: &[(&str, u64)]) -> Flows {
        let flow = |&(name, opened): &(&str, u64)| Flow {
            to: End { kind: "service".into(), name: name.into() },
            opened,
            ..Flow::default()
        };
        Flows { flows: counts.iter().map(flow).collect(), ..Flows::default() }
    }

    #[test]
    fn merging_adds_counts_and_keeps_the_latest_cause() {
        let merged =
            Flows::merged([opened(&[("db", 2), ("api", u64::MAX)]), opened(&[("db", 3), ("api", 1)])]);
        assert_eq!(merged, opened(&[("api", u64::MAX), ("db", 5)]));
        let asked = |cause: &str, second: &str, count| {
            let last_seen = format!("2026-01-01T00:00:{second}Z");
            let name = Unresolved { cause: cause.into(), count, last_seen, ..Unresolved::default() };
            Flows { unresolved: vec![name], ..Flows::default() }
        };
        let merged = Flows::merged([asked("no-task", "01.5", 1), asked("not-found", "01", 2)]);
        assert_eq!(merged, asked("no-task", "01.5", 3));
    }

    #[test]
    fn only_growth_is_new() {
        let before = opened(&[("grown", 2), ("quiet", 4), ("restarted", 9)]);
        let now = opened(&[("grown", 5), ("new", 1), ("quiet", 4), ("restarted", 1)]);
        assert_eq!(now.since(before), opened(&[("grown", 3), ("new", 1)]));
    }

    #[test]
    fn past_of_a_returning_node_is_not_new() {
        let before = Flows { unanswered: vec![Gap::default()], ..opened(&[("db", 1)]) };
        assert_eq!(opened(&[("db", 1000)]).since(before), Flows::default());
    }
}
