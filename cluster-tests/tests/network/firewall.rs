//! Our firewall rules together with the administrator's, with those of other programs, and switched off (`--iptables=false`).

use std::{
    fs,
    io::Write,
    net::{IpAddr, SocketAddr},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host, Namespace,
    apart::{self, Apart},
    bench::{dockerd::Dockerd, running::Running},
    image::IMAGE,
    lan::{Port, run},
    probe::{self, Load, is_open},
    wait,
};
use nix::sys::signal::Signal;

use crate::hosts::{converged, has_failed, sh};

fn warnings(host: &Host) -> Result<String> {
    host.rnctl(&["info", "--format", "{{json .Warnings}}"])
}

fn nft(host: &Host, line: &str) -> Result<String> {
    let output = run(host.ns.command("nft").args(line.split(' ')))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Starts a web server in a container, published on port 8080, and waits until it answers there.
fn publish(cluster: &Cluster, name: &str) -> Result<()> {
    let host = cluster.manager();
    Client::Rnctl.run(host, &format!("run -d --name {name} -p 8080:80 {IMAGE} rn-testd"))?;
    for addr in host.at(8080) {
        wait::until(&format!("{addr} answers"), wait::SHORT, || is_open(&cluster.client.path(), addr))?;
    }
    Ok(())
}

/// Checks that a container reaches a server outside, over IPv4 and IPv6.
fn goes_out(cluster: &Cluster, container: &str) -> Result<()> {
    let port = &cluster.client_port;
    for addr in [IpAddr::from(port.v4), port.v6.into()] {
        let to = SocketAddr::new(addr, 80).to_string();
        cluster.manager().exec(container, &["timeout", "2", "rn-testd", "get", &to]).with_context(|| to)?;
    }
    Ok(())
}

fn one_machine(flags: &[&str]) -> Result<(Cluster, Running)> {
    let cluster = Cluster::daemons_with(1, flags)?;
    cluster.import()?;
    let outside = Running::web(&cluster.client.path(), SocketAddr::new(cluster.client_port.v4.into(), 80))?;
    Ok((cluster, outside))
}

/// The examples that Docker's documentation has for the chain `DOCKER-USER`, as nftables rules in `rn-user`.
#[test]
fn the_administrators_rules_come_first_and_stay_as_they_are() -> Result<()> {
    let (mut cluster, _outside) = one_machine(&[])?;
    publish(&cluster, "web")?;
    // Addresses end with the number of the connection to the segment: the machine has 1, the allowed client 2, the stranger 4.
    let (spare, stranger) = (Namespace::new("spare")?, Namespace::new("stranger")?);
    cluster.lan.plug(&spare)?;
    let Port { v4, .. } = cluster.lan.plug(&stranger)?;
    ensure!(v4.octets()[3] == 4, "{v4}");
    let friend = cluster.client.path();
    let host = cluster.manager();
    for rules in [
        // iptables -I DOCKER-USER -i ext_if ! -s 192.168.1.1 -j DROP
        ["ip saddr != 10.77.0.2", "ip6 saddr != fd77::2"],
        // ! -s 192.168.1.0/24
        ["ip saddr != 10.77.0.0/30", "ip6 saddr != fd77::/126"],
        // -m iprange ! --src-range 192.168.1.1-192.168.1.3
        ["ip saddr != 10.77.0.1-10.77.0.3", "ip6 saddr != fd77::1-fd77::3"],
        // For one published port of one address: -m conntrack --ctorigdst … --ctorigdstport …
        [
            "meta l4proto tcp ct original ip daddr 10.77.0.1 ct original proto-dst 8080 ip saddr != 10.77.0.2",
            "meta l4proto tcp ct original ip6 daddr fd77::1 ct original proto-dst 8080 ip6 saddr != fd77::2",
        ],
    ] {
        nft(host, "flush chain inet rn-user RN-USER")?;
        for rule in rules {
            nft(host, &format!("insert rule inet rn-user RN-USER iifname eth0 {rule} drop"))?;
        }
        for addr in host.at(8080) {
            probe::get_from(&friend, addr, "/")
                .with_context(|| format!("{rules:?}: the friend at {addr}"))?;
            ensure!(is_open(&stranger.path(), addr).is_err(), "{rules:?}: the stranger at {addr}");
        }
    }
    nft(host, "add rule inet rn-user RN-USER ct state established accept comment \"mine\"")?;
    let before = nft(host, "-a list table inet rn-user")?;
    ensure!(before.contains("mine"), "{before}");
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGKILL)?;
    host.start()?;
    Client::Rnctl.run(host, "rm -f web")?;
    publish(&cluster, "web")?;
    let host = cluster.manager();
    ensure!(nft(host, "-a list table inet rn-user")? == before, "nobody else touches it");
    for addr in host.at(8080) {
        ensure!(is_open(&stranger.path(), addr).is_err(), "and it still counts: {addr}");
    }
    Ok(())
}

