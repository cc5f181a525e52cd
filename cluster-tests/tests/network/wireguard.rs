//! Swarms whose nodes have everything between them inside WireGuard.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{
    Client, Cluster, Host, Site,
    doctor::{Healthy, finds, finds_nothing, manager_to_follow},
    http_load::{Clients, HttpLoad, describe},
    image::IMAGE,
    lan, probe,
    vpn::await_path,
    wait,
    wire::Pings,
};
use nix::sys::signal::Signal;
use serde_json::Value;
use skip::Need;

use crate::sites::tasks_download;

fn rnctl(cluster: &Cluster, line: &str) -> Result<String> {
    Client::Rnctl.run(cluster.manager(), line)
}

/// A task of `web` on each host, behind port 8080.
fn serve(cluster: &Cluster) -> Result<()> {
    cluster.import()?;
    rnctl(cluster, "network create -d overlay --attachable app")?;
    cluster.service(&["--name=web", "--network=app", "--mode=global", "-p8080:80"])?;
    all_reach_all(cluster)
}

fn all_reach_all(cluster: &Cluster) -> Result<()> {
    wait::until("all hosts reach each other", 2 * wait::LONG, || {
        rnctl(cluster, "wait --converged")?;
        cluster.tasks_reach_each_other("web")?;
        // Full-sized packets on most paths.
        let download = |addr| probe::get_from(&cluster.client.path(), addr, "/bytes/30000").map(drop);
        cluster.everywhere(8080).repeat(4).into_iter().try_for_each(download)
    })
}

/// Notes TCP and UDP on all switches that is neither the client's nor to or from WireGuard's port.
struct Capture<'a>(&'a Cluster);

impl<'a> Capture<'a> {
    fn start(cluster: &'a Cluster) -> Result<Self> {
        let client = cluster.client_port.v4;
        cluster.lan.ns().shell(&format!(
            "nft 'table bridge capture {{
               set seen {{ typeof ip saddr . ip daddr . th dport; flags dynamic; }}
               chain prerouting {{
                 type filter hook prerouting priority 0
                 ip saddr {client} return; ip daddr {client} return; udp sport 51820 return; udp dport 51820 return
                 meta l4proto {{ tcp, udp }} add @seen {{ ip saddr . ip daddr . th dport }}
               }}
             }}'"
        ))?;
        Ok(Self(cluster))
    }

    /// Returns what it has seen.
    fn stop(self) -> Result<String> {
        let switch = self.0.lan.ns();
        let listed = String::from_utf8(
            lan::run(switch.command("nft").args(["list", "set", "bridge", "capture", "seen"]))?.stdout,
        )?;
        switch.shell("nft delete table bridge capture")?;
        Ok(listed.split_once("elements").unwrap_or_default().1.to_owned())
    }
}

fn nothing_is_readable(cluster: &Cluster) -> Result<()> {
    let capture = Capture::start(cluster)?;
    all_reach_all(cluster)?;
    let seen = capture.stop()?;
    ensure!(seen.is_empty(), "outside of WireGuard: {seen}");
    Ok(())
}

/// The keys of a host's device and of its peers.
fn keys(host: &Host, which: &str) -> Result<String> {
    wg(host, "show", which)
}

/// Runs `wg` on a host's device, which is the kernel's or a program's.
fn wg(host: &Host, command: &str, args: &str) -> Result<String> {
    let script = format!(
        "wg {command} wg0 {args} 2>/dev/null || wg {command} $(printf rnwg%x $(stat -Lc %i /proc/self/ns/net)) {args}"
    );
    let shown =
        lan::run(lan::command(&host.exec_root().join("netns/wireguard"), "sh").args(["-c", &script]))?;
    Ok(String::from_utf8(shown.stdout)?)
}

