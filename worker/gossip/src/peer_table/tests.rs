#![allow(clippy::unwrap_used, clippy::expect_used)]
use proptest::prelude::*;

use super::*;
use crate::{
    Holder,
    record::{EndpointState, Seq, first_seq},
};

pub(crate) fn net() -> NetworkId {
    "n1".parse().unwrap()
}

pub(crate) fn fact(node: &str, generation: u64, version: u64, settled: bool) -> NodeFact {
    NodeFact {
        networks: BTreeSet::from([net()]),
        generation,
        version,
        settled,
        ..NodeFact::new(node.parse().unwrap(), [10, 0, 0, 1].into(), ([10, 0, 0, 1], 7946).into())
    }
}

pub(crate) fn record(node: &str, task: &str, seq: Seq) -> EndpointRecord {
    EndpointRecord {
        network: net(),
        task: task.parse().unwrap(),
        node: node.parse().unwrap(),
        service: "s1".parse().unwrap(),
        service_name: "web".into(),
        task_name: format!("web.1.{task}"),
        slot: 1,
        addrs: vec![[10, 0, 1, 5].into()],
        aliases: Vec::new(),
        task_aliases: Vec::new(),
        state: EndpointState::Ready,
        seq,
        as_of: Default::default(),
        ipv4_only: false,
        is_silent: false,
    }
}

pub(crate) fn book() -> PeerTable {
    let mut book = PeerTable::new("me".parse().unwrap());
    book.join(&net());
    book
}

fn put(book: &mut PeerTable, node: &str, task: &str, seq: Seq) {
    put_as_of(book, record(node, task, seq), 0);
}

pub(crate) fn tasks(book: &mut PeerTable) -> Vec<String> {
    book.view().endpoints.iter().map(|record| record.task.to_string()).collect()
}

#[test]
fn the_managers_list_stands_in_where_the_owner_is_silent() {
    let mut book = book();
    put(&mut book, "a", "t1", 5);
    book.put(&"a".parse().unwrap(), &net(), &"t2".parse().unwrap(), None);
    let listed =
        ["t1", "t2", "t3"].map(|t| ListedEndpoint { record: record("a", t, 0), vtep: None }).to_vec();
    book.listed(&net(), listed);
    assert_eq!(tasks(&mut book), ["t1", "t3"]);
    book.listed(&net(), Vec::new());
    assert_eq!(tasks(&mut book), ["t1"]);
}

#[test]
fn a_node_that_leaves_takes_its_records_along() {
    let mut book = book();
    book.fact(fact("a", 1, 1, true));
    put(&mut book, "a", "t1", first_seq(1) + 1);
    let mut leaving = fact("a", 1, 2, true);
    leaving.left = true;
    book.fact(leaving);
    put(&mut book, "a", "t2", first_seq(1) + 2);
    assert!(book.view().nodes.is_empty() && book.view().endpoints.is_empty());
}

#[test]
fn foreign_networks_and_borrowed_names_are_ignored() {
    let mut book = book();
    let other: NetworkId = "n2".parse().unwrap();
    let task: TaskId = "t1".parse().unwrap();
    book.put(&"a".parse().unwrap(), &other, &task, Some(Arc::new(record("a", "t1", 5))));
    book.put(&"b".parse().unwrap(), &net(), &task, Some(Arc::new(record("a", "t1", 5))));
    assert!(book.view().endpoints.is_empty());
}

/// A roster of this generation, with these tasks on node `a`.
fn roster(generation: u64, tasks: &[&str]) -> Roster {
    let holder = Holder { node: "a".parse().unwrap(), addrs: vec![[10, 0, 1, 5].into()], running: true };
    let holders = tasks.iter().map(|task| (task.parse().unwrap(), Arc::new(holder.clone()))).collect();
    let networks = BTreeMap::from([(net(), holders)]);
    Roster { as_of: Fence { epoch: 0, generation }, networks, ..Roster::default() }
}

fn put_as_of(book: &mut PeerTable, record: EndpointRecord, generation: u64) {
    let record = EndpointRecord { as_of: Fence { epoch: 0, generation }, ..record };
    book.put(&record.node.clone(), &net(), &record.task.clone(), Some(Arc::new(record)));
}

