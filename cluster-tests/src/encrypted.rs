//! An encrypted overlay between the hosts of a cluster (namespaces or virtual machines), and what is seen of it on the wire.

use std::{
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use skip::Need;

use crate::{
    Cluster, Host,
    bench::task::Task,
    interrupt,
    lan::enter,
    probe, wait,
    wire::{Pings, Wire},
};

/// The overlay's name.
const NETWORK: &str = "sealed";
/// WireGuard changes its session keys every two minutes.
const REKEY: Duration = Duration::from_secs(150);

/// The encryption. Both methods pass the same scenarios.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// The kernel's IPsec.
    Esp,
    /// WireGuard.
    Wireguard,
}

impl Method {
    /// The `--opt` of `network create` that selects it.
    pub fn option(self) -> &'static str {
        match self {
            Self::Esp => "encrypted",
            Self::Wireguard => "encryption=wireguard",
        }
    }

    /// The kernel feature that it needs.
    pub fn need(self) -> Need<'static> {
        match self {
            Self::Esp => Need::Esp,
            Self::Wireguard => Need::Device("wireguard"),
        }
    }
}

/// The overlay, with a task of the service `web` on each host.
pub struct Encrypted {
    /// Counts the overlay's packets, from before it was created.
    pub wire: Wire,
    /// Containers that ping tasks on other hosts, each with the index of its host.
    pings: Vec<(usize, Pings)>,
}

/// The managers choose it a moment after they have created the network.
fn vni(host: &Host, network: &str) -> Result<u32> {
    wait::until("the network has a VNI", wait::SHORT, || {
        let shown = host.network(network)?;
        let vni = shown["Options"]["com.docker.network.driver.overlay.vxlanid_list"].as_str();
        vni.and_then(|vni| vni.parse().ok()).with_context(|| format!("{shown:#}"))
    })
}

/// A container's addresses on its first network: IPv4, then IPv6.
fn addrs(host: &Host, container: &str) -> Result<Vec<String>> {
    let text = host.exec(container, &["ip", "addr", "show", "eth0"])?;
    let of = |family: &str| {
        let line = text.lines().find(|line| line.trim().starts_with(family) && !line.contains("fe80"))?;
        Some(line.split_whitespace().nth(1)?.split('/').next()?.to_owned())
    };
    let found: Vec<String> = ["inet ", "inet6 "].into_iter().filter_map(of).collect();
    ensure!(found.len() == 2, "{container}: {text}");
    Ok(found)
}

impl Encrypted {
    /// Creates the overlay in a swarm whose hosts have the test image. Before that, it checks that the packets of an
    /// unencrypted overlay are seen on the wire: otherwise seeing none later would prove nothing.
    pub fn on(cluster: &Cluster, method: Method) -> Result<Self> {
        let manager = cluster.manager();
        let n = cluster.hosts.len();
        manager.rnctl(&["network", "create", "-d", "overlay", "open"])?;
        let wire = Wire::watch(&cluster.lan, vni(manager, "open")?)?;
        cluster.service(&["--name", "plain", "--network", "open", "--mode", "global"])?;
        cluster.wait_running("plain", n)?;
        cluster.tasks_reach_each_other("plain")?;
        let heard = wire.crossed()?;
        ensure!(heard.clear > 0 && heard.encrypted == 0, "{heard:?}");

        let option = method.option();
        manager.rnctl(&["network", "create", "-d", "overlay", "--attachable", "--opt", option, NETWORK])?;
        let wire = Wire::watch(&cluster.lan, vni(manager, NETWORK)?)?;
        cluster.service(&["--name", "web", "--network", NETWORK, "--mode", "global"])?;
        cluster.wait_running("web", n)?;
        cluster.tasks_reach_each_other("web")?;
        let encrypted = Self { wire, pings: Vec::new() };
        encrypted.is_verified(cluster)?;
        Ok(encrypted)
    }

    /// Checks that the cluster has converged, and that every host has decrypted packets from every other host.
    pub fn is_verified(&self, cluster: &Cluster) -> Result<()> {
        cluster.manager().rnctl(&["wait", "--converged", "--timeout", "300s"])?;
        for host in &cluster.hosts {
            let shown = host.network(NETWORK)?;
            let pairs = shown["Rn"]["Encryption"].as_array().cloned().unwrap_or_default();
            let verified = pairs.iter().filter(|pair| pair["VerifiedAt"].is_string()).count();
            ensure!(verified == cluster.hosts.len() - 1, "{}: {shown:#}", host.name);
        }
        Ok(())
    }

