//! The leader's control loops: orchestrator, allocator, scheduler and others.

use std::time::Duration;

use proto::model::{Millis, TaskId, Timestamp};
use rand::RngExt;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{
    allocator::Allocator,
    ca,
    control_loop::{self, LoopError, Plan},
    keys::{KeyManager, ROTATION},
    level::LevelRaiser,
    orchestrator::{self, Agenda},
    scheduler,
    store::{Store, state::State},
};

/// A pass is made at least this often, as a safety net.
const PERIOD: Duration = Duration::from_secs(10);

/// Settings of the loops.
#[derive(Debug, Clone, Copy)]
pub struct LoopSettings {
    /// Time between rotations of the network keys.
    pub key_rotation: Millis,
}

impl Default for LoopSettings {
    fn default() -> Self {
        Self { key_rotation: ROTATION }
    }
}

/// Starts the loops. They run until `shutdown`; one that ends earlier has met an error of the store, which it returns.
pub fn spawn(
    store: &Store,
    settings: LoopSettings,
    shutdown: &CancellationToken,
) -> JoinSet<Result<(), LoopError>> {
    let (mut services, mut histories) = (Agenda::default(), Agenda::default());
    let mut allocator = Allocator::default();
    let mut keys = KeyManager::new(settings.key_rotation);
    let mut raiser = LevelRaiser::default();
    let mut vpn = crate::vpn::VpnSwitch::default();
    let mut loops = Loops { store, shutdown, running: JoinSet::new() };
    loops.start("orchestrator", move |state, now| {
        orchestrator::plan_by(&mut services, state, now, &mut TaskId::random)
    });
    loops.start("allocator", move |state, now| allocator.plan(state, now));
    loops.start("scheduler", scheduler::plan);
    loops.start("moves", crate::moves::plan);
    loops.start("root CA", |state, _| ca::rotation::plan(state));
    loops.start("reaper", move |state, now| orchestrator::reap::plan_by(&mut histories, state, now));
    loops.start("keys", move |state, now| keys.plan(state, now, &mut |bytes| rand::rng().fill(bytes)));
    loops.start("level", move |state, now| raiser.plan(state, now, tokio::time::Instant::now()));
    loops.start("vpn", move |state, now| {
        vpn.plan(state, now, tokio::time::Instant::now(), || proto::model::ProbeKey(rand::random()))
    });
    loops.running
}

struct Loops<'a> {
    store: &'a Store,
    shutdown: &'a CancellationToken,
    running: JoinSet<Result<(), LoopError>>,
}

impl Loops<'_> {
    fn start(&mut self, name: &'static str, plan: impl FnMut(&State, Timestamp) -> Plan + Send + 'static) {
        let (store, shutdown) = (self.store.clone(), self.shutdown.clone());
        self.running.spawn(control_loop::run(name, store, PERIOD, plan, shutdown));
    }
}
