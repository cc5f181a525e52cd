//! Invariant 28: a move loses no write, and no task runs on a volume that a move has sealed.
//!
//! A volume is the number of writes to it. The agent's own code drives the moves, and the numbers travel
//! through the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use node::managers::moves::{Connect, Mover};
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    model::{LocalVolumes, MoveId, MovePhase, MoveSide, NodeId, Task, VolumeMove},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    time::sleep,
};
use worker::agent::Progress;

use crate::trace::Trace;

const UNMOUNT_POLL: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Volume {
    writes: u64,
    is_mounted: bool,
    seal: Option<Seal>,
}

#[derive(Clone)]
pub struct Seal {
    pub id: MoveId,
    step: u64,
    /// The node that this machine was then.
    pub node: NodeId,
}

impl Seal {
    fn new(moving: &VolumeMove, node: &NodeId) -> Self {
        Self { id: moving.id.clone(), step: moving.step, node: node.clone() }
    }
}

/// A host's volumes. They outlive its agent.
#[derive(Default)]
pub struct HostVolumes {
    volumes: BTreeMap<String, Volume>,
    /// The writes in the copies that have not been given their names yet.
    copies: BTreeMap<(MoveId, String), u64>,
}

impl HostVolumes {
    /// Deletes seals by hand.
    pub fn lift_seals(&mut self, is_stale: impl Fn(&Seal) -> bool) {
        for volume in self.volumes.values_mut() {
            volume.seal.take_if(|seal| is_stale(seal));
        }
    }
}

/// The writes that the target of each move has got, for its source to compare.
pub type Arrivals = Arc<Mutex<BTreeMap<(MoveId, String), u64>>>;

/// What an agent does with its host's volumes.
pub struct Volumes {
    pub host: Arc<Mutex<HostVolumes>>,
    pub arrivals: Arrivals,
    pub progress: watch::Sender<Progress>,
    pub trace: Trace,
}

fn names(task: &Task) -> impl Iterator<Item = &String> {
    task.spec.container.mounts.iter().map(|mount| &mount.source)
}

fn interrupted(error: std::io::Error) -> ApiError {
    ApiError::unavailable(error.to_string())
}

impl Volumes {
    /// Whether a task can have its volumes.
    pub fn admits(&self, task: &Task) -> bool {
        let host = self.host.lock();
        names(task).all(|name| host.volumes.get(name).is_none_or(|volume| volume.seal.is_none()))
    }

    /// Lets these tasks, and no others, have their volumes mounted and write to them.
    pub fn write<'a>(&self, started: impl Iterator<Item = &'a Task>) {
        let mut host = self.host.lock();
        host.volumes.values_mut().for_each(|volume| volume.is_mounted = false);
        for name in started.flat_map(names) {
            let volume = host.volumes.entry(name.clone()).or_default();
            volume.is_mounted = true;
            volume.writes += 1;
        }
        self.list(&host);
    }

    fn list(&self, host: &HostVolumes) {
        let listed: Option<LocalVolumes> = Some(host.volumes.keys().cloned().collect());
        self.progress.send_if_modified(|at| std::mem::replace(&mut at.volumes, listed) != at.volumes);
    }

    /// The work of a phase for one volume, without the transfer.
    fn arrange(&self, moving: &VolumeMove, side: MoveSide, name: &String) -> Result<(), ApiError> {
        let mut host = self.host.lock();
        let key = (moving.id.clone(), name.clone());
        let seal = host.volumes.get(name).and_then(|volume| volume.seal.clone());
        let is_sealed = seal.as_ref().is_some_and(|seal| seal.id == moving.id);
        let is_outdated = is_sealed && seal.is_some_and(|seal| seal.step < moving.step);
        match (side, moving.phase) {
            (MoveSide::Source, MovePhase::Moved) if is_sealed => {
                let left = host.volumes.remove(name).map(|volume| volume.writes);
                let arrived = self.arrivals.lock().get(&key).copied();
                if left != arrived {
                    self.trace.fail(format!(
                        "a move loses writes (invariant 28): {arrived:?} of {left:?} to {name}"
                    ));
                }
                self.trace.count("volumes moved", 1);
            }
            (MoveSide::Source, _) if is_outdated => host.volumes.entry(name.clone()).or_default().seal = None,
            (MoveSide::Source, _) => {}
            (MoveSide::Target, MovePhase::Switching) if is_sealed => {
                let writes =
                    host.copies.remove(&key).ok_or_else(|| ApiError::not_found("the copy is gone"))?;
                host.volumes.insert(name.clone(), Volume { writes, ..Volume::default() });
                self.arrivals.lock().insert(key, writes);
            }
            (MoveSide::Target, MovePhase::Switching) => {}
            (MoveSide::Target, phase) => {
                if is_outdated {
                    host.volumes.remove(name);
                }
                if phase.transfers() && !is_sealed && host.volumes.contains_key(name) {
                    return Err(ApiError::conflict(format!("there is a volume {name} already")));
                }
                if phase == MovePhase::Finishing {
                    host.volumes.entry(name.clone()).or_default().seal = Some(Seal::new(moving, &moving.to));
                }
            }
        }
        self.list(&host);
        Ok(())
    }

    /// Seals a volume if the phase asks for that. Returns its writes, once they may be sent.
    fn offer(&self, moving: &VolumeMove, name: &String) -> Result<Option<u64>, ApiError> {
        let mut host = self.host.lock();
        let is_usable = |volume: &&mut Volume| volume.seal.as_ref().is_none_or(|seal| seal.id == moving.id);
        let volume = host
            .volumes
            .get_mut(name)
            .filter(is_usable)
            .ok_or_else(|| ApiError::not_found("no such volume"))?;
        if moving.phase != MovePhase::Finishing {
            return Ok(Some(volume.writes));
        }
        volume.seal = Some(Seal::new(moving, &moving.from));
        Ok((!volume.is_mounted).then_some(volume.writes))
    }
}

impl Mover for Volumes {
    fn fulfil<'a>(
        &'a self,
        moving: &'a VolumeMove,
        side: MoveSide,
        peer: &'a dyn Connect,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        async move {
            moving.scope.volumes.iter().try_for_each(|name| self.arrange(moving, side, name))?;
            if side == MoveSide::Source || !moving.phase.transfers() {
                return Ok(());
            }
            let mut link = peer.connect().await?;
            for name in &moving.scope.volumes {
                let writes = link.stream.read_u64().await.map_err(interrupted)?;
                self.host.lock().copies.insert((moving.id.clone(), name.clone()), writes);
            }
            Ok(())
        }
        .boxed()
    }

    fn send<'a>(
        &'a self,
        moving: &'a VolumeMove,
        peer: &'a dyn Connect,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        async move {
            let mut link = peer.connect().await?;
            for name in &moving.scope.volumes {
                let writes = loop {
                    match self.offer(moving, name)? {
                        Some(writes) => break writes,
                        None => sleep(UNMOUNT_POLL).await,
                    }
                };
                link.stream.write_u64(writes).await.map_err(interrupted)?;
            }
            link.stream.read_u8().await.map(drop).map_err(interrupted)
        }
        .boxed()
    }
}
