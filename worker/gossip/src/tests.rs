//! Several nodes in one process, which communicate by UDP on loopback.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::atomic::{AtomicU8, Ordering};

use proto::model::{KeySubsystem, NetworkKey, WireguardKey};
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::*;

pub(crate) fn keys(list: &[(u64, u8)]) -> KeyRing {
    let key = |&(lamport, byte): &(u64, u8)| NetworkKey {
        subsystem: KeySubsystem::Gossip,
        lamport,
        key: vec![byte; 16],
    };
    KeyRing::new(&list.iter().map(key).collect::<Vec<_>>())
}

/// Time limit for conditions that must become true, even on a busy machine. There answers come late, and the detector then takes up to
/// six times `dead_after` for a verdict, besides the time that its thread has overslept.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

struct TestNode {
    id: NodeId,
    gossip: Gossip,
    keys: watch::Sender<KeyRing>,
}

pub(crate) fn quick() -> Timing {
    Timing {
        round: Duration::from_millis(200),
        dead_after: Duration::from_millis(1500),
        give_up: Duration::from_secs(10),
        ..Timing::default()
    }
}

/// No pull without a reason.
fn without_samples() -> Timing {
    Timing { round: Duration::from_secs(600), ..Timing::default() }
}

async fn node_at(
    name: &str,
    addr: SocketAddr,
    generation: u64,
    seeds: &[SocketAddr],
    ring: KeyRing,
) -> TestNode {
    node_with(name, addr, generation, seeds, ring, quick()).await
}

async fn node_with(
    name: &str,
    addr: SocketAddr,
    generation: u64,
    seeds: &[SocketAddr],
    ring: KeyRing,
    timing: Timing,
) -> TestNode {
    let (tx, rx) = watch::channel(ring);
    let config = config(name, addr, generation, seeds, timing);
    TestNode { id: config.node.clone(), gossip: Gossip::start(config, rx).await.unwrap(), keys: tx }
}

pub(crate) fn config(
    name: &str,
    addr: SocketAddr,
    generation: u64,
    seeds: &[SocketAddr],
    timing: Timing,
) -> GossipConfig {
    GossipConfig {
        cluster: "c1".parse().unwrap(),
        node: name.parse().unwrap(),
        hostname: name.into(),
        ingress_addrs: Vec::new(),
        bind: addr,
        advertise: addr,
        vtep: addr.ip(),
        claims: Default::default(),
        host_addrs: Vec::new(),
        seeds: seeds.to_vec(),
        generation,
        level: Level::NEWEST,
        timing,
    }
}

/// A free address for a node of this process. The port is outside of the range that the kernel assigns by itself.
pub(crate) fn free_addr() -> SocketAddr {
    static NODES: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, high, low, NODES.fetch_add(1, Ordering::Relaxed)], 17_946))
}

async fn start(name: &str, seeds: &[SocketAddr]) -> TestNode {
    node_at(name, free_addr(), 1000, seeds, keys(&[(1, 1), (2, 2), (3, 3)])).await
}

async fn until(node: &TestNode, what: &str, done: impl FnMut(&Arc<PeerView>) -> bool) -> Arc<PeerView> {
    let mut view = node.gossip.view();
    match timeout(TIMEOUT, view.wait_for(done)).await {
        Ok(view) => view.unwrap().clone(),
        Err(_) => panic!("{}: {what} not reached; view {:#?}", node.id, node.gossip.view().borrow()),
    }
}

/// Replaces the reconciler: the content of each view is in the kernel after `delay`.
fn reconciler(node: &TestNode, delay: Duration) -> JoinHandle<()> {
    let gossip = node.gossip.clone();
    let mut view = gossip.view();
    tokio::spawn(async move {
        loop {
            let revision = view.borrow_and_update().revision;
            tokio::time::sleep(delay).await;
            gossip.applied(revision, BTreeSet::new());
            if view.changed().await.is_err() {
                return;
            }
        }
    })
}

fn net() -> NetworkId {
    "net1".parse().unwrap()
}

