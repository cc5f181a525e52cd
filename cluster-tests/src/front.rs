//! Floating addresses as their neighbours see them. The judges are `arping`, `ndisc6`, and a client that keeps connections.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use anyhow::{Context, Result, ensure};

use crate::{
    Cluster, Host,
    host::success,
    probe::{self, Http},
    wait,
};

/// Free addresses of the hosts' LAN.
pub const V4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 252));
pub const V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0xfc));

/// The MACs in what a program has printed.
fn macs(text: &[u8]) -> BTreeSet<String> {
    let is_mac = |word: &&str| word.len() == 17 && word.split(':').all(|part| part.len() == 2);
    String::from_utf8_lossy(text).split_whitespace().filter(is_mac).map(str::to_lowercase).collect()
}

fn ip(ns: &crate::Namespace, line: &str) -> Result<String> {
    success(ns.command("ip").args(line.split(' ')).output()?)
}

/// Whether a host's kernel has the address.
pub fn has(host: &Host, addr: IpAddr) -> bool {
    ip(&host.ns, &format!("-br addr show to {addr}")).is_ok_and(|found| !found.is_empty())
}

/// The MACs of those who answer the client for an address.
pub fn answering(cluster: &Cluster, addr: IpAddr) -> Result<BTreeSet<String>> {
    // The client's kernel must not learn from the answers: it has to know from the announcements.
    let (program, args) = match addr {
        IpAddr::V4(_) => ("arping", format!("-0 -r -c 2 -W 0.1 -i eth0 {addr}")),
        IpAddr::V6(_) => ("ndisc6", format!("-mnq -r 1 -w 200 {addr} eth0")),
    };
    Ok(macs(&cluster.client.command(program).args(args.split(' ')).output()?.stdout))
}

/// The index of the one host that answers for an address, which is also the one that the client sends to.
pub fn holder(cluster: &Cluster, addr: IpAddr) -> Result<usize> {
    let believed = macs(ip(&cluster.client, &format!("neigh show {addr}"))?.as_bytes());
    let answering = answering(cluster, addr)?;
    ensure!(answering.len() == 1, "{answering:?} answer for {addr}");
    ensure!(believed.is_subset(&answering), "the client sends to {believed:?}, and {answering:?} has {addr}");
    let is_it =
        |host: &Host| ip(&host.ns, "-br link show eth0").is_ok_and(|link| macs(link.as_bytes()) == answering);
    cluster.hosts.iter().position(is_it).with_context(|| format!("{answering:?} is no host"))
}

/// Waits until one host holds the address, and a port answers there.
pub fn await_holder(cluster: &Cluster, at: SocketAddr, is_expected: impl Fn(usize) -> bool) -> Result<usize> {
    wait::until(&format!("{at} answers at the right host"), wait::LONG, || {
        let holder = holder(cluster, at.ip())?;
        ensure!(is_expected(holder), "{} holds it", cluster.hosts[holder].name);
        probe::get_from(&cluster.client.path(), at, "/").map(|_| holder)
    })
}

/// Connections that are never opened again.
#[derive(Default)]
pub struct OpenConnections(Vec<(SocketAddr, Http)>);

impl OpenConnections {
    pub fn open(&mut self, cluster: &Cluster, to: SocketAddr, count: usize) -> Result<()> {
        for _ in 0..count {
            let mut connection = cluster.client.enter(|| Http::connect(to))??;
            connection.get("/", true)?;
            self.0.push((to, connection));
        }
        Ok(())
    }

    /// Downloads on each, and returns the errors.
    pub fn broken(&mut self) -> Vec<String> {
        let failed = |(nth, (to, connection)): (usize, &mut (SocketAddr, Http))| {
            connection
                .get("/bytes/20000", true)
                .err()
                .map(|error| format!("number {nth}, to {to}: {error:#}"))
        };
        self.0.iter_mut().enumerate().filter_map(failed).collect()
    }

    pub fn check(&mut self) -> Result<()> {
        let broken = self.broken();
        ensure!(broken.is_empty(), "of {} open connections, these have broken: {broken:#?}", self.0.len());
        Ok(())
    }
}
