//! A simulated machine: its disk, its clock, and the process that runs on it.
//!
//! Each process has its own tokio runtime with a single thread and paused time. To kill the process, the runtime is dropped,
//! which stops everything at once, like SIGKILL.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use diagnosis::facts::NodeFacts;
use manager::store::Store;
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    sync::mpsc,
    time::Instant,
};

use crate::{
    agent::Containers,
    clock_and_random,
    commands::{Command, SwarmCommand},
    daemon::{Member, Swarm},
    disk::Disk,
    net::Net,
    users::Op,
    volumes::HostVolumes,
};

/// The parts of a process that the simulation can see.
#[derive(Default)]
pub struct Shown {
    /// None until its API serves.
    pub swarm: Option<Arc<Swarm>>,
    /// A command for its membership has not returned yet.
    pub is_busy: bool,
    pub facts: Option<NodeFacts>,
}

/// See [`Shown`].
pub type Window = Arc<Mutex<Shown>>;

/// A running process.
struct Process {
    runtime: Runtime,
    begun: u64,
    start: Instant,
    window: Window,
    ops: mpsc::UnboundedSender<Command>,
}

/// A machine and the process on it.
pub struct Host {
    /// Its number, which determines its address.
    pub n: usize,
    /// Directory with its files.
    pub dir: PathBuf,
    /// Its database.
    pub disk: Disk,
    /// How often its daemon has waited for files, which the database is not among.
    pub fsyncs: u64,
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
    pub fn new(n: usize, net: &Net, dir: PathBuf, disk: Disk) -> Self {
        let containers = net.inner().hosts[n].containers.clone();
        Self {
            n,
            dir,
            disk,
            fsyncs: 0,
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
        main: impl FnOnce(Window, mpsc::UnboundedReceiver<Command>) -> F,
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
        let fsyncs_before = durable::fsyncs();
        process.runtime.block_on(async {
            if thawed {
                // In one step: a process that was stopped finds all timers expired at the same time.
                tokio::time::advance(until.saturating_duration_since(Instant::now())).await;
            }
            tokio::time::sleep_until(until).await;
        });
        self.fsyncs += durable::fsyncs() - fsyncs_before;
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
        let kernel = &mut net.inner().hosts[self.n];
        (kernel.wireguard, kernel.entry) = Default::default();
        self.disk.lose_power()
    }

    /// Deletes all its files.
    pub fn wipe(&self) -> std::io::Result<()> {
        self.disk.set_full(false);
        std::fs::remove_dir_all(&self.dir)?;
        std::fs::create_dir_all(&self.dir)
    }

    /// Makes its disk an image of another's.
    pub fn copy(&self, original: &Self) -> std::io::Result<()> {
        self.wipe()?;
        self.disk.copy(&original.disk);
        copy_tree(&original.dir, &self.dir)
    }

    pub fn swarm(&self) -> Option<Arc<Swarm>> {
        self.process.as_ref()?.window.lock().swarm.clone()
    }

    pub fn member<T>(&self, look: impl FnOnce(&Member) -> T) -> Option<T> {
        self.swarm()?.with_member(look)
    }

    /// The store of a manager that has started.
    pub fn is_in_session(&self) -> bool {
        self.member(|member| member.links.status.borrow().manager.is_some()) == Some(true)
    }

    pub fn store(&self) -> Option<Store> {
        self.member(|member| member.local_manager.store())?
    }

    pub fn take_facts(&self) -> Option<NodeFacts> {
        self.process.as_ref()?.window.lock().facts.take()
    }

    pub fn send(&self, command: Command) {
        if let Some(process) = &self.process {
            // If the process has ended, nobody answers.
            let _ = process.ops.send(command);
        }
    }

    /// Sends a user's request to this manager.
    pub fn ask(&self, op: Op) {
        self.send(Command::Ask(op));
    }

    pub fn is_busy(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.window.lock().is_busy)
    }

    /// Types a command, unless the last one has not returned.
    pub fn command(&self, command: SwarmCommand) {
        if let Some(process) = self.process.as_ref().filter(|_| !self.is_busy()) {
            process.window.lock().is_busy = true;
            self.send(Command::Swarm(command));
        }
    }
}

fn copy_tree(from: &Path, to: &Path) -> std::io::Result<()> {
    if !from.is_dir() {
        return std::fs::copy(from, to).map(drop);
    }
    std::fs::create_dir_all(to)?;
    from.read_dir()?
        .try_for_each(|entry| entry.and_then(|entry| copy_tree(&entry.path(), &to.join(entry.file_name()))))
}