fn record(task: &str, state: EndpointState) -> EndpointRecord {
    EndpointRecord {
        network: net(),
        task: task.parse().unwrap(),
        node: "nobody".parse().unwrap(),
        service: "web".parse().unwrap(),
        service_name: "web".into(),
        task_name: format!("web.1.{task}"),
        slot: 1,
        addrs: vec!["10.0.1.5".parse().unwrap(), "fd00::5".parse().unwrap()],
        aliases: vec!["www".into()],
        task_aliases: Vec::new(),
        state,
        seq: 0,
        as_of: Default::default(),
        ipv4_only: false,
        is_silent: false,
    }
}

fn state_of(view: &PeerView, task: &str) -> Option<EndpointState> {
    view.endpoints.on(&net()).get(&task.parse().unwrap()).map(|r| r.state)
}

async fn cluster(names: &[&str]) -> Vec<TestNode> {
    let mut nodes: Vec<TestNode> = Vec::new();
    for name in names {
        let seeds: Vec<_> = nodes.first().map(|n| n.gossip.local_addr()).into_iter().collect();
        nodes.push(start(name, &seeds).await);
    }
    for node in &nodes {
        until(node, "all nodes alive", |v| v.nodes.len() == names.len() && v.nodes.values().all(|f| f.alive))
            .await;
    }
    nodes
}

#[tokio::test]
async fn four_nodes_meet_and_a_change_is_in_every_kernel_before_it_counts() {
    let t = Instant::now();
    let nodes = cluster(&["a", "b", "c", "d"]).await;
    println!("four nodes met in {:?}", t.elapsed());
    for node in &nodes[..3] {
        node.gossip.join(net());
        reconciler(node, Duration::from_millis(5));
    }
    for node in &nodes[..3] {
        until(node, "three members", |v| {
            v.nodes.values().filter(|f| f.networks.contains(&net())).count() == 3
        })
        .await;
    }
    let mut times = Vec::new();
    for i in 0..20 {
        let t = Instant::now();
        let state = if i % 2 == 0 { EndpointState::Ready } else { EndpointState::Draining };
        let handle = nodes[0].gossip.publish(record("t1", state)).await;
        let report = handle.acknowledged(TIMEOUT).await;
        assert!(report.all, "{report:?}");
        times.push(t.elapsed());
        for node in &nodes[1..3] {
            let view = node.gossip.view();
            assert_eq!(state_of(&view.borrow(), "t1"), Some(state));
            assert_eq!(
                view.borrow().endpoints.on(&net()).get(&"t1".parse().unwrap()).unwrap().node.as_str(),
                "a"
            );
        }
    }
    times.sort();
    println!("notice to all acknowledgements, kernel 5 ms: median {:?}, worst {:?}", times[10], times[19]);
    assert_eq!(state_of(&nodes[3].gossip.view().borrow(), "t1"), None, "d is not a member");

    let handle = nodes[0].gossip.withdraw(net(), "t1".parse().unwrap()).await;
    assert!(handle.acknowledged(TIMEOUT).await.all);
    assert_eq!(state_of(&nodes[1].gossip.view().borrow(), "t1"), None);
}

#[tokio::test]
async fn a_new_member_gets_the_endpoints_at_once_and_gossip_has_them_too() {
    let nodes = cluster(&["a", "b"]).await;
    nodes[0].gossip.publish(record("t1", EndpointState::Ready)).await;
    let t = Instant::now();
    nodes[1].gossip.join(net());
    until(&nodes[1], "endpoint", |v| state_of(v, "t1").is_some()).await;
    println!("a joining member had the endpoint after {:?}", t.elapsed());
    // A third node that only knows the second one learns of the endpoint by gossip.
    let late = start("late", &[nodes[1].gossip.local_addr()]).await;
    late.gossip.join(net());
    until(&late, "endpoint", |v| state_of(v, "t1") == Some(EndpointState::Ready)).await;
}

