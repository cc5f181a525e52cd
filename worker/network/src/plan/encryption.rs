//! ESP-encrypted overlays. Their frames travel between nodes encrypted, or not at all.
//!
//! Three mechanisms, each of which fails closed:
//!
//! 1. *Marks.* Frames that enter the VXLAN device of an encrypted overlay are marked, in the overlay's own namespace
//!    (`plan/overlay.rs`).
//! 2. *XFRM policies and states.* Marked packets to another node are encrypted with the state that the policy selects.
//!    Without a state, the kernel drops them.
//! 3. *The `rn-clear` table* in the host's namespace drops frames of these VNIs that are about to leave, or have arrived,
//!    unencrypted.
//!
//! There are states for all three of the managers' keys, in both directions. A rotation adds states for the newest key,
//! makes the policy select the next one, which all nodes have had for a whole period, and removes those of the oldest, which
//! nobody has used for as long. So every packet meets a state with its key.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use kernel::{EspId, EspPolicy, Family, Ns, Step, esp::EspCounts};

use super::{Focus, Planner, TableKey, Unit, UnitKey, diff::Diff, elements, rulesets};
use crate::desired::{NodeDesired, Pair};

fn key(desired: &NodeDesired) -> TableKey {
    (Ns::Host, Family::Inet, desired.names.clear_table.clone())
}

fn pair<'a>(desired: &'a NodeDesired, other: &IpAddr) -> Option<&'a Pair> {
    desired.encryption.as_ref()?.pairs.get(other)
}

/// Adds the units that differ between two desired states. Returns whether a node is gone for which frames were encrypted.
pub(super) fn between(old: &NodeDesired, new: &NodeDesired, keys: &mut BTreeSet<UnitKey>) -> bool {
    if old.encryption.is_some() != new.encryption.is_some() || old.names != new.names {
        keys.insert(UnitKey::ClearText);
    }
    let changed = new.pairs().filter(|(other, wanted)| pair(old, other) != Some(*wanted));
    keys.extend(changed.map(|(other, _)| UnitKey::Pair(*other)));
    old.others().any(|other| pair(new, other).is_none())
}

/// Whether a plan needs to observe states and policies.
pub(super) fn is_looked_at(desired: &NodeDesired, focus: &Focus) -> bool {
    focus.includes(&UnitKey::Leftovers)
        || desired.others().any(|other| focus.includes(&UnitKey::Pair(*other)))
}

/// The `rn-clear` table.
pub(super) fn plan(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::ClearText);
    let desired = p.desired;
    let (ns, family, table) = key(desired);
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };
    match &desired.encryption {
        Some(encryption) => {
            let ruleset = rulesets::clear_text(&desired.names, desired.underlay.port);
            let layers = vec![elements::segments(&encryption.segments).into()];
            unit.known.tables.extend([d.table(&ruleset, layers, p.known, |_| true)]);
        }
        None if desired.settled => d.no_table(family, &table),
        None => {}
    }
    unit
}

/// Updates only the table's elements.
pub(super) fn update(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::ClearText);
    if let Some(encryption) = &p.desired.encryption {
        let layers = vec![elements::segments(&encryption.segments).into()];
        p.known_update(&mut unit, key(p.desired), layers);
    }
    unit
}

/// The observed states and policies that are ours.
fn seen<'a>(p: &Planner<'a>) -> Option<(&'a BTreeMap<EspId, EspCounts>, &'a BTreeSet<EspPolicy>)> {
    let esp = p.observed.ns(&Ns::Host)?.esp.as_ref()?;
    Some((&esp.states, &esp.policies))
}

/// One unit for each selected node.
pub(super) fn pairs(p: &Planner<'_>, focus: &Focus) -> Vec<Unit> {
    let looked_at = p.desired.pairs().filter(|(other, _)| focus.includes(&UnitKey::Pair(**other)));
    looked_at.map(|(other, wanted)| plan_pair(p, *other, wanted)).collect()
}

fn plan_pair(p: &Planner<'_>, other: IpAddr, wanted: &Pair) -> Unit {
    let mut unit = Unit::new(UnitKey::Pair(other));
    let ns = || Ns::Host;
    let (none, nothing) = Default::default();
    let (states, policies) = seen(p).unwrap_or((&none, &nothing));
    let missing = wanted.states.iter().filter(|state| !states.contains_key(&state.id));
    unit.steps.extend(missing.map(|state| Step::AddEspState { ns: ns(), state: state.clone() }));
    let policy = wanted.policy.filter(|policy| !policies.contains(policy));
    unit.steps.extend(policy.map(|policy| Step::SetEspPolicy { ns: ns(), policy }));

    // Remains of an earlier key, mark or address of this node.
    let is_replaced = |old: &&EspPolicy| wanted.policy.is_some_and(|new| new.replaces(old));
    let old = policies.iter().filter(|policy| policy.dst == other && !is_replaced(policy));
    unit.steps.extend(old.map(|policy| Step::DelEspPolicy { ns: ns(), policy: *policy }));
    let old =
        states.keys().filter(|id| Pair::is_of(id, other) && !wanted.states.iter().any(|s| s.id == **id));
    unit.steps.extend(old.map(|id| Step::DelEspState { ns: ns(), id: *id }));
    unit
}

/// Removes states and policies of ours that belong to no node any more.
pub(super) fn leftovers(p: &Planner<'_>) -> Vec<Step> {
    let Some((states, policies)) = seen(p) else { return Vec::new() };
    let is_gone = |id: &EspId| !p.desired.others().any(|other| Pair::is_of(id, *other));
    let policies = policies.iter().filter(|policy| pair(p.desired, &policy.dst).is_none());
    let policies = policies.map(|policy| Step::DelEspPolicy { ns: Ns::Host, policy: *policy });
    let states = states.keys().filter(|id| is_gone(id));
    policies.chain(states.map(|id| Step::DelEspState { ns: Ns::Host, id: *id })).collect()
}
