//! Published ports on one machine, compared with other ways to reach a container in the same run, alternately.
//!
//! * direct: to the container's own address, without translation. From outside and from the machine, this goes to a
//!   second container, on a network with gateway mode `routed`. If both ways led from one client to the same container,
//!   they would compete for the client's source ports.
//! * dockerd: a port published by Debian's dockerd, on a machine of the same segment. It leaves an IPv6 client of a container
//!   without IPv6 to docker-proxy, which is the baseline of our relay.
//!
//! iperf3 uses one TCP connection, wrk 32. Client and server have one core each.
//!
//! `make bench BENCHES=published`

use std::{
    net::{IpAddr, SocketAddr},
    path::Path as Ns,
    process::ExitCode,
};

use anyhow::{Context, Result};
use cluster_tests::{
    Cluster,
    bench::{
        self, cores,
        dockerd::Dockerd,
        iperf,
        paths::{in_turn, path},
        table::{Aim, Table, Unit},
        task::Task,
        wrk,
    },
    image::IMAGE,
    lan::ip,
    probe, wait,
};

const ROUNDS: usize = 5;
const WEB: u16 = 80;
const PORT: u16 = 8080;
const RELAYED_PORT: u16 = 5202;
/// The least acceptable part of the direct way's performance.
const AIM: Aim = Aim::Share(0.9);

fn main() -> ExitCode {
    bench::run("Published ports", run)
}

/// A way to reach a server: the client's namespace, the server's address, and its port for HTTP.
#[derive(Clone, Copy)]
struct Way<'a> {
    from: &'a Ns,
    to: IpAddr,
    web: u16,
}

impl Way<'_> {
    fn requests(&self, keep: bool) -> Result<f64> {
        wrk::requests(self.from, SocketAddr::new(self.to, self.web), keep)
    }

    fn bits(&self) -> Result<f64> {
        iperf::bits(self.from, self.to, iperf::PORT)
    }
}

fn run() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let docker = Dockerd::start()?;
    let docker_port = cluster.lan.plug(&docker.ns)?;
    docker.import()?;

    let (web, bulk) = (format!("{PORT}:{WEB}"), format!("{0}:{0}", iperf::PORT));
    let serve = |name, network| {
        ["run", "-d", "--name", name, "--network", network, "-p", &web, "-p", &bulk, IMAGE, "rn-testd"]
    };
    host.rnctl(&["network", "create", "--ipv6", "app"])?;
    let mode = |family: &str| format!("com.docker.network.bridge.gateway_mode_ipv{family}=routed");
    host.rnctl(&["network", "create", "--ipv6", "-o", &mode("4"), "-o", &mode("6"), "open"])?;
    host.rnctl(&serve("published", "app"))?;
    let by_route =
        ["run", "-d", "--name", "direct", "--network", "open", "-p", "80", "-p", "5201", IMAGE, "rn-testd"];
    host.rnctl(&by_route)?;
    host.rnctl(&["run", "-d", "--name", "asks", "--network", "app", IMAGE, "sleep", "10000"])?;
    docker.docker(&serve("published", "bridge"))?;

    let task = |name, network| Task::read(name, &host.rnctl(&["inspect", name])?, network);
    let (published, direct, asks) =
        (task("published", "app")?, task("direct", "open")?, task("asks", "app")?);
    let theirs = Task::read("published", &docker.docker(&["inspect", "published"])?, "bridge")?;
    let _servers =
        [iperf::serve(&published.netns)?, iperf::serve(&direct.netns)?, iperf::serve(&theirs.netns)?];
    for task in [&published, &direct, &theirs] {
        cores::pin(task.pid, cores::SERVER)?;
    }
    let outside = cluster.client.path();
    for v4 in [true, false] {
        let gateway = host.port.addr(v4);
        ip(&format!("-n {} route add {} via {gateway}", cluster.client.name(), direct.addr(v4)?))?;
        wait::until("it answers", wait::SHORT, || {
            probe::get_from(&outside, SocketAddr::new(direct.addr(v4)?, WEB), "/").map(drop)
        })?;
    }

    let mut table = Table::new();
    let own = host.ns.path();
    let way = |from, to, web| Way { from, to, web };
    let docker_addr = IpAddr::V4(docker_port.v4);
    let loopback: IpAddr = "127.0.0.1".parse().context("an address")?;
    rows(
        &mut table,
        "from outside, IPv4",
        way(&outside, host.v4(), PORT),
        way(&outside, direct.addr(true)?, WEB),
        Some(way(&outside, docker_addr, PORT)),
    )?;
    rows(
        &mut table,
        "from outside, IPv6",
        way(&outside, host.v6(), PORT),
        way(&outside, direct.addr(false)?, WEB),
        None,
    )?;
    let of_docker = docker.ns.path();
    rows(
        &mut table,
        "from the machine, 127.0.0.1",
        way(&own, loopback, PORT),
        way(&own, direct.addr(true)?, WEB),
        Some(way(&of_docker, loopback, PORT)),
    )?;
    rows(
        &mut table,
        "from a container beside it",
        way(&asks.netns, host.v4(), PORT),
        way(&asks.netns, published.addr(true)?, WEB),
        None,
    )?;
    relay(&mut table, &cluster, docker_port.addr(false))?;
    table.end();
    Ok(())
}

fn relay(table: &mut Table, cluster: &Cluster, docker_addr: IpAddr) -> Result<()> {
    let (host, outside) = (cluster.manager(), cluster.client.path());
    let port = format!("{RELAYED_PORT}:{}", iperf::PORT);
    host.rnctl(&["network", "create", "--ipv6=false", "old"])?;
    host.rnctl(&[
        "run",
        "-d",
        "--name",
        "relayed",
        "--network",
        "old",
        "-p",
        &port,
        IMAGE,
        "sleep",
        "10000",
    ])?;
    let _server = iperf::serve(&Task::read("relayed", &host.rnctl(&["inspect", "relayed"])?, "old")?.netns)?;
    let paths = [
        path("relay", || iperf::bits(&outside, host.v6(), RELAYED_PORT)),
        path("docker-proxy", || iperf::bits(&outside, docker_addr, iperf::PORT)),
    ];
    let [[ours], [theirs]] = in_turn([Unit::Bits], ROUNDS, paths)?;
    table.beside("port, IPv6 to a container without it: TCP", &ours, "docker-proxy", &theirs, Aim::None);
    Ok(())
}

fn rows(
    table: &mut Table,
    what: &str,
    port: Way<'_>,
    direct: Way<'_>,
    docker: Option<Way<'_>>,
) -> Result<()> {
    for (figure, unit, measure) in [
        (
            "requests, kept connections",
            Unit::Rate,
            (|way: Way<'_>| way.requests(true)) as fn(Way<'_>) -> Result<f64>,
        ),
        ("new connections", Unit::Rate, |way| way.requests(false)),
        ("TCP", Unit::Bits, |way| way.bits()),
    ] {
        // Without a dockerd to compare with, the published port is measured twice, so that the order remains the same.
        let [[ours], [bare], [theirs]] = in_turn(
            [unit],
            ROUNDS,
            [
                path("published", || measure(port)),
                path("direct", || measure(direct)),
                path("dockerd", || measure(docker.unwrap_or(port))),
            ],
        )?;
        table.beside(&format!("port, {what}: {figure}"), &ours, "direct", &bare, AIM);
        if docker.is_some() {
            table.beside(&format!("port, {what}: {figure}"), &ours, "dockerd", &theirs, Aim::None);
        }
    }
    Ok(())
}
