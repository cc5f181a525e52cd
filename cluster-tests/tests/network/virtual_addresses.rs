//! Virtual IPs and DNS with each value of `--virtual-addresses`. All other tests use the daemon's default, or nftables
//! with `RN_TEST_VIRTUAL_ADDRESSES=nftables`.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, inventory::Inventory, lan, probe, wait};
use nix::sys::signal::Signal;
use skip::Need;

/// Runs a test for each method that this machine supports.
fn each(test: fn(&str) -> Result<()>) -> Result<()> {
    test("nftables").context("by nftables")?;
    if skip::unless(&[Need::Root, Need::SocketPrograms]) {
        return Ok(());
    }
    test("sockets").context("at sockets")
}

fn flag(way: &str) -> String {
    format!("--virtual-addresses={way}")
}

/// Whether there is an nftables table for virtual IPs in a container's network namespace.
fn has_table(host: &Host, container: &str) -> Result<bool> {
    let key = host.rnctl(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", container])?;
    let tables = lan::run(lan::command(Path::new(&key), "nft").args(["list", "tables"]))?;
    Ok(String::from_utf8_lossy(&tables.stdout).lines().any(|line| line.trim() == "table inet rn"))
}

/// The path of a container's network namespace, and a service's virtual IPv4 address.
fn seen_by(host: &Host, container: &str, service: &str) -> Result<(PathBuf, SocketAddr)> {
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", container])?;
    let vips = host.rnctl(&["service", "inspect", "--format", "{{json .Endpoint.VirtualIPs}}", service])?;
    let vips: serde_json::Value = serde_json::from_str(&vips)?;
    let addr = vips[0]["Addr"].as_str().and_then(|addr| addr.split('/').next()).context("no address")?;
    Ok((format!("/proc/{pid}/ns/net").into(), SocketAddr::new(addr.parse()?, 80)))
}

#[test]
fn containers_reach_services_and_names_either_way() -> Result<()> {
    each(|way| {
        let cluster = Cluster::managed_with(1, 2, &[&flag(way)])?;
        cluster.import()?;
        let host = cluster.manager();
        let shown = host.rnctl(&["info", "--format", "{{json .FirewallBackend.Info}}"])?;
        ensure!(shown.contains(&format!("[\"Virtual Addresses\",\"{way}\"]")), "{shown}");

        host.rnctl(&["network", "create", "-d", "overlay", "app"])?;
        cluster.service(&["--name", "web", "--network", "app", "--replicas", "3"])?;
        cluster.service(&["--name", "caller", "--network", "app", "--mode", "global"])?;
        cluster.wait_running("web", 3)?;
        cluster.wait_running("caller", 2)?;
        for host in &cluster.hosts {
            let caller = cluster.container(host, "caller")?;
            ensure!(has_table(host, &caller)? == (way == "nftables"), "{}", host.name);
            for name in ["web", "web.app"] {
                let mut seen = BTreeSet::new();
                wait::until(&format!("{}: all tasks of {name} answer", host.name), wait::SHORT, || {
                    let answer = host.exec(&caller, &["rn-testd", "get", &format!("{name}:80")])?;
                    seen.extend(answer.split_whitespace().next().map(str::to_owned));
                    ensure!(seen.len() == 3, "{seen:?}");
                    Ok(())
                })?;
            }
            host.exec(&caller, &["ping", "-c", "1", "web"])?;
        }

        host.rnctl(&["service", "scale", "-d", "web=0"])?;
        let caller = cluster.container(host, "caller")?;
        wait::until("nobody is there, and that is said at once", wait::LONG, || {
            let began = Instant::now();
            let (_, why) = host.rnctl_fails(&["exec", &caller, "rn-testd", "get", "web:80"])?;
            ensure!(why.contains("refused") && began.elapsed() < Duration::from_secs(2), "{why}");
            Ok(())
        })
    })
}

/// Virtual IPs work while the daemon is stopped, after a restart, and after a change of the method.
#[test]
fn a_daemon_may_be_away_and_come_back_either_way() -> Result<()> {
    if skip::unless(&[Need::Root, Need::SocketPrograms]) {
        return Ok(());
    }
    let mut cluster = Cluster::managed_with(1, 1, &[&flag("sockets")])?;
    cluster.import()?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--replicas", "2"])?;
    cluster.service(&["--name", "caller", "--network", "app"])?;
    cluster.wait_running("web", 2)?;
    cluster.wait_running("caller", 1)?;
    let caller = cluster.container(cluster.manager(), "caller")?;
    let (ns, web) = seen_by(cluster.manager(), &caller, "web")?;
    wait::until("web answers", wait::SHORT, || probe::get_from(&ns, web, "/"))?;
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGKILL)?;
    probe::tcp_many(&ns, web, 50)?.assert_clean("without a daemon")?;
    host.start()?;
    probe::tcp_many(&ns, web, 50)?.assert_clean("with a new one")?;

    // After a change of the method, running containers are still served.
    host.stop(Signal::SIGTERM)?;
    host.flags = vec![flag("nftables")];
    host.start()?;
    wait::until("the container has a table", wait::SHORT, || {
        ensure!(has_table(host, &caller)?);
        Ok(())
    })?;
    wait::until("the programs have gone", wait::SHORT, || {
        ensure!(!host.exec_root().join("bpf").exists());
        Ok(())
    })?;
    host.be_translated()?;
    probe::tcp_many(&ns, web, 50)?.assert_clean("by its table")?;

    host.stop(Signal::SIGTERM)?;
    host.flags = vec![flag("sockets")];
    host.start()?;
    ensure!(has_table(host, &caller)?, "it keeps its way as long as it runs");
    probe::tcp_many(&ns, web, 50)?.assert_clean("by its table still")
}

#[test]
fn a_daemon_that_ends_without_containers_leaves_nothing_in_the_kernel() -> Result<()> {
    if skip::unless(&[Need::Root, Need::SocketPrograms]) {
        return Ok(());
    }
    let mut cluster = Cluster::daemons_with(1, &[&flag("sockets")])?;
    cluster.import()?;
    let host = &mut cluster.hosts[0];
    let id = host.rnctl(&["info", "--format", "{{.ID}}"])?;
    host.rnctl(&["run", "--rm", IMAGE, "true"])?;
    host.stop(Signal::SIGTERM)?;
    let left = Inventory::of(host)?.filter(|line| line.contains(&id) || line.contains("/bpf"));
    ensure!(left == Inventory::default(), "{left:?}");
    Ok(())
}
