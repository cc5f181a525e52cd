//! Restricts who may open connections to a task over its overlays: a table in the task's namespace, which exists only if the
//! task's service restricts its callers.

use std::sync::{Arc, LazyLock};

use kernel::{Element, Family, Ns, Part, Ruleset, Step};

use super::{
    Layers, Planner, TableKey,
    diff::Diff,
    elements::{self, Elements},
    known, rulesets,
};
use crate::desired::{Callers, KnownCallers, Sandbox};

static RULESET: LazyLock<Ruleset> = LazyLock::new(rulesets::callers);

/// Elements created in this pass, by the callers from which they were created. Tasks of one service share them.
pub(super) type Made = Vec<(Arc<KnownCallers>, Arc<Elements>)>;

pub(super) fn table_key(sandbox: &Sandbox) -> TableKey {
    (Ns::Path(sandbox.netns.clone()), Family::Inet, rulesets::CALLERS_TABLE.to_owned())
}

/// The table's elements; none without a table.
pub(super) fn layers(p: &mut Planner<'_>, sandbox: &Sandbox) -> Option<Layers> {
    let Callers::Known(known) = &sandbox.callers else { return None };
    let made = p.callers.iter().find(|(from, _)| Arc::ptr_eq(from, known)).map(|(_, made)| Arc::clone(made));
    let made = made.unwrap_or_else(|| {
        let elements = Arc::new(elements::callers(known));
        // Reuse the same `Arc` if nothing has changed, which makes the comparison free.
        let before = p.known.first_layer(&table_key(sandbox));
        let elements = before.filter(|before| ***before == *elements).cloned().unwrap_or(elements);
        p.callers.push((Arc::clone(known), Arc::clone(&elements)));
        elements
    });
    let guarded = sandbox.interfaces.iter().map(|i| Element::key([Part::IfName(i.ifname.clone())]));
    let guarded = Elements::from([("guarded".to_owned(), guarded.collect())]);
    Some(known::layers([made, Arc::new(guarded)]))
}

/// Creates, updates or removes the table.
pub(super) fn plan(d: &mut Diff<'_>, p: &mut Planner<'_>, sandbox: &Sandbox) -> Option<(TableKey, Layers)> {
    let (ns, family, table) = table_key(sandbox);
    let is_there = d.seen.is_some_and(|seen| seen.tables.contains_key(&(family, table.clone())));
    let Some(layers) = layers(p, sandbox) else {
        if is_there && sandbox.callers == Callers::All {
            d.steps.push(Step::DeleteTable { ns, family, table });
        }
        return None;
    };
    Some(d.allow_list(&RULESET, layers, p.known, &mut p.cache))
}
