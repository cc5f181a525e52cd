//! Several managers with an in-memory transport.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    control_loop::{self, Plan},
    store::{CommandError, Leadership, ProposeError, State, snapshot},
};

/// Bytes of a large config.
const CONFIG: usize = 100_000;

struct Three {
    mesh: Mesh,
    homes: Vec<Home>,
    stores: Vec<Store>,
}

impl Three {
    /// `electing` contains the managers with a short election timeout, which quickly notice a missing leader or majority.
    async fn new(spec: ClusterSpec, electing: &[usize]) -> Self {
        let mesh = Mesh::default();
        let mut homes: Vec<_> = (1..=3).map(Home::new).collect();
        electing.iter().for_each(|i| homes[*i].election = ELECTION);
        let mut stores = vec![homes[0].initialise(&mesh, 3, spec).await];
        for home in &homes[1..] {
            let config = home.config();
            let raft_id = stores[0].add_member(&config.node_id, config.addr).await.unwrap();
            stores.push(home.open_as(&mesh, Some(raft_id)).await);
        }
        let three = Self { mesh, homes, stores };
        // During the change there is a joint configuration, and another entry follows.
        eventually("all three vote", || async {
            let metrics = three.stores[0].inner.raft.metrics();
            let metrics = metrics.borrow();
            let sets = metrics.membership_config.membership().get_joint_config();
            sets.len() == 1 && sets[0].len() == 3
        })
        .await;
        three.come_to_rest().await;
        three
    }

    /// Waits until nothing is on its way. That all have the same state does not show it: a membership counts before it is committed,
    /// and a follower is sent nothing further before the leader has seen its reply.
    async fn come_to_rest(&self) {
        eventually("all have applied the whole log, and the leader knows that they have it", || async {
            let all: Vec<_> = self.stores.iter().map(Store::metrics).collect();
            let Some(leader) = all.iter().find(|status| status.leadership.is_leader()) else { return false };
            all.iter().all(|status| status.applied == leader.last_log)
                && leader.members.iter().all(|member| member.matched == Some(leader.last_log))
        })
        .await;
    }

    /// Stops these managers, and starts them again with a short election timeout. Until a test needs that, it only lets a busy
    /// machine change the leader.
    async fn restart_electing(&mut self, managers: &[usize]) {
        for i in managers {
            self.restart(*i, ELECTION).await;
        }
    }

    async fn restart(&mut self, manager: usize, election: Millis) {
        self.mesh.leave(self.stores[manager].raft_id());
        self.stores.remove(manager).shutdown().await;
        self.homes[manager].election = election;
        self.stores.insert(manager, self.homes[manager].open(&self.mesh).await);
    }

    /// Creates configs of [`CONFIG`] bytes through the first manager.
    async fn create_configs(&self, numbers: std::ops::Range<usize>) {
        for n in numbers {
            let mut config = config(n);
            config.spec.data = Payload(vec![7; CONFIG]);
            self.stores[0].propose_one(Command::CreateConfig(Box::new(config))).await.unwrap();
        }
    }

    /// The leader among all managers but `except`.
    async fn leader(&self, except: &[usize]) -> usize {
        let mut found = None;
        eventually("somebody leads", || {
            found = (0..3).find(|i| !except.contains(i) && self.stores[*i].leadership().borrow().is_leader());
            async move { found.is_some() }
        })
        .await;
        found.unwrap()
    }

