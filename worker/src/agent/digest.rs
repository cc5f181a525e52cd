//! Detects networks whose endpoints in the gossip view differ from the managers' for longer than a change takes, so that the
//! managers' list can be requested. This covers messages that gossip has lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

use concurrency::Backoff;
use gossip::{EndpointRecord, EndpointState, ListedEndpoint, PeerView};
use network::assigned::Assigned;
use proto::{
    model::{EndpointDigest, NetworkId, TaskId},
    pb,
};

/// How long a mismatch may last: several times as long as a notice, a gossip round and a report to the managers take.
const MISMATCH_TOLERANCE: Duration = Duration::from_secs(3);
/// How often a mismatch that keeps changing may delay the request. If tasks come and go all the time, a list would be
/// outdated when it arrives.
const PUT_OFF: u32 = 10;
/// Longest pause between two requests for one network. Where a node's own record differs from the managers' list, the node
/// is believed, so asking more often would change nothing.
const MAX_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Mismatch {
    /// The digests of this node and of the managers.
    between: [EndpointDigest; 2],
    put_off: u32,
    /// The running tasks in the roster that the view has lacked all this time; none without a roster.
    missing: Option<BTreeSet<TaskId>>,
    ask_at: Instant,
    backoff: Backoff,
}

/// Networks with different digests.
#[derive(Debug, Default)]
pub(super) struct Mismatches(BTreeMap<NetworkId, Mismatch>);

impl Mismatches {
    /// The networks whose list has to be requested now.
    pub(super) fn check(&mut self, assigned: &Assigned, view: &PeerView, now: Instant) -> Vec<NetworkId> {
        let mut ask = Vec::new();
        self.0.retain(|network, _| assigned.digests.contains_key(network));
        for (network, between) in compare(assigned, view) {
            let missing = if between[0] == between[1] {
                Some(BTreeSet::new())
            } else {
                missing(assigned, view, network)
            };
            if missing.as_ref().is_some_and(BTreeSet::is_empty) {
                self.0.remove(network);
                continue;
            }
            // In a large cluster some task is always on its way, and that is no reason for all nodes to ask.
            let before = self.0.get_mut(network).and_then(|mismatch| mismatch.missing.as_mut());
            if let Some((before, now)) = before.zip(missing.as_ref()) {
                before.retain(|task| now.contains(task));
                if before.is_empty() {
                    self.0.remove(network);
                }
            }
            let fresh = Mismatch {
                between,
                missing,
                put_off: 0,
                ask_at: now + MISMATCH_TOLERANCE,
                backoff: Backoff::new(MISMATCH_TOLERANCE, MAX_PAUSE),
            };
            let mismatch = self.0.entry(network.clone()).or_insert(fresh);
            if mismatch.missing.is_none() && mismatch.between != between && mismatch.put_off < PUT_OFF {
                (mismatch.between, mismatch.put_off) = (between, mismatch.put_off + 1);
                mismatch.ask_at = mismatch.ask_at.max(now + MISMATCH_TOLERANCE);
            }
            if mismatch.ask_at <= now {
                mismatch.ask_at = now + mismatch.backoff.next_delay();
                ask.push(network.clone());
            }
        }
        ask
    }

    /// Whether all digests were equal at the last check.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The tasks that run according to the roster, but not in the view.
fn missing(assigned: &Assigned, view: &PeerView, network: &NetworkId) -> Option<BTreeSet<TaskId>> {
    let roster = assigned.roster.as_ref()?;
    let holders = roster.holders(network).iter();
    let running = holders.filter(|(_, holder)| holder.running && !roster.down.contains(&holder.node));
    let record = |task: &TaskId| view.endpoints.on(network).get(task);
    let lacks = |task: &&TaskId| record(task).is_none_or(|record| record.state == EndpointState::Starting);
    Some(running.map(|(task, _)| task).filter(lacks).cloned().collect())
}

/// The digests of this node and of the managers, for each network.
fn compare<'a>(
    assigned: &'a Assigned,
    view: &'a PeerView,
) -> impl Iterator<Item = (&'a NetworkId, [EndpointDigest; 2])> {
    assigned.digests.iter().map(|(network, theirs)| (network, [view.digest_of(network), *theirs]))
}

/// The first network whose digests differ.
pub(super) fn mismatched<'a>(assigned: &'a Assigned, view: &'a PeerView) -> Option<&'a NetworkId> {
    compare(assigned, view).find(|(_, between)| between[0] != between[1]).map(|(network, _)| network)
}

/// The managers' list as endpoint records, without those that cannot be parsed.
pub(super) fn records(
    network: &NetworkId,
    reply: pb::ListEndpointsReply,
    assigned: &Assigned,
) -> Vec<ListedEndpoint> {
    let read = |e: pb::Endpoint| -> Option<ListedEndpoint> {
        let service = e.service_id.parse().ok()?;
        let known = assigned.services.get(&service);
        let attachment = known.and_then(|s| s.networks.iter().find(|n| n.target == network.as_str()));
        let record = EndpointRecord {
            network: network.clone(),
            task: e.task_id.parse().ok()?,
            node: e.node_id.parse().ok()?,
            service_name: known.map(|s| s.name.clone()).unwrap_or_default(),
            service,
            task_name: e.name,
            slot: 0,
            addrs: e.addrs.iter().filter_map(|a| a.parse::<IpAddr>().ok()).collect(),
            aliases: attachment.map(|a| a.aliases.clone()).unwrap_or_default(),
            task_aliases: Vec::new(),
            state: if e.running { EndpointState::Ready } else { EndpointState::Starting },
            seq: 0,
            as_of: Default::default(),
            ipv4_only: e.ipv4_only,
            is_silent: false,
        };
        Some(ListedEndpoint { record, vtep: e.node_addr.parse().ok() })
    };
    reply.endpoints.into_iter().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;
    use network::fixture::World;
    use proto::model::endpoint_digest;

    #[test]
    fn what_keeps_changing_is_asked_for_late() {
        let mut world = World::new();
        let network: NetworkId = "app".parse().unwrap();
        let (mut mismatches, t0, mut digest) = (Mismatches::default(), Instant::now(), endpoint_digest([]));
        let asked = (0..60).find(|second| {
            digest.add(&format!("t{second}").parse().unwrap());
            world.assigned.digests.insert(network.clone(), digest);
            !mismatches.check(&world.assigned, &world.view, t0 + Duration::from_secs(*second)).is_empty()
        });
        assert_eq!(asked, Some(13));
    }

    #[test]
    fn only_a_lasting_disagreement_asks_and_ever_more_rarely() {
        let mut world = World::new();
        let network: NetworkId = "app".parse().unwrap();
        let mut digest = endpoint_digest([]);
        digest.add(&"missing".parse().unwrap());
        world.assigned.digests.insert(network.clone(), digest);
        let (mut mismatches, t0) = (Mismatches::default(), Instant::now());
        let mut asked = Vec::new();
        for second in 0..20 {
            if !mismatches.check(&world.assigned, &world.view, t0 + Duration::from_secs(second)).is_empty() {
                asked.push(second);
            }
        }
        assert_eq!(asked, [3, 6, 12]);
        world.assigned.digests.insert(network, endpoint_digest([]));
        mismatches.check(&world.assigned, &world.view, t0);
        assert!(mismatches.0.is_empty());
    }
}