#[tokio::test]
async fn a_nodes_key_is_known_with_its_endpoints() {
    let nodes = cluster(&["a", "b"]).await;
    nodes[1].gossip.join(net());
    let end = WireguardEnd { key: WireguardKey([7; 32]), port: 51820 };
    nodes[0].gossip.set_wireguard(Some(end));
    nodes[0].gossip.publish(record("t1", EndpointState::Starting)).await;
    let view = until(&nodes[1], "endpoint", |v| state_of(v, "t1").is_some()).await;
    assert_eq!(view.nodes[&nodes[0].id].wireguard, Some(end));
}

#[tokio::test]
async fn alone_nobody_is_waited_for() {
    let node = start("solo", &[]).await;
    reconciler(&node, Duration::ZERO);
    let handle = node.gossip.publish(record("t1", EndpointState::Draining)).await;
    assert!(handle.acknowledged(TIMEOUT).await.all);
    assert!(
        node.gossip.withdraw(net(), "unknown".parse().unwrap()).await.acknowledged(Duration::ZERO).await.all
    );
}

#[tokio::test]
async fn a_member_that_does_not_apply_is_named() {
    let nodes = cluster(&["a", "b"]).await;
    nodes.iter().for_each(|n| n.gossip.join(net()));
    reconciler(&nodes[0], Duration::ZERO);
    until(&nodes[0], "member", |v| v.nodes.values().filter(|f| f.networks.contains(&net())).count() == 2)
        .await;
    let handle = nodes[0].gossip.publish(record("t1", EndpointState::Ready)).await;
    // Longer than this node itself needs, even on a busy machine.
    let report = handle.acknowledged(Duration::from_secs(3)).await;
    assert_eq!(report, AckReport { all: false, missing: vec!["b".parse().unwrap()] });
    nodes[1].gossip.applied(u64::MAX, BTreeSet::new());
    assert!(handle.acknowledged(TIMEOUT).await.all);
}

#[tokio::test]
async fn a_killed_node_is_dead_in_time_and_its_records_stay() {
    let mut nodes = cluster(&["a", "b", "c"]).await;
    nodes.iter().for_each(|n| n.gossip.join(net()));
    nodes[2].gossip.publish(record("t1", EndpointState::Ready)).await;
    until(&nodes[0], "endpoint", |v| state_of(v, "t1").is_some()).await;
    let victim = nodes.pop().unwrap();
    let addr = victim.gossip.local_addr();
    victim.gossip.shutdown().await;
    drop(victim);
    let t = Instant::now();
    let c: NodeId = "c".parse().unwrap();
    let view = until(&nodes[0], "death", |v| !v.is_alive(&c)).await;
    println!("death noticed after {:?} (limit 1.5 s, round 200 ms)", t.elapsed());
    assert_eq!(state_of(&view, "t1"), Some(EndpointState::Ready));
    // Dead nodes are not waited for.
    reconciler(&nodes[0], Duration::ZERO);
    reconciler(&nodes[1], Duration::ZERO);
    let handle = nodes[0].gossip.publish(record("t2", EndpointState::Ready)).await;
    assert!(handle.acknowledged(TIMEOUT).await.all);
    // The node returns with the same address and publishes nothing. Its earlier endpoints are removed once it has settled.
    let back = node_at("c", addr, 2000, &[nodes[0].gossip.local_addr()], keys(&[(2, 2), (3, 3)])).await;
    let view = until(&nodes[0], "return", |v| v.is_alive(&c)).await;
    assert_eq!(state_of(&view, "t1"), Some(EndpointState::Ready), "no flap before it has settled");
    back.gossip.settled();
    until(&nodes[0], "settled", |v| state_of(v, "t1").is_none()).await;
}

#[tokio::test]
async fn leaving_is_known_at_once() {
    let nodes = cluster(&["a", "b"]).await;
    nodes[1].gossip.publish(record("t1", EndpointState::Ready)).await;
    nodes[0].gossip.join(net());
    until(&nodes[0], "endpoint", |v| state_of(v, "t1").is_some()).await;
    nodes[1].gossip.leave_cluster().await;
    // If the node were only silent, it would remain known, with its endpoints.
    until(&nodes[0], "gone", |v| v.nodes.len() == 1 && v.endpoints.is_empty()).await;
}

