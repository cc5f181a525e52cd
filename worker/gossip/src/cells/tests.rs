#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use proptest::prelude::*;

use super::{
    message::{Base, Delta, Entry, Stamp},
    pulls::Missing,
    shard::{Shard, cell_of},
    *,
};
use crate::{Timing, codec::Codec};

fn node(n: usize) -> NodeId {
    format!("n{n}").parse().unwrap()
}

fn scope() -> Scope {
    Scope::Network("app".parse().unwrap())
}

fn delta(owner: usize, base: Base, version: Seq, key: &str, value: Option<&str>) -> Delta {
    let entry = Entry { key: key.into(), version, value: value.map(Into::into) };
    Delta { to: Stamp { scope: scope(), owner: node(owner), version }, base, entries: vec![entry] }
}

async fn pull(into: &mut Store, from: &mut Store, shard: &Shard) -> usize {
    let request = into.request(shard).await.unwrap();
    let reply = from.reply(shard, &request).await.unwrap();
    into.absorb(shard, &reply, |_, _| true).await.unwrap().iter().flatten().count()
}

fn store() -> Store {
    Store::new(Box::new(Codec::default()))
}

#[test]
fn messages_and_cells_keep_their_form() {
    let frozen = include_str!("../../tests/frozen/cells.jsonl");
    for line in frozen.lines() {
        assert_eq!(Message::decode(line.as_bytes()).expect(line).encode(), line.as_bytes());
    }
    let ids = ["a", "n1", "0abcdefghijklmnopqrstuvwx"];
    assert_eq!(ids.map(|id| cell_of(&id.parse().unwrap())), [13, 13, 14]);
    let long = message::pushes((0..99).map(|n| delta(n, Base::Reset(1), 1, "k", None)), &[]).remove(0);
    smoke::smoke(frozen.lines().map(Vec::from).chain([long.encode()]), 3000, crate::fuzzing::message);
}

/// chitchat does not promise that instances may share an id.
#[tokio::test]
async fn store_passes_on_what_it_has_pulled_and_loses_a_removed_member() {
    let (mut owner, mut second, mut third) = (store(), store(), store());
    let shard = Shard::of(&scope(), &node(1));
    let neighbour = (2..).find(|n| cell_of(&node(*n)) == shard.cell).unwrap();
    for n in [1, neighbour] {
        owner.import(&delta(n, Base::Reset(5), 5, "k", Some("v"))).await.unwrap();
    }
    assert_ne!(second.checksum(&shard), owner.checksum(&shard));
    assert_eq!(pull(&mut second, &mut owner, &shard).await, 2);
    assert_eq!(second.checksum(&shard), owner.checksum(&shard));
    assert_eq!(pull(&mut second, &mut owner, &shard).await, 0);
    second.remove(&scope(), &[node(neighbour)].into()).await.unwrap();
    assert_eq!(pull(&mut third, &mut second, &shard).await, 1);
    assert_eq!(third.delta(&scope(), &node(1), 0).await, owner.delta(&scope(), &node(1), 0).await);
}

