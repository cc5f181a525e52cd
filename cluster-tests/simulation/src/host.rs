//! A simulated machine: its disk, its clock, and the process that runs on it.
//!
//! Each process has its own tokio runtime with a single thread and paused time. To kill the process, the runtime is dropped,
//! which stops everything at once, like SIGKILL.

use std::{path::PathBuf, sync::Arc, time::Duration};

use gossip::PeerView;
use manager::{api::forward::LeaderProxy, store::Store};
use network::assigned::Assigned;
use parking_lot::Mutex;
use proto::model::NodeId;
use tokio::{
    runtime::{Builder, Runtime},
    sync::{mpsc, watch},
    time::Instant,
};
use worker::agent::Progress;

use crate::{agent::Containers, clock_and_random, disk::Disk, net::Net, users::Op, volumes::HostVolumes};

/// The role of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It runs a manager.
    Manager,
    /// It runs an agent.
    Agent,
}

/// The parts of a process that the simulation can see.
#[derive(Default)]
pub struct Shown {
    /// The store and the leader proxy of a manager that has started.
    pub manager: Option<(Store, LeaderProxy)>,
    /// An agent that has joined.
    pub worker: Option<ShownWorker>,
    /// Whether an agent has had a session since its start.
    pub in_session: bool,
    /// Why the process ended by itself.
    pub ended: Option<String>,
}

/// What an agent knows.
pub struct ShownWorker {
    /// Its node.
    pub node: NodeId,
    /// Its assignments.
    pub assigned: watch::Receiver<Arc<Assigned>>,
    /// Its gossip view.
    pub view: watch::Receiver<Arc<PeerView>>,
    /// What it tells the managers of its progress.
    pub progress: watch::Receiver<Progress>,
}

/// See [`Shown`].
pub type Window = Arc<Mutex<Shown>>;

/// A running process.
struct Process {
    runtime: Runtime,
    begun: u64,
    start: Instant,
    window: Window,
    ops: mpsc::UnboundedSender<Op>,
}

/// A machine and the process on it.
pub struct Host {
    /// Its number, which determines its address.
    pub n: usize,
    /// Its role.
    pub kind: Kind,
    /// Directory with its files.
    pub dir: PathBuf,
    /// Its database.
    pub disk: Disk,
    /// Its containers. They survive the agent, but not a power failure.
    pub containers: Containers,
    /// Its volumes.
    pub volumes: Arc<Mutex<HostVolumes>>,
    /// By how many milliseconds its wall clock is off.
    pub skew_ms: i64,
    process: Option<Process>,
    /// The process is stopped (SIGSTOP).
    frozen: bool,
    /// The process was just continued. It believes that no time has passed, but its clock has moved.
    thawed: bool,
}

impl Host {
    /// A machine that is on, without a process.
    pub fn new(n: usize, kind: Kind, dir: PathBuf, disk: Disk) -> Self {
        let containers = Containers::default();
        Self {
            n,
            kind,
            dir,
            disk,
            containers,
            volumes: Arc::default(),
            skew_ms: 0,
            process: None,
            frozen: false,
            thawed: false,
        }
    }

    /// Whether a process is running.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    fn enter(&self, net: &Net) {
        clock_and_random::set_skew(self.skew_ms);
        net.inner().current = self.n;
    }

    /// Starts a process that runs `main`.
    ///
    /// # Errors
    /// The runtime cannot be created.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        net: &Net,
        now: u64,
        main: impl FnOnce(Window, mpsc::UnboundedReceiver<Op>) -> F,
    ) -> std::io::Result<()> {
        self.enter(net);
        net.set_on(self.n, true);
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let window = Window::default();
        let (ops, rx) = mpsc::unbounded_channel();
        let (main, start) = {
            let _entered = runtime.enter();
            (main(window.clone(), rx), Instant::now())
        };
        runtime.spawn(main);
        (self.frozen, self.thawed) = (false, false);
        self.process = Some(Process { runtime, begun: now, start, window, ops });
        Ok(())
    }

    /// Runs the process until the time `now`.
    pub fn run(&mut self, net: &Net, now: u64) {
        let Some(process) = self.process.as_ref().filter(|_| !self.frozen) else { return };
        self.enter(net);
        let until = process.start + Duration::from_micros(now - process.begun);
        let thawed = std::mem::take(&mut self.thawed);
        process.runtime.block_on(async {
            if thawed {
                // In one step: a process that was stopped finds all timers expired at the same time.
                tokio::time::advance(until.saturating_duration_since(Instant::now())).await;
            }
            tokio::time::sleep_until(until).await;
        });
    }

    /// Stops the process (SIGSTOP).
    pub fn freeze(&mut self) {
        self.frozen = self.process.is_some();
    }

    /// Continues the process (SIGCONT).
    pub fn thaw(&mut self) {
        (self.frozen, self.thawed) = (false, self.frozen);
    }

    /// Whether the process is stopped.
    pub fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// Kills the process (SIGKILL).
    pub fn kill(&mut self, net: &Net) {
        self.enter(net);
        (self.frozen, self.thawed) = (false, false);
        if let Some(process) = self.process.take() {
            *process.window.lock() = Shown::default();
            // There are no other threads to wait for.
            drop(process);
        }
        net.ended(self.n);
    }

    /// A power failure. Returns how many writes are lost.
    pub fn lose_power(&mut self, net: &Net) -> u64 {
        net.set_on(self.n, false);
        self.kill(net);
        self.containers.lock().clear();
        self.disk.lose_power()
    }

    /// Looks at the process.
    pub fn seen<T>(&self, look: impl FnOnce(&Shown) -> T) -> Option<T> {
        let process = self.process.as_ref()?;
        Some(look(&process.window.lock()))
    }

    /// The store of a manager that has started.
    pub fn store(&self) -> Option<Store> {
        self.seen(|shown| shown.manager.as_ref().map(|(store, _)| store.clone()))?
    }

    /// Sends a user's request to this manager.
    pub fn ask(&self, op: Op) {
        if let Some(process) = &self.process {
            // If the process has ended, nobody answers.
            let _ = process.ops.send(op);
        }
    }
}
