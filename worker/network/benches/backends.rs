//! The cost of adding or removing one backend: from the changed gossip view until the kernel has it, in each sandbox and in
//! the routing mesh. Measured with 1,000 services and ten sandboxes and, where virtual IPs are translated at the sockets,
//! with 10,000 services and a hundred sandboxes too: on one node, and on three that learn of the change at the same time, until
//! the last of them has it. 1,000 of the services publish a port. `make bench BENCHES=backends` (root).
//!
//! A backend is removed without a drain, as after a crash. That costs more than adding it, because the sockets or the conntrack
//! entries of each sandbox are searched for half-open connections to it.
//!
//! For comparison: adding and deleting the same element with the `nft` command in one sandbox's table, which is the least
//! that a daemon pays that calls `nft` for each.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{
    process::Command,
    sync::{Arc, Barrier},
    thread,
    time::{Duration, Instant},
};

use gossip::EndpointState;
use kernel::{LinuxKernel, netns::Scratch};
use network::{
    fixture::{self, World},
    reconciler::{Config, Membership, Reconciler, SandboxRequest, Translator, WARM_UP, load_fast_path},
};
use proto::model::{Protocol, WorkloadId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

mod at_sockets;

/// What the nodes know, and what they run together.
#[derive(Clone, Copy)]
struct Size {
    services: u32,
    sandboxes: u32,
    nodes: usize,
}

const MEDIUM: Size = Size { services: 1001, sandboxes: 10, nodes: 1 };
const LARGE: Size = Size { services: 10_000, sandboxes: 100, nodes: 1 };
const SPREAD: Size = Size { nodes: 3, ..LARGE };
const NODES: [&str; 3] = ["a", "b", "c"];
/// Services that publish a port through the routing mesh.
const PUBLISHED: u32 = 1000;
/// Services that have tasks: two each on a fourth node.
const RUNNING: u32 = 100;
const ROUNDS: u32 = 30;
const AIM: Duration = Duration::from_millis(5);

fn main() {
    heap::configure();
    if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
        return;
    }
    report(MEDIUM, "by tables", |run| run(Translator::Tables(None)));
    if skip::unless(&[skip::Need::SocketPrograms]) {
        return;
    }
    for size in [MEDIUM, LARGE, SPREAD] {
        let median = report(size, "at their sockets", |run| at_sockets::measured(run).unwrap());
        println!("  aim < {AIM:?}: {}", if median < AIM { "met" } else { "MISSED" });
    }
}

/// When each change began and ended on a node: of a published service, of one with only a virtual IP, by the `nft` command.
/// Additions and removals alternate.
type Times = [Vec<(Instant, Instant)>; 3];

fn sh(line: &str) {
    assert!(Command::new("sh").args(["-ec", line]).status().unwrap().success(), "{line}");
}