#[tokio::test]
async fn store_takes_a_state_that_needs_several_replies() {
    let (mut owner, mut other, shard) = (store(), store(), Shard::of(&scope(), &node(1)));
    other.import(&delta(1, Base::Reset(1), 1, "earlier", Some("v"))).await.unwrap();
    let noise = || Some((0..40).map(|_| NodeId::random().to_string()).collect());
    let entries =
        (2..302).map(|version| Entry { key: version.to_string(), version, value: noise() }).collect();
    owner.import(&Delta { entries, ..delta(1, Base::Reset(301), 301, "", None) }).await.unwrap();
    let mut pulls = 1;
    while pull(&mut other, &mut owner, &shard).await == 0 {
        pulls += 1;
        assert!(pulls < 10 && other.version(&scope(), &node(1)) == 1);
    }
    assert!(pulls > 2 && other.version(&scope(), &node(1)) == 301);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The owner sets and deletes keys, and starts anew. Its pushes arrive in any order or never, and pulls go through a third node.
    #[test]
    fn store_has_the_owners_state_after_any_pushes_and_one_pull(
        steps in proptest::collection::vec((0u8..7, any::<prop::sample::Index>()), 1..40),
    ) {
        let run = async {
            let (mut owner, mut others, mut pushes) = (store(), [store(), store()], Vec::new());
            let shard = Shard::of(&scope(), &node(1));
            for (version, (kind, index)) in (1..).zip(steps) {
                let (from, key) = (owner.version(&scope(), &node(1)), format!("k{}", index.index(4)));
                let base = if kind == 0 || from == 0 { Base::Reset(version) } else { Base::Version(from) };
                let [first, second] = &mut others;
                match kind {
                    0..3 => {
                        let is_set = kind < 2 || from == 0;
                        owner.import(&delta(1, base, version, &key, is_set.then_some("v"))).await.unwrap();
                        pushes.extend(owner.delta(&scope(), &node(1), index.index(from as usize + 1) as Seq).await);
                    }
                    3 | 4 if !pushes.is_empty() => _ = others[usize::from(kind - 3)].import(index.get(&pushes)).await,
                    5 => _ = pull(first, second, &shard).await,
                    _ => _ = pull(second, first, &shard).await,
                }
            }
            let live = |delta: Option<Delta>| -> Vec<_> {
                delta.into_iter().flat_map(|delta| delta.entries).filter(|entry| entry.value.is_some()).collect()
            };
            for other in &mut others {
                pull(other, &mut owner, &shard).await;
                assert_eq!(live(other.delta(&scope(), &node(1), 0).await), live(owner.delta(&scope(), &node(1), 0).await));
            }
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run);
    }
}

#[test]
fn outbox_asks_a_silent_relay_again_then_the_next_and_few_members_directly() {
    let (pace, now) =
        (Pace { timing: Timing::default(), nodes: 200, round_trip: Duration::ZERO }, Instant::now());
    let (mut outbox, members): (_, Vec<_>) = (Outbox::new(&node(1000)), (0..200).map(node).collect());
    outbox.post(&scope(), 1, 2, members.clone(), now);
    outbox.send_by(now, pace);
    let relays = |outbox: &mut Outbox| -> BTreeSet<NodeId> {
        outbox.due(pace, outbox.next().unwrap()).pushes.into_keys().map(|route| route.to).collect()
    };
    let [first, second, third] = [(); 3].map(|()| relays(&mut outbox));
    assert!(first.len() == 16 && first == second && third.len() == 32 && first.is_subset(&third));
    members[3..].iter().for_each(|member| outbox.acked(&scope(), member, 2, now));
    assert_eq!(relays(&mut outbox), members[..3].iter().cloned().collect());
    let due = outbox.due(pace, now + pace.timing.give_up);
    assert_eq!(due.overdue.len(), 3);
    assert!(due.pushes.values().all(|from| from[&scope()] == 1), "the change itself is repeated");
    outbox.post(&scope(), 2, 3, members[..3].to_vec(), now);
    outbox.send_by(now, pace);
    let news = outbox.due(pace, now + pace.timing.give_up).pushes;
    assert_eq!(Vec::from_iter(news.values().map(|from| from[&scope()])), [2; 3], "a new one goes alone");
    members[..3].iter().for_each(|member| outbox.acked(&scope(), member, 3, now));
    assert_eq!(outbox.next(), None);
}

