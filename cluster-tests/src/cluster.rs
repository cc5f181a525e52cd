//! Several hosts on one segment, and a client outside of the cluster.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{
    host::Host,
    image::{self, IMAGE},
    lan::{Lan, Namespace, Port},
    site::Site,
    wait,
};

/// Hosts on one segment. The first one is the manager.
pub struct Cluster {
    // Fields are dropped in this order, so daemons are stopped before the segment and the files are deleted.
    /// The hosts.
    pub hosts: Vec<Host>,
    /// A machine outside the cluster.
    pub client: Namespace,
    /// The client's connection to the segment.
    pub client_port: Port,
    /// The segment.
    pub lan: Lan,
    dir: TempDir,
    /// Index of the host that gets the commands; at first the first host.
    asked: usize,
}

impl Cluster {
    /// Starts `n` hosts with daemons that are not in a swarm.
    pub fn daemons(n: usize) -> Result<Self> {
        Self::daemons_with(n, &[])
    }

    /// Like [`Self::daemons`], with these flags for each daemon.
    pub fn daemons_with(n: usize, flags: &[&str]) -> Result<Self> {
        let mut cluster = Self::of(n, |lan, dir, name| {
            let mut host = Host::new(lan, dir, name)?;
            host.flags = flags.iter().map(|f| (*f).to_owned()).collect();
            Ok(host)
        })?;
        for host in &mut cluster.hosts {
            host.start()?;
        }
        Ok(cluster)
    }

    /// Like [`Self::daemons`], with the programs in this directory.
    pub fn daemons_of_release(n: usize, programs: &Path) -> Result<Self> {
        Self::of(n, |lan, dir, name| {
            let mut host = Host::new(lan, dir, name)?;
            host.release = Some(programs.to_owned());
            host.start()?;
            Ok(host)
        })
    }

    /// `n` hosts, each created by `make` from the segment, the directory for its files, and its name.
    pub(crate) fn of(n: usize, make: impl FnMut(&Lan, &Path, &str) -> Result<Host>) -> Result<Self> {
        Self::at(Site::chosen()?, n, make)
    }

    /// The same on this site.
    pub fn at(site: Site, n: usize, mut make: impl FnMut(&Lan, &Path, &str) -> Result<Host>) -> Result<Self> {
        let lan = Lan::at(site)?;
        let client = Namespace::new("client")?;
        let dir = tempfile::Builder::new().prefix("rn-test-").tempdir()?;
        let hosts = (1..=n).map(|k| make(&lan, dir.path(), &format!("host{k}"))).collect::<Result<_>>()?;
        let client_port = lan.plug_client(&client)?;
        Ok(Self { hosts, client, client_port, lan, dir, asked: 0 })
    }

    /// `n` hosts with the test image that are not in a swarm.
    pub fn without_swarm(n: usize) -> Result<Self> {
        let cluster = Self::daemons(n)?;
        cluster.import()?;
        Ok(cluster)
    }

    /// A swarm of `n` ready nodes, of which the first is the manager.
    pub fn swarm(n: usize) -> Result<Self> {
        Self::managed(1, n)
    }

    /// A swarm of `n` ready nodes, of which the first `managers` are managers.
    pub fn managed(managers: usize, n: usize) -> Result<Self> {
        Self::managed_with(managers, n, &[])
    }

    /// Like [`Self::managed`], with these flags for each daemon.
    pub fn managed_with(managers: usize, n: usize, flags: &[&str]) -> Result<Self> {
        let cluster = Self::daemons_with(n, flags)?;
        cluster.form(managers)?;
        Ok(cluster)
    }

    /// Forms a swarm of the hosts, of which the first `managers` become managers, and waits until all are ready.
    pub fn form(&self, managers: usize) -> Result<()> {
        let first = &self.hosts[0];
        let advertised = first.advertised();
        let wireguard = (self.lan.site() == Site::Homes).then_some("--wireguard");
        first.rnctl(&[&["swarm", "init", "--advertise-addr", &advertised], wireguard.as_slice()].concat())?;
        for (k, host) in self.hosts.iter().enumerate().skip(1) {
            let role = if k < managers { "manager" } else { "worker" };
            // During an election nobody can join. The client is either told so and has to retry, or the daemon joins
            // later by itself.
            wait::until(&format!("{} has joined", host.name), wait::LONG, || {
                let joined = self.join(host, role);
                let state = ["info", "--format", "{{.Swarm.LocalNodeState}}"];
                if joined.is_err() && host.rnctl(&state)? == "active" { Ok(()) } else { joined.map(drop) }
            })?;
        }
        self.wait_ready(self.hosts.len())?;
        if self.lan.site() == Site::Front {
            for addr in [crate::front::V4, crate::front::V6] {
                first.rnctl(&["address", "create", &addr.to_string()])?;
            }
        }
        self.wait_managers(managers)
    }

