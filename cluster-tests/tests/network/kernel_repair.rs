//! Damages every kind of object and setting that the daemon puts into the kernel. Each has to return, and carry packets again.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, lan, probe, wait};
use nix::sys::signal::Signal;

/// Shorter than the intervals at which the daemon reads everything anyway.
const REPAIR: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy)]
enum Place {
    Node,
    Overlay,
    Task,
}
use Place::*;

/// Commands that do damage. Those of a round are run together. `$port`: the task's port on the gateway bridge or the overlay.
const ROUNDS: &[&[(Place, &str)]] = &[
    &[
        (
            Node,
            "nft flush table inet rn-mesh; nft flush table netdev rn-mesh; nft flush table inet rn-bridge",
        ),
        (Overlay, "nft flush table inet rn; nft flush table bridge rn"),
        (Task, "nft flush table inet rn-callers"),
    ],
    &[
        (Node, "nft flush map inet rn-mesh port4; nft flush set inet rn-vxlan member4"),
        (Node, "nft flush map inet rn-bridge host4; nft add element inet rn-vxlan member6 '{ fd99::1 }'"),
        (Overlay, "nft flush map inet rn backend4; nft flush map bridge rn bridge_mac"),
        (Task, "nft flush map inet rn-callers caller4"),
    ],
    &[
        (Node, "nft insert rule inet rn-gateway forward drop; nft flush chain inet rn-mesh four-1"),
        (Node, "nft add chain inet rn-vxlan forward '{ policy drop; }'"),
        (Node, "nft add table inet rn-bridge '{ flags dormant; }'"),
        (Overlay, "nft flush ruleset"),
        (Task, "nft flush ruleset"),
    ],
    &[
        (Node, "ip rule del table 29294; ip -6 rule del table 29294; ip route flush table 29294"),
        (Node, "ip neigh flush dev rn-ingress nud permanent; tc qdisc del dev $port clsact || true"),
        (
            Node,
            "bridge fdb show dev rn-ingress | awk '/dst/ { print $1 }' | xargs -I% bridge fdb del % dev rn-ingress",
        ),
        (Overlay, "ip neigh flush dev vxlan0 nud permanent"),
        (
            Overlay,
            "bridge fdb show dev vxlan0 | awk '/dst/ { print $1 }' | xargs -I% bridge fdb del % dev vxlan0",
        ),
        (Task, "ip route del default; ip -6 route del default; ip neigh flush nud permanent"),
    ],
    &[
        (Node, "sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0"),
        (
            Node,
            "sysctl -qw net.ipv4.conf.rn-ingress.route_localnet=0; tc qdisc del dev rn-ingress clsact || true",
        ),
        (Node, "bridge link set dev $port hairpin off isolated off; ip link set rn0 mtu 1300"),
        (Overlay, "sysctl -qw net.ipv4.ip_forward=0; ip link set br0 address 02:00:00:00:00:99"),
        (Task, "ip link set eth0 mtu 1300; ip link set lo down"),
    ],
    &[
        (Node, "ip route flush dev rn_gwbridge; ip -6 route flush dev rn0 protocol kernel root fc00::/7"),
        (Overlay, "ip route flush dev br0"),
        (Task, "ip route flush table main"),
    ],
    &[
        (Node, "ip addr flush dev rn-ingress scope global; ip addr flush dev rn_gwbridge scope global"),
        (Overlay, "ip addr flush dev br0 scope global"),
        (Task, "ip addr flush dev eth0 scope global; ip addr add 192.0.2.1/24 dev eth1"),
    ],
    &[
        (Node, "ip link set $port nomaster; ip link set rn-ingress down; ip link set rn0 down"),
        (Overlay, "ip link set $port down; ip link set vxlan0 nomaster"),
    ],
    &[(Node, "ip link del rn_gwbridge; ip link del rn0"), (Overlay, "ip link del br0")],
    &[
        (Node, "ip link del rn-ingress; ip link del $port"),
        (Overlay, "ip link del vxlan0"),
        (Task, "ip link del eth0"),
    ],
];

