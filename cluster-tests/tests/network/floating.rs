//! Floating addresses.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Site,
    doctor::{Healthy, finds, finds_nothing},
    front::{self, OpenConnections, V4, V6, await_holder},
    http_load::{Clients, HttpLoad, describe},
    image::IMAGE,
    lan::SWARM_PORTS,
    probe::{self, Answer, Http},
    wait,
};
use nix::sys::signal::Signal;

const BOTH: [SocketAddr; 2] = [SocketAddr::new(V4, 8080), SocketAddr::new(V6, 8080)];

fn rnctl(cluster: &Cluster, line: &str) -> Result<String> {
    Client::Rnctl.run(cluster.manager(), line)
}

/// The task runs on the first host, which is the only manager.
fn serving(site: Site, hosts: usize, flags: &[&str]) -> Result<Healthy> {
    let cluster = Healthy::daemons_at(site, hosts, flags)?;
    cluster.form(1)?;
    cluster.import()?;
    cluster.service(&["--name=web", "-p8080:80", "-p8080:80/udp", "--constraint=node.hostname==host1"])?;
    rnctl(&cluster, "wait --converged")?;
    Ok(cluster)
}

fn move_both(cluster: &Cluster, to: usize) -> Result<()> {
    BOTH.iter()
        .try_for_each(|at| rnctl(cluster, &format!("address move {} host{}", at.ip(), to + 1)).map(drop))
}

fn await_both(cluster: &Cluster, is_expected: impl Fn(usize) -> bool) -> Result<[usize; 2]> {
    Ok([await_holder(cluster, BOTH[0], &is_expected)?, await_holder(cluster, BOTH[1], &is_expected)?])
}

#[test]
fn planned_moves_and_restarts_lose_no_request_and_no_connection() -> Result<()> {
    let mut cluster = serving(Site::Lan, 3, &[])?;
    for at in BOTH {
        rnctl(&cluster, &format!("address create {}", at.ip()))?;
        let seen = Answer::parse(&probe::get_from(&cluster.client.path(), at, "/")?)?.client;
        ensure!(seen == cluster.client_addr(at.ip()), "the task sees {seen}");
    }
    let [first, second] = await_both(&cluster, |_| true)?;
    ensure!(first != second, "the addresses are not spread");

    let think = Duration::from_millis(20);
    let load = HttpLoad::start(vec![Clients {
        ns: cluster.client.path(),
        targets: BOTH.into(),
        keep_alive: 4,
        think,
        new_per_second: 100,
    }]);
    // For a port like this one, the daemon keeps a list of the machine's addresses.
    cluster.hosts[1].rnctl(&["run", "-d", "-p8081:80", IMAGE, "rn-testd"])?;
    let (mut open, sender) =
        (OpenConnections::default(), cluster.client.enter(|| probe::udp_from(0, BOTH[0]))??);
    for to in [0, 1, 2, 1] {
        move_both(&cluster, to)?;
        await_both(&cluster, |holder| holder == to)?;
        BOTH.iter().try_for_each(|at| open.open(&cluster, *at, 2))?;
        open.check().and(probe::ask(&sender)).with_context(|| format!("after the move to {to}"))?;
    }

    let log = std::fs::read_to_string(cluster.hosts[1].log())?;
    ensure!(
        !log.contains("another program has changed: virtual addresses"),
        "a move was taken for damage: {log}"
    );

    // The holder's daemon stays away until the others have missed it, and have had their turns.
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        cluster.hosts[1].stop(signal)?;
        wait::until("it is missed", wait::SHORT, || {
            ensure!(rnctl(&cluster, "address ls --format {{.Holder}}")?.is_empty());
            Ok(())
        })?;
        load.wait_for(1200);
        ensure!(!front::has(&cluster.hosts[0], V4) && !front::has(&cluster.hosts[2], V4), "a second holder");
        cluster.hosts[1].start()?;
        rnctl(&cluster, "wait --converged")?;
        await_both(&cluster, |holder| holder == 1)?;
        open.check()?;
    }

    rnctl(&cluster, "node update --availability drain host2")?;
    await_both(&cluster, |holder| holder != 1)?;
    open.check()?;
    cluster.manager().says(&["address", "move", &V4.to_string(), "host2"], &["drained"])?;
    finds_nothing(cluster.manager())?;

    move_both(&cluster, 2)?;
    let report = load.stop()?;
    ensure!(report.failures.is_empty(), "{}", describe(&report.failures));
    cluster.hosts[2].stop(Signal::SIGPWR)?;
    ensure!(front::holder(&cluster, V4)? == 0, "the shutdown has not waited for the handover");
    let events = rnctl(&cluster, "events --since=0 --until=0s --filter=type=address")?;
    ensure!(
        events.contains(&format!("address hold {V4} (node=host2")) && events.contains("address create"),
        "{events}"
    );

    rnctl(&cluster, &format!("address rm {V4} {V6}"))?;
    wait::until("nothing is left", wait::SHORT, || {
        ensure!(front::answering(&cluster, V4)?.is_empty() && front::answering(&cluster, V6)?.is_empty());
        cluster.hosts[..2].iter().try_for_each(|host| host.ns.shell("! nft list tables | grep rn-floating"))
    })
}