#[test]
fn homes_find_their_paths_and_keep_them_without_daemons() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Homes, 4, &["--metrics-addr=127.0.0.1:9323"])?;
    let said =
        rnctl(&cluster, &format!("swarm init --wireguard --advertise-addr {}", cluster.manager().v4()))?;
    let join = said
        .lines()
        .find_map(|line| line.trim().strip_prefix("rnctl swarm join --token"))
        .context(said.clone())?;
    for host in &cluster.hosts[1..] {
        Client::Rnctl.run(host, &format!("swarm join --token{join}"))?;
    }
    serve(&cluster)?;
    for (to, is_relayed) in [("host1", false), ("host3", true), ("host4", false)] {
        await_path(&cluster.hosts[1], to, is_relayed)?;
    }
    nothing_is_readable(&cluster)?;
    finds_nothing(cluster.manager())?;
    let shown = rnctl(&cluster, "node ls")? + "\n" + &rnctl(&cluster, "doctor")?;
    ensure!(shown.contains("direct, ") && shown.contains("via host1"), "{shown}");
    let metrics = probe::get_from(&cluster.hosts[1].ns.path(), ([127, 0, 0, 1], 9323).into(), "/metrics")?;
    ensure!(metrics.contains("rn_wireguard_peers{path=\"relayed\"} 1"), "{metrics}");
    cluster.manager().says(&["swarm", "update", "--wireguard=false"], &["cannot do without WireGuard"])?;

    cluster.lan.deafen(&cluster.hosts[1].port, &cluster.hosts[3].port)?;
    await_path(&cluster.hosts[1], "host4", true)?;
    all_reach_all(&cluster)?;
    cluster.lan.hear()?;
    await_path(&cluster.hosts[1], "host4", false)?;

    (0..2).try_for_each(|home| cluster.lan.reconnect_home(home))?;
    all_reach_all(&cluster)?;

    let frozen = cluster.hosts.iter().map(Host::freeze).collect::<Result<Vec<_>>>()?;
    cluster.hosts.iter_mut().try_for_each(|host| host.stop(Signal::SIGKILL))?;
    drop(frozen);
    let answers = probe::tcp_many(&cluster.client.path(), cluster.hosts[2].first_at(8080), 80)?;
    answers.assert_clean("without daemons")?;
    ensure!(answers.by_task().len() == 4, "{:?}", answers.by_task());
    cluster.hosts[..2].iter_mut().try_for_each(Host::reboot)?;
    cluster.hosts[2..].iter_mut().try_for_each(Host::start)?;
    all_reach_all(&cluster)
}

#[test]
fn datagram_does_not_go_round_between_two_relays() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Homes, 4, &[])?;
    cluster.form(1)?;
    for (from, to) in [(0, "host2"), (0, "host4"), (3, "host2")] {
        await_path(&cluster.hosts[from], to, false)?;
    }
    cluster.hosts.iter_mut().try_for_each(|host| host.stop(Signal::SIGKILL))?;
    let [public, lost, _, neighbour] = &cluster.hosts[..] else { bail!("four hosts") };
    cluster.lan.cut(&lost.port)?;
    let ip = |host: &Host, args: &str| -> Result<Value> {
        let shown = lan::run(host.ns.command("ip").args(args.split(' ')).args(["show", "rn-wg"]))?;
        Ok(serde_json::from_slice(&shown.stdout)?)
    };
    let number = |host| -> Result<u16> {
        let shown = ip(host, "-4 -j address")?;
        let addr = shown[0]["addr_info"][0]["local"].as_str().context("an address")?;
        Ok(addr.trim_start_matches("240.114.0.").parse()?)
    };
    let key = keys(lost, "public-key")?;
    for (host, relay) in [(public, neighbour), (neighbour, public)] {
        let endpoint = format!("240.115.0.{}:{}", number(relay)?, 49152 + number(lost)?);
        wg(host, "set", &format!("peer {} endpoint {endpoint}", key.trim()))?;
    }

    let sent = || ip(public, "-s -j link")?[0]["stats64"]["tx"]["packets"].as_u64().context("a count");
    let before = sent()?;
    public.ns.shell(&format!("! ping -c1 -W0.1 240.114.0.{}", number(lost)?))?;
    public.ns.shell(&format!("ping -c20 -i0.02 240.114.0.{}", number(neighbour)?))?;
    let more = sent()? - before;
    ensure!(more < 200, "21 pings have caused {more} packets");
    Ok(())
}