/// After `nft flush ruleset`, published ports answer again within a second, and open connections survive.
#[test]
fn flushed_rules_are_restored() -> Result<()> {
    let (cluster, _outside) = one_machine(&[])?;
    publish(&cluster, "web")?;
    let host = cluster.manager();
    Client::Rnctl.run(host, &format!("swarm init --advertise-addr {}", host.v4()))?;
    Client::Rnctl
        .run(host, &format!("service create -d --name api --publish 8081:80 {IMAGE} /bin/rn-testd"))?;
    cluster.wait_answers(8081)?;
    let mut took = Vec::new();
    for _ in 0..10 {
        let began = Instant::now();
        nft(host, "flush ruleset")?;
        for addr in [host.at(8080), host.at(8081)].concat() {
            wait::until(&format!("{addr} answers again"), wait::SHORT, || {
                is_open(&cluster.client.path(), addr)
            })?;
        }
        took.push(began.elapsed());
        wait::until("all tables are back", wait::SHORT, || {
            let tables = nft(host, "list tables")?;
            for table in ["rn-bridge", "rn-gateway", "rn-mesh", "rn-user", "rn-vxlan"] {
                ensure!(tables.contains(table), "{table}: {tables}");
            }
            Ok(())
        })?;
    }
    took.sort();
    println!(
        "after `nft flush ruleset` all ports answer again within {:?} (median), {:?} (longest)",
        took[5], took[9]
    );
    // The median, because the machine may sometimes be busy with other work.
    ensure!(took[5] < Duration::from_secs(1) * wait::patience(), "{took:?}");

    let load = Load::start(cluster.client.path(), host.at(8080).to_vec(), 8, Duration::from_millis(50));
    load.wait_for(200);
    nft(host, "flush ruleset")?;
    load.wait_for(400);
    let report = load.stop();
    // Connections that are opened before the rules are restored may be refused. Only those that were open must survive.
    let (open, new): (Vec<_>, Vec<_>) = report
        .failures
        .iter()
        .partition(|failure| failure.contains("keep=true") && !failure.contains("keep=true: connect:"));
    println!(
        "{} requests, {} on open connections failed, {} on new ones",
        report.done,
        open.len(),
        new.len()
    );
    ensure!(open.is_empty(), "open connections go on: {open:?}");
    Ok(())
}

/// With `--iptables=false`, the daemon adds no rules, and the administrator's own rules publish a port.
#[test]
fn without_rules_of_ours_all_is_up_to_the_administrator() -> Result<()> {
    let (cluster, _outside) = one_machine(&["--iptables=false", "--bip=10.42.0.1/24", "--bip6=fd42::1/64"])?;
    let host = cluster.manager();
    Client::Rnctl.run(host, &format!("run -d --name web -p 8080:80 {IMAGE} rn-testd"))?;
    let [four, six] = host.at(8080);
    wait::until("IPv6 is as ever", wait::SHORT, || is_open(&cluster.client.path(), six))?;
    wait::until("the daemon relays it, as Docker's proxy does", wait::SHORT, || {
        is_open(&cluster.client.path(), four)
    })?;
    let out = |to: IpAddr| host.exec("web", &["rn-testd", "get", &SocketAddr::new(to, 80).to_string()]);
    ensure!(out(cluster.client_port.v4.into()).is_err(), "nobody translates");
    out(cluster.client_port.v6.into())?;
    // `route_localnet` must stay off: without our rules, containers could reach the machine's 127.0.0.1.
    let localnet = run(host.ns.command("sysctl").args(["-n", "net.ipv4.conf.rn0.route_localnet"]))?;
    ensure!(localnet.stdout == b"0\n");

    nft(host, "add table ip mine")?;
    for line in [
        "add chain ip mine in { type nat hook prerouting priority dstnat ; }",
        "add rule ip mine in tcp dport 8080 dnat to 10.42.0.2:80",
        "add chain ip mine out { type nat hook postrouting priority srcnat ; }",
        "add rule ip mine out ip saddr 10.42.0.0/24 oifname eth0 masquerade",
    ] {
        nft(host, line)?;
    }
    probe::get_from(&cluster.client.path(), four, "/").context("by a rule of one's own")?;
    out(cluster.client_port.v4.into())?;
    let warnings = warnings(host)?;
    ensure!(warnings.contains("iptables is false"), "{warnings}");
    Ok(())
}