#[test]
fn connection_survives_a_move_to_a_node_that_remembers_its_port() -> Result<()> {
    let cluster = serving(Site::Lan, 3, &["--metrics-addr=127.0.0.1:9323"])?;
    rnctl(&cluster, &format!("address create {V4}"))?;
    let move_to = |host: &str| rnctl(&cluster, &format!("address move {V4} {host}"));
    let connect = || {
        wait::until("the port is free", wait::SHORT, || {
            cluster.client.enter(|| Http::connect_from(20_000, BOTH[0]))?
        })
    };

    move_to("host2")?;
    connect()?.get("/", false)?;
    move_to("host3")?;
    let mut connection = connect()?;
    connection.get("/", true)?;
    move_to("host2")?;
    connection.get("/bytes/20000", true)?;

    for (host, held) in cluster.hosts.iter().zip([0, 1, 0]) {
        let metrics = probe::get_from(&host.ns.path(), ([127, 0, 0, 1], 9323).into(), "/metrics")?;
        ensure!(metrics.contains(&format!("rn_address_held{{address=\"{V4}\"}} {held}")), "{metrics}");
    }
    Ok(())
}

#[test]
fn address_moves_without_managers_and_has_one_holder_after_a_partition() -> Result<()> {
    let mut cluster = serving(Site::Lan, 4, &[])?;
    for at in BOTH {
        rnctl(&cluster, &format!("address create --constraint node.role==worker {}", at.ip()))?;
    }
    move_both(&cluster, 1)?;
    await_both(&cluster, |holder| holder == 1)?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;

    cluster.lan.cut(&cluster.hosts[1].port)?;
    let [holder, _] = await_both(&cluster, |holder| holder > 1)?;
    ensure!(!front::has(&cluster.hosts[1], V4), "a node without a link holds it");
    cluster.lan.heal(&cluster.hosts[1].port)?;
    cluster.hosts[0].start()?;
    rnctl(&cluster, "wait --converged")?;
    ensure!(await_holder(&cluster, BOTH[0], |_| true)? == holder, "it has gone back");

    // Its link stays up, so it cannot tell that it is the one who is cut off.
    let port = &cluster.hosts[holder].port.device;
    cluster.lan.ns().shell(&format!("ip link set {port} nomaster"))?;
    let next = await_holder(&cluster, BOTH[0], |next| next != holder)?;
    cluster.lan.ns().shell(&format!("ip link set {port} master lan"))?;
    rnctl(&cluster, "wait --converged")?;
    await_holder(&cluster, BOTH[0], |holder| holder == next)?;

    cluster.hosts[next].ns.shell(&format!("ip addr del {V4}/32 dev eth0"))?;
    await_holder(&cluster, BOTH[0], |holder| holder == next)?;
    cluster.hosts[next].rnctl(&["swarm", "leave"])?;
    ensure!(!front::has(&cluster.hosts[next], V4));
    await_both(&cluster, |holder| holder != next).map(drop)
}

