//! What is typed on a host.

use std::{net::SocketAddr, sync::Arc};

use diagnosis::facts::NodeFacts;
use docker_api::swarm::membership::{Init, InitRequest, JoinRequest};
use manager::backup::Backup;
use proto::{
    error::ApiError,
    model::{Availability, ClusterSpec},
};

use crate::{
    backups,
    daemon::{Daemon, Swarm},
    host::Window,
    users::{self, Op},
};

pub enum Command {
    /// A request to the managers.
    Ask(Op),
    /// Attaches a container that a user has started by hand to this network.
    Run(String),
    Backup,
    /// Collects the host's facts for `doctor`.
    Examine,
    /// Stops the daemon in good order.
    Terminate,
    Swarm(SwarmCommand),
}

pub enum SwarmCommand {
    Init(Box<ClusterSpec>),
    /// Managers join paused, so that what happens to them costs no task.
    Join {
        at: SocketAddr,
        token: String,
        is_manager: bool,
    },
    Leave {
        force: bool,
    },
    /// With each key that the swarm has had, the newest first.
    Unlock(Vec<String>),
    ForceNewCluster {
        addr: Option<SocketAddr>,
    },
    Restore(Box<Backup>),
    Follow(SocketAddr),
}

pub async fn run(command: Command, swarm: Arc<Swarm>, daemon: Arc<Daemon>, window: Window) {
    let ledger = daemon.ledger.clone();
    match command {
        Command::Ask(op) => {
            let Some(gate) = swarm.with_member(|member| member.local_manager.api()).flatten() else { return };
            users::ask(op, gate, ledger).await;
        }
        Command::Run(network) => {
            let Some(attachments) = swarm.with_member(|member| member.worker.attachments.clone()) else {
                return;
            };
            users::run(network, attachments, ledger).await;
        }
        Command::Backup => backups::take(&swarm, ledger).await,
        Command::Examine => {
            let mut facts = NodeFacts { name: daemon.hostname(), ..NodeFacts::default() };
            let tried = swarm.try_managers().await;
            swarm.add_facts(&mut facts, tried);
            window.lock().facts = Some(facts);
        }
        Command::Terminate => {}
        Command::Swarm(command) => {
            let (name, result) = change(command, &swarm).await;
            let trace = ledger.trace();
            match result {
                Ok(()) => {
                    trace.line(format_args!("{name} on host {}", daemon.host));
                    trace.count(name, 1);
                }
                Err(error) => trace.line(format_args!("{name} on host {} fails: {error}", daemon.host)),
            }
            window.lock().is_busy = false;
        }
    }
}

async fn init(swarm: &Swarm, request: InitRequest, spec: ClusterSpec) -> Result<(), ApiError> {
    swarm.init(Init { spec, availability: Availability::Pause, ..request.try_into()? }).await.map(drop)
}

async fn change(command: SwarmCommand, swarm: &Swarm) -> (&'static str, Result<(), ApiError>) {
    match command {
        SwarmCommand::Init(spec) => ("swarm init", init(swarm, InitRequest::default(), *spec).await),
        SwarmCommand::Join { at, token, is_manager } => {
            let availability = if is_manager { "pause" } else { "active" }.into();
            let request = JoinRequest {
                remote_addrs: vec![at.to_string()],
                join_token: token,
                availability,
                ..Default::default()
            };
            ("swarm join", swarm.join(request).await)
        }
        SwarmCommand::Leave { force } => ("swarm leave", swarm.leave(force).await),
        SwarmCommand::Unlock(keys) => {
            let mut result = Err(ApiError::invalid("no key is known"));
            for key in keys {
                if result.is_err() {
                    result = swarm.unlock(&key).await;
                }
            }
            ("swarm unlock", result)
        }
        SwarmCommand::ForceNewCluster { addr } => {
            let addr = addr.map(|addr| addr.to_string()).unwrap_or_default();
            let request = InitRequest {
                force_new_cluster: true,
                advertise_addr: addr.clone(),
                listen_addr: addr,
                ..Default::default()
            };
            ("swarm init --force-new-cluster", init(swarm, request, ClusterSpec::default()).await)
        }
        SwarmCommand::Restore(backup) => {
            ("swarm restore", swarm.restore(*backup, Default::default(), Availability::Pause).await.map(drop))
        }
        SwarmCommand::Follow(manager) => ("swarm follow", swarm.follow(&manager.to_string()).await),
    }
}
