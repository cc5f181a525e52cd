//! Who reaches what. A packet is sent for each cell of the tables in the manual.

use std::{
    io::{Read, Write},
    net::{IpAddr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{
    Client, Host, Site,
    doctor::Healthy,
    image::IMAGE,
    lan::{self, Namespace},
    probe, wait,
};
use nix::sys::signal::Signal;

use crate::vxlan::{self, Victim};

const MANUAL: &str = include_str!("../../../docs/security.md");
const MESH_PORT: u16 = 8080;
const HOST_MODE_PORT: u16 = 8081;
const INNER_MESH_PORT: u16 = 8082;
const INNER_HOST_MODE_PORT: u16 = 8083;
/// A program of the host, for which its firewall has no rule.
const PROGRAM_PORT: u16 = 22;
const LISTED_PORT: u16 = 9100;

/// The firewall of the guides.
const FIREWALL: &str = "nft 'table inet filter { chain input {
    type filter hook input priority 0; policy drop
    ct state established,related accept; iif lo accept; meta l4proto { icmp, ipv6-icmp } accept
    tcp dport 2377 accept; udp dport { 4789, 7946, 51820 } accept; iifname rn-wg accept
}; }'";

fn rnctl(host: &Host, line: &str) -> Result<String> {
    Client::Rnctl.run(host, line)
}

/// The rows of the table that begins with `corner`, the first of which names the columns.
fn table(corner: &str) -> Vec<Vec<&'static str>> {
    let lines = MANUAL.lines().skip_while(|line| !line.starts_with(&format!("| {corner} |")));
    let rows = lines.take_while(|line| line.starts_with('|')).filter(|line| !line.starts_with("|-"));
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

/// Answers every request at this port of a host, for as long as the test runs.
fn run_program(host: &Host, port: u16) -> Result<()> {
    let listener = host.ns.enter(|| TcpListener::bind(("0.0.0.0", port)))??;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
            let _ = stream.read(&mut [0; 512]).and_then(|_| stream.write_all(answer));
        }
    });
    Ok(())
}

/// host1 is the target. host2 has the container and the task, and host3 has been removed, but does not know it.
struct Scene {
    cluster: Healthy,
    outside: Namespace,
    _router: Namespace,
    container: PathBuf,
    task: PathBuf,
    victim: Victim,
    /// The address of a container on the target's bridge.
    unpublished: IpAddr,
    /// The address by which the members know the target.
    advertised: IpAddr,
}

impl Scene {
    fn set_up(options: &str) -> Result<Self> {
        let mut cluster =
            Healthy::daemons_at(Site::Lan, 3, &[&format!("--wireguard-container-port={LISTED_PORT}")])?;
        let (target, other) = (&cluster.hosts[0], &cluster.hosts[1]);
        target.ns.shell(FIREWALL)?;
        rnctl(target, &format!("swarm init --advertise-addr {}{options}", target.v4()))?;
        cluster.hosts[1..].iter().try_for_each(|host| cluster.join(host, "worker").map(drop))?;
        cluster.wait_ready(3)?;
        cluster.import()?;
        let advertised: IpAddr = rnctl(target, "node inspect -f {{.Status.Addr}} host1")?.parse()?;

        rnctl(target, "network create -d overlay app")?;
        let ports = [
            format!("-p{MESH_PORT}:80"),
            format!("-ppublished={HOST_MODE_PORT},target=80,mode=host"),
            format!("-ppublished={INNER_MESH_PORT},target=80,host_ip={advertised}"),
            format!("-ppublished={INNER_HOST_MODE_PORT},target=80,mode=host,host_ip={advertised}"),
        ];
        let web = ["--name=web", "--network=app", "--constraint=node.hostname==host1"];
        cluster.service(&web.into_iter().chain(ports.iter().map(String::as_str)).collect::<Vec<_>>())?;
        cluster.service(&["--name=caller", "--network=app", "--mode=global"])?;
        // The default bridges of all hosts have the same subnet.
        rnctl(target, "network create --subnet 172.30.5.0/24 own")?;
        rnctl(target, &format!("run -d --name plain --network own {IMAGE} rn-testd"))?;
        rnctl(other, &format!("run -d --name plain {IMAGE} rn-testd"))?;
        [PROGRAM_PORT, LISTED_PORT].into_iter().try_for_each(|port| run_program(target, port))?;
        rnctl(target, "wait --converged")?;

        let sandbox =
            |name: &str| rnctl(other, &format!("inspect -f {{{{.NetworkSettings.SandboxKey}}}} {name}"));
        let container = sandbox("plain")?.into();
        let task = sandbox(&cluster.container(other, "caller")?)?.into();
        let victim = Victim::of(&cluster, target, "web", "app")?;
        let unpublished =
            rnctl(target, "inspect -f {{.NetworkSettings.Networks.own.IPAddress}} plain")?.parse()?;

        // Whoever is on the LAN can send anything to the target's MAC.
        let routes = format!(
            "for to in {} {unpublished}; do ip route replace $to via {}; done",
            victim.addr,
            target.v4()
        );
        for ns in [&cluster.client, &other.ns, &cluster.hosts[2].ns] {
            ns.shell(&routes)?;
        }
        cluster.client.shell(&format!("ip route add 240.114.0.0/15 via {}", target.v4()))?;
        let (outside, router) = (Namespace::new("outside")?, Namespace::new("router")?);
        cluster.lan.plug(&router)?;
        router.shell(&format!(
            "ip link add wan type veth peer name eth0 netns {}; ip addr add 198.51.100.1/24 dev wan; ip link set wan up
             sysctl -qw net.ipv4.ip_forward=1
             nft 'table ip nat {{ chain out {{ type nat hook postrouting priority 100; masquerade; }}; }}'",
            outside.name()
        ))?;
        outside.shell("ip addr add 198.51.100.2/24 dev eth0; ip link set eth0 up; ip route add default via 198.51.100.1")?;

        cluster.hosts[2].stop(Signal::SIGKILL)?;
        rnctl(cluster.manager(), "node rm --force host3")?;
        Ok(Self { cluster, outside, _router: router, container, task, victim, unpublished, advertised })
    }