#[test]
fn outbox_spreads_facts_over_the_relays_of_a_large_cell_and_records_not() {
    let relays = |scope: &Scope, nodes: usize| {
        let pace = Pace { timing: Timing::default(), nodes, round_trip: Duration::ZERO };
        let (now, mut relays) = (Instant::now(), BTreeSet::new());
        for owner in 0..100 {
            let mut outbox = Outbox::new(&node(owner));
            outbox.post(scope, 1, 2, (0..nodes).map(node).collect(), now);
            outbox.send_by(now, pace);
            relays.extend(outbox.due(pace, now).pushes.into_keys().map(|route| route.to));
        }
        relays.len()
    };
    assert_eq!(relays(&Scope::Cluster, 100), 16);
    assert_eq!(relays(&Scope::Cluster, 1000), 256);
    assert_eq!(relays(&scope(), 1000), 16);
}

#[test]
fn outbox_waits_for_a_stalled_member_once_and_again_when_it_has_answered() {
    let (pace, now) =
        (Pace { timing: Timing::default(), nodes: 2, round_trip: Duration::ZERO }, Instant::now());
    let mut outbox = Outbox::new(&node(1000));
    let post = |outbox: &mut Outbox, version| {
        let (missing, handle) = tokio::sync::watch::channel(BTreeSet::from([node(1)]));
        outbox.post(&scope(), version - 1, version, vec![node(1)], now);
        outbox.send_by(now, pace);
        outbox.watch(&scope(), missing, now + pace.timing.give_up);
        outbox.due(pace, now + Duration::from_millis(version));
        handle.borrow().len()
    };
    assert_eq!(post(&mut outbox, 1), 1);
    outbox.due(pace, now + pace.timing.give_up);
    assert_eq!(post(&mut outbox, 2), 0);
    outbox.acked(&scope(), &node(1), 1, now);
    assert_eq!(post(&mut outbox, 3), 1);
}

#[test]
fn outbox_sends_an_unchanged_state_only_to_a_new_member() {
    let (pace, now) =
        (Pace { timing: Timing::default(), nodes: 3, round_trip: Duration::ZERO }, Instant::now());
    let mut outbox = Outbox::new(&node(1000));
    let mut post = |version, member| -> Vec<NodeId> {
        outbox.post(&scope(), 0, version, vec![node(member)], now);
        outbox.send_by(now, pace);
        outbox.due(pace, outbox.next().unwrap()).pushes.into_keys().map(|route| route.to).collect()
    };
    assert_eq!([post(1, 1), post(1, 2)], [[node(1)], [node(2)]]);
    assert_eq!(post(2, 1), [node(1), node(2)]);
}

fn missing(owner: &Origin, version: Seq, urgency: Urgency) -> Missing {
    let shard = Shard::of(&scope(), &owner.node);
    Missing { shard, owner: owner.node.clone(), addr: owner.addr, version, urgency }
}

#[test]
fn pull_waits_as_long_as_the_round_trip_says_now() {
    let (calm, now) =
        (Pace { timing: Timing::default(), nodes: 3, round_trip: Duration::ZERO }, Instant::now());
    let overloaded = Pace { round_trip: Duration::from_secs(10), ..calm };
    let owner = Origin { addr: ([192, 0, 2, 1], 1).into(), node: node(1), generation: 1 };
    let mut pulls = Pulls::default();
    pulls.want(missing(&owner, 1, Urgency::AfterPush), calm, now);
    let later = now + Duration::from_secs(60);
    assert!(pulls.due(|_| true, overloaded, later).is_empty());
    pulls.schedule(calm);
    assert_eq!(pulls.due(|_| true, calm, later).len(), 1);
}

#[test]
fn pull_is_repeated_for_a_version_that_is_newer_than_its_request() {
    let (pace, now) =
        (Pace { timing: Timing::default(), nodes: 3, round_trip: Duration::ZERO }, Instant::now());
    let origin = Origin { addr: ([192, 0, 2, 1], 1).into(), node: node(1), generation: 1 };
    let mut pulls = Pulls::default();
    pulls.want(missing(&origin, 1, Urgency::AtOnce), pace, now);
    for id in [1, 2] {
        let now = pulls.next().unwrap() + pace.patience();
        assert_eq!(pulls.due(|_| true, pace, now).len(), 1);
        pulls.want(missing(&origin, 2, Urgency::AtOnce), pace, now);
        pulls.receive(&origin, Replies::default().add(id, Vec::new(), now), |_| true, pace, now).unwrap();
        assert_eq!(pulls.is_wanted(&scope(), &origin.node), id == 1);
    }
}