#[test]
fn address_of_a_stranger_is_not_taken_and_host_ip_gives_one_to_a_service() -> Result<()> {
    let cluster = serving(Site::Lan, 2, &[])?;
    let manager = cluster.manager();
    for (addr, word) in [
        ("10.77.0.9/24", "write 10.77.0.9"),
        ("web", "not an IP"),
        ("224.0.0.1", "unicast"),
        ("10.77.0.2", "host2"),
    ] {
        manager.says(&["address", "create", addr], &[word])?;
    }
    rnctl(&cluster, "address create -d 192.0.2.10")?;
    finds(manager, "address-not-held", &["192.0.2.10", "host2: none of its interfaces"])?;
    rnctl(&cluster, "address rm 192.0.2.10")?;

    cluster.client.shell(&format!("ip addr add {V4}/32 dev eth0"))?;
    manager
        .says(&["address", "create", &V4.to_string()], &["no node holds it", "answers for the address"])?;
    finds(manager, "address-conflict", &[&V4.to_string()])?;
    ensure!(!cluster.hosts.iter().any(|host| front::has(host, V4)));
    cluster.client.shell(&format!("ip addr del {V4}/32 dev eth0"))?;

    cluster.service(&["--name=own", &format!("--publish=published=53,target=80,host_ip={V4}")])?;
    rnctl(&cluster, "wait --converged")?;
    for (k, host) in cluster.hosts.iter().enumerate() {
        rnctl(&cluster, &format!("address move {V4} {}", host.name))?;
        await_holder(&cluster, SocketAddr::new(V4, 53), |holder| holder == k)?;
        ensure!(probe::get_from(&cluster.client.path(), host.first_at(53), "/").is_err());
        for caller in &cluster.hosts {
            probe::tcp_many(&caller.ns.path(), BOTH[0], 2)?
                .assert_clean(&format!("{} calls {}", caller.name, host.name))?;
        }
        manager.exec(&cluster.container(manager, "web")?, &["rn-testd", "get", &format!("{V4}:53")])?;
    }
    finds_nothing(manager)
}

#[test]
fn hook_moves_a_route_and_is_repeated_until_it_succeeds() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let hook = dir.path().join("hook");
    let cluster = serving(Site::Vpc, 3, &[&format!("--address-hook={}", hook.display())])?;
    let (router, addr) = (cluster.lan.router().context("the router")?, IpAddr::from([198, 51, 100, 7]));
    let script = format!(
        r#"#!/bin/sh
cd {dir}; me=$(hostname); echo "$me $1" >>calls
test "$1" = acquire || exit 0
test ! -e "broken-$me" || {{ echo "the token has expired" >&2; exit 1; }}
test "$(wc -l <calls)" -gt 2 && ip -n {router} route replace "$2" via "10.0.10.${{me#host}}"
"#,
        dir = dir.path().display(),
        router = router.name()
    );
    fs::write(&hook, script)?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    let answers_at = |host: usize| {
        router.shell(&format!("ip route show {addr} | grep -q 'via 10.0.10.{host} '"))?;
        probe::get_from(&cluster.client.path(), SocketAddr::new(addr, 8080), "/").map(drop)
    };

    rnctl(&cluster, &format!("address create --constraint node.role==worker {addr}"))?;
    rnctl(&cluster, &format!("address move {addr} host2"))?;
    answers_at(2)?;

    fs::write(dir.path().join("broken-host3"), "")?;
    cluster.manager().says(&["address", "move", &addr.to_string(), "host3"], &["the token has expired"])?;
    answers_at(2)?;
    finds(cluster.manager(), "hook-failing", &["host3", "the token has expired"])?;

    fs::remove_file(dir.path().join("broken-host3"))?;
    fs::write(dir.path().join("calls"), "\n\n")?;
    cluster.lan.cut(&cluster.hosts[1].port)?;
    wait::until("the other node has taken over", wait::SHORT, || answers_at(3))?;
    cluster.lan.heal(&cluster.hosts[1].port)?;
    wait::until("the first has let go", wait::SHORT, || {
        ensure!(fs::read_to_string(dir.path().join("calls"))?.contains("host2 release"));
        ensure!(!front::has(&cluster.hosts[1], addr));
        answers_at(3)
    })
}

