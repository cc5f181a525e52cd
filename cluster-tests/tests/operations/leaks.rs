//! After services, networks and the swarm are removed, or the package is purged, nothing is left on the machine.

use std::{process::Command, thread, time::Instant};

use anyhow::{Result, bail, ensure};
use cluster_tests::{
    Client, Cluster, bench::memory, image::IMAGE, inventory::Inventory, lan::run, repository, wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// The gateway bridge, which stays after `swarm leave`, as in Docker.
const STAYS: &[&str] =
    &["rn_gwbridge", "rn-user", "rn-transit", "172.18.", "rn-gateway", "table ip filter", "table ip6 filter"];

#[test]
fn service_rm_network_rm_and_swarm_leave_leave_nothing() -> Result<()> {
    let cluster = Cluster::daemons(2)?;
    let clean: Vec<Inventory> = cluster.hosts.iter().map(Inventory::of).collect::<Result<_>>()?;
    let (one, two) = (&cluster.hosts[0], &cluster.hosts[1]);
    one.rnctl(&["swarm", "init", "--advertise-addr", &one.v4().to_string()])?;
    let token = one.rnctl(&["swarm", "join-token", "-q", "worker"])?;
    two.rnctl(&["swarm", "join", "--token", &token, &format!("{}:2377", one.v4())])?;
    cluster.wait_ready(2)?;
    cluster.import()?;
    // Run everything once before the comparison, so that the gateway bridge exists.
    once(&cluster)?;
    let idle: Vec<Inventory> = cluster.hosts.iter().map(Inventory::of).collect::<Result<_>>()?;
    for _ in 0..2 {
        once(&cluster)?;
    }
    for (host, before) in cluster.hosts.iter().zip(&idle) {
        wait::until(&format!("{} is as before", host.name), wait::SHORT, || {
            Inventory::of(host)?.assert_only(before, &[])
        })?;
    }
    two.rnctl(&["swarm", "leave"])?;
    one.rnctl(&["swarm", "leave", "--force"])?;
    for (host, before) in cluster.hosts.iter().zip(&clean) {
        wait::until(&format!("{} is clean", host.name), wait::SHORT, || {
            Inventory::of(host)?.assert_only(before, STAYS)
        })?;
    }
    Ok(())
}

#[test]
fn swarm_leave_leaves_nothing_of_a_container_that_is_being_created() -> Result<()> {
    let cluster = Cluster::daemons(2)?;
    let worker = &cluster.hosts[1];
    let clean = Inventory::of(worker)?;
    cluster.form(1)?;
    cluster.import()?;
    thread::scope(|scope| {
        // Begins first and never pauses, since the shim needs only some tens of milliseconds.
        let catching = scope.spawn(|| {
            let start = Instant::now();
            while start.elapsed() < wait::LONG {
                // The one that was found may have ended meanwhile.
                if let Some(shim) = memory::processes("rn-shim", worker.dir())?.into_iter().min()
                    && kill(Pid::from_raw(shim), Signal::SIGSTOP).is_ok()
                {
                    return Ok(Pid::from_raw(shim));
                }
            }
            bail!("no shim was started")
        });
        cluster.service(&["--constraint", "node.role==worker"])?;
        let shim = catching.join().unwrap()?;
        let leaving = scope.spawn(|| worker.rnctl(&["swarm", "leave"]));
        let left = cluster.wait_ready(1);
        // It is gone if it was stopped too late, and then killed.
        let _ = kill(shim, Signal::SIGCONT);
        left.and(leaving.join().unwrap())
    })?;
    wait::until("the worker is clean", wait::SHORT, || Inventory::of(worker)?.assert_only(&clean, STAYS))
}

/// Runs the Debian package's `postrm purge`. By then, the daemon and its program are gone.
#[test]
fn a_purge_leaves_nothing_of_ours_and_everything_else() -> Result<()> {
    let mut cluster = Cluster::daemons(1)?;
    let clean = Inventory::of(&cluster.hosts[0])?;
    cluster.import()?;
    let host = &cluster.hosts[0];
    Client::Rnctl.run(host, &format!("run -d --name plain -p 8080:80 -v data:/data {IMAGE} rn-testd"))?;
    Client::Rnctl.run(host, &format!("swarm init --advertise-addr {}", host.v4()))?;
    Client::Rnctl.run(host, "network create -d overlay app")?;
    cluster.service(&["--name", "web", "--network", "app", "--publish", "8081:80"])?;
    cluster.wait_answers(8081)?;
    run(cluster.hosts[0].ns.command("nft").args(["add", "table", "inet", "mine"]))?;

    cluster.hosts[0].stop(Signal::SIGTERM)?;
    let host = &cluster.hosts[0];
    let script = repository::path("deploy/debian/postrm");
    let purge = || -> Command {
        let mut command = host.ns.command(&script);
        command.arg("purge").args([host.data_root(), host.exec_root()]);
        command
    };
    run(&mut purge())?;
    for folder in [host.data_root(), host.exec_root()] {
        ensure!(!folder.exists(), "{} is still there", folder.display());
    }
    // The kernel removes network namespaces, and the sockets of their VXLAN devices, in the background.
    wait::until("all of it is gone", wait::SHORT, || {
        let left = Inventory::of(host)?;
        ensure!(left.since(&clean) == ["nft: table inet mine"], "{:?}", left.since(&clean));
        Ok(())
    })?;
    // Repeating the purge is not an error.
    run(&mut purge()).map(drop)
}

fn once(cluster: &Cluster) -> Result<()> {
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--replicas", "4", "--publish", "8080:80"])?;
    cluster.wait_running("web", 4)?;
    cluster.wait_answers(8080)?;
    cluster.manager().rnctl(&["service", "rm", "web"])?;
    cluster.manager().rnctl(&["network", "rm", "app"])?;
    wait::until("all containers are gone", wait::LONG, || {
        for host in &cluster.hosts {
            let all = host.rnctl(&["ps", "-aq"])?;
            anyhow::ensure!(all.is_empty(), "{}: {all}", host.name);
        }
        Ok(())
    })
}
