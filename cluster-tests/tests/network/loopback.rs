//! Bridges route 127.0.0.0/8 so that published ports work there. Containers must not reach the machine's own that way.

use std::{
    net::{TcpListener, TcpStream},
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{
    Client, Cluster,
    bench::task::Task,
    lan::{command, enter, run},
};
use nix::sys::signal::Signal;

/// Sends loopback addresses to the gateway, as a program with raw sockets can.
const THROUGH_GATEWAY: &str = "sysctl -qw net.ipv4.conf.all.route_localnet=1; ip addr del 127.0.0.1/8 dev lo";

/// Port 7001 stands for one that another program publishes on 127.0.0.1. Port 7002 is not tracked.
const OTHERS: &str = "table ip others {
 chain a { type nat hook prerouting priority dstnat; ip daddr 127.0.0.1 tcp dport 7001 redirect; }
 chain b { type filter hook prerouting priority raw; tcp dport 7002 notrack; }
}";

#[test]
fn tasks_and_containers_do_not_reach_the_machines_loopback_address() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    cluster.service(&["--name", "web", "-p", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    Client::Rnctl.serve(host, "plain", "-p 8081:80")?;
    let plain = Task::read("plain", &host.rnctl(&["inspect", "plain"])?, "bridge")?;
    let senders = [Task::of(&cluster, host, "web", "ingress")?, plain];
    for sender in &senders {
        run(command(&sender.netns, "sh").args(["-ec", THROUGH_GATEWAY]))?;
    }
    run(host.ns.command("nft").arg(OTHERS))?;
    let ports = [7000, 7001, 7002];
    let _listeners = host.ns.enter(|| ports.map(|port| TcpListener::bind(("0.0.0.0", port))))?;
    let all_are = |reached: bool| -> Result<()> {
        let limit = Duration::from_millis(if reached { 10_000 } else { 200 });
        for (sender, port) in senders.iter().flat_map(|sender| ports.map(|port| (sender, port))) {
            let answer =
                enter(&sender.netns, || TcpStream::connect_timeout(&([127, 0, 0, 1], port).into(), limit))?;
            ensure!(answer.is_ok() == reached, "{} to port {port}: {answer:?}", sender.name);
        }
        Ok(())
    };
    all_are(false)?;

    // It is our rules that prevent it.
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    run(cluster.hosts[0].ns.command("nft").arg("delete table inet rn-gateway; delete table inet rn-bridge"))?;
    all_are(true)
}