#[test]
fn pull_takes_the_owners_reply_after_another_has_ended_it() {
    let (pace, now) =
        (Pace { timing: Timing::default(), nodes: 3, round_trip: Duration::ZERO }, Instant::now());
    let [owner, other] =
        [1, 2].map(|n| Origin { addr: ([192, 0, 2, 1], 1).into(), node: node(n), generation: 1 });
    let (mut pulls, shard) = (Pulls::default(), Shard::of(&scope(), &owner.node));
    pulls.want(missing(&owner, 1, Urgency::AtOnce), pace, now);
    assert_eq!(pulls.due(|_| true, pace, now).len(), 1);
    pulls.receive(&other, Replies::default().add(1, Vec::new(), now), |_| true, pace, now).unwrap();
    let later = now + pace.patience();
    assert_eq!(pulls.due(|_| true, pace, later).len(), 1);
    let reply = pulls.receive(&owner, Replies::default().add(1, vec![7], later), |_| true, pace, later);
    assert_eq!(reply, Some((shard, vec![7])));
    assert!(!pulls.is_wanted(&scope(), &owner.node));
}

#[test]
fn relay_merges_owners_and_repeats_only_for_who_is_missing() {
    let (pace, now) =
        (Pace { timing: Timing::default(), nodes: 200, round_trip: Duration::ZERO }, Instant::now());
    let (mut relay, members, addr) =
        (Relay::default(), [node(0), node(1), node(2)], ([192, 0, 2, 1], 1).into());
    let deltas: Vec<_> = (10..60).map(|owner| delta(owner, Base::Version(1), 2, "k", None)).collect();
    let batches = |relay: &mut Relay| -> Vec<_> {
        let due = relay.due(&node(0), relay.next().unwrap());
        due.into_iter().map(|batch| (batch.deltas.len(), batch.receivers)).collect()
    };
    deltas.iter().for_each(|delta| relay.accept(delta.clone(), &members, addr, pace, now));
    assert_eq!(batches(&mut relay), [(50, vec![node(1), node(2)])]);
    members[..2].iter().for_each(|member| relay.acked(&deltas[0].to, member, 7));
    assert!(relay.take_reports().is_empty());
    relay.expire(now + pace.timing.round);
    relay.accept(deltas[0].clone(), &members, addr, pace, now);
    assert_eq!((relay.take_reports().len(), relay.next()), (1, Some(now + pace.relay_pause())));
    assert_eq!(batches(&mut relay), [(1, vec![node(2)])]);
    relay.acked(&deltas[0].to, &node(2), 7);
    let by = members.map(|member| (member, 7)).into();
    assert_eq!(relay.take_reports(), [(addr, Message::Report { applied: deltas[0].to.clone(), by })]);
}

#[test]
fn relay_reports_what_it_has_when_it_gives_up_on_a_member() {
    let (pace, now) =
        (Pace { timing: Timing::default(), nodes: 200, round_trip: Duration::ZERO }, Instant::now());
    let (mut relay, addr) = (Relay::default(), ([192, 0, 2, 1], 1).into());
    let change = delta(9, Base::Version(1), 2, "k", None);
    relay.accept(change.clone(), &[node(1), node(2)], addr, pace, now);
    relay.acked(&change.to, &node(1), 7);
    let report = Message::Report { applied: change.to, by: [(node(1), 7)].into() };
    assert_eq!(relay.expire(now + pace.timing.round * 2), [(addr, report)]);
}
