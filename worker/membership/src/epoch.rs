//! Which restored manager a node follows.

use proto::model::Timestamp;

/// Epochs are seconds by a manager's clock. One that is further ahead than this was begun by a wrong clock.
const TOLERANCE_SECS: u64 = 60;

/// Whether epoch `offered` has begun after `known`. A restore from an earlier backup knows nothing of an epoch in the future, and
/// could not overtake it until that time has come.
pub fn follows(offered: u64, known: u64, now: Timestamp) -> bool {
    let limit = now.0 / 1000 + TOLERANCE_SECS;
    offered > known || (1..=limit).contains(&offered) && known > limit
}
