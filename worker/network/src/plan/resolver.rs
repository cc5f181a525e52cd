//! Leads port 53 of 127.0.0.11 to the resolver for programs that the eBPF programs do not see, such as `nsenter -n dig`. Only for
//! sandboxes that translate at their sockets; the table of the others does it for everybody.

use std::sync::LazyLock;

use kernel::{Family, Ns, Ruleset};

use super::{Layers, Planner, TableKey, Unit, diff::Diff, elements, rulesets};
use crate::desired::{Sandbox, Translation};

static RULESET: LazyLock<Ruleset> = LazyLock::new(rulesets::resolver);

/// Its table in the sandbox.
pub(super) const TABLE: (Family, &str) = (Family::Netdev, rulesets::SANDBOX_TABLE);

/// The table's elements; none without a table, or while a new daemon does not know the resolver's ports yet.
fn layers(sandbox: &Sandbox) -> Option<Layers> {
    let ports = sandbox.dns.filter(|_| sandbox.translation == Translation::Sockets)?;
    Some(vec![elements::resolver(Some(ports)).into()])
}

/// Creates, updates or removes the table.
pub(super) fn plan(d: &mut Diff<'_>, p: &Planner<'_>, sandbox: &Sandbox) -> Option<(TableKey, Layers)> {
    if sandbox.translation == Translation::Table {
        d.no_table(TABLE.0, TABLE.1);
    }
    Some(d.table(&RULESET, layers(sandbox)?, p.known, |_| true))
}

/// Updates the elements, or creates the table when the resolver has begun to listen.
pub(super) fn update(p: &Planner<'_>, sandbox: &Sandbox, unit: &mut Unit) {
    let Some(layers) = layers(sandbox) else { return };
    let key = (Ns::Path(sandbox.netns.clone()), TABLE.0, TABLE.1.to_owned());
    if p.known.tables.contains_key(&key) {
        return p.known_update(unit, key, layers);
    }
    Diff { ns: &key.0, seen: None, steps: &mut unit.steps }.at_once(&RULESET, &layers);
    unit.known.tables.insert(key, layers);
}
