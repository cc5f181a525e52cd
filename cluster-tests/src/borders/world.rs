//! The running swarm of a seed, with a receiver in each place to which probes go.

use std::{
    fs,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{
    calls::{self, Call, Protocol},
    commands,
    ledger::Ledger,
    model, outside,
    plan::{HOSTS, MEMBER_PORTS, NODE_PORT, Plan},
    probes::{Caller, Target},
    receiver::Receiver,
    rules::{Network, Policy},
    scene::{Addresses, Container, Node, Scene},
    upstream::Upstream,
};
use crate::{Client, Cluster, Host, bench::task::Task, front, host, lan, wait};

/// How often a new container repeats its first calls, which takes a quarter of a second.
const FIRST_ROUNDS: usize = 8;

pub struct World {
    pub scene: Scene,
    pub policy: Policy,
    pub ledger: Arc<Ledger>,
    pub upstream: Upstream,
    /// Those of the outside and of the nodes.
    receivers: Vec<Receiver>,
    /// In the order of the members.
    members_receivers: Vec<Option<Receiver>>,
    pub cluster: Cluster,
}

impl World {
    /// Hosts whose daemons are not started yet.
    pub fn new(plan: &Plan) -> Result<Self> {
        let mut cluster = Cluster::at(plan.site, HOSTS, Host::new)?;
        outside::set_up(&cluster)?;
        let scene = Scene {
            site: plan.site,
            members: plan.members.clone(),
            nodes: Vec::new(),
            containers: plan.members.iter().map(|_| Container::default()).collect(),
            answers: vec![Vec::new(); plan.members.len()],
            outside: cluster.client.path(),
            may_lack_tables: false,
        };
        Ok(Self {
            scene,
            policy: plan.policy.clone(),
            ledger: Arc::default(),
            upstream: Upstream::start(&mut cluster)?,
            receivers: Vec::new(),
            members_receivers: plan.members.iter().map(|_| None).collect(),
            cluster,
        })
    }

    pub fn form_swarm(&mut self, plan: &Plan) -> Result<()> {
        self.receivers.push(Receiver::start(&self.scene.outside, &outside::PORTS, &self.ledger.arrivals)?);
        for host in &mut self.cluster.hosts {
            // The receivers listen only once the containers run.
            host.flags.push("--listen-timeout=0s".into());
            if plan.has_old_hosts {
                host.use_old_system()?;
            } else if !plan.uses_ebpf {
                host.flags.extend(host::WITHOUT_EBPF.map(String::from));
            }
            host.start()?;
        }
        for host in &self.cluster.hosts {
            let node = self.node(host)?;
            self.receivers.push(Receiver::start(&node.ns, &[NODE_PORT], &self.ledger.arrivals)?);
            self.scene.nodes.push(node);
            host.rnctl(&["network", "create", commands::OWN_BRIDGE])?;
        }
        self.cluster.form(1)?;
        self.cluster.import()?;
        if plan.uses_wireguard {
            self.manage("swarm update --wireguard")?;
        }
        self.manage(&format!("network create -d overlay --attachable {}", commands::OVERLAY))?;
        commands::publish_from(None, self.policy.publish_from.as_ref())
            .map(|line| self.manage(&line))
            .transpose()?;
        self.converge()
    }

    pub fn start_members(&mut self) -> Result<()> {
        (0..self.scene.members.len()).try_for_each(|member| self.create(member))?;
        self.converge()?;
        (0..self.scene.members.len()).try_for_each(|member| self.meet(member))
    }

    fn create(&self, member: usize) -> Result<()> {
        let more = format!(" -e CALL_ROUNDS={FIRST_ROUNDS} -e {}", self.first_calls(member));
        let line = commands::creation(&self.scene.members[member], &self.policy.rules[member], &more);
        Client::Rnctl.run(self.host_for(member), &line).map(drop)
    }

    /// Forgets what a member's container has learned, and leaves its namespace.
    pub fn release(&mut self, member: usize) {
        self.members_receivers[member] = None;
        self.scene.answers[member].clear();
    }

    /// Gives a member that has been released a new container.
    pub fn replace(&self, member: usize) -> Result<()> {
        let name = self.scene.members[member].name;
        if self.scene.members[member].is_service {
            self.manage(&format!("service update -q --env-add {} {name}", self.first_calls(member)))?;
        } else {
            self.host_for(member).rnctl(&["rm", "-f", name])?;
            self.create(member)?;
        }
        self.converge()
    }

    /// The variable with which `rn-testd` calls the outside before it does anything else.
    fn first_calls(&self, member: usize) -> String {
        let addrs =
            self.scene.families().flat_map(|v4| [10, 200].map(|machine| outside::address(machine, v4)));
        let probes =
            addrs.flat_map(|addr| Caller::Member(member).to(Target::Outside, addr, &outside::PORTS[..1]));
        let calls = probes.map(|probe| {
            let verdicts = model::verdicts(&self.scene, &[&self.policy], &probe);
            let message = self.ledger.enter(probe, verdicts, "among its first packets");
            format!("{}{}={}", probe.to, probe.protocol.suffix(), message.number)
        });
        format!("CALL_AT_START={}", calls.collect::<Vec<_>>().join(","))
    }

    /// Finds a member's container, and starts a receiver in it.
    pub fn meet(&mut self, member: usize) -> Result<()> {
        let container = self.container(member).context(self.scene.members[member].name)?;
        self.members_receivers[member] =
            Some(Receiver::start(&container.ns(), &MEMBER_PORTS[1..], &self.ledger.arrivals)?);
        self.scene.containers[member] = container;
        Ok(())
    }

    fn container(&self, index: usize) -> Result<Container> {
        let member = &self.scene.members[index];
        let host = &self.cluster.hosts[member.host];
        let name =
            if member.is_service { self.cluster.container(host, member.name)? } else { member.name.into() };
        host.wait_served(&name)?;
        let task = Task::read(&name, &host.rnctl(&["inspect", &name])?, commands::network(member.network))?;
        let mut on_network = task.addrs.clone();
        if member.is_service {
            on_network.extend([true, false].into_iter().filter_map(|v4| task.resolve(member.name, v4).ok()));
        }
        on_network.retain(|addr| {
            member.network != Network::Overlay || self.scene.site.overlays_have(addr.is_ipv4())
        });
        let routes: Value = serde_json::from_slice(
            &lan::run(lan::command(&task.netns, "ip").args(["-j", "route", "show", "default"]))?.stdout,
        )?;
        Ok(Container {
            name,
            process: format!("/proc/{}", task.pid).into(),
            on_network,
            way_out: self.sources(&task.netns)?,
            gateway: routes[0]["gateway"].as_str().and_then(|addr| addr.parse().ok()),
        })
    }

    fn node(&self, host: &Host) -> Result<Node> {
        let seen_as = self.scene.families().map(|v4| self.seen_as(host, v4)).collect::<Result<_>>()?;
        Ok(Node {
            ns: host.ns.path(),
            own: self.sources(&host.ns.path())?,
            public: Addresses(self.scene.families().map(|v4| host.port.addr(v4)).collect()),
            seen_as: Addresses(seen_as),
            is_alive: true,
        })
    }

    /// Only works while no message has been entered in the ledger.
    fn seen_as(&self, host: &Host, v4: bool) -> Result<IpAddr> {
        let to = SocketAddr::new(outside::address(outside::MACHINES[0], v4), outside::PORTS[0]);
        wait::until(&format!("{} reaches {to}", host.name), wait::SHORT, || {
            host.ns
                .enter(|| calls::exchange(&mut [Call::open(Protocol::Tcp, None, to, 0)?], wait::SHORT))??;
            self.ledger
                .arrivals
                .lock()
                .pop()
                .and_then(|arrival| arrival.source)
                .context("nothing has arrived")
        })
    }

    /// The addresses from which a namespace would call the outside.
    fn sources(&self, ns: &Path) -> Result<Addresses> {
        let source = |v4: bool| {
            let socket = UdpSocket::bind(if v4 { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
            socket.connect((outside::address(outside::MACHINES[0], v4), outside::PORTS[0])).ok()?;
            Some(socket.local_addr().ok()?.ip())
        };
        lan::enter(ns, || Addresses(self.scene.families().filter_map(source).collect()))
    }

    /// The host that takes commands for a member.
    pub fn host_for(&self, member: usize) -> &Host {
        let member = &self.scene.members[member];
        if member.is_service { self.cluster.manager() } else { &self.cluster.hosts[member.host] }
    }

    pub fn manage(&self, line: &str) -> Result<String> {
        Client::Rnctl.run(self.cluster.manager(), line)
    }

    pub fn converge(&self) -> Result<()> {
        self.manage(&format!(
            "wait --converged --timeout {}s",
            wait::LONG.as_secs() * u64::from(wait::patience())
        ))
        .map(drop)
    }

    /// For each host, whether it has the floating addresses.
    pub fn holders(&self) -> Vec<[bool; 2]> {
        self.cluster
            .hosts
            .iter()
            .map(|host| [front::V4, front::V6].map(|addr| front::has(host, addr)))
            .collect()
    }

    pub fn containers_are_the_same(&self) -> Result<()> {
        for (member, container) in self.scene.members.iter().zip(&self.scene.containers) {
            let runs = self.cluster.hosts[member.host].containers()?.contains(&container.name);
            ensure!(runs && container.process.exists(), "the container of {} has ended", member.name);
        }
        Ok(())
    }

    /// Writes each host's log and ruleset to a directory below Cargo's target directory.
    pub fn keep_evidence(&self, seed: u64) -> Result<PathBuf> {
        let dir = host::target_dir()?.join(format!("borders/seed-{seed}"));
        fs::create_dir_all(&dir)?;
        for host in &self.cluster.hosts {
            // A daemon that was never started has no log.
            fs::write(dir.join(format!("{}.log", host.name)), fs::read(host.log()).unwrap_or_default())?;
            let ruleset = host.ns.command("nft").args(["list", "ruleset"]).output()?;
            fs::write(dir.join(format!("{}.nft", host.name)), ruleset.stdout)?;
        }
        Ok(dir)
    }
}
