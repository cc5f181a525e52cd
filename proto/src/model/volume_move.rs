//! The move of local volumes, and of the tasks that use them, from one node to another.

use std::collections::BTreeSet;

use super::{Meta, MoveId, NodeId, Task};

/// Label of the copy that a move leaves on its source. The value is the volume's name.
pub const OUTDATED_COPY_LABEL: &str = "rn.outdated-copy-of";
/// Label of the copy that a move builds up on its target. The value is the volume's name.
pub const INCOMPLETE_COPY_LABEL: &str = "rn.incomplete-copy-of";

/// How far a move is. The volumes belong to the source until `Switching`, and to the target from `Moved` on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MovePhase {
    /// The target copies everything while the tasks run. A move that is disturbed comes back here.
    #[default]
    Copying,
    /// The tasks' successors get their place and their image on the target.
    Preparing,
    /// The target copies what has changed, until that gets no less.
    CatchingUp,
    /// The tasks stop and the source seals the volumes. The target copies the rest, and verifies it.
    Finishing,
    /// The target gives its copies the volumes' names. The move can no longer be cancelled.
    Switching,
    /// The successors start, and the source marks its copies as outdated.
    Moved,
    /// It was cancelled or has failed, and both nodes undo their parts.
    Aborted,
}

/// One of the two nodes of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveSide {
    Source,
    Target,
}

impl MovePhase {
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Moved | Self::Aborted)
    }

    /// Whether the target fetches files from the source.
    pub const fn transfers(self) -> bool {
        matches!(self, Self::Copying | Self::CatchingUp | Self::Finishing)
    }

    /// Whether a node has work that it confirms.
    pub const fn awaits(self, side: MoveSide) -> bool {
        match side {
            MoveSide::Source => matches!(self, Self::Copying | Self::Moved | Self::Aborted),
            MoveSide::Target => !matches!(self, Self::Preparing | Self::Moved),
        }
    }
}

/// A slot of a replicated service. As in a claim, the service is named, so that it may be removed and created
/// again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MovingSlot {
    pub service: String,
    pub slot: u64,
}

impl MovingSlot {
    pub fn of(task: &Task) -> Self {
        Self { service: task.service_name.clone(), slot: task.slot }
    }
}

impl std::fmt::Display for MovingSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.service, self.slot)
    }
}

/// What has to move together: a task needs all its volumes on one node, and a volume all its tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoveScope {
    pub volumes: BTreeSet<String>,
    pub slots: BTreeSet<MovingSlot>,
}

impl MoveScope {
    /// `volume db`, or `volumes db, wal`.
    pub fn described(&self) -> String {
        let names: Vec<&str> = self.volumes.iter().map(String::as_str).collect();
        format!("volume{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
    }
}

/// A move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeMove {
    pub id: MoveId,
    pub meta: Meta,
    pub from: NodeId,
    pub to: NodeId,
    pub scope: MoveScope,
    pub phase: MovePhase,
    /// Rises with each change of the phase, so that work for an earlier one counts for nothing.
    pub step: u64,
    /// The source has work in this step, and has not confirmed it yet.
    pub awaits_source: bool,
    /// The same for the target.
    pub awaits_target: bool,
    /// The move decides where its slots run. After its end it does so until they have run again.
    pub holds_slots: bool,
    /// Why it was aborted.
    pub error: String,
    /// It was aborted while the source was lost, so the target's incomplete copy may be all that is left.
    pub keeps_copy: bool,
}

impl VolumeMove {
    /// A move that is not stored yet.
    pub fn new(id: MoveId, from: NodeId, to: NodeId, scope: MoveScope) -> Self {
        Self {
            id,
            meta: Meta::default(),
            from,
            to,
            scope,
            phase: MovePhase::Copying,
            step: 1,
            awaits_source: true,
            awaits_target: true,
            holds_slots: true,
            error: String::new(),
            keeps_copy: false,
        }
    }

    /// Begins the next step.
    pub fn enter(&mut self, phase: MovePhase) {
        self.phase = phase;
        self.step += 1;
        self.awaits_source = phase.awaits(MoveSide::Source);
        self.awaits_target = phase.awaits(MoveSide::Target);
    }

    /// The two steps that give the volumes to the target each need its word for the one before.
    pub fn may_enter(&self, phase: MovePhase) -> bool {
        match (self.phase, phase) {
            (MovePhase::Finishing, MovePhase::Switching) | (MovePhase::Switching, MovePhase::Moved) => {
                !self.awaits_target
            }
            (MovePhase::Switching | MovePhase::Moved | MovePhase::Aborted, _)
            | (_, MovePhase::Switching | MovePhase::Moved | MovePhase::Aborted) => false,
            _ => true,
        }
    }

    pub fn side_of(&self, node: &NodeId) -> Option<MoveSide> {
        let sides = [(&self.from, MoveSide::Source), (&self.to, MoveSide::Target)];
        sides.into_iter().find(|(id, _)| *id == node).map(|(_, side)| side)
    }

    pub const fn awaits(&self, side: MoveSide) -> bool {
        match side {
            MoveSide::Source => self.awaits_source,
            MoveSide::Target => self.awaits_target,
        }
    }

    /// Whether a node takes part, and is not done with it for good.
    pub fn occupies(&self, node: &NodeId) -> bool {
        self.side_of(node).is_some_and(|side| !self.phase.has_ended() || self.awaits(side))
    }

    /// Whether the move decides where a task runs.
    pub fn holds(&self, task: &Task) -> bool {
        let is_its = |held: &MovingSlot| held.slot == task.slot && held.service == task.service_name;
        self.holds_slots && !task.job && self.scope.slots.iter().any(is_its)
    }
}
