//! Hosts as administrators have set them up: without IPv6, with reverse path filtering, with routing rules of other programs.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host, Namespace,
    bench::running::Running,
    host_routing,
    image::IMAGE,
    lan::run,
    probe::{self, Load},
    wait,
};
use nix::sys::signal::Signal;

const IPV6_OFF: &str = "sysctl -qw net.ipv6.conf.all.disable_ipv6=1";

pub(crate) fn sh(ns: &Namespace, script: &str) -> Result<String> {
    let output = run(ns.command("sh").args(["-ec", script]))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub(crate) fn converged(cluster: &Cluster) -> Result<()> {
    cluster.manager().rnctl(&["wait", "--converged", "--timeout", "90s"]).map(drop)
}

/// Waits until the host's node has the condition `network-failed` with these words, and checks that nobody is told that all is well.
pub(crate) fn has_failed(cluster: &Cluster, host: &Host, words: &str) -> Result<()> {
    wait::until(&format!("{} says {words}", host.name), wait::LONG, || {
        let node = cluster.manager().rnctl(&["node", "inspect", &host.name])?;
        ensure!(node.contains("network-failed") && node.contains(words), "{node}");
        Ok(())
    })?;
    cluster.manager().says(&["wait", "--converged", "--timeout", "2s"], &[words])
}

/// Two nodes with a task of `web` each, published on port 8080.
fn web_on_both(cluster: &Cluster) -> Result<()> {
    cluster.import()?;
    cluster.form(1)?;
    web(cluster)
}

fn web(cluster: &Cluster) -> Result<()> {
    Client::Rnctl.run(cluster.manager(), "network create -d overlay app")?;
    cluster.service(&[
        "--name",
        "web",
        "--mode",
        "global",
        "--network",
        "app",
        "-p",
        "8080:80",
        "-p",
        "8080:80/udp",
    ])?;
    cluster.wait_running("web", 2)?;
    converged(cluster)
}

/// Checks that none of many requests from a namespace fails, by TCP and UDP, and that so many tasks answer.
fn answered(from: &Namespace, addr: SocketAddr, tasks: usize) -> Result<()> {
    // One at a time first, since each that fails takes its time.
    for _ in 0..6 {
        probe::is_open(&from.path(), addr).with_context(|| format!("{addr} from {}", from.name()))?;
    }
    for tally in [probe::tcp_many(&from.path(), addr, 30)?, probe::udp_many(&from.path(), addr, 30)?] {
        tally.assert_clean(&format!("{addr} from {}", from.name()))?;
        ensure!(tally.by_task().len() == tasks, "{addr}: {:?}", tally.by_task());
    }
    Ok(())
}

fn comes_to_answer(what: &str, from: &Namespace, addr: SocketAddr, tasks: usize) -> Result<()> {
    wait::until(what, wait::LONG, || answered(from, addr, tasks))
}

#[test]
fn a_host_with_ipv6_switched_off_runs_containers_and_tasks_in_a_swarm_that_has_it() -> Result<()> {
    let mut cluster = Cluster::daemons(1)?;
    let mut off =
        Host::new(&cluster.lan, cluster.manager().dir().parent().context("no directory")?, "host2")?;
    sh(&off.ns, IPV6_OFF)?;
    off.start()?;
    cluster.hosts.push(off);
    web_on_both(&cluster)?;
    let (with, off, client) = (&cluster.hosts[0], &cluster.hosts[1], &cluster.client);
    cluster.tasks_reach_each_other("web")?;
    answered(client, with.at(8080)[0], 2)?;
    answered(client, off.at(8080)[0], 2)?;
    answered(client, with.at(8080)[1], 1).context("IPv6 leads only to the host that has it")?;

    Client::Rnctl.run(off, &format!("run -d --name one -p 9090:80 {IMAGE} rn-testd"))?;
    wait::until("its port answers", wait::SHORT, || probe::is_open(&client.path(), off.at(9090)[0]))?;
    off.exec("one", &["rn-testd", "get", &with.at(8080)[0].to_string()])?;
    let ipv6 = sh(&off.ns, "ip -6 address; sysctl -n net.ipv6.conf.all.forwarding")?;
    ensure!(ipv6 == "0", "the host still has no IPv6: {ipv6}");
    // As with Docker, a network that asks for it has it.
    Client::Rnctl.run(off, "network create --ipv6 --subnet fd66::/64 six")?;
    Client::Rnctl.run(off, &format!("run -d --name two --network six --ip6 fd66::9 {IMAGE} rn-testd"))?;
    wait::until("it answers", wait::SHORT, || probe::is_open(&off.ns.path(), "[fd66::9]:80".parse()?))?;

    // The other host loses it while containers run, and its daemon restarts.
    Client::Rnctl.run(with, &format!("run -d --name one -p 9090:80 {IMAGE} rn-testd"))?;
    wait::until("its port answers", wait::SHORT, || probe::is_open(&client.path(), with.at(9090)[0]))?;
    let targets = vec![with.at(8080)[0], with.at(9090)[0], off.at(8080)[0]];
    let load = Load::start(client.path(), targets, 3, std::time::Duration::from_millis(20));
    sh(&with.ns, IPV6_OFF)?;
    Client::Rnctl.run(with, &format!("run --rm {IMAGE} true"))?;
    for host in &mut cluster.hosts {
        host.stop(Signal::SIGTERM)?;
        host.start()?;
    }
    converged(&cluster)?;
    load.wait_for(50);
    let failures = load.stop().failures;
    ensure!(failures.is_empty(), "{failures:?}");
    cluster.tasks_reach_each_other("web")
}

#[test]
fn the_mesh_passes_reverse_path_filtering_and_leaves_it_as_it_is() -> Result<()> {
    let cluster = Cluster::daemons(2)?;
    for host in &cluster.hosts {
        sh(&host.ns, "ip route del default; sysctl -qw net.ipv4.conf.all.rp_filter=1")?;
    }
    web_on_both(&cluster)?;
    // A client to which only the node that it connects to has a route.
    let (first, far) = (cluster.manager(), Namespace::new("far")?);
    let cable = format!(
        "ip link add far up type veth peer name eth0 netns {}; ip addr add 192.0.2.1/24 dev far",
        far.name()
    );
    sh(&first.ns, &cable)?;
    sh(&far, "ip addr add 192.0.2.2/24 dev eth0; ip link set eth0 up")?;
    let task = cluster.container(first, "web")?;
    for (filter, valid_mark) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
        let settings =
            format!("net.ipv4.conf.all.rp_filter={filter} net.ipv4.conf.all.src_valid_mark={valid_mark}");
        let check = || {
            for host in &cluster.hosts {
                ensure!(sh(&host.ns, "sysctl -n net.ipv4.conf.all.rp_filter")? == filter.to_string());
                answered(&cluster.client, host.at(8080)[0], 2)?;
                answered(&first.ns, host.at(8080)[0], 2)?;
                for _ in 0..6 {
                    first.exec(&task, &["rn-testd", "get", &host.at(8080)[0].to_string()])?;
                }
            }
            answered(&first.ns, SocketAddr::new(IpAddr::from([127, 0, 0, 1]), 8080), 2)?;
            answered(&far, SocketAddr::new(IpAddr::from([192, 0, 2, 1]), 8080), 2)
        };
        if (filter, valid_mark) != (1, 0) {
            cluster
                .hosts
                .iter()
                .try_for_each(|host| sh(&host.ns, &format!("sysctl -qw {settings}")).map(drop))?;
        }
        check().context(settings)?;
    }
    let log = fs::read_to_string(first.log())?;
    ensure!(log.contains("changed the host: /proc/sys/net/ipv6/conf/all/forwarding from 0 to 2"), "{log}");
    Ok(())
}

