//! Finds managers whose state differs from the others' although they have applied the same entries: after a bug, damage, or
//! an upgrade from a version without levels. The leader compares hashes, and a difference is a condition of the node.

use std::time::Duration;

use proto::model::{ConditionCode, NodeId, Timestamp};
use tokio::time::sleep;

use crate::{
    api::validate::node::label,
    blocking,
    control_loop::Plan,
    replica::Replica,
    store::{
        Leadership, State, Store,
        command::ObjectId,
        snapshot::{self, Hashes},
    },
};

/// Interval between two comparisons.
const PERIOD: Duration = Duration::from_secs(60);
/// Delay before a leader's first comparison, and after one that came too late because the state had changed again.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(5);

/// A line for each manager that has the condition.
pub fn warnings(state: &State) -> impl Iterator<Item = String> {
    state.nodes.values().filter_map(|node| {
        let condition = node.conditions.iter().find(|c| c.kind.code() == ConditionCode::StateDiverged)?;
        Some(format!("{}: {}", label(node), condition.message))
    })
}

/// Compares the managers' states whenever this one leads. Ends when the store is closed.
pub(crate) async fn run(store: Store, replica: Replica) {
    let mut leadership = store.leadership();
    while leadership.wait_for(Leadership::is_leader).await.is_ok() {
        let (mut pause, mut compared) = (FIRST_CHECK_DELAY, 0);
        loop {
            sleep(pause).await;
            let Leadership::Leader { term } = *leadership.borrow() else { break };
            pause = if compare(&store.of_term(term), &replica, &mut compared).await {
                PERIOD
            } else {
                FIRST_CHECK_DELAY
            };
        }
    }
}

/// Compares once. Returns whether that is all that can be known for now. `compared`: how many managers took part last time.
async fn compare(store: &Store, replica: &Replica, compared: &mut usize) -> bool {
    let state = store.read();
    let (mut hashes, missed) = replica.others_hashes(state.revision).await;
    if !hashes.is_empty() {
        let Ok(own) = blocking::run(move || snapshot::hashes(&state)).await else { return false };
        hashes.push((store.node_id().clone(), own));
    }
    if std::mem::replace(compared, hashes.len()) != hashes.len() && !hashes.is_empty() {
        tracing::info!(managers = hashes.len(), "compared the managers' states");
    }
    let commands = plan(&store.read(), &hashes, Timestamp::now()).commands;
    // A manager that joins is compared soon.
    store.propose(commands).await.is_ok() && !missed && !store.other_managers().is_empty()
}

/// Sets the condition on managers that disagree with most others. In a tie, the last one in `hashes` is right.
fn plan(state: &State, hashes: &[(NodeId, Hashes)], now: Timestamp) -> Plan {
    let agreeing =
        |with: &&Hashes| hashes.iter().filter(|(_, other)| difference(other, with).is_ok()).count();
    let common = hashes.iter().map(|(_, hashes)| hashes).max_by_key(agreeing);
    let mut plan = Plan::default();
    for node in state.nodes.values() {
        let verdict = match (hashes.iter().find(|(id, _)| *id == node.id), common) {
            (Some((_, own)), Some(common)) => difference(own, common),
            // Its copy has been deleted.
            _ if node.raft_id == 0 => Ok(()),
            _ => continue,
        };
        plan.settle(
            ObjectId::Node(node.id.clone()),
            &node.conditions,
            ConditionCode::StateDiverged,
            verdict,
            now,
        );
    }
    plan
}

/// Compares the kinds that both know, since a newer version may have more.
fn difference(own: &Hashes, common: &Hashes) -> Result<(), String> {
    let differing = own.iter().filter(|(kind, hash)| common.get(*kind).is_some_and(|other| other != *hash));
    let kinds: Vec<&str> = differing.map(|(kind, _)| kind.as_str()).collect();
    if kinds.is_empty() {
        return Ok(());
    }
    Err(format!(
        "this manager's copy of the state differs from the other managers' ({}); it gets a new one if it is \
         demoted and promoted again",
        kinds.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::Node;

    use super::*;
    use crate::tests::fixture;

    #[test]
    fn the_minority_has_the_condition_until_it_agrees_or_is_demoted() {
        let mut state = fixture::state();
        let same = snapshot::hashes(&state);
        for (raft_id, name) in (1..).zip(["n1", "n2", "n3"]) {
            state.put(Node { raft_id, ..fixture::node(name) });
        }
        let other = snapshot::hashes(&state);
        let pass = |state: &mut State, said: &[(&str, &Hashes)]| -> Vec<String> {
            let said: Vec<_> = said.iter().map(|(name, h)| (fixture::node_id(name), (*h).clone())).collect();
            let commands = plan(state, &said, Timestamp(1)).commands;
            fixture::must(state, commands, Timestamp(1));
            state.nodes.values().filter(|n| !n.conditions.is_empty()).map(|n| n.id.to_string()).collect()
        };
        assert_eq!(
            pass(&mut state, &[("n1", &same), ("n2", &same), ("n3", &other)]),
            ["n3"],
            "the leader too"
        );
        assert!(state.nodes.get("n3").unwrap().conditions[0].message.contains("(node)"));
        assert_eq!(pass(&mut state, &[("n1", &same), ("n2", &same)]), ["n3"], "it has not answered");
        assert_eq!(pass(&mut state, &[("n1", &other), ("n3", &same)]), ["n1"], "a tie");
        let demoted = Node { raft_id: 0, ..Node::clone(state.nodes.get("n1").unwrap()) };
        state.put(demoted);
        assert_eq!(pass(&mut state, &[]), [""; 0]);
    }
}
