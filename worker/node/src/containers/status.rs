//! What a controller publishes about its container.

use std::sync::Arc;

use proto::model::{Definition, TaskStatus, Workload};

/// What its controller says about a container started by hand.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerStatus {
    /// Its definition.
    pub definition: Definition,
    /// Its workload while it runs or starts.
    pub workload: Option<Arc<Workload>>,
    /// Status of its last or current start.
    pub status: Option<TaskStatus>,
    /// It runs, or is starting.
    pub active: bool,
    /// The program of this run has started.
    pub up: bool,
    /// It has ended, and will be or is being restarted automatically.
    pub restarting: bool,
    /// Its runs that have ended or failed since the daemon's start.
    pub exits: Exits,
    /// Nothing will happen until a user asks for it.
    pub idle: bool,
    /// Why its last change is not on disk yet.
    pub unsaved: Option<String>,
}

/// A count of a container's ends, by which a waiter notices one even if the next run has begun.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Exits {
    count: u64,
    pub(super) last_code: i32,
}

impl Exits {
    pub(super) fn add(&mut self, code: i32) {
        *self = Self { count: self.count + 1, last_code: code };
    }
}

impl ContainerStatus {
    /// Whether a container whose program does not run is between two automatic starts. `code` is that of its
    /// last run, of whose end the controller may not have heard yet.
    pub(super) fn is_between_runs(&self, code: i32) -> bool {
        let Definition { restart, restarts, stopped, .. } = self.definition;
        if self.up { restart.after_exit(code, restarts, stopped) } else { self.restarting }
    }
}
