//! Commands for moves of volumes. Each names the step that it was decided in, so a late one changes nothing.

use std::sync::Arc;

use proto::model::{MoveId, MovePhase, MoveSide, Node, NodeState, VolumeClaim, VolumeMove};

use super::{Applying, refuse};
use crate::store::command::{MoveChange, Outcome};

impl Applying<'_> {
    pub(super) fn create_move(&mut self, new: &VolumeMove) -> Outcome {
        self.found::<Node>(&new.from)?;
        self.found::<Node>(&new.to)?;
        if self.state.volume_moves.get(&new.id).is_some() || new.from == new.to {
            return refuse(format!("move {} exists already, or leads nowhere", new.id));
        }
        self.take_scope(new)?;
        self.create(new.clone());
        Ok(())
    }

    /// A volume on a node, and a slot, belong to one move at a time.
    fn take_scope(&mut self, new: &VolumeMove) -> Outcome {
        let others: Vec<_> = self.state.volume_moves.values().filter(|m| m.id != new.id).cloned().collect();
        let shares_slots = |other: &VolumeMove| !other.scope.slots.is_disjoint(&new.scope.slots);
        for other in &others {
            let shares_node = other.occupies(&new.from) || other.occupies(&new.to);
            let shares_volume = shares_node && !other.scope.volumes.is_disjoint(&new.scope.volumes);
            if shares_volume || shares_slots(other) && !other.phase.has_ended() {
                return refuse(format!("another move of {} is not over yet", other.scope.described()));
            }
        }
        for other in others.into_iter().filter(|other| other.holds_slots && shares_slots(other)) {
            self.update(other, |other| other.holds_slots = false);
        }
        Ok(())
    }

    pub(super) fn change_move(&mut self, id: &MoveId, step: u64, change: &MoveChange) -> Outcome {
        let old = self.found::<VolumeMove>(id)?;
        if old.step != step && *change != MoveChange::Cancel {
            return refuse(format!("move {id} is at step {}, not {step}", old.step));
        }
        let has_ended = old.phase.has_ended();
        match change {
            MoveChange::Confirm(MoveSide::Source) => self.update(old, |new| new.awaits_source = false),
            MoveChange::Confirm(MoveSide::Target) => self.update(old, |new| new.awaits_target = false),
            MoveChange::Enter(phase, scope) if old.may_enter(*phase) => {
                let mut new = VolumeMove { scope: scope.clone(), ..VolumeMove::clone(&old) };
                if new.scope != old.scope {
                    self.take_scope(&new)?;
                }
                new.enter(*phase);
                if *phase == MovePhase::Moved {
                    self.pass_claims(&new);
                }
                self.update(old, |stored| *stored = new);
            }
            MoveChange::Abort(why) if !has_ended => self.abort(old, why),
            MoveChange::Cancel if !has_ended && old.phase != MovePhase::Switching => {
                self.abort(old, "it was cancelled");
            }
            MoveChange::Release if has_ended => self.update(old, |new| new.holds_slots = false),
            MoveChange::Forget if has_ended => self.forget(old),
            _ => return refuse(format!("the move of {} has gone too far for that", old.scope.described())),
        }
        Ok(())
    }

    fn abort(&mut self, old: Arc<VolumeMove>, why: &str) {
        let is_source_lost = self
            .state
            .nodes
            .get(&old.from)
            .is_none_or(|node| matches!(node.status.state, NodeState::Down | NodeState::Disconnected));
        self.update(old, |new| {
            new.enter(MovePhase::Aborted);
            new.error = why.to_owned();
            new.keeps_copy = is_source_lost;
        });
    }

    /// In the same entry as the move's end, so that no slot is ever without a home.
    fn pass_claims(&mut self, moved: &VolumeMove) {
        let is_moved = |claim: &VolumeClaim| moved.scope.volumes.contains(&claim.volume);
        let Ok(source) = self.found::<Node>(&moved.from) else { return };
        let Ok(target) = self.found::<Node>(&moved.to) else { return };
        let passed: Vec<VolumeClaim> =
            source.claims.iter().filter(|claim| is_moved(claim)).cloned().collect();
        self.update(source, |node| node.claims.retain(|claim| !is_moved(claim)));
        self.update(target, |node| {
            node.claims.retain(|claim| !is_moved(claim));
            node.claims.extend(passed);
            node.claims.sort();
        });
    }
}
