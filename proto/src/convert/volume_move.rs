//! Moves of volumes.

use super::{Malformed, meta, parse};
use crate::{model, pb};

impl From<model::MoveScope> for pb::MoveScope {
    fn from(m: model::MoveScope) -> Self {
        let slot = |model::MovingSlot { service, slot }| pb::MovingSlot { service, slot };
        Self { volumes: m.volumes.into_iter().collect(), slots: m.slots.into_iter().map(slot).collect() }
    }
}

impl From<pb::MoveScope> for model::MoveScope {
    fn from(p: pb::MoveScope) -> Self {
        let slot = |pb::MovingSlot { service, slot }| model::MovingSlot { service, slot };
        Self { volumes: p.volumes.into_iter().collect(), slots: p.slots.into_iter().map(slot).collect() }
    }
}

impl From<model::VolumeMove> for pb::VolumeMove {
    fn from(m: model::VolumeMove) -> Self {
        Self {
            id: m.id.to_string(),
            meta: Some(m.meta.into()),
            from_node: m.from.to_string(),
            to_node: m.to.to_string(),
            scope: Some(m.scope.into()),
            phase: m.phase.into(),
            step: m.step,
            awaits_source: m.awaits_source,
            awaits_target: m.awaits_target,
            holds_slots: m.holds_slots,
            error: m.error,
            keeps_copy: m.keeps_copy,
        }
    }
}

impl TryFrom<pb::VolumeMove> for model::VolumeMove {
    type Error = Malformed;

    fn try_from(p: pb::VolumeMove) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse("move id", &p.id)?,
            meta: meta(p.meta),
            from: parse("from_node", &p.from_node)?,
            to: parse("to_node", &p.to_node)?,
            scope: p.scope.unwrap_or_default().into(),
            phase: model::MovePhase::from_wire(p.phase)?,
            step: p.step,
            awaits_source: p.awaits_source,
            awaits_target: p.awaits_target,
            holds_slots: p.holds_slots,
            error: p.error,
            keeps_copy: p.keeps_copy,
        })
    }
}