/// Prints what a namespace has, without what the kernel numbers, counts or learns by itself.
const LOOK: &str = r"
    nft -s list ruleset | awk '/flags dynamic/ { learnt = 1 } !learnt; /^\t}/ { learnt = 0 }'
    echo table none
    ip -o link | sed -E 's/^[0-9]+: //; s/@[a-z0-9]+//; s/\\.*//; s/,/+/g'
    ip -o addr show scope global | cut -d: -f2-
    ip route show table all | grep -v 'fe80::\|ff00::\|^anycast'
    ip rule; ip -6 rule; ip neigh show nud permanent; bridge fdb | grep dst
    bridge -d link | grep -c 'isolated on\|hairpin on'
    tc qdisc | grep clsact
    cd /proc/sys/net; grep . ipv4/ip_forward ipv6/conf/all/forwarding ipv4/conf/*/route_localnet";

fn sh(ns: &Path, script: &str) -> Result<String> {
    let output = lan::run(lan::command(ns, "sh").args(["-c", script]))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The lines of [`LOOK`], and the elements of sets, whose order is arbitrary.
fn look(ns: &Path) -> Result<BTreeSet<String>> {
    let text = sh(ns, LOOK)?;
    let (mut parts, mut within) = (BTreeSet::new(), "");
    for part in text.split(['\n', ',', '{', '}']).map(str::trim).filter(|part| !part.is_empty()) {
        if ["table ", "chain ", "set ", "map "].iter().any(|kind| part.starts_with(kind)) {
            within = part;
        }
        parts.insert(format!("{within}: {part}"));
    }
    Ok(parts)
}

/// Two nodes. The first has a task that restricts its callers, and a container on the default bridge; the second another task.
struct Scene {
    cluster: Cluster,
    places: [PathBuf; 3],
    vip: SocketAddr,
}

impl Scene {
    fn new() -> Result<Self> {
        let cluster = Cluster::with_image(2)?;
        let host = cluster.manager();
        let network = host.rnctl(&["network", "create", "-d", "overlay", "app"])?;
        for (name, node, more) in [("near", 1, "-p 8081:80 --allow-from far"), ("far", 2, "-p 8080:80")] {
            let line = format!("--name {name} --network app --constraint node.hostname==host{node} {more}");
            cluster.service(&line.split(' ').collect::<Vec<_>>())?;
        }
        host.rnctl(&["run", "-d", "-p", "8082:80", IMAGE, "rn-testd"])?;
        cluster.wait_running("near", 1)?;
        cluster.wait_running("far", 1)?;
        host.rnctl(&["wait", "--converged"])?;
        let near = cluster.container(host, "near")?;
        let task = host.rnctl(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", &near])?;
        let places = [host.ns.path(), host.exec_root().join(format!("netns/ov-{network}")), task.into()];
        let vips =
            cluster.inspect("far", "{{range .Endpoint.VirtualIPs}}{{.NetworkID}} {{.Addr}}/{{end}}")?;
        let vip = vips.split(&format!("{network} ")).nth(1).and_then(|rest| rest.split('/').next());
        let vip = SocketAddr::new(vip.context("no virtual IP")?.parse()?, 80);
        let scene = Self { cluster, places, vip };
        scene.carries_packets()?;
        Ok(scene)
    }

    fn carries_packets(&self) -> Result<()> {
        let (client, task) = (self.cluster.client.path(), &self.places[Task as usize]);
        let of_bridge = self.cluster.manager().in_mesh(8082);
        let published = [8080, 8081].into_iter().flat_map(|port| self.cluster.everywhere(port));
        for addr in published.chain(of_bridge) {
            wait::until(&format!("{addr} answers"), wait::SHORT, || probe::is_open(&client, addr))?;
        }
        wait::until("the virtual IP answers", wait::SHORT, || {
            probe::is_open(task, self.vip)?;
            lan::enter(task, || probe::udp(self.vip))?.map(drop)
        })
    }

    fn look(&self) -> Result<Vec<BTreeSet<String>>> {
        self.places.iter().map(|ns| look(ns)).collect()
    }

    /// Waits until the namespaces are as they were, and carry packets.
    fn is_repaired(&self, whole: &[BTreeSet<String>]) -> Result<()> {
        let began = Instant::now();
        wait::until("it is repaired", REPAIR, || {
            for ((now, whole), ns) in self.look()?.iter().zip(whole).zip(&self.places) {
                let (missing, extra) = (whole - now, now - whole);
                ensure!(now == whole, "{}: missing {missing:#?}, extra {extra:#?}", ns.display());
            }
            Ok(())
        })?;
        println!("repaired within {:?}", began.elapsed());
        self.carries_packets()
    }

    /// The name of the task's port in a namespace, found by the task's id in its alias.
    fn port(&self, place: Place) -> Result<String> {
        let id = self.places[Task as usize].file_name().context("no id")?.to_string_lossy();
        sh(
            &self.places[place as usize],
            &format!("ip -o link | grep {id} | cut -d' ' -f2 | cut -d@ -f1 | head -1"),
        )
    }
}

#[test]
fn damaged_kernel_objects_are_repaired() -> Result<()> {
    let scene = Scene::new()?;
    let whole = scene.look()?;
    for round in ROUNDS {
        // Held still, or the daemon would replace a table between two commands that damage it.
        let frozen = scene.cluster.manager().freeze()?;
        for (place, damage) in *round {
            sh(&scene.places[*place as usize], &format!("set -e; port={}; {damage}", scene.port(*place)?))?;
        }
        drop(frozen);
        scene.is_repaired(&whole).with_context(|| format!("{round:#?}"))?;
    }

    // The same namespaces return to their files, and the eBPF programs to their cgroup.
    let [node, overlay, task] = scene.places.each_ref().map(|path| path.display());
    let pins = scene.cluster.manager().exec_root().join("bpf");
    let damage = format!("umount -l {overlay} {task}; rm -f {task} {}/*/connect4", pins.display());
    sh(&scene.places[Node as usize], &damage)?;
    scene.is_repaired(&whole).with_context(|| format!("{node}: {damage}"))?;
    let near = scene.cluster.container(scene.cluster.manager(), "near")?;
    scene.cluster.manager().exec(&near, &["rn-testd", "get", "far:80"]).map(drop)
}