    /// Lets a host join as `worker` or `manager`, and returns what `rnctl` printed.
    pub fn join(&self, host: &Host, role: &str) -> Result<String> {
        let manager = self.manager();
        let token = manager.rnctl(&["swarm", "join-token", "-q", role])?;
        let (own, addr) = (host.advertised(), self.entry(manager).manager_addr());
        host.rnctl(&["swarm", "join", "--token", &token, "--advertise-addr", &own, &addr])
    }

    /// The host at which others can join: this one, unless it is in a home.
    pub fn entry<'a>(&'a self, manager: &'a Host) -> &'a Host {
        if self.lan.site() == Site::Homes { &self.hosts[0] } else { manager }
    }

    /// Waits until there are `n` managers: a leader and `n - 1` that are reachable.
    pub fn wait_managers(&self, n: usize) -> Result<()> {
        wait::until(&format!("{n} managers answer"), wait::LONG, || {
            let list = self.statuses()?;
            let count = |status: &str| list.iter().filter(|(_, s)| s == status).count();
            ensure!(count("Leader") == 1 && count("Reachable") == n - 1, "node ls says: {list:?}");
            Ok(())
        })
    }

    /// Each node's host name and manager status in `node ls`.
    pub fn statuses(&self) -> Result<Vec<(String, String)>> {
        let list = self.manager().rnctl(&["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"])?;
        let pairs = list.lines().filter_map(|l| l.split_once(' '));
        Ok(pairs.map(|(name, status)| (name.to_owned(), status.trim().to_owned())).collect())
    }

    /// The leader's index in `hosts`. Waits for an election to end.
    pub fn leader(&self) -> Result<usize> {
        let leader = wait::until("somebody leads", wait::LONG, || {
            let leader = self.statuses()?.into_iter().find(|(_, s)| s == "Leader");
            Ok(leader.context("no leader")?.0)
        })?;
        self.hosts.iter().position(|h| h.name == leader).context("the leader is no host of this test")
    }

    /// Sends commands to this host from now on.
    pub fn ask(&mut self, host: usize) {
        self.asked = host;
    }

    /// A swarm of `n` ready nodes that have the test image.
    pub fn with_image(n: usize) -> Result<Self> {
        let cluster = Self::swarm(n)?;
        cluster.import()?;
        Ok(cluster)
    }

    /// Imports the test image on every host.
    pub fn import(&self) -> Result<()> {
        let archive = self.dir.path().join("testweb.tar");
        image::build(&archive, true)?;
        for host in &self.hosts {
            host.rnctl(&["import", &archive.display().to_string(), IMAGE])?;
        }
        Ok(())
    }

    /// Imports the test image on every host again, under another reference and with `import --change` instructions.
    pub fn import_as(&self, reference: &str, changes: &[&str]) -> Result<()> {
        let archive = self.dir.path().join("testweb.tar").display().to_string();
        for host in &self.hosts {
            let mut args = vec!["import"];
            for change in changes {
                args.extend(["--change", change]);
            }
            args.extend([archive.as_str(), reference]);
            host.rnctl(&args)?;
        }
        Ok(())
    }

