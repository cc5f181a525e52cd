//! Limits how many tasks a node starts at the same time. Creating a container costs far more than running most of them, and
//! a hundred at once would starve running tasks and a manager on the same machine. Pulling images is not limited: it mostly
//! waits for the network, and one slow registry would block tasks whose images are present.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// Tasks that start at the same time, per CPU.
const PER_CORE: usize = 2;
/// The start permits of a node. Clones share them.
#[derive(Debug, Clone)]
pub struct StartLimiter {
    pub(super) free: Arc<Semaphore>,
    pub(super) at_once: usize,
}

impl StartLimiter {
    /// `at_once` permits, at least one.
    pub fn new(at_once: usize) -> Self {
        let at_once = at_once.clamp(1, Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(at_once)), at_once }
    }

    /// A limit that suits this machine's CPUs.
    pub fn by_cores() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, usize::from) * PER_CORE)
    }

    /// No limit.
    pub(crate) fn unlimited() -> Self {
        Self::new(Semaphore::MAX_PERMITS)
    }
}
