//! Adds up the counters of our rules, which end with their tables and namespaces.

use std::collections::BTreeMap;

use kernel::{Cause, Ns, counters::Counters};

use super::{DropReason, growth};
use crate::{
    desired::{Callers, NodeDesired, Translation},
    plan::{
        balancer,
        rulesets::{BALANCER_TABLE, CALLERS_TABLE, SANDBOX_TABLE},
    },
};

#[derive(Default)]
pub(super) struct Drops {
    /// The tables that may have such rules.
    tables: BTreeMap<Ns, Vec<String>>,
    /// Their counters when they were read last.
    seen: BTreeMap<(Ns, String), BTreeMap<String, u64>>,
    pub totals: BTreeMap<DropReason, u64>,
}

impl Drops {
    /// Reads the tables that are about to go for the last time.
    pub fn follow(&mut self, desired: &NodeDesired) {
        let tables = tables(desired);
        let changed = self.tables.iter().filter(|(ns, before)| tables.get(ns) != Some(before));
        for ns in changed.map(|(ns, _)| ns.clone()).collect::<Vec<_>>() {
            self.read(&ns);
        }
        self.seen.retain(|(ns, table), _| tables.get(ns).is_some_and(|there| there.contains(table)));
        self.tables = tables;
    }

    pub fn namespaces(&self) -> Vec<Ns> {
        self.tables.keys().cloned().collect()
    }

    /// Adds what was dropped in a namespace since the last call.
    pub fn read(&mut self, ns: &Ns) {
        if let Err(error) = self.try_read(ns) {
            tracing::debug!(?ns, %error, "cannot read the counters of dropped packets");
        }
    }

    fn try_read(&mut self, ns: &Ns) -> Result<(), Cause> {
        let counters = Counters::open(ns)?;
        for table in self.tables.get(ns).into_iter().flatten() {
            let now = counters.by_comment(table)?;
            let seen = self.seen.entry((ns.clone(), table.clone())).or_default();
            // A container with NET_ADMIN can write any comment and any number.
            for (comment, packets) in now {
                let Some(reason) = DropReason::named(&comment) else { continue };
                let total = self.totals.entry(reason).or_default();
                *total = total.saturating_add(growth(seen.insert(comment, packets).as_ref(), packets));
            }
        }
        Ok(())
    }
}

fn tables(desired: &NodeDesired) -> BTreeMap<Ns, Vec<String>> {
    let names = &desired.names;
    let host = [
        &names.gateway_table,
        &names.bridge_table,
        &names.mesh_table,
        &names.vxlan_table,
        &names.clear_table,
        &names.transit_table,
        &names.egress_table,
    ];
    let mut all = BTreeMap::from([(Ns::Host, Vec::from(host.map(String::clone)))]);
    let mut add = |ns, table: &str| all.entry(ns).or_default().push(table.to_owned());
    for network in desired.networks.values().filter(|network| balancer::exists(network)) {
        add(network.ns.clone(), BALANCER_TABLE);
    }
    for sandbox in desired.sandboxes.values() {
        if sandbox.translation == Translation::Table {
            add(Ns::Path(sandbox.netns.clone()), SANDBOX_TABLE);
        }
        if sandbox.callers != Callers::All {
            add(Ns::Path(sandbox.netns.clone()), CALLERS_TABLE);
        }
    }
    all
}