#[test]
fn a_state_from_before_its_owner_left_the_network_stays_out() {
    let mut book = book();
    book.fact(NodeFact { networks: BTreeSet::new(), ..fact("a", 1, 2, true) });
    put(&mut book, "a", "t1", 1);
    assert_eq!(tasks(&mut book), [""; 0]);
}

#[test]
fn a_record_that_overtakes_its_owners_facts_is_not_lost() {
    let mut book = book();
    put(&mut book, "a", "t1", 1);
    book.fact(NodeFact { networks: BTreeSet::new(), ..fact("a", 1, 2, true) });
    book.fact(fact("a", 1, 3, true));
    assert_eq!(tasks(&mut book), ["t1"]);
}

#[test]
fn an_ended_task_returns_by_no_record_and_no_list() {
    let mut book = book();
    book.set_roster(Some(roster(10, &["t1"])));
    put_as_of(&mut book, record("a", "t1", 1), 10);
    let revision = book.revision();
    book.set_roster(Some(roster(11, &["t1", "t2"])));
    assert_eq!(
        (tasks(&mut book), book.revision()),
        (vec!["t1".into()], revision),
        "a confirmation is no change"
    );
    book.set_roster(Some(roster(12, &["t2"])));
    assert!(book.revision() > revision);
    put_as_of(&mut book, record("a", "t1", 2), 11);
    book.listed(&net(), vec![ListedEndpoint { record: record("a", "t1", 0), vtep: None }]);
    assert_eq!(tasks(&mut book), [""; 0]);
}

#[test]
fn no_record_outranks_the_roster_on_node_or_address() {
    let mut book = book();
    book.set_roster(Some(roster(10, &["t1", "t2"])));
    put_as_of(&mut book, record("b", "t1", 1), 10);
    put_as_of(&mut book, EndpointRecord { addrs: vec![[10, 0, 1, 6].into()], ..record("a", "t2", 2) }, 10);
    assert_eq!(tasks(&mut book), [""; 0]);
}

#[test]
fn a_task_newer_than_the_roster_is_believed_and_takes_over_its_address() {
    let mut book = book();
    book.set_roster(Some(roster(10, &["t1"])));
    put_as_of(&mut book, record("a", "t1", 1), 9);
    put_as_of(&mut book, record("b", "t2", 1), 20);
    assert_eq!(tasks(&mut book), ["t2"]);
    let revision = book.revision();
    book.set_roster(Some(Roster { as_of: Fence { epoch: 0, generation: 30 }, ..roster(10, &[]) }));
    assert!(tasks(&mut book).is_empty() && book.revision() > revision);
}

#[test]
fn a_removed_node_returns_by_no_record() {
    let (mut book, a): (_, NodeId) = (book(), "a".parse().unwrap());
    book.fact(fact("a", 1, 1, true));
    let removed = Arc::new(BTreeSet::from([a.clone()]));
    assert_eq!(book.set_roster(Some(Roster { removed, ..roster(10, &[]) })), [a]);
    book.fact(fact("a", 2, 1, true));
    put_as_of(&mut book, record("a", "t1", first_seq(2) + 1), 99);
    assert!(book.view().nodes.is_empty() && book.view().endpoints.is_empty());
}

#[test]
fn a_node_that_is_down_is_dead_until_it_is_heard_itself() {
    let (mut book, a): (_, NodeId) = (book(), "a".parse().unwrap());
    book.set_roster(Some(Roster { down: Arc::new(BTreeSet::from([a.clone()])), ..roster(10, &["t1"]) }));
    book.listed(
        &net(),
        vec![ListedEndpoint { record: record("a", "t1", 0), vtep: Some([10, 0, 0, 1].into()) }],
    );
    assert!(book.view().nodes.is_empty() && book.view().endpoints.is_empty());
    book.fact(fact("a", 1, 1, true));
    assert!(!book.view().is_alive(&a));
    book.met(&a);
    assert!(book.view().is_alive(&a));
}