    /// Starts containers on each host that ping the task on the next host, over IPv4 and IPv6.
    pub fn ping(&mut self, cluster: &Cluster) -> Result<()> {
        let n = cluster.hosts.len();
        for k in 0..n {
            let other = &cluster.hosts[(k + 1) % n];
            for (family, to) in ["v4", "v6"].iter().zip(addrs(other, &cluster.container(other, "web")?)?) {
                let name = format!("pings-{family}-{k}");
                self.pings.push((k, Pings::start(&cluster.hosts[k], &name, NETWORK, &to)?));
            }
        }
        Ok(())
    }

    /// Checks that no ping was lost since [`Self::ping`].
    pub fn lost_none(&self, cluster: &Cluster) -> Result<()> {
        self.pings.iter().try_for_each(|(k, pings)| pings.lost_none(&cluster.hosts[*k]))
    }

    /// Sends many packets of full size in both directions.
    pub fn is_used(&self, cluster: &Cluster) -> Result<()> {
        for host in &cluster.hosts {
            let container = cluster.container(host, "web")?;
            for _ in 0..4 * cluster.hosts.len() {
                host.exec(&container, &["wget", "-q", "-O", "/dev/null", "http://web/bytes/200000"])?;
            }
        }
        Ok(())
    }

    /// Checks that datagrams to the virtual IPs, which pass the overlay's load balancer, reach every task from each. The hosts have
    /// to be namespaces of this machine.
    pub fn is_balanced(&self, cluster: &Cluster) -> Result<()> {
        for (host, v4) in cluster.hosts.iter().flat_map(|host| [(host, true), (host, false)]) {
            let task = Task::of(cluster, host, "web", NETWORK)?;
            let vip = SocketAddr::new(task.resolve("web", v4)?, 80);
            wait::until(&format!("all tasks answer {} at {vip}", task.name), wait::LONG, || {
                let tally = probe::udp_many(&task.netns, vip, 4 * cluster.hosts.len())?;
                tally.assert_clean("UDP")?;
                ensure!(tally.by_task().len() == cluster.hosts.len(), "{:?}", tally.by_task());
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Sends small datagrams from each host's task to the next one's, until `many` more encrypted packets were counted. The
    /// hosts have to be namespaces of this machine.
    pub fn flood(&self, cluster: &Cluster, many: u64) -> Result<()> {
        const AT_ONCE: usize = 5_000;
        let tasks: Vec<Task> = cluster
            .hosts
            .iter()
            .map(|host| Task::of(cluster, host, "web", NETWORK))
            .collect::<Result<_>>()?;
        let enough = self.wire.crossed()?.encrypted + many;
        while self.wire.crossed()?.encrypted < enough {
            interrupt::check()?;
            for (from, to) in tasks.iter().zip(tasks.iter().cycle().skip(1)) {
                for &addr in &to.addrs {
                    enter(&from.netns, || -> Result<()> {
                        let socket = UdpSocket::bind(if addr.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
                        // Nobody listens on the port for `discard`, which the answers say, encrypted as well.
                        (0..AT_ONCE).try_for_each(|_| socket.send_to(&[0; 64], (addr, 9)).map(drop))?;
                        Ok(())
                    })??;
                }
            }
        }
        Ok(())
    }

    /// Waits until WireGuard has changed its keys between all pairs of hosts, by the number of handshakes.
    pub fn wait_handshakes(&self, cluster: &Cluster) -> Result<()> {
        let n = cluster.hosts.len();
        let (pairs, before) = ((n * (n - 1) / 2) as u64, self.wire.crossed()?.handshakes);
        wait::until("other keys", REKEY, || {
            // Each check starts a few processes, which would compete with the pings for the CPU.
            std::thread::sleep(Duration::from_secs(1));
            let handshakes = self.wire.crossed()?.handshakes;
            ensure!(handshakes >= before + pairs, "{handshakes} handshakes after {before}");
            Ok(())
        })
    }
}

/// Waits until the managers have changed their keys `times` times. `policies` lists a host's XFRM policies, which change with them.
pub fn wait_rotations(times: usize, policies: impl Fn() -> Result<String>) -> Result<()> {
    let mut before = policies()?;
    ensure!(before.contains("proto esp"), "{before}");
    for n in 1..=times {
        before = wait::until(&format!("change {n} of keys"), wait::LONG, || {
            let now = policies()?;
            ensure!(now != before, "{now}");
            Ok(now)
        })?;
    }
    Ok(())
}