#[test]
fn the_mesh_goes_before_other_programs_routing_rules_or_says_that_it_cannot() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let (first, second) = (&cluster.hosts[0], &cluster.hosts[1]);
    // Replies to a node have its address in their mark, here 0x0008c253 for the first: bits of all the programs below.
    Client::Rnctl.confirm(first, "network rm ingress")?;
    Client::Rnctl.run(first, "network create -d overlay --ingress --subnet 10.0.8.192/26 ingress")?;
    web(&cluster)?;
    let on_both = |script: &str| cluster.hosts.iter().try_for_each(|host| sh(&host.ns, script).map(drop));
    let works = |what| {
        first.at(8080).into_iter().try_for_each(|addr| comes_to_answer(what, &cluster.client, addr, 2))
    };
    // What wg-quick adds for a tunnel that takes everything.
    on_both(
        "ip link add tunnel up type veth
         for family in -4 -6; do
             ip $family route add default dev tunnel table 51820
             ip $family rule add not fwmark 51820 table 51820
             ip $family rule add table main suppress_prefixlength 0
         done",
    )?;
    works("beside a full tunnel")?;
    // Cilium's rule, whose mark the replies to the first node have.
    on_both(
        "ip route add local default dev lo table 2004; ip rule add pref 9 fwmark 0x200/0xf00 table 2004",
    )?;
    works("beside Cilium")?;
    // What Tailscale and kube-proxy do with their marks.
    on_both(
        "ip rule add pref 5210 fwmark 0x80000/0xff0000 table main
         ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
         nft 'table inet kube {
             chain postrouting {
                 type nat hook postrouting priority srcnat;
                 meta mark & 0x4000 != 0 meta mark set meta mark ^ 0x4000 masquerade;
             };
             chain input { type filter hook input priority 0; meta mark & 0x8000 != 0 drop; };
             chain output { type filter hook output priority 0; meta mark & 0x8000 != 0 drop; };
         }'",
    )?;
    works("beside Tailscale and kube-proxy")?;

    sh(&second.ns, "ip rule add pref 0 table main")?;
    has_failed(&cluster, second, "routing rule with priority 0")?;
    sh(&second.ns, "ip rule del pref 0 table main")?;
    converged(&cluster)?;
    works("without that rule")
}

