//! Restricts who may open connections to a task over its overlays: a table in the task's namespace, which exists only if the
//! task's service restricts its callers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kernel::{Element, Family, Ns, Part, Ruleset, Step, Verdict};
use proto::model::policy::Ports;

use super::{
    Layers, Planner, TableKey,
    classifier::{Classifier, Entry, INCOMING},
    diff::Diff,
    elements::Elements,
    rulesets,
};
use crate::desired::{Admission, CallerRules, Callers, Sandbox};

/// The callers that may connect to some ports only.
const NARROWED: &str = "narrowed";

fn narrowed(caller: IpAddr, ports: &Admission) -> impl Iterator<Item = Entry> {
    let ranges = ports.iter().filter(|ports| **ports != Ports::All);
    ranges.map(move |ports| Entry { own: None, peer: caller.into(), ports: *ports })
}

fn ruleset(rules: &CallerRules) -> Ruleset {
    let mut classifier = Classifier::new(NARROWED);
    for caller in [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()] {
        narrowed(caller, &rules.ports).for_each(|entry| classifier.allow_for(entry));
    }
    rulesets::callers(&classifier.sets(), &classifier.rules(INCOMING, "accept"), rules.mode)
}

/// Those for one caller.
pub(super) fn elements(caller: IpAddr, ports: &Admission) -> Elements {
    let verdict = if ports.contains(&Ports::All) { Verdict::Accept } else { Verdict::Goto("refuse".into()) };
    let map = if caller.is_ipv4() { "caller4" } else { "caller6" };
    let mut elements =
        Elements::from([(map.to_owned(), [Element::verdict([Part::from(caller)], verdict)].into())]);
    narrowed(caller, ports).for_each(|entry| entry.put(NARROWED, &mut elements));
    elements
}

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
    let Some((layers, rules)) = layers(p, sandbox).zip(sandbox.callers.rules()) else {
        if is_there && sandbox.callers == Callers::All {
            d.steps.push(Step::DeleteTable { ns, family, table });
        }
        return None;
    };
    Some(d.allow_list(&ruleset(rules), layers, p.known))
}
