//! The swarm that is made of a backup.
//!
//! **The machine is a new node.** It has none of the old one's volumes, and the old one may come back.
//!
//! **The old managers become workers.** If they come back, they are not believed as managers, and can follow like the others.
//!
//! **A new epoch begins**, as with `--force-new-cluster`, since workers have seen later revisions than the backup's.
//!
//! **Tasks that did not run yet are replaced.** One may run by now with other addresses than it would get, or have passed its own on.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use certs::{Identity, Subject, UnlockKey, new_csr, possession};
use proto::{
    error::ApiError,
    model::{
        Availability, Meta, Network, Node, NodeDescription, NodeId, NodeState, Revision, Role, Task,
        TaskState, Timestamp,
    },
};

use super::{Backup, stragglers};
use crate::{
    api::auth,
    blocking, ca,
    run::ManagerError,
    store::{
        Command, CommandError, OpenDatabase, State,
        apply::apply,
        command::Proposal,
        force_new_cluster::{fresh_second, next_epoch},
        install::install,
        level,
    },
};

/// The machine that goes on with the swarm.
#[derive(Debug, Clone)]
pub struct Heir {
    /// Where other nodes reach its manager.
    pub addr: SocketAddr,
    /// Whether it gets tasks.
    pub availability: Availability,
    /// What it says about itself.
    pub description: Option<NodeDescription>,
}

/// A swarm with a new manager, of which nothing is stored yet.
pub struct Restored {
    /// The manager's identity.
    pub identity: Identity,
    /// The key that locks its disk, if the swarm has autolock.
    pub unlock: Option<UnlockKey>,
    /// The workers that were up at the backup.
    pub workers: Vec<NodeId>,
    /// The managers of that time.
    pub managers: Vec<NodeId>,
    node: Node,
    state: Arc<State>,
}

impl Backup {
    /// Makes `heir` the only manager. Changes nothing anywhere.
    ///
    /// # Errors
    /// It gets no certificate.
    pub async fn restore(&self, heir: Heir) -> Result<Restored, ApiError> {
        let (key_pem, csr_pem) = new_csr()?;
        let node = Node {
            description: heir.description,
            raft_id: rand::random_range(1..=u64::MAX >> 1),
            raft_addr: Some(heir.addr),
            keys: vec![possession::requested_key(&csr_pem)?],
            ..ca::joined(&NodeId::random(), Role::Manager, heir.availability)
        };
        // A fresh machine may not have set its clock yet.
        let state = inherited(self, &node, fresh_second().await.max(self.taken_at))?;
        let (cluster, version) = (&self.cluster, auth::version(&state));
        let subject =
            Subject { node_id: node.id.clone(), role: Role::Manager, cluster_id: cluster.id.clone() };
        let cert_pem = match &self.voucher {
            None => ca::issue(cluster, &csr_pem, &subject, version)?,
            Some(voucher) => {
                ca::sign(cluster, voucher, &csr_pem, subject, version).await.map_err(|error| {
                    error.help(
                        "the CA must be up, and accept the certificate of the manager that took the backup, \
                     which may have expired",
                    )
                })?
            }
        };
        let unlock = UnlockKey::parse_optional(&cluster.unlock_key.0)?;
        let ids = |is: fn(&Node) -> bool| {
            self.state.nodes.values().filter(|n| is(n)).map(|n| n.id.clone()).collect()
        };
        Ok(Restored {
            identity: Identity::new(&cluster.root_ca.trusted_pem(), &cert_pem, &key_pem)?,
            unlock,
            workers: ids(|node| !manages(node) && node.status.state != NodeState::Down),
            managers: ids(manages),
            node,
            state: Arc::new(state),
        })
    }
}

impl Restored {
    /// Creates the manager's database in `dir`, which must have none.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn install(&self, dir: &Path, database: OpenDatabase) -> Result<(), ApiError> {
        let (dir, unlock): (PathBuf, _) = (dir.into(), self.unlock.clone());
        let (state, node) = (self.state.clone(), self.node.clone());
        let installed = blocking::run(move || install(&dir, &database, unlock.as_ref(), &state, &node)).await;
        installed.map_err(|e| ManagerError::Ended(e.to_string()))?.map_err(ManagerError::Store)?;
        Ok(())
    }
}

/// Whether a node is a manager, or on its way from or to that role.
fn manages(node: &Node) -> bool {
    node.raft_id != 0 || node.role == Role::Manager || node.spec.role == Role::Manager
}

/// Whether a service's task had yet to run.
fn is_starting(task: &Task) -> bool {
    task.attached_container.is_none()
        && task.desired <= TaskState::Running
        && task.status.state < TaskState::Running
}

/// The allocator tells the backup's networks and tasks by their age, and a leader whose clock was ahead may have created them.
fn backdate(state: &mut State, latest: Timestamp) {
    let before = state.clone();
    for network in before.networks.values().filter(|network| network.meta.created_at > latest) {
        state.put(Network { meta: Meta { created_at: latest, ..network.meta }, ..Network::clone(network) });
    }
    for task in before.tasks.values().filter(|task| task.meta.created_at > latest) {
        state.put(Task { meta: Meta { created_at: latest, ..task.meta }, ..Task::clone(task) });
    }
}

/// The backup's state one revision later, with `heir` as the only manager. Pure.
fn inherited(backup: &Backup, heir: &Node, now: Timestamp) -> Result<State, CommandError> {
    let Backup { state: before, cluster, .. } = backup;
    let (mut state, revision) = (State::clone(before), Revision(before.revision.0.saturating_add(1)));
    for node in before.nodes.values() {
        let mut node = Node::clone(node);
        node.meta.version = revision;
        if node.status.state != NodeState::Down {
            node.status.state = NodeState::Unknown;
            node.status.message = match manages(&node) {
                true => "was a manager when the backup was taken".into(),
                false => stragglers::AWAITED.into(),
            };
        }
        if manages(&node) {
            (node.role, node.spec.role) = (Role::Worker, Role::Worker);
            (node.raft_id, node.raft_addr) = (0, None);
            node.conditions.clear();
        }
        state.put(node);
    }
    let epoch = next_epoch(cluster.epoch, now);
    backdate(&mut state, Timestamp(epoch.saturating_mul(1000) - 1));
    // Nodes tell network keys apart by this clock, and may know later ones than the backup does.
    let clock = epoch.max(cluster.key_clock.saturating_add(1));
    let mut commands = vec![
        Command::BeginEpoch(epoch),
        Command::SetNetworkKeys { keys: cluster.network_keys.clone(), clock },
        level::fit(before.level(), Command::CreateNode(Box::new(heir.clone())))?,
    ];
    commands.extend(before.tasks.values().filter(|task| is_starting(task)).map(|task| {
        Command::SetTaskDesired {
            id: task.id.clone(),
            desired: TaskState::Shutdown,
            start_after: task.start_after,
        }
    }));
    let proposal = Proposal { commands, at: now, rules: level::rules(before.level()) };
    for outcome in apply(&mut state, revision, &proposal).outcomes {
        outcome?;
    }
    Ok(state)
}
