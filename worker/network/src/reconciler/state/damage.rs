//! Notices what other programs have changed in the kernel.

use std::collections::{BTreeMap, BTreeSet};

use kernel::{Changes, Family, Ns, Scope, Step, copies::TableCopies};

use super::Engine;
use crate::{
    desired::{NodeDesired, Sandbox},
    plan::UnitKey,
};

impl Engine {
    /// Asks the kernel where something has changed. Forgets what was known about the tables there, so that they are read again,
    /// and returns the units to look at beside those that every check includes.
    pub(super) fn suspects(&mut self, desired: &NodeDesired) -> BTreeSet<UnitKey> {
        let changes = self.kernel.changes();
        for (ns, changes) in &changes {
            if changes.tables {
                self.known.forget_tables(ns);
            }
            // A new namespace in its place would be of no use to the containers in this one.
            let unmounted = changes.unmounted.clone().zip(ns.path());
            let wanted = unmounted.filter(|(_, path)| desired.netns_files().any(|file| file == *path));
            let Some((from, path)) = wanted else { continue };
            match self.kernel.execute(&Step::BindNetns { from, path: path.to_owned() }) {
                Ok(()) => self.repairs += 1,
                Err(error) => tracing::warn!(%error, "cannot mount a network namespace again"),
            }
        }
        let sandboxes = desired.sandboxes.values().filter(|sandbox| is_affected(sandbox, &changes));
        let filters = changes.get(&Ns::Host).is_some_and(|host| host.filters).then_some(UnitKey::FastPath);
        sandboxes.map(|sandbox| UnitKey::Sandbox(sandbox.workload.clone())).chain(filters).collect()
    }

    /// The check of a daemon that does not know its swarm, such as a locked manager: keeps the swarm's tables as it has found
    /// them. Returns whether a pass should look after the local networks.
    pub fn hold(&mut self) -> bool {
        let held = match &mut self.copies {
            Some(copies) => copies.restore(),
            None => TableCopies::take(self.tables_of_swarm()).map(|copies| {
                self.copies = Some(copies);
                0
            }),
        };
        match held {
            Ok(restored) => self.repairs += restored,
            Err(error) => tracing::debug!(%error, "cannot keep the swarm's tables as they are"),
        }
        self.member.is_none() && self.last.is_some() && !self.kernel.changes().is_empty()
    }

    /// The names of a member's tables; none if they may be another daemon's.
    fn tables_of_swarm(&self) -> Vec<(Family, String)> {
        let names = &self.local.names;
        let seen = self.kernel.observe(&Scope::links([names.gateway_bridge.clone()])).unwrap_or_default();
        if seen.link(&Ns::Host, &names.gateway_bridge).and_then(|l| l.owned_by(&names.daemon)).is_none() {
            return Vec::new();
        }
        let inet = [&names.clear_table, &names.vxlan_table, &names.gateway_table, &names.mesh_table];
        let inet = inet.map(|table| (Family::Inet, table.clone()));
        inet.into_iter().chain([(Family::Netdev, names.mesh_table.clone())]).collect()
    }
}

/// Whether something has changed in a sandbox, or at the other end of one of its interfaces.
fn is_affected(sandbox: &Sandbox, changes: &BTreeMap<Ns, Changes>) -> bool {
    let mut peers = sandbox.interfaces.iter().chain(&sandbox.gateway).map(|interface| interface.link.peer());
    changes.contains_key(&Ns::Path(sandbox.netns.clone()))
        || peers.any(|(ns, link)| changes.get(ns).is_some_and(|there| there.links.contains(link)))
}