/// The daemon enables IP forwarding, unless `--ip-forward=false`.
#[test]
fn forwarding_is_switched_on_unless_that_is_forbidden() -> Result<()> {
    let mut cluster = Cluster::daemons_with(1, &["--ip-forward=false"])?;
    cluster.import()?;
    let keys = ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"];
    let read = |host: &Host| -> Result<String> {
        let output = run(host.ns.command("sysctl").arg("-n").args(keys))?;
        Ok(String::from_utf8_lossy(&output.stdout).replace('\n', " "))
    };
    for key in keys {
        run(cluster.manager().ns.command("sysctl").args(["-qw", &format!("{key}=0")]))?;
    }
    let web = format!("run -d --name web {IMAGE} rn-testd");
    Client::Rnctl.run(cluster.manager(), &web)?;
    ensure!(read(cluster.manager())? == "0 0 ");
    let warnings = warnings(cluster.manager())?;
    ensure!(warnings.contains("IPv4 forwarding is disabled"), "{warnings}");
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    host.flags.clear();
    host.start()?;
    wait::until("forwarding is on", wait::SHORT, || {
        ensure!(read(host)? == "2 2 ");
        Ok(())
    })
}

/// Waits until published ports and connections to the outside work together with another firewall, and prints how long that took.
fn bears(cluster: &Cluster, what: &str) -> Result<()> {
    let began = Instant::now();
    for addr in cluster.manager().at(8080) {
        wait::until(&format!("{what}: {addr} answers"), wait::SHORT, || {
            is_open(&cluster.client.path(), addr)
        })?;
    }
    wait::until(&format!("{what}: the way out"), wait::SHORT, || goes_out(cluster, "web"))?;
    println!("{what}: all works after {:?}", began.elapsed());
    Ok(())
}

/// A host whose `FORWARD` ends as in Oracle Cloud's images, and whose administrator keeps rules in `DOCKER-USER`.
fn beside_iptables(kind: &str) -> Result<()> {
    let programs = [format!("iptables-{kind}"), format!("ip6tables-{kind}")];
    if skip::unless(&[skip::Need::Tool { program: &programs[0], package: "iptables" }]) {
        return Ok(());
    }
    let (cluster, _outside) = one_machine(&[])?;
    publish(&cluster, "web")?;
    let host = cluster.manager();
    let both = |script: &str| sh(&host.ns, &format!("for t in {}; do {script}; done", programs.join(" ")));
    let stranger = Namespace::new("stranger")?;
    cluster.lan.plug(&stranger)?;
    let stranger_is_out = |what: &str| {
        for addr in host.at(8080) {
            wait::until(what, wait::SHORT, || {
                ensure!(is_open(&stranger.path(), addr).is_err(), "the stranger at {addr}");
                Ok(())
            })?;
        }
        bears(&cluster, what)
    };
    // Scripts count on the chain, in whichever kind of iptables the machine prefers.
    sh(&host.ns, "iptables -S DOCKER-USER; ip6tables -S DOCKER-USER")?;
    both("$t -S DOCKER-USER || $t -N DOCKER-USER")?;
    for (program, friend) in programs.iter().zip([true, false].map(|v4| cluster.client_port.addr(v4))) {
        sh(&host.ns, &format!("{program} -I DOCKER-USER -i eth0 ! -s {friend} -j REJECT"))?;
    }
    stranger_is_out("DOCKER-USER alone")?;

    both("$t -A FORWARD -j REJECT")?;
    let ours = || both("$t -S FORWARD | grep -c rn: || true");
    let ours_are = |counts: &str| {
        wait::until("our rules are as they should be", wait::SHORT, || {
            ensure!(ours()? == counts, "{}", both("$t -S")?);
            Ok(())
        })
    };
    ours_are("3\n3")?;
    stranger_is_out("a last rule that rejects")?;
    // As netfilter-persistent does. Rules for another set of bridges then replace ours, and do not pile up.
    both("$t-save | $t-restore")?;
    Client::Rnctl.run(host, "network create more")?;
    ours_are("5\n5")?;
    stranger_is_out("saved and restored")?;

    both("$t -F; $t -P FORWARD DROP")?;
    bears(&cluster, "flushed, with a policy that drops")?;
    host.at(8080).into_iter().try_for_each(|addr| is_open(&stranger.path(), addr))?;
    both("$t -P FORWARD ACCEPT")?;
    ours_are("0\n0")
}