#[test]
fn networkd_leaves_the_meshs_rules_alone() -> Result<()> {
    const NETWORKD: &str = "/lib/systemd/systemd-networkd";
    if skip::unless(&[skip::Need::Tool { program: NETWORKD, package: "systemd" }]) {
        return Ok(());
    }
    let mut cluster = Cluster::daemons(2)?;
    web_on_both(&cluster)?;
    // So nothing is repaired.
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    let host = &cluster.hosts[0];
    sh(&host.ns, "ip rule add pref 77 fwmark 7 table 77")?;
    // With a read-only /sys it does not wait for udev.
    let script = format!(
        "mount -t tmpfs tmpfs /run; mount -t tmpfs -o ro tmpfs /sys; mkdir -p /run/systemd/network
         printf '[Match]\\nName=managed\\n' >/run/systemd/network/00.network
         exec {NETWORKD}"
    );
    let mut networkd =
        Running::start(host.ns.command("unshare").args(["--mount", "sh", "-ec", &script]), None)?;
    // It deletes the rules of others whenever it begins to manage a device.
    let new_device = "ip link del managed || true; ip link add managed type veth; ! ip rule | grep ^77:";
    networkd.ready("networkd", || sh(&host.ns, new_device).map(drop))?;
    host.at(8080).into_iter().try_for_each(|addr| answered(&cluster.client, addr, 2))
}

#[test]
fn generated_hosts_keep_their_routing() -> Result<()> {
    [2, 7, 10]
        .into_iter()
        .try_for_each(|seed| host_routing::judge(&host_routing::Setup::new(seed)).context(seed))
}