/// Measures with each node in a network namespace of its own, and returns the greater median of an addition. `with_translator`
/// provides a node's translator.
fn report(
    size: Size,
    how: &str,
    with_translator: impl Fn(&dyn Fn(Translator) -> Times) -> Times + Sync,
) -> Duration {
    let together = Barrier::new(size.nodes);
    let node = |n: usize| {
        sh(&format!(
            "ip link set lo up; ip link add eth0 type veth peer name far; ip addr add 10.77.0.{}/24 dev eth0
             ip link set eth0 up; ip link set far up",
            n + 1
        ));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        with_translator(&|translator| runtime.block_on(measure(translator, size, n, &together)))
    };
    let nodes: Vec<Times> = thread::scope(|scope| {
        let start = |n| scope.spawn(move || Scratch::new().unwrap().run(|| node(n)).unwrap());
        let threads: Vec<_> = (0..size.nodes).map(start).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let print = |what: &str, kind: usize| {
        let everywhere = |round: usize| {
            let times = nodes.iter().filter_map(|times| times[kind].get(round).copied());
            let (began, ended): (Vec<Instant>, Vec<Instant>) = times.unzip();
            Some(*ended.iter().max()? - *began.iter().min()?)
        };
        let [added, _] = [(0, "added"), (1, "removed")].map(|(first, change)| {
            let mut times: Vec<Duration> = (first..).step_by(2).map_while(everywhere).collect();
            times.sort();
            let (worst, median) = (times.last()?, times[times.len() / 2]);
            println!("{what:<62} {change:<8} median {median:>9.2?}  worst {worst:>9.2?}");
            Some(median)
        });
        added
    };
    let Size { services, sandboxes, nodes } = size;
    println!(
        "one backend of {services} services, {sandboxes} sandboxes on {nodes} node(s), translated {how}"
    );
    let published = print("  of a service with a published port", 0).unwrap();
    let virtual_ip = print("  of a service with only a virtual IP", 1).unwrap();
    print("  for comparison: one element of one table by the nft command", 2);
    published.max(virtual_ip)
}

/// Runs one node. Each change begins when all nodes have reached the barrier.
async fn measure(translator: Translator, size: Size, node: usize, together: &Barrier) -> Times {
    let has_tables = matches!(translator, Translator::Tables(_));
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::seen_by(NODES[node]);
    let vtep = world.view.nodes[NODES[node]].vtep;
    (world.member.underlay.addr, world.member.underlay.local) = (vtep, vtep);
    world.node("d", "10.77.0.4", &["10.0.0.250", "fd00:1::fa"]);
    let vip = |n: u32| [format!("10.0.{}.{}", 100 + n / 250, 2 + n % 250), format!("fd00:2::1:{n:x}")];
    for n in 0..size.services {
        let [v4, v6] = vip(n);
        let port = if n < PUBLISHED { u16::try_from(10_000 + n).unwrap() } else { 0 };
        let name = format!("s{n}");
        world.service(&name, &[&v4, &v6], port, &[]);
        // When a task with a UDP port goes, the kernel is also searched for flows that lead to it.
        world.service_mut(&name).ports.retain(|port| port.protocol == Protocol::Tcp);
        for slot in (0..2).filter(|_| n < RUNNING) {
            world.task(
                &format!("s{n}"),
                slot,
                "d",
                2 + (2 * n + u32::try_from(slot).unwrap()) % 100,
                EndpointState::Ready,
            );
        }
    }
    let (_assigned, assigned_in) = watch::channel(Arc::new(world.assigned.clone()));
    let (view, view_in) = watch::channel(Arc::new(world.view.clone()));
    let config = Config {
        names: world.local.names.clone(),
        state_dir: dir.path().join("network"),
        netns_dir: dir.path().join("netns"),
        gateway: None,
        firewall_compat: false,
        bridge_settings: Default::default(),
        pools: Vec::new(),
        vxlan_members_only: true,
        networks: Default::default(),
        translator,
        fast_path: load_fast_path().ok(),
        connection_counter: None,
    };
    let (kernel, shutdown) = (Arc::new(LinuxKernel::new()), CancellationToken::new());
    let on_applied = Box::new(|_: network::reconciler::Applied<'_>| {});
    let reconciler = Reconciler::start(config, kernel, shutdown.clone());
    let member = world.member.clone();
    let membership =
        Membership { member, assigned: assigned_in, view: view_in, on_applied, keep: Vec::new() };
    reconciler.enter(membership).await.unwrap();
    let mut tasks = Vec::new();
    for (n, at) in (0..size.sandboxes).zip(NODES[..size.nodes].iter().cycle()) {
        let task = WorkloadId::Task(world.task("s0", (100 + n).into(), at, 110 + n, EndpointState::Ready));
        let Some(sandbox) = world.local.sandboxes.get(&task).cloned() else { continue };
        let request = SandboxRequest { workload: sandbox.workload, networks: sandbox.networks, guest: None };
        reconciler.ensure(request).await.unwrap();
        tasks.push(task);
    }
    // Until then, everything is compared with the kernel if there are traces of an earlier membership.
    tokio::time::sleep(WARM_UP).await;
    let mut status = reconciler.status();
    let mut change = async |world: &World| {
        let changed = Arc::new(world.view.clone());
        together.wait();
        status.borrow_and_update();
        let began = Instant::now();
        view.send_replace(changed);
        status.changed().await.unwrap();
        assert_eq!(status.borrow().failed, []);
        let took = began.elapsed();
        // After a pass, the reconciler rests for as long as it has taken.
        tokio::time::sleep(2 * took).await;
        (began, began + took)
    };
    change(&world).await;
    let (without, mut nft) = (world.clone(), Vec::new());
    world.task("s7", 9, "d", 105, EndpointState::Ready);
    let mut unpublished = without.clone();
    let task = unpublished.task(&format!("s{}", size.services - 1), 9, "d", 106, EndpointState::Ready);
    unpublished.view.endpoints.remove(&fixture::id("ingress"), &task);
    let netns = dir.path().join("netns").read_dir().unwrap().flatten().map(|e| e.path());
    let sandbox = netns.into_iter().find(|p| p.to_string_lossy().contains(tasks[0].as_str())).unwrap();
    let mut ours = [Vec::new(), Vec::new()];
    for (with, times) in [&world, &unpublished].into_iter().zip(&mut ours) {
        for round in 0..ROUNDS {
            times.push(change(if round % 2 == 0 { with } else { &without }).await);
        }
    }
    for round in 0..ROUNDS {
        if !has_tables {
            break;
        }
        let verb = if round % 2 == 0 { "add" } else { "delete" };
        let began = Instant::now();
        sh(&format!("nsenter --net={} nft {verb} element inet rn vip4 '{{ 10.9.9.9 }}'", sandbox.display()));
        nft.push((began, Instant::now()));
    }
    for task in tasks {
        reconciler.remove(task).await.unwrap();
    }
    shutdown.cancel();
    let [published, virtual_ip] = ours;
    [published, virtual_ip, nft]
}