#[test]
fn keys_rotate_and_a_removed_node_is_out() -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Homes, 3, &[])?;
    cluster.form(1)?;
    cluster.manager().answered(&["network", "rm", "ingress"], "y")?;
    wait::until("the old one is gone", wait::SHORT, || {
        rnctl(&cluster, "network create -d overlay --ingress --opt encrypted ingress")
    })?;
    serve(&cluster)?;

    let before = cluster.hosts.iter().map(|host| keys(host, "public-key")).collect::<Result<Vec<_>>>()?;
    rnctl(&cluster, "swarm ca --rotate")?;
    wait::until("all have new keys", wait::SHORT, || {
        for (host, old) in cluster.hosts.iter().zip(&before) {
            ensure!(keys(host, "public-key")? != *old, "{}", host.name);
        }
        Ok(())
    })?;
    all_reach_all(&cluster)?;

    let removed = &cluster.hosts[2];
    let key = keys(removed, "public-key")?;
    rnctl(&cluster, "node rm --force host3")?;
    wait::until("it is nobody's peer, and has ended its task", wait::LONG, || {
        ensure!(!(keys(&cluster.hosts[0], "peers")? + &keys(&cluster.hosts[1], "peers")?).contains(&key));
        ensure!(removed.containers()?.is_empty());
        Ok(())
    })?;
    removed.rnctl(&["swarm", "leave"])?;
    wait::until("nothing is left", wait::SHORT, || {
        removed.ns.shell("! (ip link; nft list tables; ss -uan) | grep -e rn-wg -e :51820")
    })?;
    cluster.join(removed, "worker")?;
    all_reach_all(&cluster)
}

#[test]
fn managers_behind_nat_name_the_public_one_and_follow_it_to_a_new_address() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Homes, 4, &[])?;
    cluster.form(3)?;
    serve(&cluster)?;
    let all_name_it = |cluster: &Cluster| {
        let public = cluster.hosts[0].manager_addr();
        wait::until("they print the public address", wait::SHORT, || {
            let home = &cluster.hosts[1];
            ensure!(home.rnctl(&["swarm", "join-token", "worker"])?.contains(&public));
            ensure!(home.rnctl(&["node", "inspect", "-f", "{{.ManagerStatus.Addr}}", "self"])? == public);
            let listed = cluster.hosts[3].rnctl(&[
                "info",
                "-f",
                "{{range .Swarm.RemoteManagers}}{{.Addr}} {{end}}",
            ])?;
            ensure!(listed.split_whitespace().eq([&public; 3]), "{listed}");
            Ok(())
        })
    };
    all_name_it(&cluster)?;
    for (line, words) in [
        ("node update --dry-run --role worker host1", "no node can join"),
        ("node rm host1", "may lose each other"),
        ("swarm update --autolock", "relays nothing until it is unlocked"),
    ] {
        let said = String::from_utf8(cluster.manager().try_rnctl(&Vec::from_iter(line.split(' ')))?.stderr)?;
        ensure!(said.starts_with("WARNING: host1 is the only") && said.contains(words), "{line}: {said}");
    }

    renumber_public_host(&mut cluster)?;
    cluster.wait_managers(3)?;
    all_reach_all(&cluster)?;
    all_name_it(&cluster)
}

/// Gives the first host a new address, and does on the others what its `doctor` says.
fn renumber_public_host(cluster: &mut Cluster) -> Result<()> {
    cluster.hosts[0].renumber([10, 77, 0, 150].into())?;
    let advised = wait::until("doctor advises to follow", wait::LONG, || {
        manager_to_follow(&cluster.hosts[0])?
            .filter(|addr| addr.ip() == cluster.hosts[0].v4())
            .context("no such advice")
    })?;
    for host in &cluster.hosts[1..] {
        host.rnctl(&["swarm", "follow", &advised.to_string()])?;
    }
    Ok(())
}

#[test]
fn public_worker_is_followed_to_a_new_address_and_warns_before_it_leaves() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Homes, 3, &[])?;
    cluster.form(2)?;
    serve(&cluster)?;
    cluster.ask(1);
    rnctl(&cluster, "node demote host1")?;
    wait::until("it is a worker", wait::LONG, || {
        cluster.hosts[0].says(&["node", "ls"], &["not a swarm manager"])
    })?;
    renumber_public_host(&mut cluster)?;
    cluster.wait_ready(3)?;
    all_reach_all(&cluster)?;

    let output = cluster.hosts[0].try_rnctl(&["swarm", "leave"])?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() && said.contains("may lose each other"), "{said}");
    Ok(())
}