#[test]
fn tables_are_repaired_by_a_new_daemon_and_by_a_locked_one() -> Result<()> {
    let mut scene = Scene::new()?;
    let whole = scene.look()?;
    scene.cluster.hosts[0].stop(Signal::SIGKILL)?;
    sh(&scene.places[Node as usize], "nft flush table inet rn-mesh; nft flush table inet rn-gateway")?;
    scene.cluster.hosts[0].start()?;
    scene.carries_packets().context("flushed while no daemon ran")?;
    // A new daemon removes nothing at first, not even what it has added itself before it knew the other nodes.
    wait::until("it is as it was", wait::LONG, || {
        (scene.look()? == whole).then_some(()).context("it differs")
    })?;

    let host = &mut scene.cluster.hosts[0];
    host.rnctl(&["swarm", "update", "--autolock"])?;
    wait::until("it starts locked", wait::LONG, || restart_locked(host))?;
    for damage in ["nft flush ruleset", "nft flush table inet rn-mesh", "nft flush map inet rn-mesh port4"] {
        sh(&scene.places[Node as usize], damage)?;
        scene.is_repaired(&whole).with_context(|| format!("locked: {damage}"))?;
    }
    Ok(())
}

fn restart_locked(host: &mut Host) -> Result<()> {
    let key = std::fs::read(host.data_root().join("swarm/certificates/swarm-node.key"))?;
    ensure!(key.windows(9).any(|word| word == b"RN-LOCKED"), "its key is not locked yet");
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    let state = host.rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?;
    ensure!(state == "locked", "{state}");
    Ok(())
}

/// Reloading a firewall flushes all tables. Overlays need none on the node, so only their repair could lose a packet.
#[test]
fn repairing_a_flushed_firewall_loses_no_packet_of_an_overlay() -> Result<()> {
    let scene = Scene::new()?;
    let [node, _, task] = &scene.places;
    thread::scope(|scope| {
        let reloads = scope.spawn(|| {
            (0..5).try_for_each(|_| {
                sh(node, "nft flush ruleset")?;
                wait::until("the filter of VXLAN is back", REPAIR, || {
                    sh(node, "nft list set inet rn-vxlan member4 | grep elements").map(drop)
                })
            })
        });
        lan::enter(task, || {
            let socket = probe::udp_from(0, scene.vip)?;
            while !reloads.is_finished() {
                probe::ask(&socket)?;
            }
            anyhow::Ok(())
        })??;
        reloads.join().unwrap()
    })
}
