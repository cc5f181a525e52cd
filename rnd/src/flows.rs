//! Whether this node counts connections, and what it has counted.

use std::{collections::BTreeMap, sync::Arc};

use docker_api::{flows as json, time::rfc3339};
use network::flows::{ConnectionCounter, Crossing, DropReason, End, Remote, Tally, Transport};
use node::engine::Engine;
use proto::model::Timestamp;
use runtime::ShimConfig;

use crate::swarm::NodeContext;

/// The choice that was made when the daemon started.
#[derive(Debug, Clone)]
pub enum Counting {
    /// Connections are counted.
    On(Arc<ConnectionCounter>),
    /// They are not, for this reason.
    Off(String),
}

impl Counting {
    /// Attaches the program if it is wanted. Blocks for some milliseconds.
    pub fn choose(wanted: bool, daemon_id: &str) -> Self {
        if !wanted {
            return Self::Off("the setting count-connections is false".into());
        }
        let why = match ShimConfig::unified_group(daemon_id).map(ConnectionCounter::open) {
            Some(Ok(counter)) => return Self::On(Arc::new(counter)),
            Some(Err(error)) => error.to_string(),
            None => "no cgroup v2 hierarchy is mounted".into(),
        };
        tracing::warn!("connections are not counted: {why}");
        Self::Off(why)
    }

    /// The program for the engine.
    pub fn counter(&self) -> Option<Arc<ConnectionCounter>> {
        match self {
            Self::On(counter) => Some(Arc::clone(counter)),
            Self::Off(_) => None,
        }
    }

    /// Leaves nothing behind, when the daemon ends and no container runs.
    pub fn end(&self) {
        if let Self::On(counter) = self {
            counter.end();
        }
    }
}

/// What this node has counted, from `since` on or ever. Dropped packets have no times.
pub async fn of_node(context: &NodeContext, since: Option<Timestamp>) -> json::Flows {
    let (engine, node) = (&context.engine, context.machine.hostname());
    let drops = drops(engine).await.into_iter().filter(|(_, packets)| *packets > 0);
    let drops = drops.map(|(reason, packets)| json::Dropped {
        node: node.clone(),
        reason: reason.to_string(),
        packets,
    });
    let flows = engine.current_flows().await.connections(since).into_iter().map(|flow| json::Flow {
        from: end(flow.from),
        to: end(flow.to),
        opened: flow.outcomes.opened,
        refused: flow.outcomes.refused,
        failed: flow.outcomes.failed,
        ports: flow.ports.into_iter().collect(),
    });
    let unresolved =
        engine.unresolved_names().into_iter().filter(|name| Some(name.last_seen) >= since).map(|name| {
            json::Unresolved {
                from: end(name.from),
                name: name.name,
                cause: name.cause.as_str().into(),
                count: name.count,
                last_seen: rfc3339(name.last_seen),
            }
        });
    let recent = engine.crossings().into_iter().filter(|(_, tally)| Some(tally.last_seen) >= since);
    json::Flows {
        crossings: recent.map(|(seen, tally)| crossing(engine, seen, tally)).collect(),
        incomplete: engine.flows().incomplete_callers().into_iter().map(end).collect(),
        watched_since: rfc3339(engine.flows().since),
        flows: flows.collect(),
        unresolved: unresolved.collect(),
        drops: drops.collect(),
        unanswered: Vec::new(),
        uncounted: match &context.counting {
            Counting::On(_) => Vec::new(),
            Counting::Off(why) => vec![json::Gap { node: node.clone(), error: why.clone() }],
        },
    }
}

fn crossing(engine: &Engine, seen: Crossing, tally: Tally) -> json::Crossing {
    let (protocol, port) = match seen.transport {
        Transport::Lookup => (json::Crossing::LOOKUP.to_owned(), 0),
        Transport::Packets { protocol, port } => (Transport::protocol_name(protocol), port),
    };
    let is_name = matches!(seen.remote, Some(Remote::Name(_)));
    json::Crossing {
        help: engine.remedy(&seen).map(|remedy| remedy.to_string()).unwrap_or_default(),
        from: end(seen.from),
        to: end(seen.to),
        remote: seen.remote.map(|remote| remote.to_string()).unwrap_or_default(),
        addresses: tally.addrs.into_iter().filter(|_| is_name).collect(),
        protocol,
        port,
        verdict: seen.verdict.as_str().into(),
        count: tally.count,
        last_seen: rfc3339(tally.last_seen),
    }
}

/// The dropped packets, for every reason.
pub async fn drops(engine: &Engine) -> BTreeMap<DropReason, u64> {
    let flows = engine.flows();
    // An error means that the daemon is ending.
    tokio::task::spawn_blocking(move || flows.drops()).await.unwrap_or_default()
}

/// An end as the API and metrics name it.
pub fn end(end: End) -> json::End {
    let (kind, name) = match end {
        End::Service(name) => ("service", name),
        End::Container(name) => ("container", name),
        End::Network(name) => ("network", name),
        End::Outside => ("outside", String::new()),
        End::Loopback | End::Other => ("other", String::new()),
    };
    json::End { kind: kind.into(), name }
}