    /// Waits until `n` nodes are ready.
    pub fn wait_ready(&self, n: usize) -> Result<()> {
        wait::until(&format!("{n} nodes are Ready"), wait::LONG, || {
            let list = self.manager().rnctl(&["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
            let ready = list.lines().filter(|l| l.ends_with(" Ready")).count();
            ensure!(ready == n, "node ls says:\n{list}");
            Ok(())
        })
    }

    /// The manager that gets the commands.
    pub fn manager(&self) -> &Host {
        &self.hosts[self.asked]
    }

    /// Creates a service of the test image. `args` are placed before the image.
    pub fn service(&self, args: &[&str]) -> Result<String> {
        let mut all = vec!["service", "create", "-d"];
        all.extend_from_slice(args);
        all.extend_from_slice(&[IMAGE, "/bin/rn-testd"]);
        self.manager().rnctl(&all)
    }

    /// Runs `service update` until the update ends, and returns what it printed.
    pub fn update(&self, args: &[&str]) -> Result<String> {
        let mut all = vec!["service", "update"];
        all.extend_from_slice(args);
        self.manager().rnctl(&all)
    }

    /// The output of `service inspect` with this template.
    pub fn inspect(&self, service: &str, template: &str) -> Result<String> {
        self.manager().rnctl(&["service", "inspect", "--format", template, service])
    }

    /// Waits until the service's update is in this state.
    pub fn wait_update(&self, service: &str, state: &str) -> Result<()> {
        wait::until(&format!("the update of {service} is {state}"), wait::LONG, || {
            let now = self.inspect(service, "{{json .UpdateStatus}}")?;
            ensure!(now.contains(&format!("\"{state}\"")), "{now}");
            Ok(())
        })
    }

    /// The host of a node, by the node's name.
    pub fn host(&self, node: &str) -> Result<&Host> {
        self.hosts.iter().find(|h| h.name == node).with_context(|| format!("no host {node}"))
    }

    /// Waits until the service has exactly `n` running tasks.
    pub fn wait_running(&self, service: &str, n: usize) -> Result<()> {
        wait::until(&format!("{service} has {n} running tasks"), wait::LONG, || {
            let (running, detail) = self.running(service)?;
            ensure!(running.len() == n, "service ps says:\n{detail}");
            Ok(())
        })
    }

    /// The running tasks of a service as (name with id, node), and the output of `service ps`.
    pub fn running(&self, service: &str) -> Result<(Vec<(String, String)>, String)> {
        let format = "{{.Name}}.{{.ID}}|{{.Node}}|{{.DesiredState}}|{{.CurrentState}}|{{.Error}}";
        let list = self.manager().rnctl(&["service", "ps", "--no-trunc", "--format", format, service])?;
        let running = list
            .lines()
            .filter_map(|line| {
                let fields: Vec<&str> = line.split('|').collect();
                let live = fields.get(2) == Some(&"Running") && fields.get(3)?.starts_with("Running");
                // `service ps` indents older tasks of the same slot with `\_`.
                let name = fields[0].trim().trim_start_matches("\\_ ");
                live.then(|| (name.to_owned(), fields[1].to_owned()))
            })
            .collect();
        Ok((running, list))
    }

    /// The service's tasks with their errors and, after the last `|`, their notes.
    pub fn remarks(&self, service: &str) -> Result<String> {
        let format = "{{.Name}}|{{.Node}}|{{.DesiredState}}|{{.CurrentState}}|{{.Error}}|{{.Note}}";
        self.manager().rnctl(&["service", "ps", "--no-trunc", "--format", format, service])
    }

    /// A running container of the service on this host.
    pub fn container(&self, host: &Host, service: &str) -> Result<String> {
        host.containers()?
            .into_iter()
            .find(|name| name.starts_with(&format!("{service}.")))
            .with_context(|| format!("no container of {service} on {}", host.name))
    }

    /// Checks that the service's task on each host reaches the tasks on all hosts by the service's name.
    pub fn tasks_reach_each_other(&self, service: &str) -> Result<()> {
        for host in &self.hosts {
            let container = self.container(host, service)?;
            wait::until(&format!("{container} reaches all"), wait::LONG, || {
                let mut seen = BTreeSet::new();
                for _ in 0..4 * self.hosts.len() {
                    let answer = host.exec(&container, &["rn-testd", "get", &format!("{service}:80")])?;
                    seen.extend(answer.split_whitespace().next().map(str::to_owned));
                }
                ensure!(seen.len() == self.hosts.len(), "{seen:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The addresses of all hosts with this port, of each family that the routing mesh has.
    pub fn everywhere(&self, port: u16) -> Vec<SocketAddr> {
        self.hosts.iter().flat_map(|h| h.in_mesh(port)).collect()
    }

    /// Waits until the port answers on every host, over IPv4 and IPv6.
    pub fn wait_answers(&self, port: u16) -> Result<()> {
        for addr in self.everywhere(port) {
            wait::until(&format!("{addr} answers"), wait::SHORT, || {
                crate::probe::get_from(&self.client.path(), addr, "/")
            })?;
        }
        Ok(())
    }

    /// Waits until the port answers 30 requests in a row on every address, so that no host sends requests to a task
    /// that does not answer.
    pub fn wait_answers_all(&self, port: u16) -> Result<()> {
        wait::until(&format!("port {port} answers everybody"), wait::LONG, || {
            for addr in self.everywhere(port) {
                (0..30).try_for_each(|_| crate::probe::get_from(&self.client.path(), addr, "/").map(drop))?;
            }
            Ok(())
        })
    }

    /// The client's address of the same family as `addr`.
    pub fn client_addr(&self, addr: IpAddr) -> IpAddr {
        self.client_port.addr(addr.is_ipv4())
    }

    /// The host of this name, and another one.
    pub fn local_and_remote<'a>(&'a self, node: &str) -> Result<(&'a Host, &'a Host)> {
        let local = self.hosts.iter().find(|h| h.name == node).with_context(|| format!("no host {node}"))?;
        let remote = self.hosts.iter().find(|h| h.name != node).context("only one host")?;
        Ok((local, remote))
    }
}