#[test]
fn holder_that_has_lost_the_swarm_gives_way_and_a_standby_takes_nothing() -> Result<()> {
    let cluster = serving(Site::Lan, 3, &[])?;
    BOTH.iter().try_for_each(|at| rnctl(&cluster, &format!("address create {}", at.ip())).map(drop))?;
    move_both(&cluster, 1)?;
    cluster.lan.close_ports(&cluster.hosts[1].port, &SWARM_PORTS)?;
    let holders = await_both(&cluster, |holder| holder != 1)?;

    // Until then it has asked for the addresses many times.
    await_down(&cluster, "host2")?;
    ensure!(await_both(&cluster, |_| true)? == holders);
    let log = fs::read_to_string(cluster.hosts[1].log())?;
    let (_, since) = log.rsplit_once("serves the address better").context("it was not outbid")?;
    ensure!(!since.contains("took a floating address"), "{since}");
    cluster.lan.open_ports()?;
    rnctl(&cluster, "wait --converged")?;
    ensure!(await_both(&cluster, |_| true)? == holders);
    Ok(())
}

fn await_down(cluster: &Cluster, node: &str) -> Result<()> {
    wait::until("it is down", wait::LONG, || {
        ensure!(rnctl(cluster, &format!("node inspect --format {{{{.Status.State}}}} {node}"))? == "down");
        Ok(())
    })
}

/// Three nodes in a cloud, of which the second holds `addr`. Their hook writes its calls to the file `calls` in `dir`.
fn serving_by_hook(dir: &Path, addr: IpAddr) -> Result<Healthy> {
    let (hook, calls) = (dir.join("hook"), dir.join("calls"));
    let cluster = serving(Site::Vpc, 3, &[&format!("--address-hook={}", hook.display())])?;
    let router = cluster.lan.router().context("the router")?;
    let route = format!("ip -n {} route replace $2 via 10.0.10.${{me#host}}", router.name());
    fs::write(
        &hook,
        format!("#!/bin/sh\nme=$(hostname); echo $me $1 >>{}\ntest $1 = release || {route}", calls.display()),
    )?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    rnctl(&cluster, &format!("address create {addr}"))?;
    rnctl(&cluster, &format!("address move {addr} host2"))?;
    Ok(cluster)
}

#[test]
fn silent_node_with_the_only_task_serves_and_is_named() -> Result<()> {
    let (dir, addr) = (tempfile::tempdir()?, IpAddr::from([198, 51, 100, 7]));
    let cluster = serving_by_hook(dir.path(), addr)?;
    rnctl(&cluster, "service rm web")?;
    cluster.service(&["--name=own", "-p8081:80", "--constraint=node.hostname==host3"])?;
    rnctl(&cluster, "wait --converged")?;
    cluster.lan.close_ports(&cluster.hosts[2].port, &[7946, 4789])?;
    wait::until("the silent node serves, and is named", wait::LONG, || {
        let warned = String::from_utf8(cluster.manager().try_rnctl(&["address", "ls"])?.stderr)?;
        ensure!(warned.contains(&format!("{addr} may lead to host3 instead")), "{warned}");
        probe::get_from(&cluster.client.path(), SocketAddr::new(addr, 8081), "/").map(drop)
    })
}

#[test]
fn hook_is_run_only_by_the_side_that_serves() -> Result<()> {
    let (dir, addr) = (tempfile::tempdir()?, IpAddr::from([198, 51, 100, 7]));
    let (cluster, calls) = (serving_by_hook(dir.path(), addr)?, dir.path().join("calls"));
    let is_served = || probe::get_from(&cluster.client.path(), SocketAddr::new(addr, 8080), "/").map(drop);
    for has_own_task in [false, true] {
        if has_own_task {
            cluster.service(&["--name=own", "-p8081:80", "--constraint=node.hostname==host3"])?;
        }
        rnctl(&cluster, "wait --converged")?;
        fs::write(&calls, "")?;
        cluster.lan.close_ports(&cluster.hosts[2].port, &SWARM_PORTS)?;
        await_down(&cluster, "host3")?;
        let by_standbys = fs::read_to_string(&calls)?.replace("host2 acquire", "");
        ensure!(!by_standbys.contains("acquire"), "a standby has taken the address");
        is_served()?;
        cluster.lan.open_ports()?;
        cluster.wait_ready(3)?;
    }

    cluster.lan.close_ports(&cluster.hosts[1].port, &SWARM_PORTS)?;
    wait::until("the holder lets go, and another serves", wait::LONG, || {
        ensure!(
            fs::read_to_string(&calls)?.contains("host2 release") && !front::has(&cluster.hosts[1], addr)
        );
        is_served()
    })
}

