//! Steps for a single link, routing table or nftables table, given what exists.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf};

use kernel::{
    Family, FdbEntry, Link, LinkKind, Neigh, Ns, NsObserved, Route, Rule, Ruleset, Step, Vxlan,
    observed::Table,
};
use proto::model::SubnetAddr;

use super::{
    Forwarding, Known, Layers, TableKey,
    elements::{Elements, changes, split_off_late},
    known::Neighbour,
    layer::{self, whole},
};

/// The sysctl that has to be 0 before a link gets an IPv6 address. New links inherit the machine's setting.
pub(super) fn disable_ipv6(link: &str) -> String {
    format!("net/ipv6/conf/{link}/disable_ipv6")
}

/// Collects the steps of one unit in one namespace.
pub(super) struct Diff<'a> {
    pub ns: &'a Ns,
    pub seen: Option<&'a NsObserved>,
    pub steps: &'a mut Vec<Step>,
}

impl<'a> Diff<'a> {
    pub fn link(&self, name: &str) -> Option<&'a Link> {
        self.seen?.links.get(name)
    }

    /// Creates the namespace if it does not exist. A file may be left over from before a reboot.
    pub fn netns(&mut self, stale: &BTreeSet<PathBuf>) {
        let (None, Some(path)) = (self.seen, self.ns.path()) else { return };
        if stale.contains(path) {
            self.steps.push(Step::DeleteNetns { path: path.to_owned() });
        }
        self.steps.push(Step::CreateNetns { path: path.to_owned() });
    }

    pub fn up(&mut self, name: &str, seen: Option<&Link>) {
        if !seen.is_some_and(|l| l.up) {
            self.steps.push(Step::SetUp { ns: self.ns.clone(), link: name.into(), up: true });
        }
    }

    /// Whether an existing VXLAN device can stay. Of its settings only an IPv4 source can be changed, which this does.
    pub fn keeps_vxlan(&mut self, name: &str, seen: &Link, want: &Vxlan) -> bool {
        let LinkKind::Vxlan(have) = &seen.kind else { return false };
        match (have.local, want.local) {
            _ if *have == want.as_observed() => true,
            (IpAddr::V4(_), IpAddr::V4(local)) if *want == (Vxlan { local: want.local, ..have.clone() }) => {
                self.steps.push(Step::SetVxlanSource { ns: self.ns.clone(), link: name.into(), local });
                true
            }
            _ => false,
        }
    }

    pub fn master(&mut self, name: &str, seen: Option<&Link>, master: &str) {
        if seen.and_then(|l| l.master.as_deref()) != Some(master) {
            self.steps.push(Step::SetMaster {
                ns: self.ns.clone(),
                link: name.into(),
                master: Some(master.into()),
            });
        }
    }

    pub fn mtu(&mut self, name: &str, seen: Option<&Link>, mtu: u32) {
        if seen.is_some_and(|l| l.mtu != mtu) {
            self.steps.push(Step::SetMtu { ns: self.ns.clone(), link: name.into(), mtu });
        }
    }

    pub fn addrs(&mut self, name: &str, seen: Option<&Link>, want: &BTreeSet<SubnetAddr>) {
        let none = BTreeSet::new();
        let (have, unrouted) = seen.map_or((&none, &none), |l| (&l.addrs, &l.unrouted));
        let (ns, link) = (self.ns, name);
        // The route to an address's subnet returns with the address.
        let again = || unrouted.intersection(want);
        self.steps.extend(have.difference(want).chain(again()).map(|addr| Step::DelAddr {
            ns: ns.clone(),
            link: link.into(),
            addr: *addr,
        }));
        self.steps.extend(want.difference(have).chain(again()).map(|addr| Step::AddAddr {
            ns: ns.clone(),
            link: link.into(),
            addr: *addr,
        }));
    }

    /// Changes the forwarding entries of a device from those that were observed or written before.
    pub fn forwarding(&mut self, name: &str, have: &Forwarding, want: &Forwarding) {
        let at = || (self.ns.clone(), name.to_owned());
        let mut steps = Vec::new();
        for change in want.fdb.changes_since(&have.fdb) {
            let (ns, link) = at();
            let entry = |dst: &IpAddr| FdbEntry { mac: *change.key, dst: *dst };
            steps.extend(match change.new.map(entry) {
                Some(entry) => Some(Step::ReplaceFdb { ns, link, entry }),
                None => change.old.map(entry).map(|entry| Step::DelFdb { ns, link, entry }),
            });
        }
        for change in want.neighbours.changes_since(&have.neighbours) {
            let ((ns, link), addr) = (at(), *change.key);
            match change.new.map(|new| new.mac) {
                Some(mac) if change.old.is_some_and(|old| old.mac == mac) => {}
                Some(mac) => steps.push(Step::ReplaceNeigh { ns, link, neigh: Neigh { addr, mac } }),
                None => steps.push(Step::DelNeigh { ns, link, addr }),
            }
        }
        self.steps.extend(steps);
    }

    /// Makes `want` the only routes of ours among those selected by `mine`.
    pub fn routes(&mut self, want: &BTreeSet<Route>, mine: impl Fn(&Route) -> bool) {
        let have: BTreeSet<&Route> = self.seen.iter().flat_map(|s| &s.routes).filter(|r| mine(r)).collect();
        let ns = self.ns;
        let gone = have.iter().filter(|r| !want.contains(**r));
        self.steps.extend(gone.map(|r| Step::DelRoute { ns: ns.clone(), route: (*r).clone() }));
        let new = want.iter().filter(|r| !have.contains(r));
        self.steps.extend(new.map(|r| Step::AddRoute { ns: ns.clone(), route: r.clone() }));
    }

    /// Makes `want` the only rules of ours among those selected by `mine`.
    pub fn rules(&mut self, want: &BTreeSet<Rule>, mine: impl Fn(&Rule) -> bool) {
        let have: BTreeSet<Rule> =
            self.seen.iter().flat_map(|s| &s.rules).copied().filter(|rule| mine(rule)).collect();
        let ns = self.ns;
        // The new ones first, so that no packet finds neither.
        self.steps.extend(want.difference(&have).map(|rule| Step::AddRule { ns: ns.clone(), rule: *rule }));
        self.steps.extend(have.difference(want).map(|rule| Step::DelRule { ns: ns.clone(), rule: *rule }));
    }

    pub fn sysctl(&mut self, key: impl Into<String>, value: &str) {
        let key = key.into();
        if self.seen.and_then(|s| s.sysctls.get(&key)).map(|v| v.trim()) != Some(value) {
            self.steps.push(Step::SetSysctl { ns: self.ns.clone(), key, value: value.into() });
        }
    }

    /// Deletes a table if it exists and is ours.
    pub fn no_table(&mut self, family: Family, table: &str) {
        let key = (family, table.to_owned());
        if self.seen.and_then(|s| s.tables.get(&key)).is_some_and(|t| t.digest.is_some()) {
            let (family, table) = key;
            self.steps.push(Step::DeleteTable { ns: self.ns.clone(), family, table });
        }
    }

    /// Creates a table and its elements in one transaction, so that no packet sees it without them.
    pub fn at_once(&mut self, ruleset: &Ruleset, layers: &Layers) {
        let mut ruleset = ruleset.clone();
        let elements = whole(layers).into_iter();
        ruleset.elements.extend(elements.map(|(set, elements)| (set, elements.into_iter().collect())));
        self.steps.push(Step::ApplyRuleset { ns: self.ns.clone(), ruleset });
    }

    /// Like [`Self::table`], for one that drops whatever its elements do not allow. Traffic may be flowing already, or still
    /// after a flush of the firewall, so it never exists without them.
    pub fn allow_list(&mut self, ruleset: &Ruleset, layers: Layers, known: &Known) -> (TableKey, Layers) {
        if self.seen.is_some_and(|s| s.tables.contains_key(&(ruleset.family, ruleset.table.clone()))) {
            return self.table(ruleset, layers, known, |_| true);
        }
        self.at_once(ruleset, &layers);
        ((self.ns.clone(), ruleset.family, ruleset.table.clone()), layers)
    }

    /// Creates or updates a table with these elements. `sound` tells whether the table in the kernel is complete.
    pub fn table(
        &mut self,
        ruleset: &Ruleset,
        layers: Layers,
        known: &Known,
        sound: impl Fn(&Table) -> bool,
    ) -> (TableKey, Layers) {
        let key: TableKey = (self.ns.clone(), ruleset.family, ruleset.table.clone());
        let seen = self.seen.and_then(|s| s.tables.get(&(ruleset.family, ruleset.table.clone())));
        let counts = |t: &Table| ruleset.accounting_chain().is_none_or(|chain| t.chains.contains(&chain));
        let in_place = seen.is_some_and(|t| {
            t.digest.as_deref() == Some(&ruleset.digest()) && !t.altered && counts(t) && sound(t)
        });
        let ns = self.ns.clone();
        if in_place {
            let observed = seen.and_then(|t| t.elements.as_ref());
            self.steps.extend(update(&key, &layers, observed, known));
        } else if seen.is_some() {
            self.at_once(ruleset, &layers);
        } else {
            // Empty, it is no worse than missing. So add the elements separately: netlink is much faster than text.
            self.steps.push(Step::ApplyRuleset { ns, ruleset: ruleset.clone() });
            self.steps.extend(update(&key, &layers, Some(&Elements::new()), known));
        }
        (key, layers)
    }
}

