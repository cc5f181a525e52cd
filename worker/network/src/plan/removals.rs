//! Plans for a node that has just started. The kernel knows more about the other nodes then than the gossip view does, so nothing is
//! removed that the view may only have yet to learn.

use std::collections::{BTreeMap, BTreeSet};

use kernel::{Element, ElementChange, Family, Ns, Observed, Ruleset, Step, Table};

use super::{
    Plan, TableKey, Unit, UnitKey, clients,
    elements::{self, Elements},
    overlay, rulesets,
};

/// The elements that tables have beyond the [known](super::Known) ones, because their removal was left out. With them, the tables need
/// not be read again for each pass.
#[derive(Debug, Default)]
pub struct Surplus(BTreeMap<TableKey, Elements>);

impl Plan {
    /// The plan without removals of forwarding entries, neighbours, virtual IPs, elements and encryption. Replacements remain.
    pub fn without_removals(mut self, observed: &Observed, surplus: &mut Surplus) -> Self {
        let was_read = |(ns, family, table): &TableKey| {
            seen(observed, ns, *family, table).is_some_and(|t| t.elements.is_some())
        };
        surplus.0.retain(|key, _| !was_read(key));
        for unit in &mut self.units {
            keep_earlier_rules(unit, observed);
            unit.steps.retain_mut(|step| match step {
                Step::DelFdb { .. }
                | Step::DelNeigh { .. }
                | Step::DelEspState { .. }
                | Step::DelEspPolicy { .. }
                | Step::DelWireguardPeer { .. } => false,
                Step::DelAddr { addr, .. } => !overlay::is_virtual(addr),
                Step::ApplyRuleset { ns, ruleset } => {
                    let kept = keep_elements(ruleset, seen(observed, ns, ruleset.family, &ruleset.table));
                    surplus.0.insert((ns.clone(), ruleset.family, ruleset.table.clone()), kept);
                    true
                }
                Step::UpdateElements { ns, family, table, changes } => {
                    let kept = surplus.0.entry((ns.clone(), *family, table.clone())).or_default();
                    for change in changes.iter_mut() {
                        defer_removals(change, kept.entry(change.set.clone()).or_default());
                    }
                    changes.retain(|change| !change.add.is_empty() || !change.del.is_empty());
                    !changes.is_empty()
                }
                _ => true,
            });
        }
        self
    }
}

fn seen<'a>(observed: &'a Observed, ns: &Ns, family: Family, table: &str) -> Option<&'a Table> {
    observed.ns(ns)?.tables.get(&(family, table.to_owned()))
}

/// Moves the deletions of a change to the `kept` elements. Of all those, only what is in the way of a new one is deleted.
fn defer_removals(change: &mut ElementChange, kept: &mut BTreeSet<Element>) {
    // Gossip has no say in who may connect.
    if clients::is_own_set(&change.set) {
        return;
    }
    kept.extend(change.del.drain(..));
    change.add.retain(|element| !kept.remove(element));
    if change.add.is_empty() {
        return;
    }
    change.del = std::mem::take(kept).into_iter().collect();
    let replaced = elements::replaced(change);
    kept.extend(change.del.extract_if(.., |element| !replaced.contains(&element.key)));
}

/// Gives a table that replaces another the elements of that one, as far as none take their place, and returns them. The other was
/// altered, or an earlier version has not sealed it or given it counters.
fn keep_elements(ruleset: &mut Ruleset, seen: Option<&Table>) -> Elements {
    let mut kept = Elements::new();
    // Other rules may have other sets.
    let seen = seen.filter(|table| table.digest == Some(ruleset.digest()));
    let Some(had) = seen.and_then(|table| table.elements.as_ref()) else { return kept };
    let wanted = ruleset.elements.iter().map(|(set, all)| (set.clone(), all.iter().cloned().collect()));
    for mut change in elements::changes(had, &wanted.collect()) {
        let kept = kept.entry(change.set.clone()).or_default();
        defer_removals(&mut change, kept);
        ruleset.elements.push((change.set, kept.iter().cloned().collect()));
    }
    kept
}

/// Leaves the tables with backends as they are if they have an earlier version's rules. Ours would refuse connections that those
/// still serve.
fn keep_earlier_rules(unit: &mut Unit, observed: &Observed) {
    // The old tables are of no use to a new device.
    let is_mesh = unit.key == UnitKey::Mesh && !unit.steps.iter().any(Step::makes_link);
    unit.steps.retain(|step| {
        let Step::ApplyRuleset { ns, ruleset } = step else { return true };
        let Some(seen) = seen(observed, ns, ruleset.family, &ruleset.table) else { return true };
        let has_backends = if is_mesh {
            // Rules also change with the ports' ranges and clients, which a user is waiting for.
            let ranges = rulesets::range_chain(true, 1);
            seen.chains.contains(&ranges) == ruleset.body.contains(&ranges)
                && clients::has_same_sets(seen, ruleset)
        } else {
            rulesets::has_virtual_addresses(ruleset)
        };
        let is_kept = has_backends && seen.digest.as_ref().is_some_and(|digest| *digest != ruleset.digest());
        if is_kept {
            unit.known.tables.remove(&(ns.clone(), ruleset.family, ruleset.table.clone()));
        }
        !is_kept
    });
}