#[test]
fn address_stays_in_its_house_until_it_is_moved() -> Result<()> {
    let cluster = serving(Site::Homes, 3, &[])?;
    let addr = IpAddr::from([192, 168, 1, 80]);
    let is_only_at = |holder: Option<usize>| {
        wait::until(&format!("{holder:?} has it"), wait::SHORT, || {
            ensure!([1, 2].iter().all(|k| front::has(&cluster.hosts[*k], addr) == (holder == Some(*k))));
            Ok(())
        })
    };
    rnctl(&cluster, &format!("address create {addr}"))?;
    for (home, other) in [(1, 2), (2, 1)] {
        let [name, other] = [home, other].map(|k| &cluster.hosts[k].name);
        rnctl(&cluster, &format!("address move {addr} {name}"))?;
        is_only_at(Some(home))?;
        wait::until("the other house is named", wait::SHORT, || {
            let warned = String::from_utf8(cluster.manager().try_rnctl(&["address", "ls"])?.stderr)?;
            ensure!(warned.contains(&format!("rnctl address move {addr} {other}")), "{warned}");
            Ok(())
        })?;
        rnctl(&cluster, &format!("node update --availability drain {name}"))?;
        finds(cluster.manager(), "address-not-held", &[&format!("{other}: it is on another LAN")])?;
        is_only_at(None)?;
        rnctl(&cluster, &format!("node update --availability active {name}"))?;
        is_only_at(Some(home))?;
    }
    Ok(())
}

#[test]
fn address_follows_a_host_mode_port_unless_it_is_moved() -> Result<()> {
    let cluster = serving(Site::Lan, 3, &[])?;
    let at = SocketAddr::new(V4, 8443);
    rnctl(&cluster, &format!("address create {V4}"))?;
    rnctl(&cluster, &format!("address move {V4} host1"))?;
    cluster.service(&[
        "--name=proxy",
        "--publish=published=8443,target=80,mode=host",
        "--constraint=node.hostname==host2",
    ])?;
    await_holder(&cluster, at, |holder| holder == 1)?;

    let moved = cluster.manager().try_rnctl(&["address", "move", &V4.to_string(), "host1"])?;
    let warned = String::from_utf8(moved.stderr)?;
    ensure!(
        moved.status.success() && warned.contains("does not answer at 8443/tcp: service proxy"),
        "{warned}"
    );
    rnctl(&cluster, "wait --converged")?;
    await_holder(&cluster, BOTH[0], |holder| holder == 0)?;

    rnctl(
        &cluster,
        "service update -q --constraint-rm node.hostname==host2 --constraint-add node.hostname==host3 proxy",
    )?;
    await_holder(&cluster, at, |holder| holder == 2).map(drop)
}

#[test]
fn ipv6_address_floats_where_hosts_have_single_addresses() -> Result<()> {
    let cluster = serving(Site::Lan, 2, &[])?;
    // So a DHCPv6 client leaves it, with the prefix from the router.
    for host in &cluster.hosts {
        let own = host.v6();
        host.ns.shell(&format!(
            "ip route add fd77::/64 dev eth0 metric 100 proto ra; ip addr del {own}/64 dev eth0; ip addr add {own}/128 dev eth0 nodad"
        ))?;
    }
    rnctl(&cluster, &format!("address create {V6}"))?;
    for (k, host) in cluster.hosts.iter().enumerate() {
        rnctl(&cluster, &format!("address move {V6} {}", host.name))?;
        await_holder(&cluster, BOTH[1], |holder| holder == k)?;
    }
    Ok(())
}
