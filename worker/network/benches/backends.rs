//! The cost of adding or removing one backend: from the changed gossip view until the kernel has it, in each sandbox and in
//! the routing mesh. Measured with 1,000 services and ten sandboxes and, where virtual IPs are translated at the sockets,
//! with 10,000 services and a hundred sandboxes too. 1,000 of the services publish a port. `make bench BENCHES=backends` (root).
//!
//! For comparison: adding and deleting the same element with the `nft` command in one sandbox's table, which is the least
//! that a daemon pays that calls `nft` for each.

#![allow(clippy::unwrap_used, clippy::expect_used, missing_docs)]

use std::{
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use gossip::EndpointState;
use kernel::{LinuxKernel, netns::Scratch};
use network::{
    fixture::{self, World},
    reconciler::{Config, Membership, Reconciler, SandboxRequest, Translator, WARM_UP, load_fast_path},
    workload::WorkloadId,
};
use proto::model::Protocol;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

mod at_sockets;

/// What the node knows and runs.
#[derive(Clone, Copy)]
struct Size {
    services: u32,
    sandboxes: u32,
}

const MEDIUM: Size = Size { services: 1001, sandboxes: 10 };
const LARGE: Size = Size { services: 10_000, sandboxes: 100 };
/// Services that publish a port through the routing mesh.
const PUBLISHED: u32 = 1000;
/// Services that have tasks: two each on another node.
const RUNNING: u32 = 100;
const ROUNDS: u32 = 30;
/// For a service with a virtual IP.
const AIM: Duration = Duration::from_millis(5);

fn main() {
    heap::configure();
    if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
        return;
    }
    Scratch::new().unwrap().run(bench).unwrap();
}

fn sh(line: &str) {
    assert!(Command::new("sh").args(["-ec", line]).status().unwrap().success(), "{line}");
}

fn bench() {
    sh("ip link set lo up; ip link add eth0 type veth peer name far; ip addr add 10.77.0.1/24 dev eth0
        ip link set eth0 up; ip link set far up");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let print = |what: &str, times: &mut Vec<Duration>| {
        times.sort();
        let median = times[times.len() / 2];
        println!("{what:<66} median {median:>9.2?}  worst {:>9.2?}", times[times.len() - 1]);
        median
    };
    let rows = |[mut published, mut virtual_ip, mut nft]: [Vec<Duration>; 3], size: Size, how: &str| {
        let Size { services, sandboxes } = size;
        println!("one backend of {services} services, {sandboxes} sandboxes, translated {how}");
        print("  of a service with a published port", &mut published);
        let median = print("  of a service with only a virtual IP", &mut virtual_ip);
        if !nft.is_empty() {
            print("  for comparison: one element of one table by the nft command", &mut nft);
        }
        median
    };
    rows(runtime.block_on(measure(Translator::Tables(None), MEDIUM)), MEDIUM, "by tables");
    for size in [MEDIUM, LARGE] {
        let times = at_sockets::measured(|translator| runtime.block_on(measure(translator, size)));
        let Some(times) = times else { continue };
        let median = rows(times, size, "at their sockets");
        println!("  aim < {AIM:?}: {}", if median < AIM { "met" } else { "MISSED" });
    }
}

async fn measure(translator: Translator, size: Size) -> [Vec<Duration>; 3] {
    let has_tables = matches!(translator, Translator::Tables(_));
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::seen_by("a");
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
                "b",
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
        flowtable: true,
    };
    let (kernel, shutdown) = (Arc::new(LinuxKernel::new()), CancellationToken::new());
    let on_applied = Box::new(|_: network::reconciler::Applied<'_>| {});
    let reconciler = Reconciler::start(config, kernel, shutdown.clone());
    let member = world.member.clone();
    let membership =
        Membership { member, assigned: assigned_in, view: view_in, on_applied, keep: Vec::new() };
    reconciler.enter(membership).await.unwrap();
    let mut tasks = Vec::new();
    for n in 0..size.sandboxes {
        let task = WorkloadId::Task(world.task("s0", (100 + n).into(), "a", 110 + n, EndpointState::Ready));
        let sandbox = world.local.sandboxes[&task].clone();
        let request = SandboxRequest { workload: sandbox.workload, networks: sandbox.networks, guest: None };
        reconciler.ensure(request).await.unwrap();
        tasks.push(task);
    }
    // Until then, everything is compared with the kernel if there are traces of an earlier membership.
    tokio::time::sleep(WARM_UP).await;
    let mut status = reconciler.status();
    let mut change = async |world: &World| {
        status.borrow_and_update();
        let changed = Arc::new(world.view.clone());
        let began = Instant::now();
        view.send_replace(changed);
        status.changed().await.unwrap();
        assert_eq!(status.borrow().failed, []);
        let took = began.elapsed();
        // After a pass, the reconciler rests for as long as it has taken.
        tokio::time::sleep(2 * took).await;
        took
    };
    change(&world).await;
    let (without, mut nft) = (world.clone(), Vec::new());
    world.task("s7", 9, "b", 105, EndpointState::Ready);
    let mut unpublished = without.clone();
    let task = unpublished.task(&format!("s{}", size.services - 1), 9, "b", 106, EndpointState::Ready);
    unpublished.view.endpoints.remove(&(fixture::id("ingress"), task));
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
        nft.push(began.elapsed());
    }
    for task in tasks {
        reconciler.remove(task).await.unwrap();
    }
    shutdown.cancel();
    let [published, virtual_ip] = ours;
    [published, virtual_ip, nft]
}
