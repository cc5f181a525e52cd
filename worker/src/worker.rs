//! A node's membership in a swarm: starts the agent, which talks to the managers, and gossip, and connects both to the
//! machine's engine.

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use certs::SharedIdentity;
use diagnosis::facts::NodeFacts;
use floating::Floating;
use gossip::{Gossip, GossipConfig, Timing};
use kernel::facts::HostFacts;
use membership::MemberSpec;
use network::{
    desired::{Underlay, UnderlayVpn},
    keys::DataKeys,
};
use node::{
    engine::{Engine, Membership},
    managers::AgentStatus,
    managers::Reports,
    tasks::NodeName,
};
use probe::Prober;
use proto::{
    error::ApiError,
    model::{ClusterId, NetworkKey, NodeDescription, Port, VpnNumber},
    pb,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use crate::underlay::Ownership;
use crate::{
    addresses,
    agent::Agent,
    agent::AgentConfig,
    agent::InboundTunnel,
    agent::LeaveNotice,
    agent::Links,
    agent::Progress,
    agent::WorkerDir,
    managers::Managers,
    probing,
    underlay::{self, Follower},
};

/// How long a leaving node tries to deliver its last task statuses.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// The keys for encrypted overlays in a session message.
fn data_keys(session: Option<&pb::SessionMessage>) -> DataKeys {
    let keys = session.into_iter().flat_map(|session| session.network_keys.iter().cloned());
    DataKeys::new(&keys.filter_map(|key| NetworkKey::try_from(key).ok()).collect::<Vec<_>>())
}

/// Passes changed keys from session messages to the engine, and tells a renewal when they are in use.
async fn follow_keys(
    mut messages: watch::Receiver<Option<Arc<pb::SessionMessage>>>,
    engine: Engine,
    mut keys: DataKeys,
    description: watch::Sender<NodeDescription>,
) {
    loop {
        let session = messages.borrow_and_update().clone();
        let new_keys = data_keys(session.as_deref());
        if new_keys != keys {
            keys = new_keys;
            engine.set_data_keys(keys.clone()).await;
        }
        let awaited = session.map_or(0, |session| session.awaited_key_clock);
        if awaited != 0 && awaited != description.borrow().key_clock {
            description.send_modify(|description| description.key_clock = awaited);
        }
        if messages.changed().await.is_err() {
            return;
        }
    }
}

/// Puts the node's volumes into its heartbeats.
async fn follow_volumes(engine: Engine, progress: watch::Sender<Progress>) {
    let tell = |now| {
        progress.send_if_modified(|progress| progress.volumes.replace(now) != progress.volumes);
    };
    engine.volumes().follow_local(tell).await;
}

/// What a worker gets from the node's membership.
pub struct WorkerSetup {
    pub spec: MemberSpec,
    pub identity: SharedIdentity,
    pub description: NodeDescription,
    pub managers: Managers,
    /// The swarm's WireGuard, as it changes.
    pub vpn: watch::Receiver<Option<UnderlayVpn>>,
}

/// What it gets from the daemon.
pub struct WorkerConfig {
    /// Directory for state that has to survive a reboot.
    pub data_root: PathBuf,
    /// Listen address of gossip.
    pub gossip_bind: SocketAddr,
    /// Intervals and limits of gossip.
    pub gossip_timing: Timing,
    /// UDP port of WireGuard.
    pub wireguard_port: Port,
    /// The program that moves floating addresses.
    pub address_hook: Option<PathBuf>,
    /// The machine's engine.
    pub engine: Engine,
    /// Takes the managers' connections to this node's API.
    pub tunnels: mpsc::Sender<InboundTunnel>,
    /// For how long this daemon has run as the node.
    pub tenure: crate::agent::Tenure,
}

/// A running worker.
pub struct Worker {
    engine: Engine,
    reports: Reports,
    leave_notice: LeaveNotice,
    links: Links,
    prober: Prober,
    floating: Floating,
    progress: watch::Sender<Progress>,
    agent: JoinSet<()>,
    work: JoinSet<()>,
}

impl Worker {
    /// Starts the worker. Adopts containers and networks of an earlier run, and returns once the networks of adopted tasks
    /// have been checked.
    ///
    /// # Errors
    /// The state on disk is unreadable, the gossip port is in use, or the kernel refused something.
    pub async fn start(config: WorkerConfig, setup: WorkerSetup) -> Result<Self, ApiError> {
        let WorkerSetup { spec, identity, description, managers, vpn } = setup;
        let advertise = SocketAddr::new(spec.advertise_addr.ip(), config.gossip_bind.port());
        let ownership = if spec.is_data_path_assigned { Ownership::Assigned } else { Ownership::Advertised };
        let internal = |error: &dyn std::fmt::Display| ApiError::internal(error.to_string());
        let dir = WorkerDir::open(&config.data_root).map_err(|e| internal(&e))?;
        let me = identity.current();
        let (node, cluster): (_, ClusterId) = (me.node_id().clone(), me.cluster_id().clone());
        let hostname = description.hostname.clone();
        let agent = Agent::open(AgentConfig { dir: dir.clone(), identity, description, managers })
            .map_err(|e| internal(&e))?
            .with_tunnels(config.tunnels)
            .with_tenure(config.tenure)
            .with_mover(config.engine.volumes().moves().clone())
            .with_images(config.engine.images().clone());

        let facts = HostFacts::read().map_err(|e| internal(&e))?;
        let held = floating::Stored::open(dir.floating_addresses(), Arc::new(floating::Linux));
        let gossip = GossipConfig {
            claims: held.claims(),
            cluster,
            node: node.clone(),
            hostname: hostname.clone(),
            ingress_addrs: agent.assigned().borrow().ingress_addrs(),
            bind: config.gossip_bind,
            advertise,
            vtep: spec.data_path_addr,
            host_addrs: facts.global().map(|(_, addr)| addr).collect(),
            seeds: agent.gossip_seeds(advertise.port()),
            generation: dir.next_generation().map_err(|e| internal(&e))?,
            level: agent.level(),
            timing: config.gossip_timing,
        };
        let gossip = Gossip::start(gossip, agent.keys()).await.map_err(|e| match &e {
            gossip::GossipError::Bind { source, .. } => ApiError::of_bind(source, e.to_string())
                .help("the port is in use by another program or another rnd"),
            _ => ApiError::precondition(e.to_string()),
        })?;

        gossip.set_roster(agent.assigned().borrow().roster.clone());

        let stored = agent.session().borrow().clone();
        let (port, reported) =
            (underlay::port(&stored).unwrap_or(spec.data_path_port), underlay::reported_mtu(&stored));
        let assumed = Underlay::at(spec.data_path_addr, port, config.wireguard_port);
        let assumed = Underlay { mtu: reported.unwrap_or(assumed.mtu), vpn: vpn.borrow().clone(), ..assumed };
        let underlay = underlay::observe(&assumed, ownership, &BTreeSet::new());
        // A restart must not widen the networks beyond what routes and probes have shown before.
        let was_here = underlay::reported_addr(&stored)
            .is_none_or(|addr| VpnNumber::of(addr) == VpnNumber::of(underlay.addr));
        let path_mtu = reported.filter(|mtu| *mtu < underlay.mtu && was_here);
        agent
            .description()
            .send_modify(|d| d.underlay_mtu = underlay::mtu_to_report(&underlay, path_mtu, &stored));
        let underlays = watch::Sender::new(underlay.clone());
        let mut sources = probing::Sources {
            me: node.clone(),
            underlay: underlays.subscribe(),
            session: agent.session(),
            assigned: agent.assigned(),
            view: gossip.view(),
        };
        let (targets, followed) = watch::channel(sources.targets());
        let prober = Prober::start(node.clone(), advertise, gossip.clone(), followed, path_mtu)
            .map_err(|e| internal(&e))?;
        let follower = Follower {
            ownership,
            vpn,
            session: agent.session(),
            view: gossip.view(),
            probes: prober.status(),
            underlay: underlays,
            description: agent.description(),
            engine: config.engine.clone(),
        };
        let keys = data_keys(agent.session().borrow().as_deref());
        let applied = gossip.clone();
        let (reached, progress) = watch::channel(Progress { is_probing: true, ..Progress::default() });
        let own_progress = reached.clone();
        let (begun, has_begun) = oneshot::channel();
        let membership = Membership {
            begun,
            node: NodeName { id: node.clone(), hostname },
            underlay,
            data_keys: keys.clone(),
            gossip: gossip.clone(),
            reports: agent.reports(),
            attachments: agent.attachments(),
            images: agent.peers(),
            assigned: agent.assigned(),
            status: agent.status(),
            on_applied: Box::new(move |now| {
                // Set first, since later gossip messages contain it.
                applied.set_wireguard(now.wireguard);
                applied.applied(now.view.revision, now.failed_networks);
                reached.send_if_modified(|at| {
                    let next = match now.is_warming_up {
                        true => at.clone().warming_up(now.failed, now.faults),
                        false => at.clone().after(now.assigned, now.view, now.failed, now.faults),
                    };
                    let news = next != *at;
                    *at = next;
                    news
                });
            }),
        };
        let (links, reports, leave_notice) = (agent.links(&gossip), agent.reports(), agent.leave_notice());
        let logs = Arc::new(config.engine.task_logs(agent.assigned()));
        // The managers hear of this node while it adopts its tasks. They would replace them if that took long.
        let connect = async {
            has_begun.await.map(|()| agent.start(gossip.clone(), logs, progress)).unwrap_or_default()
        };
        let (entered, agent) = tokio::join!(config.engine.enter(membership), connect);
        if let Err(error) = entered {
            gossip.shutdown().await;
            return Err(error);
        }
        let mut work = JoinSet::new();
        work.spawn(sources.follow(targets));
        work.spawn(follow_volumes(config.engine.clone(), own_progress.clone()));
        work.spawn(follow_keys(
            links.session.clone(),
            config.engine.clone(),
            keys,
            links.description.clone(),
        ));
        work.spawn(follower.run());
        let (offered, offers) = watch::channel(floating::Offers::new());
        work.spawn(addresses::follow_offers(links.session.clone(), links.status.clone(), offered));
        let (engine, events, probes, view) =
            (config.engine.clone(), config.engine.events().clone(), prober.status(), gossip.view());
        let health = move || addresses::mesh_health(&engine, &probes.borrow(), &view.borrow());
        let of_mesh = links.clone();
        let floating = floating::Config {
            me: node,
            gossip: gossip.clone(),
            offers,
            hook: config.address_hook,
            mesh: Box::new(move || addresses::mesh(&of_mesh, health())),
            on_event: Box::new(move |event| events.publish(event)),
        };
        Ok(Self {
            engine: config.engine,
            reports,
            leave_notice,
            links,
            prober,
            floating: Floating::start(floating, held),
            progress: own_progress,
            agent,
            work,
        })
    }

    /// Changes the node's description. The managers are told at once, or in the next session.
    pub fn redescribe(&self, change: impl FnOnce(&mut NodeDescription)) {
        self.links.description.send_if_modified(|description| {
            let before = description.clone();
            change(description);
            *description != before
        });
    }

    /// Status of the connection to the managers.
    pub fn status(&self) -> AgentStatus {
        self.links.status.borrow().clone()
    }

    /// The last session message, with what the managers say about the cluster.
    pub fn session(&self) -> Option<Arc<pb::SessionMessage>> {
        self.links.session.borrow().clone()
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    /// This node's gossip.
    pub fn gossip(&self) -> &Gossip {
        &self.links.gossip
    }

    /// The prober of the paths to this node.
    pub fn prober(&self) -> &Prober {
        &self.prober
    }

    /// Tells the managers what follows from this node's facts, and whether those include the first probes of all new nodes.
    pub fn report(&self, facts: &NodeFacts, is_settled: bool) {
        let diagnosed = diagnosis::conditions(facts);
        let silent_peers = facts.paths.silences.iter().map(|silence| silence.addr).collect();
        self.progress.send_if_modified(|at| {
            for (code, message) in diagnosed.iter().filter(|(code, new)| at.diagnosed.get(code) != Some(new))
            {
                tracing::warn!(code = code.as_str(), "a condition has begun: {message}");
            }
            for code in at.diagnosed.keys().filter(|code| !diagnosed.contains_key(code)) {
                tracing::info!(code = code.as_str(), "a condition has ended");
            }
            let next = Progress { diagnosed, silent_peers, is_probing: !is_settled, ..at.clone() };
            std::mem::replace(at, next) != *at
        });
    }

    /// Sets the warning about this node's disk, which the managers show as a condition.
    pub fn set_disk_warning(&self, warning: Option<String>) {
        self.progress.send_if_modified(|at| std::mem::replace(&mut at.disk, warning) != at.disk);
    }

    /// Lets other nodes take this one's floating addresses, before the machine goes down.
    pub async fn hand_addresses_over(&mut self) {
        self.floating.hand_over().await;
    }

    /// Tells the managers that this node is down, so that they replace its tasks at once. The agent ends with that.
    pub async fn sign_off(&mut self) {
        if tokio::time::timeout(LAST_WORDS, self.leave_notice.send()).await.is_err() {
            tracing::warn!("cannot tell the managers that this node goes; they will report it as down");
        }
        self.agent.shutdown().await;
    }

    /// Stops the worker. Containers and their networks continue, and the next start adopts them.
    pub async fn shutdown(mut self) {
        self.floating.suspend().await;
        self.engine.suspend_containers().await;
        self.agent.shutdown().await;
        self.work.shutdown().await;
        self.prober.ended().await;
        self.engine.suspend().await;
        self.links.gossip.shutdown().await;
    }

    /// Leaves the swarm: stops and removes the tasks, and removes the networks.
    pub async fn leave(mut self) {
        self.floating.leave().await;
        self.engine.containers().unplug().await;
        // So that the managers release the addresses of containers, which they would keep for a node that is down.
        let _ = tokio::time::timeout(LAST_WORDS, self.reports.delivered(|_| true)).await;
        self.sign_off().await;
        self.work.shutdown().await;
        self.prober.ended().await;
        self.engine.leave().await;
        self.links.gossip.leave_cluster().await;
    }
}
