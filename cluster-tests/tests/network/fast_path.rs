//! The mesh's fast path: on the task's node, TCP from other nodes needs no conntrack, and replies to its own clients no switching. The
//! tests hold both ends of each connection, the server's in the task's namespace.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::task::Task,
    connection::{Connection, PATIENCE, all_work},
    lan::{command, enter, run},
    wait,
};
use nix::sys::signal::Signal;
use skip::Need;
use socket2::{Domain, SockRef, Socket, Type};

/// Published, and not used by the task's own server.
const PORT: u16 = 9000;
const FLAGS: [&str; 2] = ["--listen-timeout", "0s"];

/// Three hosts, with one task on the last.
struct Mesh {
    cluster: Cluster,
    task: PathBuf,
}

fn sh(ns: &Path, script: &str) -> Result<String> {
    Ok(String::from_utf8(run(command(ns, "sh").args(["-ec", script]))?.stdout)?)
}

/// Runs a test with a service that has these options.
fn with_mesh(options: &[&str], test: impl FnOnce(&mut Mesh) -> Result<()>) -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces, Need::Bpf]) {
        return Ok(());
    }
    let cluster = Cluster::managed_with(1, 3, &FLAGS)?;
    cluster.import()?;
    let ports = format!("{PORT}:{PORT}");
    let web = ["--name", "web", "-p", "8080:80", "-p", &ports, "--constraint", "node.hostname==host3"];
    cluster.service(&[&web, options].concat())?;
    cluster.wait_answers(8080)?;
    let task = Task::of(&cluster, &cluster.hosts[2], "web", "ingress")?.netns;
    test(&mut Mesh { cluster, task })
}

impl Mesh {
    fn tasks_host(&self) -> &Host {
        &self.cluster.hosts[2]
    }

    fn listen(&self) -> Result<TcpListener> {
        self.listen_at(Ipv6Addr::UNSPECIFIED.into())
    }

    fn listen_at(&self, addr: IpAddr) -> Result<TcpListener> {
        let listener = enter(&self.task, || TcpListener::bind((addr, PORT)))??;
        SockRef::from(&listener).set_read_timeout(Some(PATIENCE))?;
        Ok(listener)
    }

    /// One connection per family, from the client outside through the first host.
    fn connect(&self, listener: &TcpListener) -> Result<Vec<Connection>> {
        self.connect_to(&self.cluster.hosts[0], listener)
    }

    fn connect_to(&self, host: &Host, listener: &TcpListener) -> Result<Vec<Connection>> {
        let open = |to| Connection::open(&self.cluster.client.path(), 0, to, listener);
        host.at(PORT).into_iter().map(open).collect()
    }

    /// How many connections to the port conntrack knows on the task's host.
    fn tracked(&self) -> Result<usize> {
        let list = format!("for f in ipv4 ipv6; do conntrack -L -f $f -p tcp --dport {PORT}; done");
        Ok(sh(&self.tasks_host().ns.path(), &list)?.lines().count())
    }

    fn restart(&mut self, flags: &[&str]) -> Result<()> {
        let host = &mut self.cluster.hosts[2];
        host.stop(Signal::SIGKILL)?;
        host.flags = FLAGS.iter().chain(flags).map(|flag| (*flag).into()).collect();
        host.start()
    }

    fn filter(&self) -> Result<String> {
        sh(&self.tasks_host().ns.path(), "tc filter show dev rn-ingress ingress")
    }

    fn wait_filter(&self, wanted: impl Fn(&str) -> bool) -> Result<()> {
        wait::until("the mesh device has the right program", wait::LONG, || {
            let filter = self.filter()?;
            ensure!(wanted(&filter), "{filter}");
            Ok(())
        })
    }
}

#[test]
fn the_task_sees_address_and_port_of_its_clients_and_its_node_tracks_none() -> Result<()> {
    with_mesh(&[], |mesh| {
        ensure!(mesh.tasks_host().rnctl(&["info"])?.contains("Mesh Fast Path: on"));
        let (listener, client) = (mesh.listen()?, mesh.cluster.client.path());
        // The same client port through two nodes, as from a load balancer in front of them.
        let addrs = mesh.cluster.hosts[..2].iter().flat_map(|host| host.at(PORT));
        let all: Vec<_> =
            addrs.map(|to| Connection::open(&client, 20_000, to, &listener)).collect::<Result<_>>()?;
        all_work(&all)?;
        for Connection { client, server } in &all {
            let seen = server.peer_addr()?;
            ensure!(SocketAddr::new(seen.ip().to_canonical(), seen.port()) == client.local_addr()?, "{seen}");
        }
        // A node's own connections offer the segment size of its loopback device.
        let node = &mesh.cluster.hosts[0];
        for to in node.at(PORT).into_iter().chain([([127, 0, 0, 1], PORT).into()]) {
            let connection = Connection::open(&node.ns.path(), 0, to, &listener)?;
            connection.works()?;
            ensure!(SockRef::from(&connection.server).tcp_mss()? <= 1410);
        }
        sh(&mesh.task, "sysctl -w net.ipv4.tcp_syncookies=2")?;
        all_work(&mesh.connect(&listener)?).context("with SYN cookies")?;
        ensure!(mesh.tracked()? == 0);
        Ok(())
    })
}

