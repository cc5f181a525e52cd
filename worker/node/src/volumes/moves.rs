//! This node's part in each phase of a move.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use concurrency::{KeyedLocks, blocking};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    model::{MoveId, MovePhase, MoveSide, VolumeMove},
};
use runtime::RuntimeError;
use tokio::time::sleep;

use super::transfer::{self, Progress};
use crate::managers::moves::{Connect, Mover};

/// A container that is being created is in no list that could be watched.
const UNMOUNT_POLL: Duration = Duration::from_millis(10);

/// The moves that this node takes part in.
pub struct Moves {
    volumes: Arc<runtime::Volumes>,
    /// A step's thread outlives the step by a moment, and the next one must wait for it.
    locks: KeyedLocks<MoveId>,
    progress: Mutex<BTreeMap<MoveId, Weak<Progress>>>,
}

impl Moves {
    pub(crate) fn new(volumes: Arc<runtime::Volumes>) -> Self {
        Self { volumes, locks: KeyedLocks::default(), progress: Mutex::default() }
    }

    /// The bytes that the current pass of a move to this node has dealt with, and about how many it has to.
    pub fn progress(&self, id: &str) -> Option<(u64, u64)> {
        let progress = self.progress.lock().get(id)?.upgrade()?;
        Some((progress.done_bytes.load(Ordering::Relaxed), progress.total_bytes.load(Ordering::Relaxed)))
    }

    async fn as_source(&self, moving: &VolumeMove) -> Result<(), ApiError> {
        for name in &moving.scope.volumes {
            if moving.phase == MovePhase::Moved {
                self.volumes.retire(name, moving).await?;
            } else {
                self.volumes.unseal(name, moving).await?;
            }
        }
        if moving.phase.has_ended() { Ok(()) } else { self.check_movable(moving) }
    }

    async fn as_target(&self, moving: &VolumeMove, peer: &dyn Connect) -> Result<(), ApiError> {
        let lock = self.locks.lock(&moving.id).await;
        for name in &moving.scope.volumes {
            match moving.phase {
                MovePhase::Copying | MovePhase::CatchingUp => {
                    self.volumes.unseal(name, moving).await?;
                    blocking(|| self.volumes.check_vacant(name, moving))?;
                }
                MovePhase::Finishing => self.volumes.reserve(name, moving).await?,
                MovePhase::Aborted => {
                    self.volumes.unseal(name, moving).await?;
                    if !moving.keeps_copy {
                        self.volumes.discard(name, moving).await?;
                    }
                }
                MovePhase::Preparing | MovePhase::Switching | MovePhase::Moved => {}
            }
        }
        if moving.phase == MovePhase::Switching {
            return self.install(moving);
        }
        if !moving.phase.transfers() {
            return Ok(());
        }
        let progress = self.track(moving);
        let link = peer.connect().await?;
        let volumes = self.volumes.clone();
        let moving = moving.clone();
        transfer::over(link, move |socket| {
            let _lock = lock;
            transfer::receive(&volumes, &moving, &progress, socket)
        })
        .await
    }

    /// Only the loss of a copy is a reason to give up now, since some volumes may be in place already.
    fn install(&self, moving: &VolumeMove) -> Result<(), ApiError> {
        blocking(|| self.volumes.install(moving)).map_err(|error| match error {
            RuntimeError::NoSuchVolume(copy) => {
                ApiError::not_found(format!("the copy {copy} has been removed"))
            }
            other => ApiError::unavailable(other.to_string()),
        })
    }

    async fn answer(&self, moving: &VolumeMove, peer: &dyn Connect) -> Result<(), ApiError> {
        if moving.phase == MovePhase::Finishing {
            self.come_to_rest(moving).await?;
        }
        self.check_movable(moving)?;
        let link = peer.connect().await?;
        let volumes = self.volumes.clone();
        let moving = moving.clone();
        transfer::over(link, move |socket| transfer::send(&volumes, &moving, socket)).await
    }

    /// Seals the volumes, and waits until the managers have stopped the tasks that have them.
    async fn come_to_rest(&self, moving: &VolumeMove) -> Result<(), ApiError> {
        for name in &moving.scope.volumes {
            self.volumes.seal(name, moving).await?;
        }
        while moving.scope.volumes.iter().any(|name| self.volumes.is_mounted(name)) {
            // A container that was started by hand just before the seal would never stop.
            self.check_movable(moving)?;
            sleep(UNMOUNT_POLL).await;
        }
        Ok(())
    }

    fn check_movable(&self, moving: &VolumeMove) -> Result<(), ApiError> {
        let check = |name: &String| self.volumes.movable(name, moving).map(drop);
        Ok(blocking(|| moving.scope.volumes.iter().try_for_each(check))?)
    }

    fn track(&self, moving: &VolumeMove) -> Arc<Progress> {
        let progress = Arc::new(Progress::default());
        let mut all = self.progress.lock();
        all.retain(|_, other| other.strong_count() > 0);
        all.insert(moving.id.clone(), Arc::downgrade(&progress));
        progress
    }
}

impl Mover for Moves {
    fn fulfil<'a>(
        &'a self,
        moving: &'a VolumeMove,
        side: MoveSide,
        peer: &'a dyn Connect,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        match side {
            MoveSide::Source => self.as_source(moving).boxed(),
            MoveSide::Target => self.as_target(moving, peer).boxed(),
        }
    }

    fn send<'a>(
        &'a self,
        moving: &'a VolumeMove,
        peer: &'a dyn Connect,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        self.answer(moving, peer).boxed()
    }
}
