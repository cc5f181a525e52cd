//! Runs a machine as a member of a swarm. One loop, the `reconciler`, carries out what the crate `membership` plans, and takes
//! users' `commands` between two steps. What differs between the daemon and the simulation is behind [`Host`].
//!
//! * `node` has all that is stored and runs while there is a membership; `files`, `local_manager` and `local_vpn` are its parts.
//! * `questions` wait for the managers, whom the `asker` calls. `founding` prepares a new membership, `follow` the turn to a restored manager.
//! * `facts` are for `doctor`, and `entrances` for those who want to join.

mod asker;
mod commands;
mod entrances;
mod facts;
mod files;
mod follow;
mod founding;
mod host;
mod local_manager;
mod local_vpn;
mod node;
mod questions;
mod reconciler;

use std::{sync::Arc, time::Duration};

use certs::SharedIdentity;
pub use commands::Swarm;
pub use facts::directory;
pub use founding::RestoreOutcome;
pub use host::{Host, Settings};
pub use local_manager::LocalManager;
use membership::{Addresses, Change, State};
use proto::model::{NodeId, Role};
pub use reconciler::Remains;
use tokio::sync::watch;

/// How long one call to a manager may take, if it can be repeated or left out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command waits for what it has set going (as Docker's client does for a join). That goes on afterwards.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// This node while it is a member.
pub struct Member<W> {
    /// The stored ones, which are the outer ones in a swarm with WireGuard.
    pub addresses: Addresses,
    pub identity: SharedIdentity,
    pub local_manager: LocalManager,
    pub worker: W,
    pub links: worker::agent::Links,
}

impl<W> Member<W> {
    pub fn node_id(&self) -> NodeId {
        self.identity.current().node_id().clone()
    }

    /// Whether it is a manager, or is about to become one.
    pub fn is_manager(&self) -> bool {
        self.identity.current().role() == Role::Manager
    }

    /// Whether it is a manager that has not failed. One that has knows only what a worker knows.
    pub fn is_working_manager(&self) -> bool {
        self.is_manager() && self.local_manager.error().is_none()
    }
}

/// What the loop shares with its questions and with the API.
struct Shared<H: Host> {
    host: Arc<H>,
    settings: Settings,
    files: files::Files,
    vpn: local_vpn::LocalVpn,
    state: watch::Sender<State<Member<H::Worker>>>,
}

impl<H: Host> Shared<H> {
    /// Shows a change, and takes the worker from those who look at it.
    fn begin(&self, change: Change) -> Option<H::Worker> {
        match self.state.send_replace(State::Changing(change)) {
            State::Member(member) => Some(member.worker),
            _ => None,
        }
    }
}