#[test]
fn rules_of_iptables_are_passed_except_those_in_docker_user() -> Result<()> {
    beside_iptables("nft")
}

#[test]
fn rules_of_iptables_legacy_are_passed_except_those_in_docker_user() -> Result<()> {
    beside_iptables("legacy")
}

#[test]
fn a_firewall_that_cannot_be_opened_is_a_condition_of_the_node() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    // The table lasts as long as its program.
    let mut owner = host.ns.command("nft").arg("-i").stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let mut input = owner.stdin.take().context("no input")?;
    writeln!(
        input,
        "add table inet wall {{ flags owner; chain c {{ type filter hook forward priority 0; policy drop; }}; }}"
    )?;
    has_failed(&cluster, host, "inet wall c")?;
    let warnings = warnings(host)?;
    ensure!(warnings.contains("inet wall c") && !warnings.contains("has added"), "{warnings}");
    drop(input);
    owner.wait()?;
    converged(&cluster)
}

#[test]
#[ignore = "installs another firewall: cargo test --workspace --test network -- --ignored firewall::"]
fn beside_dockers_own_daemon() -> Result<()> {
    let (cluster, _outside) = one_machine(&[])?;
    publish(&cluster, "web")?;
    let host = cluster.manager();
    let dockerd = Dockerd::within(host.ns.clone(), &[])?;
    // If dockerd is the first to enable forwarding, it also sets this policy.
    nft(host, "chain ip filter FORWARD { policy drop ; }")?;
    bears(&cluster, "dockerd")?;
    dockerd.import()?;
    dockerd.docker(&["run", "-d", "--name", "theirs", "-p", "9090:80", IMAGE, "/bin/rn-testd"])?;
    let theirs = SocketAddr::new(host.v4(), 9090);
    wait::until("a port of theirs", wait::SHORT, || is_open(&cluster.client.path(), theirs))?;
    // Containers of both daemons reach each other's published ports.
    host.exec("web", &["timeout", "2", "rn-testd", "get", &theirs.to_string()])?;
    let ours = SocketAddr::new(host.v4(), 8080).to_string();
    dockerd.docker(&["exec", "theirs", "timeout", "2", "rn-testd", "get", &ours])?;
    let taken = host.rnctl_fails(&["run", "-d", "-p", "9090:80", IMAGE, "rn-testd"])?.1;
    ensure!(taken.contains("9090"), "{taken}");
    Client::Rnctl.run(host, "rm -f web")?;
    is_open(&cluster.client.path(), theirs).context("ours are gone, theirs stay")
}

/// Skips the test if the package cannot be installed.
fn without(name: &str, program: &str) -> bool {
    let layer = apart::package(name).inspect_err(|error| eprintln!("{name}: {error:#}")).unwrap_or_default();
    let program = layer.join(program).display().to_string();
    skip::unless(&[skip::Need::Tool { program: &program, package: name }])
}

#[test]
#[ignore = "installs another firewall: cargo test --workspace --test network -- --ignored firewall::"]
fn beside_ufw() -> Result<()> {
    if without("ufw", "usr/sbin/ufw") {
        return Ok(());
    }
    let (cluster, _outside) = one_machine(&[])?;
    publish(&cluster, "web")?;
    let host = cluster.manager();
    let ufw = Apart::new(&host.ns, "ufw")?;
    ufw.run("ufw --force enable")?;
    ensure!(nft(host, "list chain ip filter FORWARD")?.contains("policy drop"));
    bears(&cluster, "ufw")?;
    ensure!(warnings(host)?.contains("another firewall drops"), "it is named");
    ufw.run("ufw reload")?;
    bears(&cluster, "ufw, reloaded")?;
    // The administrator's own chain still filters what ufw does not.
    let client = cluster.client_port.v4;
    nft(host, &format!("insert rule inet rn-user RN-USER ip saddr {client} drop"))?;
    ensure!(is_open(&cluster.client.path(), host.at(8080)[0]).is_err());
    Ok(())
}