#[tokio::test]
async fn a_wrong_key_sees_nobody_and_is_seen_by_nobody_and_rotation_loses_nothing() {
    // Without repetitions, a message that the other node cannot decrypt is never acknowledged.
    let never = Duration::from_secs(600);
    let timing = Timing { retry: (never, never), give_up: never, ..quick() };
    let ring = keys(&[(1, 1), (2, 2), (3, 3)]);
    let a = node_with("a", free_addr(), 1000, &[], ring.clone(), timing).await;
    let b = node_with("b", free_addr(), 1000, &[a.gossip.local_addr()], ring, timing).await;
    let nodes = [a, b];
    for node in &nodes {
        until(node, "both alive", |v| v.nodes.len() == 2 && v.nodes.values().all(|f| f.alive)).await;
    }
    let stranger = node_at("evil", free_addr(), 1000, &[nodes[0].gossip.local_addr()], keys(&[(2, 9)])).await;
    nodes.iter().for_each(|n| n.gossip.join(net()));
    nodes.iter().for_each(|n| drop(reconciler(n, Duration::ZERO)));
    until(&nodes[0], "member", |v| v.nodes.values().filter(|f| f.networks.contains(&net())).count() == 2)
        .await;
    // Two rotations that reach the nodes at different times, with a change at every step.
    let rings = [[1u64, 2, 3], [2, 3, 4], [3, 4, 5]].map(|r| keys(&r.map(|l| (l, l as u8))));
    for ring in &rings {
        for node in &nodes {
            node.keys.send_replace(ring.clone());
            for from in &nodes {
                let handle =
                    from.gossip.publish(record(&format!("t{}", from.id), EndpointState::Ready)).await;
                // Much earlier than a repetition.
                let report = handle.acknowledged(Duration::from_secs(30)).await;
                assert!(report.all, "{report:?}");
            }
        }
    }
    assert!(nodes.iter().all(|n| n.gossip.view().borrow().nodes.values().all(|f| f.alive)));
    assert!(nodes.iter().all(|n| n.gossip.view().borrow().nodes.len() == 2));
    assert_eq!(stranger.gossip.view().borrow().nodes.len(), 1);
}

#[tokio::test]
async fn who_has_ended_needs_its_port_no_more() {
    let node = start("a", &[]).await;
    let addr = node.gossip.local_addr();
    node.gossip.shutdown().await;
    std::net::UdpSocket::bind(addr).unwrap();
}

#[tokio::test]
async fn a_node_is_on_a_network_until_its_last_endpoint_is_withdrawn() {
    let node = start("a", &[]).await;
    let is_on = |view: &Arc<PeerView>| view.nodes[&node.id].networks.contains(&net());
    node.gossip.join(net());
    node.gossip.publish(record("t1", EndpointState::Ready)).await;
    node.gossip.leave(net());
    node.gossip.publish(record("t1", EndpointState::Draining)).await;
    assert!(is_on(&until(&node, "draining", |v| state_of(v, "t1") == Some(EndpointState::Draining)).await));
    node.gossip.withdraw(net(), "t1".parse().unwrap()).await;
    until(&node, "departure", |v| !is_on(v)).await;
}

/// UDP that loses so many percent of what it receives.
struct Lossy {
    udp: wire::Udp,
    percent: AtomicU8,
}

#[async_trait::async_trait]
impl wire::Wire for Lossy {
    fn local_addr(&self) -> SocketAddr {
        self.udp.local_addr()
    }

    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.udp.send_to(datagram, to).await
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        loop {
            let received = self.udp.recv_from(buffer).await;
            if rand::random_range(0..100) >= self.percent.load(Ordering::Relaxed) {
                return received;
            }
        }
    }

    fn serialiser(&self) -> Box<dyn wire::Serialiser> {
        self.udp.serialiser()
    }
}