    /// Creates a network through the current leader. On a busy machine the leader may change, and an unconfirmed proposal
    /// may still be applied. So it retries.
    async fn decide(&self, n: usize, except: &[usize]) {
        let there = |store: &Store| store.read().networks.get(&network(n).id).is_some();
        loop {
            let store = &self.stores[self.leader(except).await];
            match store.propose_one(create(n)).await {
                Ok(_) => return,
                Err(_) if there(store) => return,
                Err(CommandError::Propose(ProposeError::Unavailable(_) | ProposeError::NotLeader { .. })) => {
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn agree(&self) {
        eventually("all managers have the same state", || async {
            let states: Vec<_> = self.stores.iter().map(Store::read).collect();
            states.iter().all(|s| s.revision == states[0].revision)
                && states.iter().all(|s| snapshot::encode(s) == snapshot::encode(&states[0]))
        })
        .await;
    }

    async fn shutdown(self) {
        for store in &self.stores {
            store.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_managers_replicate_and_survive_the_loss_of_the_leader() {
    let three = Three::new(ClusterSpec::default(), &[0, 1, 2]).await;
    for n in 0..10 {
        three.decide(n, &[]).await;
    }
    three.agree().await;
    let refused = three.stores[1].propose(vec![create(99)]).await.unwrap_err();
    let leader = three.homes[0].config();
    assert_eq!(refused, ProposeError::NotLeader { leader: Some((leader.node_id, leader.addr)) });

    three.mesh.cut(&three.stores[0]);
    let start = Instant::now();
    let next = three.leader(&[0]).await;
    println!("manager {next} leads after {:?} (election time 1 s)", start.elapsed());
    three.decide(10, &[0]).await;
    assert!(three.stores[0].read_index().await.is_err(), "what the old one knows is not the newest");
    // The old leader notices that it has no majority.
    eventually("the old leader steps down", || async {
        *three.stores[0].leadership().borrow() == Leadership::None
    })
    .await;
    assert!(matches!(three.stores[0].propose(vec![create(98)]).await, Err(ProposeError::Unavailable(_))));

    three.mesh.heal(&three.stores[0]);
    three.agree().await;
    assert_eq!(three.stores[0].read().networks.len(), 11);
    assert!(three.stores[0].metrics().members.iter().all(|m| m.voter));
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_stops_is_replaced_without_an_election_timeout() {
    let mut three = Three::new(ClusterSpec::default(), &[]).await;
    for follower in [1, 2] {
        three.restart(follower, Millis(86_400_000)).await;
    }
    three.decide(0, &[]).await;
    three.come_to_rest().await;
    three.stores[0].shutdown().await;
    three.decide(1, &[0]).await;
    assert_eq!(three.stores[three.leader(&[0]).await].read().networks.len(), 2);
    three.shutdown().await;
}

/// The leader's disk syncs in parallel with those of its followers, which may be faster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_follows_from_an_entry_that_its_leader_has_not_synced() {
    let three = Three::new(ClusterSpec::default(), &[]).await;
    let (leader, disk) = (three.stores[0].clone(), &three.homes[0].disk);
    let last = leader.metrics().last_log;
    disk.hold();
    let write = tokio::spawn(async move { leader.propose_one(create(1)).await });
    eventually("the others have the entry", || async {
        three.stores[1..].iter().all(|store| store.metrics().last_log > last)
    })
    .await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!write.is_finished(), "it is not acknowledged");
    assert!(three.stores.iter().all(|store| store.read().networks.is_empty()), "nor seen anywhere");
    disk.go_on();
    write.await.unwrap().unwrap();
    three.agree().await;
    assert_eq!(three.stores[1].read().networks.len(), 1);
    three.shutdown().await;
}

/// The leader may lose entries that it has not synced, although others have them. It must not reuse their ids in the same
/// term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_restarts_does_not_go_on_in_its_term() {
    let mut three = Three::new(ClusterSpec::default(), &[0, 1, 2]).await;
    let term = |store: &Store| match *store.leadership().borrow() {
        Leadership::Leader { term } => term,
        _ => 0,
    };
    let before = term(&three.stores[0]);
    assert_ne!(before, 0, "the first one leads");
    three.mesh.leave(three.stores[0].raft_id());
    three.stores[0].shutdown().await;
    drop(three.stores.remove(0));
    three.stores.insert(0, three.homes[0].open(&three.mesh).await);
    let next = three.leader(&[]).await;
    assert!(three.stores[next].metrics().term > before);
    three.decide(1, &[]).await;
    three.agree().await;
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_was_cut_off_does_not_unseat_the_leader() {
    let three = Three::new(ClusterSpec::default(), &[2]).await;
    let term = three.stores[0].metrics().term;
    three.mesh.cut(&three.stores[2]);
    // Several election timeouts pass. Without pre-vote, its term would now be far ahead.
    eventually("the lost manager knows no leader", || async {
        *three.stores[2].leadership().borrow() == Leadership::None
    })
    .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(three.stores[2].metrics().term, term);
    three.stores[0].propose_one(create(1)).await.unwrap();
    three.mesh.heal(&three.stores[2]);
    three.agree().await;
    assert!(three.stores[0].leadership().borrow().is_leader());
    assert_eq!(three.stores[0].metrics().term, term);
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_far_behind_is_sent_a_snapshot() {
    let spec =
        ClusterSpec { snapshot_interval: 20, log_entries_for_slow_followers: 5, ..ClusterSpec::default() };
    let three = Three::new(spec, &[]).await;
    three.mesh.cut(&three.stores[2]);
    for n in 0..120 {
        three.stores[0].propose_one(create(n)).await.unwrap();
    }
    eventually("the leader drops what the lost one would need", || async {
        three.stores[0].metrics().purged > three.stores[2].metrics().last_log
    })
    .await;
    let (mut changes, had) = (three.stores[2].changes(), three.stores[2].read().networks.len());
    three.mesh.heal(&three.stores[2]);
    three.agree().await;
    assert_eq!(three.stores[2].read().networks.len(), 120);
    let mut heard = 0;
    while heard < 120 - had {
        // Notifications come shortly after the state is readable.
        let news = tokio::time::timeout(Duration::from_secs(20), changes.recv()).await;
        heard += news.expect("watchers hear of what the snapshot brought").unwrap().len();
    }
    assert_eq!(heard, 120 - had);
    // Rows on disk are the same, whether they come from a snapshot or from the log.
    let before = snapshot::encode(&three.stores[2].read());
    three.mesh.leave(three.stores[2].raft_id());
    three.stores[2].shutdown().await;
    let Three { mesh, homes, mut stores } = three;
    drop(stores.pop());
    let again = homes[2].open(&mesh).await;
    eventually("it is back", || async { again.read().revision >= stores[0].read().revision }).await;
    assert_eq!(snapshot::encode(&again.read()), before);
    stores.push(again);
    Three { mesh, homes, stores }.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_goes_on_where_it_was_interrupted() {
    let three = Three::new(ClusterSpec::default(), &[]).await;
    let (mesh, leader, behind) = (&three.mesh, &three.stores[0], &three.stores[2]);
    mesh.cut(behind);
    three.create_configs(0..45).await;
    // By hand, so that there is only one.
    let last = leader.read().revision.0;
    leader.inner.raft.trigger().snapshot().await.unwrap();
    eventually("there is a snapshot", || async { leader.metrics().snapshot == last }).await;
    leader.inner.raft.trigger().purge_log(last).await.unwrap();
    eventually("the log is purged", || async { leader.metrics().purged == last }).await;
    mesh.0.lock().cut_after = Some(20 * CONFIG);
    mesh.heal(behind);
    // Openraft tries five times, and then begins anew.
    eventually("the snapshot is given up", || async { mesh.0.lock().lost_parts >= 5 }).await;
    mesh.heal(behind);
    three.agree().await;
    let received = mesh.take_received(behind);
    assert!(received < 46 * CONFIG, "{received}");
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_returns_to_a_new_leader_is_sent_only_what_it_lacks() {
    let mut three = Three::new(ClusterSpec::default(), &[]).await;
    three.create_configs(0..33).await;
    three.come_to_rest().await;
    three.mesh.cut(&three.stores[2]);
    three.create_configs(33..40).await;
    three.mesh.cut(&three.stores[0]);
    three.restart_electing(&[1, 2]).await;
    let (mesh, behind) = (&three.mesh, &three.stores[2]);
    mesh.take_received(behind);
    mesh.heal(behind);
    eventually("it has all", || async { behind.read().configs.len() == 40 }).await;
    let received = mesh.take_received(behind);
    assert!(received < 8 * CONFIG, "{received}");
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_that_join_at_once_all_become_voters() {
    let mesh = Mesh::default();
    let homes: Vec<_> = (1..=3).map(Home::new).collect();
    let leader = homes[0].initialise(&mesh, 3, ClusterSpec::default()).await;
    let join = async |home: &Home| {
        let config = home.config();
        let raft_id = leader.add_member(&config.node_id, config.addr).await.unwrap();
        home.open_as(&mesh, Some(raft_id)).await
    };
    let (second, third) = tokio::join!(join(&homes[1]), join(&homes[2]));
    eventually("all three vote", || async {
        leader.metrics().members.iter().filter(|member| member.voter).count() == 3
    })
    .await;
    Three { mesh, homes, stores: vec![leader, second, third] }.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_leave_as_long_as_the_rest_can_decide() {
    let three = Three::new(ClusterSpec::default(), &[0]).await;
    let leader = &three.stores[0];
    leader.remove_member(three.stores[2].node_id()).await.unwrap();
    assert_eq!(leader.metrics().members.len(), 2);
    assert_eq!(leader.read().nodes.get("node3").unwrap().raft_id, 0);
    // With two managers, neither can be removed while the other does not answer.
    three.mesh.cut(&three.stores[1]);
    eventually("the other does not answer", || async {
        leader.metrics().reachable(three.stores[1].raft_id()) != Some(true)
    })
    .await;
    let refused = leader.remove_member(leader.node_id()).await.unwrap_err();
    assert!(refused.message.contains("cannot be removed from the managers"), "{refused}");
    three.mesh.heal(&three.stores[1]);
    // At first the leader may not be sure of its majority and refuse. Then retry.
    eventually("the other leaves", || async {
        leader.remove_member(three.stores[1].node_id()).await.is_ok()
    })
    .await;
    assert_eq!(leader.metrics().members.len(), 1);
    // Such a node has a Raft id in the state, but went away before it became a Raft member. It must be possible to remove
    // it all the same.
    let id = three.stores[1].node_id().clone();
    let raft_addr = Some(three.homes[1].config().addr);
    let half = Command::SetNodeRaft { id: id.clone(), raft_id: 77, raft_addr };
    leader.propose_one(half).await.unwrap();
    leader.remove_member(&id).await.unwrap();
    assert_eq!(leader.read().nodes.get(&id).unwrap().raft_id, 0);
    leader.propose_one(create(1)).await.unwrap();
    let refused = leader.remove_member(leader.node_id()).await.unwrap_err();
    assert!(refused.message.contains("cannot be removed"), "{refused}");
    three.shutdown().await;
}

/// Raft then has a joint configuration. The next leader has to complete the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_the_voters_outlives_the_leader_that_began_it() {
    let three = Three::new(ClusterSpec::default(), &[1, 2]).await;
    three.stores[0].propose_one(create(1)).await.unwrap();
    // Or the slower follower's disk would be held with this entry, and never get to the next.
    three.come_to_rest().await;
    let raft = three.stores[0].inner.raft.clone();
    let others: BTreeSet<u64> = three.stores[1..].iter().map(Store::raft_id).collect();
    let log_end = |store: &Store| store.inner.server.log.last_log_id().unwrap();
    let before = log_end(&three.stores[0]);
    three.homes[1..].iter().for_each(|home| home.disk.hold());
    let voters = others.clone();
    tokio::spawn(async move { raft.change_membership(voters, false).await });
    eventually("the others have its first half", || async {
        three.stores[1..].iter().all(|store| log_end(store) > before)
    })
    .await;
    three.mesh.cut(&three.stores[0]);
    three.homes[1..].iter().for_each(|home| home.disk.go_on());
    let next = three.leader(&[0]).await;
    eventually("the others alone vote", || async {
        let metrics = three.stores[next].inner.raft.metrics();
        let metrics = metrics.borrow();
        let sets = metrics.membership_config.membership().get_joint_config();
        sets.len() == 1 && sets[0] == others
    })
    .await;
    three.shutdown().await;
}

/// Once the others answer again, it continues to lead in the same term, and its earlier proposals are applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_nobody_answered_for_a_while_does_nothing_twice() {
    let three = Three::new(ClusterSpec::default(), &[0]).await;
    let (leader, stop) = (&three.stores[0], CancellationToken::new());
    let (wanted, passes) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let plan = {
        let (wanted, passes) = (wanted.clone(), passes.clone());
        move |state: &State, _: Timestamp| {
            let pass = passes.fetch_add(1, Ordering::SeqCst);
            let missing = wanted.load(Ordering::SeqCst) && state.networks.is_empty();
            Plan { commands: missing.then(|| create(pass)).into_iter().collect(), next_at: None }
        }
    };
    let period = Duration::from_millis(20);
    let planning = tokio::spawn(control_loop::run("test", leader.clone(), period, plan, stop.clone()));
    eventually("it plans", || async { passes.load(Ordering::SeqCst) > 0 }).await;
    three.stores.iter().for_each(|store| three.mesh.cut(store));
    wanted.store(true, Ordering::SeqCst);
    eventually("it knows that it decides nothing", || async {
        *leader.leadership().borrow() == Leadership::None
    })
    .await;
    // Without the third manager's vote, nobody else can be elected.
    three.stores[..2].iter().for_each(|store| three.mesh.heal(store));
    eventually("what is missing is there", || async { !leader.read().networks.is_empty() }).await;
    let seen = passes.load(Ordering::SeqCst);
    eventually("it has planned again", || async { passes.load(Ordering::SeqCst) > seen + 1 }).await;
    assert_eq!(leader.read().networks.len(), 1);
    stop.cancel();
    planning.await.unwrap().unwrap();
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn third_manager_that_has_joined_stands_in_for_the_leader_at_once() {
    let (mesh, homes) = (Mesh::default(), Vec::from_iter((1..=3).map(Home::new)));
    let mut stores = vec![homes[0].initialise(&mesh, 3, ClusterSpec::default()).await];
    for home in &homes[1..] {
        let config = home.config();
        let raft_id = stores[0].add_member(&config.node_id, config.addr).await.unwrap();
        let store = home.open_as(&mesh, Some(raft_id)).await;
        assert!(store.wait_voter(Duration::from_secs(60)).await);
        stores.push(store);
    }
    mesh.cut(&stores[0]);

    let mut three = Three { mesh, homes, stores };
    three.restart_electing(&[1, 2]).await;
    three.decide(0, &[0]).await;
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_that_returns_after_a_forced_new_cluster_elects_nobody() {
    // The second delay is longer than later polls wait.
    for delay in [Duration::ZERO, Duration::from_millis(600)] {
        let Three { mesh, mut homes, stores } = Three::new(ClusterSpec::default(), &[]).await;
        let (former_id, term) = (stores[0].raft_id(), stores[0].metrics().term);
        // A resignation would start an election.
        stores.iter().for_each(|store| mesh.leave(store.raft_id()));
        for store in stores {
            store.shutdown().await;
        }
        let alone = StoreConfig { alone: true, ..homes[0].config() };
        let survivor = Store::open(alone, mesh.clone()).await.unwrap();
        survivor.settle_alone().await.unwrap();
        mesh.0.lock().servers.insert(former_id, survivor.peer_server());
        mesh.0.lock().delays.insert(former_id, delay);

        homes[1..].iter_mut().for_each(|home| home.election = ELECTION);
        let returned = <[Store; 2]>::from(tokio::join!(homes[1].open(&mesh), homes[2].open(&mesh)));
        let has_elected = || returned.iter().any(|store| store.metrics().term > term);
        eventually("both know of the new cluster", || async {
            has_elected() || returned.iter().all(Store::is_superseded)
        })
        .await;
        assert!(!has_elected(), "with a delay of {delay:?}");
        for store in returned.into_iter().chain([survivor]) {
            store.shutdown().await;
        }
    }
}