#[test]
fn checksums_are_right_and_narrow_paths_are_discovered() -> Result<()> {
    with_mesh(&[], |mesh| {
        // Otherwise no checksum is ever computed or checked between namespaces.
        let (entry, client) = (mesh.cluster.hosts[0].ns.path(), mesh.cluster.client.path());
        for ns in [&client, &entry, &mesh.tasks_host().ns.path(), &mesh.task] {
            sh(ns, "ethtool -K eth0 tx off rx off")?;
        }
        sh(&client, "sysctl -w net.ipv4.ip_no_pmtu_disc=1")?;
        let connections = mesh.connect(&mesh.listen()?)?;
        // After the handshake, so that only ICMP can tell the task.
        for addr in [true, false].map(|v4| mesh.cluster.client_port.addr(v4)) {
            sh(&entry, &format!("ip route add {addr} dev eth0 mtu lock 1300"))?;
        }
        all_work(&connections)?;
        for connection in &connections {
            ensure!(SockRef::from(&connection.server).tcp_mss()? < 1300);
        }
        // The client's segments may be fragmented, and now have to be.
        sh(&entry, "ip route add 10.0.0.0/25 dev rn-ingress table 29294 mtu 1000")?;
        all_work(&connections)?;
        ensure!(sh(&mesh.task, "nstat -as IpReasmOKs")?.contains("IpReasmOKs"), "no fragments have arrived");
        Ok(())
    })
}

#[test]
fn connections_survive_when_it_is_turned_on_and_when_the_daemon_restarts() -> Result<()> {
    with_mesh(&[], |mesh| {
        let listener = mesh.listen()?;
        mesh.restart(&["--mesh-fast-path=false"])?;
        mesh.wait_filter(str::is_empty)?;
        ensure!(mesh.tasks_host().rnctl(&["info"])?.contains("Mesh Fast Path: off"));
        let mut connections = mesh.connect(&listener)?;
        for _ in 0..2 {
            let before = mesh.filter()?;
            mesh.restart(&[])?;
            wait::until("the new daemon has attached its program", wait::LONG, || {
                all_work(&connections)?;
                ensure!(mesh.filter()? != before);
                Ok(())
            })?;
            connections.extend(mesh.connect(&listener)?);
        }
        mesh.cluster.hosts[2].stop(Signal::SIGKILL)?;
        all_work(&connections)?;
        ensure!(mesh.tracked()? == 2, "only the first two");
        Ok(())
    })
}

#[test]
fn fast_path_is_restored_after_removal() -> Result<()> {
    with_mesh(&[], |mesh| {
        let (listener, host) = (mesh.listen()?, mesh.tasks_host().ns.path());
        let connections = mesh.connect(&listener)?;
        sh(&host, "ip link del rn-ingress")?;
        mesh.wait_filter(|filter| filter.contains("bpf"))?;
        all_work(&connections)?;
        sh(&host, "tc qdisc del dev $(ip -br link show master rn_gwbridge | cut -d@ -f1) clsact")?;
        sh(&mesh.task, "ip route del local 169.254.64.0/18 dev eth0")?;
        mesh.cluster.wait_answers(8080)?;
        all_work(&connections)
    })
}