#[test]
fn nodes_of_another_epoch_are_left_out_once_they_are_another_swarm() {
    let at = |node, version, epoch, superseded| NodeFact {
        epoch: Some(epoch),
        superseded,
        ..fact(node, 1, version, true)
    };
    let foreign =
        |book: &mut PeerTable| book.view().foreign.keys().map(ToString::to_string).collect::<Vec<_>>();
    let mut book = book();
    book.fact(at("me", 1, 7, false));
    for (node, epoch) in [("orphan", 0), ("late", 0), ("later", 9)] {
        book.fact(at(node, 1, epoch, false));
        put(&mut book, node, node, first_seq(1) + 1);
    }
    assert_eq!(tasks(&mut book), ["late", "later", "orphan"]);
    book.fact(at("orphan", 2, 0, true));
    assert_eq!(tasks(&mut book), ["late", "later"], "its old managers are back");
    book.fact(at("orphan", 3, 7, false));
    book.fact(at("me", 2, 7, true));
    assert_eq!(tasks(&mut book), ["late", "orphan"], "this node's are");

    let members =
        ["me", "orphan", "later"].map(|node| (node.parse().unwrap(), fact(node, 1, 1, true).gossip_addr));
    book.set_roster(Some(Roster { members: Arc::new(members.into()), ..Roster::default() }));
    assert_eq!(foreign(&mut book), ["late", "later"]);
    assert_eq!(book.view().nodes.len(), 2);
}

/// Something that a table can hear, of three nodes that contend for four tasks and two addresses.
fn hear(book: &mut PeerTable, step: u64, (kind, n): (u8, u8)) {
    let (node, task) = (["a", "b", "c"][usize::from(n % 3)], format!("t{}", n / 3 % 4));
    let (id, seq): (NodeId, _) = (node.parse().unwrap(), first_seq(1) + step);
    let addrs = vec![[10, 0, 1, n / 12 % 2].into()];
    let as_of = Fence { epoch: u64::from(n % 5 == 0), generation: u64::from(n / 24) };
    let record = EndpointRecord { addrs: addrs.clone(), as_of, ..record(node, &task, seq) };
    match kind {
        0..3 => book.put(&id, &net(), &record.task.clone(), Some(Arc::new(record))),
        3 => book.put(&id, &net(), &record.task, None),
        4 => {
            let networks = (n < 200).then(net).into_iter().collect();
            book.fact(NodeFact {
                networks,
                left: n > 250,
                epoch: Some(as_of.epoch),
                ..fact(node, 1 + u64::from(n > 240), step, n % 2 == 0)
            });
        }
        5 => book.set_alive(&id, n % 2 == 0),
        6 => book.listed(&net(), vec![ListedEndpoint { record, vtep: Some([10, 0, 0, 9].into()) }]),
        7 | 8 => {
            let mut roster = Roster { as_of, ..book.roster().cloned().unwrap_or_default() };
            let holder = (kind == 7).then(|| Arc::new(Holder { node: id, addrs, running: true }));
            persistent::assign(roster.networks.entry(net()).or_default(), &record.task, holder);
            book.set_roster(Some(roster));
        }
        9 => {
            let down = Arc::new((n % 2 == 0).then_some(id).into_iter().collect());
            book.set_roster(
                book.roster().cloned().map(|roster| Roster { down, ..roster }).filter(|_| n < 200),
            );
        }
        10 => book.retain(&id, &net(), |task| *task == record.task),
        11 => book.met(&id),
        12 => book.unlist(&id, &net(), |_| true),
        13 if n < 50 => {
            book.leave(&net());
            book.join(&net());
        }
        _ => book.forget(&id),
    }
}

proptest! {
    #[test]
    fn view_that_follows_changes_equals_one_selected_from_all(
        steps in proptest::collection::vec(((0u8..14, any::<u8>()), any::<bool>()), 1..60),
    ) {
        let (mut followed, mut fresh) = (book(), book());
        for (step, (news, is_viewed)) in (1..).zip(steps) {
            hear(&mut followed, step, news);
            hear(&mut fresh, step, news);
            fresh.selection = Selection::default();
            fresh.reconsider_all();
            let expected = fresh.view();
            if is_viewed {
                prop_assert_eq!(followed.view(), expected);
            }
        }
    }
}