#[test]
#[ignore = "installs another firewall: cargo test --workspace --test network -- --ignored firewall::"]
fn beside_firewalld() -> Result<()> {
    if without("firewalld", "usr/sbin/firewalld") {
        return Ok(());
    }
    let (cluster, _outside) = one_machine(&[])?;
    publish(&cluster, "web")?;
    let host = cluster.manager();
    let apart = Apart::new(&host.ns, "firewalld")?;
    fs::create_dir_all(apart.root().join("run/dbus"))?;
    let quiet = |line: &str| {
        let mut command = apart.command(line);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    let _bus = Running::start(&mut quiet("dbus-daemon --system --nofork --nopidfile"), None)?;
    let firewalld = Running::start(&mut quiet("firewalld --nofork --nopid"), None)?;
    wait::until("firewalld runs", wait::LONG, || apart.run("firewall-cmd --state"))?;
    let chain = nft(host, "list chain inet firewalld filter_FORWARD")?;
    ensure!(chain.contains("reject"), "{chain}");
    bears(&cluster, "firewalld")?;
    apart.run("firewall-cmd --reload")?;
    bears(&cluster, "firewalld, reloaded")?;
    drop(firewalld);
    probe::get_from(&cluster.client.path(), host.at(8080)[0], "/").map(drop)
}

/// Debian 13's firewalld, which lets nobody else change its table.
#[test]
#[ignore = "installs another firewall: cargo test --workspace --test network -- --ignored firewall::"]
fn beside_a_firewalld_that_owns_its_table() -> Result<()> {
    if without("firewalld", "usr/sbin/firewalld") {
        return Ok(());
    }
    let (mut cluster, _outside) = one_machine(&[])?;
    publish(&cluster, "web")?;
    let apart = Apart::new(&cluster.manager().ns, "firewalld")?;
    let packages = "firewalld python3-firewall python3-nftables libnftables1 libnftnl11 libxtables12 libc6";
    apart.upgrade("trixie", &packages.split(' ').collect::<Vec<_>>())?;
    fs::create_dir_all(apart.root().join("run/dbus"))?;
    let bus = format!("unix:path={}", apart.root().join("run/dbus/system_bus_socket").display());
    let _bus = Running::start(&mut apart.command("dbus-daemon --system --nofork --nopidfile"), None)?;
    let start = || -> Result<Running> {
        let firewalld = Running::start(&mut apart.command("firewalld --nofork --nopid"), None)?;
        wait::until("firewalld runs", wait::LONG, || apart.run("firewall-cmd --state"))?;
        Ok(firewalld)
    };
    let members = |zone: &str| -> Result<String> {
        let output = run(&mut apart.command(&format!("firewall-cmd --zone={zone} --list-interfaces")))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let firewalld = start()?;
    ensure!(nft(cluster.manager(), "list table inet firewalld")?.contains("flags owner"));
    ensure!(goes_out(&cluster, "web").is_err(), "this daemon does not know the bus");
    wait::until("it says so", wait::SHORT, || {
        let warnings = warnings(cluster.manager())?;
        ensure!(
            warnings.contains("firewalld does not answer") && !warnings.contains("has added"),
            "{warnings}"
        );
        Ok(())
    })?;

    // While containers run, firewalld is not reloaded for the sake of a new zone.
    let host = &mut cluster.hosts[0];
    host.env.push(("DBUS_SYSTEM_BUS_ADDRESS", bus));
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    bears(&cluster, "firewalld")?;
    ensure!(members("trusted")?.contains("rn0") && members("docker").is_err());

    drop(firewalld);
    let host = &mut cluster.hosts[0];
    host.reboot()?;
    // As at a boot, firewalld is first.
    host.stop(Signal::SIGTERM)?;
    sh(&host.ns, "ip link del rn0")?;
    let firewalld = start()?;
    host.start()?;
    Client::Rnctl.run(host, "start web")?;
    bears(&cluster, "after a boot")?;
    ensure!(members("docker")?.contains("rn0"));
    apart.run("firewall-cmd --info-policy=docker-forwarding")?;
    apart.run("firewall-cmd --reload")?;
    bears(&cluster, "firewalld, reloaded")?;
    drop(firewalld);
    let _firewalld = start()?;
    bears(&cluster, "firewalld, restarted")?;

    let host = cluster.manager();
    Client::Rnctl.run(host, "network create -o com.docker.network.bridge.name=more more")?;
    ensure!(members("docker")?.contains("more"));
    Client::Rnctl.run(host, "network rm more")?;
    ensure!(!members("docker")?.contains("more"));
    cluster.form(1)?;
    cluster.service(&["--name", "api", "-p", "8081:80"])?;
    cluster.wait_answers(8081)?;
    converged(&cluster)?;
    goes_out(&cluster, &cluster.container(host, "api")?)
}