/// Nodes that meet by a roster, and are all on one network.
struct Swarm {
    nodes: Vec<TestNode>,
    wires: Vec<Arc<Lossy>>,
    roster: Roster,
}

impl Swarm {
    async fn start(size: usize, level: Level, loss: u8) -> Self {
        let members: Vec<(NodeId, _)> =
            (0..size).map(|n| (format!("n{n}").parse().unwrap(), free_addr())).collect();
        // It has every task, so only gossip can remove one.
        let holder = Arc::new(Holder { node: members[0].0.clone(), addrs: Vec::new(), running: false });
        let holders: Holders =
            (0..2000).map(|n| (format!("t{n}").parse().unwrap(), holder.clone())).collect();
        let networks = [(net(), holders)].into();
        let roster =
            Roster { members: Arc::new(members.iter().cloned().collect()), networks, ..Roster::default() };
        let mut swarm = Self { nodes: Vec::new(), wires: Vec::new(), roster: roster.clone() };
        for (id, addr) in members {
            let wire = Arc::new(Lossy { udp: wire::Udp::bind(addr).unwrap(), percent: loss.into() });
            let (keys, ring) = watch::channel(keys(&[(1, 1)]));
            let config = GossipConfig { level, ..config(id.as_str(), addr, 1, &[], without_samples()) };
            let node = TestNode { id, gossip: Gossip::start_on(wire.clone(), config, ring), keys };
            node.gossip.set_roster(Some(roster.clone()));
            node.gossip.join(net());
            node.gossip.settled();
            reconciler(&node, Duration::ZERO);
            swarm.nodes.push(node);
            swarm.wires.push(wire);
        }
        for node in &swarm.nodes {
            until(node, "all nodes", |v| v.nodes.values().filter(|f| f.alive && f.settled).count() == size)
                .await;
        }
        swarm
    }

    async fn publish(&self, tasks: std::ops::Range<u32>, state: EndpointState) -> ChangeHandle {
        // Names that do not compress.
        let name = || (0..4).map(|_| TaskId::random().to_string()).collect();
        let records = tasks.map(|n| EndpointRecord { task_name: name(), ..record(&format!("t{n}"), state) });
        self.nodes[0].gossip.publish_all(records.collect()).await.pop().unwrap()
    }

    async fn agrees_on(&self, endpoints: usize) {
        let truth = until(&self.nodes[0], "its own", |v| v.endpoints.iter().count() == endpoints).await;
        for node in &self.nodes {
            let has_all = |v: &PeerView| v.endpoints == truth.endpoints && v.nodes.values().all(|f| f.alive);
            until(node, "the owner's endpoints", |v| has_all(v)).await;
        }
    }
}

#[tokio::test]
async fn large_swarm_repairs_what_a_deaf_node_has_missed() {
    for level in [Level::PREVIOUS, Level::NEWEST] {
        let swarm = Swarm::start(34, level, 0).await;
        swarm.publish(0..40, EndpointState::Ready).await;
        swarm.agrees_on(40).await;
        let (owner, deaf) = (&swarm.nodes[0], &swarm.nodes[7]);
        swarm.wires[7].percent.store(100, Ordering::Relaxed);
        until(owner, "the death", |v| !v.is_alive(&deaf.id)).await;
        for n in [3, 39] {
            owner.gossip.withdraw(net(), format!("t{n}").parse().unwrap()).await;
        }
        owner.gossip.set_zone("moved".into());
        swarm.publish(50..51, EndpointState::Ready).await;
        // Until nothing is repeated any more.
        tokio::time::sleep(Timing::default().give_up).await;
        swarm.wires[7].percent.store(0, Ordering::Relaxed);
        swarm.agrees_on(39).await;
        until(deaf, "the fact", |v| v.nodes[&owner.id].zone == "moved").await;
    }
}

