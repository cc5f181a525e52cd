//! The firewall's tables in the model. Rules have no effect.

use std::collections::{BTreeMap, BTreeSet};

use super::{Model, errno};
use crate::{
    error::Cause,
    firewalld::Zones,
    forward::ForwardChain,
    observed::{BaseChain, Table},
    ruleset::{Element, ElementChange, Family, Ruleset},
    step::Ns,
};

impl Model {
    pub(super) fn apply_ruleset(&mut self, ns: &Ns, ruleset: &Ruleset) -> Result<(), Cause> {
        let names = |word| named(&ruleset.body, word);
        let mut sets: BTreeMap<String, BTreeSet<Element>> =
            names("map").into_iter().chain(names("set")).map(|name| (name, BTreeSet::new())).collect();
        for (set, elements) in &ruleset.elements {
            sets.get_mut(set)
                .ok_or_else(|| Cause::Nft(format!("no such set: {set}")))?
                .extend(elements.clone());
        }
        let table = Table {
            digest: Some(ruleset.digest()),
            chains: names("chain").into_iter().chain(ruleset.accounting_chain()).collect(),
            elements: Some(sets),
            ..Table::default()
        };
        self.ns(ns)?.tables.insert((ruleset.family, ruleset.table.clone()), table);
        Ok(())
    }

    /// The tables that a script adds, with all its chains. Such scripts have one table only.
    pub(super) fn run_nft(&mut self, ns: &Ns, script: &str) -> Result<(), Cause> {
        let words: Vec<&str> = script.split_whitespace().collect();
        for w in words.windows(3).filter(|w| w[0] == "table") {
            let families = [Family::Inet, Family::Ip, Family::Ip6, Family::Netdev, Family::Bridge];
            if let Some(family) = families.into_iter().find(|f| f.to_string() == w[1]) {
                let table = self.ns(ns)?.tables.entry((family, w[2].to_owned())).or_default();
                table.chains.extend(named(script, "chain"));
            }
        }
        Ok(())
    }

    pub(super) fn base_chain(&mut self, ns: &Ns, chain: &ForwardChain) -> Result<&mut BaseChain, Cause> {
        let ns = self.ns(ns)?;
        let (table, name) = match chain {
            ForwardChain::Nft { family, table, chain } => {
                (ns.tables.get_mut(&(*family, table.clone())), chain.as_str())
            }
            ForwardChain::Legacy(family) => (ns.legacy.get_mut(family), "FORWARD"),
        };
        let table = table.ok_or_else(|| errno(libc::ENOENT))?;
        if table.is_owned {
            return Err(errno(libc::EPERM));
        }
        table.base_chains.iter_mut().find(|c| c.name == name).ok_or_else(|| errno(libc::ENOENT))
    }

    pub(super) fn zones(&mut self) -> Result<&mut Zones, Cause> {
        let zones = self.ns(&Ns::Host)?.zones.as_mut().and_then(|zones| zones.as_mut().ok());
        zones.ok_or_else(|| errno(libc::ECONNREFUSED))
    }

    pub(super) fn update_elements(
        &mut self,
        ns: &Ns,
        family: Family,
        table: &str,
        changes: &[ElementChange],
    ) -> Result<(), Cause> {
        let key = (family, table.to_owned());
        let sets = self.ns(ns)?.tables.get_mut(&key).and_then(|t| t.elements.as_mut());
        let sets = sets.ok_or_else(|| errno(libc::ENOENT))?;
        if changes.iter().any(|change| !sets.contains_key(&change.set)) {
            return Err(errno(libc::ENOENT));
        }
        for change in changes {
            if let Some(set) = sets.get_mut(&change.set) {
                let keys: BTreeSet<_> = change.del.iter().chain(&change.add).map(|e| &e.key).collect();
                set.retain(|e| !keys.contains(&e.key));
            }
        }
        for change in changes {
            if let Some(set) = sets.get_mut(&change.set) {
                set.extend(change.add.iter().cloned());
            }
        }
        Ok(())
    }
}

/// The names that follow a keyword and open a block in a script.
fn named(script: &str, word: &str) -> BTreeSet<String> {
    let words: Vec<&str> = script.split_whitespace().collect();
    let named = words.windows(3).filter(|w| w[0] == word && w[2].starts_with('{'));
    named.map(|w| w[1].to_owned()).collect()
}