impl Forwarding {
    /// The entries of an existing device.
    pub(super) fn of(seen: Option<&Link>) -> Self {
        let Some(link) = seen else { return Self::default() };
        let fdb = link.fdb.iter().map(|entry| (entry.mac, entry.dst)).collect();
        let neighbours = link.neigh.iter().map(|(addr, mac)| (*addr, Neighbour::of_node(*mac))).collect();
        Self { fdb, neighbours, ..Self::default() }
    }
}

/// Steps that change a table's elements from the observed or known ones to `layers`.
pub(super) fn update(
    key: &TableKey,
    layers: &Layers,
    observed: Option<&Elements>,
    known: &Known,
) -> impl Iterator<Item = Step> + use<> {
    let mut all = match observed {
        // Empty sets do not matter.
        Some(observed) => changes(observed, &whole(layers)),
        // If the table's content is unknown, everything is added, which does not affect existing elements.
        None => layer::changes(known.tables.get(key).map_or(&[], Vec::as_slice), layers),
    };
    let late = split_off_late(&mut all);
    let (ns, family, table) = key.clone();
    [all, late].into_iter().filter(|changes| !changes.is_empty()).map(move |changes| Step::UpdateElements {
        ns: ns.clone(),
        family,
        table: table.clone(),
        changes,
    })
}