#[test]
fn new_key_waits_for_a_daemon_that_has_just_ended() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Homes, 3, &[])?;
    cluster.form(1)?;
    serve(&cluster)?;
    let old = keys(&cluster.hosts[1], "public-key")?;

    cluster.hosts[2].stop(Signal::SIGKILL)?;
    // A new role brings a new certificate, and so a new key.
    rnctl(&cluster, "node promote host2")?;
    cluster.wait_managers(2)?;
    let answers = probe::tcp_many(&cluster.client.path(), cluster.hosts[2].first_at(8080), 60)?;
    answers.assert_clean("at the host without a daemon")?;
    ensure!(answers.by_task().len() == 3, "{:?}", answers.by_task());

    cluster.hosts[2].start()?;
    wait::until("host2 has a new key", wait::SHORT, || {
        ensure!(keys(&cluster.hosts[1], "public-key")? != old);
        Ok(())
    })?;
    all_reach_all(&cluster)
}

#[test]
fn running_swarm_changes_over_and_back_without_a_lost_request() -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Lan, 4, &[])?;
    cluster.form(3)?;
    serve(&cluster)?;
    rnctl(&cluster, "network create -d overlay --opt encryption=wireguard sealed")?;
    cluster.service(&["--name=vault", "--network=sealed", "--mode=global"])?;
    rnctl(&cluster, &format!("run -d --name target --network app {IMAGE} rn-testd"))?;
    rnctl(&cluster, "wait --converged")?;
    let pings = Pings::start(&cluster.hosts[3], "pings", "app", "target")?;
    // User-mode Linux has one slow CPU for all hosts.
    let slowdown = if std::env::var_os("RN_KERNEL").is_some() { 20 } else { 1 };
    let (targets, think) = (cluster.everywhere(8080), slowdown * Duration::from_millis(50));
    let load = HttpLoad::start(vec![Clients {
        ns: cluster.client.path(),
        targets,
        keep_alive: 8,
        think,
        new_per_second: 50 / slowdown,
    }]);

    // A node whose firewall would cut it off holds the change up.
    let guarded = &cluster.hosts[3].ns;
    guarded.shell(
        "nft 'table inet filter { chain input { type filter hook input priority 0; iifname rn-wg drop; }; }'",
    )?;
    std::thread::scope(|scope| {
        let switch = scope.spawn(|| rnctl(&cluster, "swarm update --wireguard"));
        wait::until("it has tried", wait::SHORT, || {
            finds(cluster.manager(), "network-failed", &["host4", "ufw allow in on rn-wg"])
        })?;
        guarded.shell("nft delete table inet filter")?;
        switch.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    all_reach_all(&cluster)?;
    tasks_download(&cluster, "vault")?;
    wait::until("the last connections outside have ended", wait::SHORT, || {
        cluster.hosts.iter().try_for_each(|host| host.ns.shell("! ss -Htn dport 2377 | grep 10.77"))
    })?;
    nothing_is_readable(&cluster)?;
    finds_nothing(cluster.manager())?;
    cluster.manager().says(&["address", "create", &cluster.hosts[1].v4().to_string()], &["of node host2"])?;

    rnctl(&cluster, "swarm update --wireguard=false")?;
    all_reach_all(&cluster)?;
    tasks_download(&cluster, "vault")?;
    let report = load.stop()?;
    ensure!(report.failures.is_empty(), "{}", describe(&report.failures));
    pings.lost_none(&cluster.hosts[3])?;
    println!("{} requests, of which the slowest took {:?}", report.done(), report.slowest);
    wait::until("overlays have their MTU again", wait::SHORT, || {
        cluster.hosts.iter().try_for_each(|host| {
            host.ns.shell("ip link show rn-ingress | grep -q 'mtu 1450'; ! ip link show rn-wg")
        })
    })?;
    finds_nothing(cluster.manager())
}

#[test]
fn masqueraded_node_gets_a_network_by_the_change() -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Homes, 2, &[])?;
    rnctl(&cluster, &format!("swarm init --advertise-addr {}", cluster.manager().advertised()))?;
    cluster.join(&cluster.hosts[1], "worker")?;
    cluster.wait_ready(2)?;
    rnctl(&cluster, "swarm update --wireguard")?;
    serve(&cluster)?;
    finds_nothing(cluster.manager())
}