#[test]
fn replies_to_clients_of_the_tasks_own_node_skip_the_bridge_but_not_the_rules_that_name_it() -> Result<()> {
    with_mesh(&[], |mesh| {
        let (listener, host) = (mesh.listen()?, mesh.tasks_host().ns.path());
        let rules = format!(
            "add table bridge t
             add chain bridge t c {{ type filter hook input priority 0; tcp sport {PORT} counter; }}
             add rule inet rn-user RN-USER iifname rn_gwbridge tcp sport {PORT} counter"
        );
        sh(&host, &format!("nft '{rules}'"))?;
        let counted = |table: &str| -> Result<u64> {
            let script = format!("nft list table {table} | grep -o 'packets [0-9]*' | cut -d' ' -f2");
            Ok(sh(&host, &script)?.trim().parse()?)
        };
        let connections = mesh.connect_to(mesh.tasks_host(), &listener)?;
        (0..10).try_for_each(|_| all_work(&connections))?;
        let (switched, forwarded) = (counted("bridge t")?, counted("inet rn-user")?);
        ensure!(2 * switched < forwarded, "{switched} of {forwarded}");

        // With the node's neighbour entries permanent, only TCP can tell the bridge where the task is.
        let port = "$(ip -br link show master rn_gwbridge | cut -d@ -f1)";
        sh(
            &host,
            "ip neigh show dev rn_gwbridge | while read addr _ mac _; do
                     ip neigh replace $addr lladdr $mac dev rn_gwbridge nud permanent; done",
        )?;
        sh(&host, &format!("ip link set {port} type bridge_slave fdb_flush"))?;
        wait::until("the bridge knows the task again", wait::LONG, || {
            all_work(&connections)?;
            ensure!(counted("bridge t")? > switched);
            sh(&host, &format!("bridge fdb show brport {port} dynamic | grep 02:42"))
        })?;

        // A new bridge has another index, whether the programs are in use or not.
        sh(&host, "ip link del rn_gwbridge")?;
        all_work(&connections)?;
        mesh.restart(&["--mesh-fast-path=false"])?;
        mesh.wait_filter(str::is_empty)?;
        ensure!(sh(&host, &format!("tc filter show dev {port} ingress"))?.is_empty());
        sh(&host, "ip link del rn_gwbridge")?;
        all_work(&connections)
    })
}

#[test]
fn a_server_that_listens_on_its_interfaces_address_is_reached() -> Result<()> {
    with_mesh(&[], |mesh| {
        let own = sh(&mesh.task, "hostname -I")?;
        for (addr, to) in own.split_whitespace().zip(mesh.cluster.hosts[0].at(PORT)) {
            Connection::open(&mesh.cluster.client.path(), 0, to, &mesh.listen_at(addr.parse()?)?)?.works()?;
        }
        ensure!(mesh.tracked()? == 2);
        Ok(())
    })
}

#[test]
fn a_task_that_administers_its_network_is_reached_at_its_interfaces_address() -> Result<()> {
    with_mesh(&["--cap-add", "net_admin"], |mesh| {
        let own = sh(&mesh.task, "hostname -I")?;
        for connection in mesh.connect(&mesh.listen()?)? {
            let at = connection.server.local_addr()?.ip().to_canonical();
            ensure!(own.contains(&at.to_string()), "{at} is not in {own}");
        }
        Ok(())
    })
}

#[test]
fn a_task_reaches_neither_other_tasks_nor_nodes_from_an_entry_address() -> Result<()> {
    with_mesh(&[], |mesh| {
        let (cluster, entry) = (&mesh.cluster, &mesh.cluster.hosts[0]);
        let other =
            "--name other -p 8081:81 -p mode=host,published=8082,target=80 --constraint node.hostname==host1";
        cluster.service(&other.split(' ').collect::<Vec<_>>())?;
        cluster.wait_running("other", 1)?;
        let other = Task::of(cluster, entry, "other", "ingress")?;
        entry.wait_served(&other.name)?;
        let its_addr = sh(&entry.ns.path(), r"nft list map inet rn-mesh task4 | grep -o '10\.0\.0\.[0-9]*'")?;
        let victims = [other.netns, entry.ns.path()];
        for ns in &victims {
            sh(
                ns,
                "nft 'table ip t { chain c { type filter hook input priority 0; tcp sport 7 counter; }; }'",
            )?;
        }
        let connection = mesh.connect(&mesh.listen()?)?.remove(0);
        for to in [(its_addr.trim().parse()?, 80), (entry.v4(), 2377), (entry.v4(), 8082)] {
            let socket = enter(&mesh.task, || Socket::new(Domain::IPV4, Type::STREAM, None))??;
            socket.bind(&SocketAddr::new(connection.server.local_addr()?.ip().to_canonical(), 7).into())?;
            ensure!(socket.connect_timeout(&SocketAddr::from(to).into(), Duration::from_millis(10)).is_err());
        }
        let entry_addr = connection.server.local_addr()?.ip().to_canonical();
        enter(&mesh.task, || {
            std::net::UdpSocket::bind((entry_addr, 7))?.send_to(b"no TCP", (entry.v4(), 7))
        })??;
        // What was sent after the SYNs has arrived.
        connection.works()?;
        for ns in &victims {
            let counted = sh(ns, "nft list table ip t")?;
            ensure!(counted.contains("packets 0 "), "{counted}");
        }
        let drops = mesh.tasks_host().rnctl(&["flows"])?;
        ensure!(drops.contains("mesh-invalid-reply"), "{drops}");
        Ok(())
    })
}
