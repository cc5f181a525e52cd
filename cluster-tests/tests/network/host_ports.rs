//! Published ports of containers: which number they get, where they answer, and from when on.

use std::{
    io::ErrorKind,
    net::{Ipv6Addr, SocketAddr, SocketAddrV6, TcpStream},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    image::IMAGE,
    lan::{enter, ip, run},
    probe, wait,
};
use nix::{net::if_::if_nametoindex, sys::signal::Signal};

fn published(host: &Host, container: &str) -> Result<u16> {
    let shown = host.rnctl(&["port", container, "80/tcp"])?;
    Ok(shown.rsplit(':').next().context("no port")?.parse()?)
}

#[test]
fn range_and_empty_binding_take_a_free_port() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let answers = |host: &Host, port| host.ns.enter(|| probe::get(host.first_at(port), "/"))?;
    for client in Client::all() {
        for (name, port) in [("first", 8095), ("second", 8096)] {
            client.serve(host, name, "-p 8095-8096:80")?;
            ensure!(published(host, name)? == port);
            answers(host, port)?;
        }
        client.fails(host, &format!("run --rm -p 8095-8096:80 {IMAGE} true"), "port is already allocated")?;
        client.run(host, "rm -f first second")?;
    }
    let body = format!(
        r#"{{"Image":"{IMAGE}","Cmd":["rn-testd"],"HostConfig":{{"PortBindings":{{"80/tcp":[]}}}}}}"#
    );
    host.http_json("POST", "/containers/create?name=any", &body)?;
    host.rnctl(&["start", "any"])?;
    let port = published(host, "any")?;
    wait::until("the free port answers", wait::SHORT, || answers(host, port))?;

    // A running container keeps its choice, although a lower port is free when the next daemon starts.
    for name in ["first", "second"] {
        Client::Rnctl.serve(host, name, "-p 8095-8096:80")?;
    }
    host.rnctl(&["rm", "-f", "first"])?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    cluster.hosts[0].start()?;
    let host = cluster.manager();
    ensure!(wait::until("its port is shown", wait::SHORT, || published(host, "second"))? == 8096);
    answers(host, 8096).map(drop)
}

#[test]
fn port_answers_on_ipv6_for_a_container_without_it() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let (host, outside) = (cluster.manager(), cluster.client.path());
    // With two addresses, answers over UDP have to come from the one that was asked.
    let second: Ipv6Addr = "fd77::7777".parse()?;
    ip(&format!("-n {} addr add {second}/64 dev eth0 nodad", host.ns.name()))?;
    host.rnctl(&["network", "create", "four"])?;
    Client::Rnctl.serve(host, "web", "--network four -p 8080:80 -p 8080:80/udp -p 127.0.0.1:8081:80")?;
    Client::Rnctl.serve(host, "dual", "-p 8082:80 -p [::1]:8083:80")?;
    // This one has an IPv6 address, but its program does not listen there.
    let program = "echo old >/index.html; exec httpd -f -h / -p 0.0.0.0:80";
    host.rnctl(&["run", "-d", "--name", "old", "-p", "8084:80", IMAGE, "sh", "-c", program])?;
    let all_answer = |host: &Host| -> Result<()> {
        for addr in [host.v6(), second.into()] {
            let at = SocketAddr::new(addr, 8080);
            wait::until("it answers", wait::SHORT, || probe::get_from(&outside, at, "/"))?;
            enter(&outside, || probe::udp(at))??;
        }
        wait::until("it answers", wait::SHORT, || {
            probe::get_from(&outside, SocketAddr::new(host.v6(), 8084), "/")
        })?;
        for port in [8080, 8082, 8083, 8084] {
            let at = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
            wait::until("it answers on ::1", wait::SHORT, || probe::get_from(&host.ns.path(), at, "/"))?;
        }
        for port in [8081, 8083] {
            ensure!(
                probe::is_open(&outside, SocketAddr::new(host.v6(), port)).is_err(),
                "{port} is for the machine"
            );
        }
        Ok(())
    };
    all_answer(host)?;
    // Closed connections do not keep the port from the next start.
    host.rnctl(&["restart", "-t", "0", "web"])?;
    all_answer(host)?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    cluster.hosts[0].start()?;
    all_answer(cluster.manager())
}

#[test]
fn port_answers_link_local_clients_but_not_those_of_internal_networks() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    Client::Rnctl.serve(host, "web", "-p 8080:80 -p 8080:80/udp")?;
    for (name, flag) in [("open", "--internal=false"), ("closed", "--internal")] {
        host.rnctl(&[
            "network",
            "create",
            flag,
            "-o",
            &format!("com.docker.network.bridge.name={name}"),
            name,
        ])?;
        Client::Rnctl.serve(host, name, &format!("--network {name}"))?;
        ip(&format!("-n {} addr add fe80::1/64 dev {name} nodad", host.ns.name()))?;
    }
    let call = |container: &str, call: fn(SocketAddr) -> Result<String>| {
        let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", container])?;
        enter(Path::new(&format!("/proc/{pid}/ns/net")), || {
            call(SocketAddrV6::new("fe80::1".parse()?, 8080, 0, if_nametoindex("eth0")?).into())
        })?
    };
    for protocol in [|at| probe::get(at, "/"), probe::udp] {
        wait::until("it answers", wait::SHORT, || call("open", protocol))?;
        ensure!(call("closed", protocol).is_err());
    }
    Ok(())
}

/// The client's kernel counts the SYNs that it has to repeat.
#[test]
fn polling_client_loses_no_packet_while_a_container_starts() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let at = host.first_at(8080);
    for line in [format!("run -d --name web -p 8080:80 {IMAGE} rn-testd"), "restart -t 0 web".to_owned()] {
        std::thread::scope(|scope| {
            let command = scope.spawn(|| Client::Rnctl.run(host, &line));
            enter(&cluster.client.path(), || {
                loop {
                    let is_done = command.is_finished();
                    match TcpStream::connect_timeout(&at, wait::SHORT) {
                        Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error),
                        _ if is_done => return Ok(()),
                        _ => std::thread::sleep(Duration::from_millis(1)),
                    }
                }
            })??;
            command.join().unwrap()
        })?;
        wait::until("it answers", wait::SHORT, || probe::get_from(&cluster.client.path(), at, "/"))?;
        let counters = run(cluster.client.command("cat").arg("/proc/net/netstat"))?;
        let counters = String::from_utf8(counters.stdout)?;
        let mut lines = counters.lines().map(str::split_whitespace);
        let mut counters = lines.next().unwrap().zip(lines.next().unwrap());
        let repeated = counters.find(|(name, _)| *name == "TCPSynRetrans").map(|(_, count)| count);
        ensure!(repeated == Some("0"), "{line}: {repeated:?} SYNs were repeated");
    }
    Ok(())
}