/// The first node has joined through nobody, so it has no address to fall back on.
#[test]
fn first_manager_finds_a_swarm_that_changed_sides_without_it() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Lan, 3, &[])?;
    cluster.form(3)?;
    cluster.ask(1);
    rnctl(&cluster, "swarm update --dispatcher-heartbeat 2s")?;
    for is_wanted in [true, false] {
        cluster.hosts[0].stop(Signal::SIGTERM)?;
        wait::until("it is down", wait::LONG, || {
            ensure!(rnctl(&cluster, "node inspect --format {{.Status.State}} host1")? == "down");
            Ok(())
        })?;
        rnctl(&cluster, &format!("swarm update --wireguard={is_wanted}"))?;
        cluster.hosts[0].start()?;
        // It waits in vain at each of the old addresses before it asks outside.
        wait::until("it is back", 2 * wait::LONG, || cluster.wait_ready(3))?;
        cluster.wait_managers(3)?;
    }
    wait::until("it has left WireGuard", wait::SHORT, || cluster.hosts[0].ns.shell("! ip link show rn-wg"))?;
    serve(&cluster)
}

fn pair_at(site: Site) -> Result<Healthy> {
    let cluster = Healthy::daemons_at(site, 2, &[])?;
    cluster.form(1)?;
    serve(&cluster)?;
    Ok(cluster)
}

/// The service's tasks have to reach each other on both sides.
fn changes_over_and_back(cluster: &Cluster, service: &str) -> Result<()> {
    for is_wanted in [true, false] {
        rnctl(cluster, &format!("swarm update --wireguard={is_wanted}"))?;
        all_reach_all(cluster)?;
        tasks_download(cluster, service)?;
        finds_nothing(cluster.manager())?;
    }
    Ok(())
}

#[test]
fn cloud_with_public_addresses_changes_over() -> Result<()> {
    changes_over_and_back(&*pair_at(Site::Cloud)?, "web")
}

#[test]
fn ipv6_only_swarm_changes_over() -> Result<()> {
    changes_over_and_back(&*pair_at(Site::Ipv6Only)?, "web")
}

#[test]
fn swarm_in_another_vpn_changes_over() -> Result<()> {
    changes_over_and_back(&*pair_at(Site::Vpn)?, "web")
}

#[test]
fn routed_vpc_changes_over() -> Result<()> {
    changes_over_and_back(&*pair_at(Site::Vpc)?, "web")
}

#[test]
fn hosts_with_two_interfaces_change_over() -> Result<()> {
    changes_over_and_back(&*pair_at(Site::TwoNics)?, "web")
}

#[test]
fn thin_lines_change_over() -> Result<()> {
    changes_over_and_back(&*pair_at(Site::Thin)?, "web")
}

#[test]
fn overlay_with_esp_changes_over() -> Result<()> {
    if skip::unless(&[Need::Esp]) {
        return Ok(());
    }
    let cluster = pair_at(Site::Lan)?;
    rnctl(&cluster, "network create -d overlay --opt encrypted sealed")?;
    cluster.service(&["--name=vault", "--network=sealed", "--mode=global"])?;
    rnctl(&cluster, "wait --converged")?;
    changes_over_and_back(&cluster, "vault")
}

#[test]
fn no_frame_leaves_in_the_clear_whatever_is_flushed() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Homes, 2, &[])?;
    cluster.form(1)?;
    serve(&cluster)?;
    let home = &cluster.hosts[1];
    let sandbox =
        home.rnctl(&["inspect", "-f", "{{.NetworkSettings.SandboxKey}}", &cluster.container(home, "web")?])?;
    let far = rnctl(
        &cluster,
        &format!(
            "inspect -f {{{{.NetworkSettings.Networks.app.IPAddress}}}} {}",
            cluster.container(cluster.manager(), "web")?
        ),
    )?;
    let ping = || lan::run(lan::command(sandbox.as_ref(), "ping").args(["-c3", "-i0.05", "-W0.3", &far]));
    wait::until("the other task answers", wait::SHORT, ping)?;

    cluster.hosts[1].stop(Signal::SIGKILL)?;
    let capture = Capture::start(&cluster)?;
    for damage in
        ["nft flush ruleset; ip route flush dev rn-wg", "ip link set rn-wg down", "ip link del rn-wg"]
    {
        cluster.hosts[1].ns.shell(damage)?;
        ensure!(ping().is_err(), "{damage} has changed nothing");
    }
    let seen = capture.stop()?;
    ensure!(!seen.contains("4789"), "{seen}");
    cluster.hosts[1].start()?;
    all_reach_all(&cluster)?;

    lan::run(
        lan::command(&cluster.hosts[1].exec_root().join("netns/wireguard"), "ip")
            .args(["link", "del", "wg0"]),
    )?;
    all_reach_all(&cluster)
}
