//! Restricts who may open connections to a task over its overlays: a table in the task's namespace, which exists only if the
//! task's service restricts its callers.

use std::sync::LazyLock;

use kernel::{Element, Family, Ns, Part, Ruleset, Step};

use super::{Layers, Planner, TableKey, diff::Diff, elements::Elements, rulesets};
use crate::desired::{Callers, Sandbox};

static RULESET: LazyLock<Ruleset> = LazyLock::new(rulesets::callers);

pub(super) fn table_key(sandbox: &Sandbox) -> TableKey {
    (Ns::Path(sandbox.netns.clone()), Family::Inet, rulesets::CALLERS_TABLE.to_owned())
}

/// The table's elements; none without a table.
pub(super) fn layers(p: &Planner<'_>, sandbox: &Sandbox) -> Option<Layers> {
    let callers = p.content.callers.get(&sandbox.workload)?.value.clone();
    let guarded = sandbox.interfaces.iter().map(|i| Element::key([Part::IfName(i.ifname.clone())]));
    let guarded = Elements::from([("guarded".to_owned(), guarded.collect())]);
    Some(vec![callers, guarded.into()])
}

/// Creates, updates or removes the table.
pub(super) fn plan(d: &mut Diff<'_>, p: &Planner<'_>, sandbox: &Sandbox) -> Option<(TableKey, Layers)> {
    let (ns, family, table) = table_key(sandbox);
    let is_there = d.seen.is_some_and(|seen| seen.tables.contains_key(&(family, table.clone())));
    let Some(layers) = layers(p, sandbox) else {
        if is_there && sandbox.callers == Callers::All {
            d.steps.push(Step::DeleteTable { ns, family, table });
        }
        return None;
    };
    Some(d.allow_list(&RULESET, layers, p.known))
}
