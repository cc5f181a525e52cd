//! A service on three nodes whose tasks are replaced again and again, while clients send requests: through the routing
//! mesh and to its virtual IPs, over IPv4 and IPv6, on kept and on new connections.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};

use crate::{
    Cluster, Host, Site,
    http_load::{self, Clients, HttpLoad},
    wait,
};

/// The name of the service.
pub const WEB: &str = "web";
/// The published port.
const PORT: u16 = 8080;

/// The flags of a health check that passes as soon as a task listens.
pub const HEALTH_CHECK: [&str; 4] = [
    "--health-cmd=rn-testd get 127.0.0.1:80",
    "--health-interval=10s",
    "--health-start-period=30s",
    "--health-start-interval=50ms",
];

/// The load.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// Number of clients that keep their connections.
    pub keep_alive: usize,
    /// Pause of such a client between an answer and its next request.
    pub think: Duration,
    /// New connections per second.
    pub new_per_second: u32,
}

/// A load that three nodes on one machine can handle easily.
pub const SIZE: Size = Size { keep_alive: 24, think: Duration::from_millis(20), new_per_second: 200 };
/// A load that thin lines and a VPN in user space can carry.
const SMALL: Size = Size { keep_alive: 12, think: Duration::from_millis(50), new_per_second: 48 };

/// Three nodes, the service with three tasks, and a task of the service `caller` on each node.
pub struct Updates {
    /// The cluster.
    pub cluster: Cluster,
}

impl Updates {
    /// Creates the service with this `--update-order` and a health check, and waits until everything answers.
    pub fn new(order: &str) -> Result<Self> {
        Self::with(order, &HEALTH_CHECK)
    }

    /// Like [`Self::new`], with these flags instead of a health check.
    pub fn with(order: &str, flags: &[&str]) -> Result<Self> {
        Self::on(Cluster::with_image(3)?, order, flags)
    }

    /// The same on a swarm of three nodes that have the test image.
    pub fn on(cluster: Cluster, order: &str, flags: &[&str]) -> Result<Self> {
        cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
        let port = format!("{PORT}:80");
        let mut args = vec!["--name", WEB, "--network", "app", "--replicas", "3", "--publish", &port];
        args.extend(["--update-order", order, "--update-monitor", "200ms"]);
        if cluster.lan.site() == Site::Thin {
            // A few retransmissions keep a client silent for seconds. The server must not take it for idle and close.
            args.extend(["--env", "LINGER=8"]);
        }
        args.extend(flags);
        cluster.service(&args)?;
        cluster.service(&["--name", "caller", "--network", "app", "--mode", "global"])?;
        cluster.wait_running(WEB, 3)?;
        cluster.wait_running("caller", 3)?;
        cluster.wait_answers(PORT)?;
        Ok(Self { cluster })
    }

    /// Starts clients that send requests to these hosts. Half of them are outside of the cluster, the others in the
    /// `caller` tasks there.
    pub fn storm(&self, hosts: &[usize], size: Size) -> Result<HttpLoad> {
        let hosts: Vec<&Host> = hosts.iter().map(|n| &self.cluster.hosts[*n]).collect();
        let vips = self.vips()?;
        let published = hosts.iter().flat_map(|h| h.in_mesh(PORT));
        let half = |ns: PathBuf, targets: Vec<SocketAddr>, share: usize| Clients {
            ns,
            targets,
            keep_alive: size.keep_alive / 2 / share,
            think: size.think,
            new_per_second: size.new_per_second / 2 / u32::try_from(share).unwrap_or(1),
        };
        let mut clients = vec![half(self.cluster.client.path(), published.collect(), 1)];
        for host in &hosts {
            let container = self.cluster.container(host, "caller")?;
            let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", &container])?;
            clients.push(half(format!("/proc/{pid}/ns/net").into(), vips.clone(), hosts.len()));
        }
        Ok(HttpLoad::start(clients))
    }

    /// The service's virtual IPs on the network `app`, one of each family that it has.
    fn vips(&self) -> Result<Vec<SocketAddr>> {
        let app = self.cluster.manager().rnctl(&["network", "inspect", "--format", "{{.Id}}", "app"])?;
        // Docker's API has room for only one virtual IP per network. The other one is in `Rn`.
        let text = self.cluster.inspect(WEB, "[{{json .Endpoint.VirtualIPs}}, {{json .Rn.VirtualIPs}}]")?;
        let list: Vec<Option<Vec<serde_json::Value>>> = serde_json::from_str(&text).context("VirtualIPs")?;
        let addr = |v: &serde_json::Value| {
            let text = v["Addr"].as_str()?.split('/').next()?;
            Some(SocketAddr::new(text.parse().ok()?, 80))
        };
        let there = list.iter().flatten().flatten().filter(|vip| vip["NetworkID"] == app.as_str());
        let mut vips: Vec<_> = there.filter_map(addr).collect();
        ensure!(vips.len() == 2, "one address of each family: {text}");
        vips.retain(|vip| self.cluster.lan.site().overlays_have(vip.is_ipv4()));
        Ok(vips)
    }

    /// Replaces all tasks, and waits until the update is complete.
    pub fn replace(&self) -> Result<()> {
        let before = self.cluster.running(WEB)?.0;
        self.cluster.manager().rnctl(&["service", "update", "-d", "--force", WEB])?;
        wait::until("all tasks are replaced", wait::LONG, || {
            let (now, list) = self.cluster.running(WEB)?;
            ensure!(now.len() == 3 && now.iter().all(|t| !before.contains(t)), "{list}");
            Ok(())
        })?;
        self.cluster.wait_update(WEB, "completed")
    }

    /// Replaces all tasks twice while clients send requests to all three nodes, and checks that no request failed.
    /// `label` is printed with the figures.
    pub fn replaced_under_load(&self, label: &str) -> Result<()> {
        let size = if self.cluster.lan.site() == Site::Lan { SIZE } else { SMALL };
        let storm = self.storm(&[0, 1, 2], size)?;
        storm.wait_for(500);
        for _ in 0..2 {
            self.replace()?;
            // Make sure that each task gets requests before it is replaced.
            storm.wait_for(500);
        }
        let report = storm.stop()?;
        println!(
            "{label}: {} requests on {} connections to {} tasks, {} failed, slowest {:?}",
            report.done(),
            report.connections,
            report.tasks.len(),
            report.failures.len(),
            report.slowest
        );
        ensure!(report.failures.is_empty(), "{}", http_load::describe(&report.failures));
        ensure!(report.tasks.len() == 9, "three times three tasks have answered: {:?}", report.tasks);
        let addrs = self.cluster.everywhere(PORT).len() + self.vips()?.len();
        ensure!(report.answered.len() == addrs, "by all addresses: {:?}", report.answered);
        Ok(())
    }
}