    fn sender(&self, column: &str) -> Result<PathBuf> {
        Ok(match column {
            "the outside" => self.outside.path(),
            "a neighbour" => self.cluster.client.path(),
            "a container" => self.container.clone(),
            "a task" => self.task.clone(),
            "a member" => self.cluster.hosts[1].ns.path(),
            "a removed node" => self.cluster.hosts[2].ns.path(),
            _ => bail!("there is no {column:?} in this test"),
        })
    }

    /// Whether each of the packets that a row stands for has arrived.
    fn send(&self, row: &str, from: &Path) -> Result<Vec<bool>> {
        let (outer, inner) = (self.cluster.hosts[0].v4(), self.advertised);
        let get = |addr: IpAddr, ports: &[u16]| {
            ports.iter().map(|port| probe::is_open(from, SocketAddr::new(addr, *port)).is_ok()).collect()
        };
        Ok(match row {
            "published ports" => get(outer, &[MESH_PORT, HOST_MODE_PORT]),
            "the host's programs, behind its firewall" => get(outer, &[PROGRAM_PORT, LISTED_PORT]),
            "a container's own address on a bridge" => get(self.unpublished, &[80]),
            "a task's own address on an overlay" => get(self.victim.addr.into(), &[80]),
            "published ports, at the inner address" => {
                get(inner, &[MESH_PORT, HOST_MODE_PORT, INNER_MESH_PORT, INNER_HOST_MODE_PORT])
            }
            "the host's programs, at the inner address" => get(inner, &[PROGRAM_PORT]),
            "those of them in `wireguard-container-ports`" => get(inner, &[LISTED_PORT]),
            "an overlay, by a VXLAN frame of its own" => vec![self.injects(from, outer)?],
            "the same, at the inner address" => vec![self.injects(from, inner)?],
            _ => bail!("this test sends nothing for {row:?}"),
        })
    }

    fn injects(&self, from: &Path, at: IpAddr) -> Result<bool> {
        let before = self.victim.arrived()?;
        // The sender's own node may refuse it.
        let _ = vxlan::send(from, SocketAddr::new(at, vxlan::VXLAN), &self.victim.frame(), 1);
        // A request to the same task takes a longer way than the frame.
        lan::enter(&self.task, || probe::get(SocketAddr::new(self.victim.addr.into(), 80), "/slow/100"))??;
        Ok(self.victim.arrived()? > before)
    }

    fn is_as_in(&self, corner: &str) -> Result<()> {
        let table = table(corner);
        let (columns, rows) = table.split_first().context("the manual has no such table")?;
        ensure!(columns.len() == 7 && rows.len() >= 5, "{table:?}");
        // A removed node's frames are accepted for another minute.
        wait::until("all is as the manual says", 2 * wait::LONG, || {
            let mut differences = Vec::new();
            for row in rows {
                for (column, said) in columns.iter().zip(row).skip(1) {
                    let arrived = self.send(row[0], &self.sender(column)?)?;
                    if arrived.iter().any(|has_arrived| *has_arrived != said.starts_with("yes")) {
                        differences.push(format!("{column} to {}: {said}, but {arrived:?}", row[0]));
                    }
                }
            }
            ensure!(differences.is_empty(), "{differences:#?}");
            Ok(())
        })
    }
}

#[test]
fn plain_swarm_is_reached_as_the_manual_says() -> Result<()> {
    Scene::set_up("")?.is_as_in("without WireGuard")
}

#[test]
fn swarm_in_wireguard_is_reached_as_the_manual_says() -> Result<()> {
    let scene = Scene::set_up(" --wireguard")?;
    scene.is_as_in("inside WireGuard")?;
    // The firewall of the guides is not what keeps them out.
    scene.cluster.hosts[0].ns.shell("nft delete table inet filter")?;
    let own = rnctl(&scene.cluster.hosts[0], "inspect -f {{.NetworkSettings.SandboxKey}} plain")?.into();
    for from in [scene.cluster.client.path(), scene.container.clone(), own] {
        ensure!(scene.send("the host's programs, at the inner address", &from)? == [false], "{from:?}");
    }
    Ok(())
}