#[tokio::test]
async fn returning_node_is_not_alive_with_the_fact_that_it_had_before() {
    let swarm = Swarm::start(3, Level::NEWEST, 0).await;
    let (watcher, away) = (&swarm.nodes[0], &swarm.nodes[1]);
    let set_loss =
        |percent| swarm.wires.iter().for_each(|wire| wire.percent.store(percent, Ordering::Relaxed));
    set_loss(100);
    until(watcher, "the death", |v| !v.is_alive(&away.id)).await;
    until(away, "the deaths", |v| v.nodes.values().filter(|f| f.alive).count() == 1).await;
    away.gossip.set_zone("moved".into());
    until(away, "its own change", |v| v.nodes[&away.id].zone == "moved").await;
    // Until nothing is repeated any more.
    tokio::time::sleep(Timing::default().give_up).await;
    set_loss(0);
    let view = until(watcher, "the return", |v| v.is_alive(&away.id)).await;
    assert_eq!(view.nodes[&away.id].zone, "moved");
}

#[tokio::test]
async fn restored_manager_hears_of_a_node_that_only_a_worker_knows() {
    let start = async |name, seeds: &[SocketAddr]| {
        node_with(name, free_addr(), 1, seeds, keys(&[(1, 1)]), without_samples()).await
    };
    let roster = |epoch, nodes: [&TestNode; 2]| {
        let members = nodes.map(|node| (node.id.clone(), node.gossip.local_addr()));
        Some(Roster {
            as_of: Fence { epoch, generation: 0 },
            members: Arc::new(members.into()),
            ..Roster::default()
        })
    };
    // The late node and the manager get their rosters when they know the worker. A stranger would make them pull all its facts.
    let worker = start("worker", &[]).await;
    let late = start("late", &[worker.gossip.local_addr()]).await;
    until(&late, "the worker", |v| v.nodes.contains_key(&worker.id)).await;
    late.gossip.set_roster(roster(0, [&worker, &late]));
    until(&worker, "the old epoch", |v| v.nodes.get(&late.id).is_some_and(|fact| fact.epoch == Some(0)))
        .await;

    let manager = start("manager", &[]).await;
    worker.gossip.set_roster(roster(1, [&worker, &manager]));
    worker.gossip.set_seeds(vec![manager.gossip.local_addr()]);
    until(&manager, "the worker", |v| v.nodes.contains_key(&worker.id)).await;
    manager.gossip.set_roster(roster(1, [&worker, &manager]));
    until(&manager, "the late node", |v| v.foreign.contains_key(&late.id)).await;
}

#[tokio::test]
async fn state_of_several_replies_crosses_a_lossy_path() {
    let swarm = Swarm::start(3, Level::NEWEST, 5).await;
    swarm.publish(0..2000, EndpointState::Ready).await;
    swarm.agrees_on(2000).await;
}

#[tokio::test]
async fn nodes_without_managers_follow_the_level_of_their_peers_and_keep_their_views() {
    let swarm = Swarm::start(4, Level::PREVIOUS, 0).await;
    swarm.publish(0..3, EndpointState::Ready).await;
    swarm.agrees_on(3).await;
    let mut view = swarm.nodes[3].gossip.view();
    let flap = tokio::spawn(async move { view.wait_for(|v| v.endpoints.iter().count() < 3).await.is_ok() });
    swarm.nodes[1].gossip.set_level(Level::NEWEST);
    for (n, node) in (3..).zip(&swarm.nodes) {
        swarm.publish(n..n + 1, EndpointState::Ready).await;
        until(node, "the change", |v| v.endpoints.iter().count() > n as usize).await;
    }
    swarm.agrees_on(7).await;
    // As after a restore from an older backup.
    for node in &swarm.nodes {
        node.gossip.set_level(Level::PREVIOUS);
        node.gossip
            .set_roster(Some(Roster { as_of: Fence { epoch: 1, generation: 0 }, ..swarm.roster.clone() }));
    }
    swarm.publish(7..8, EndpointState::Ready).await;
    swarm.agrees_on(8).await;
    assert!(!flap.is_finished());
}
