//! One pass: computes the desired state, observes the kernel, and changes what differs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
    sync::Arc,
    time::Instant,
};

use gossip::PeerView;
use kernel::{
    Changes, Family, Ns, Observed, Scope, Step,
    copies::TableCopies,
    facts::{bridge_netfilter, ipv6},
    guard::TranslationGuard,
};
use proto::model::{NetworkId, Timestamp, WireguardEnd};

use super::{Depth, Outcome, State};
use crate::{
    assigned::Assigned,
    desired::{NodeDesired, Sandbox, Swarm, Tunnel},
    error::UnitError,
    plan::{self, Focus, Plan, Surplus, Unit, UnitKey, firewall, mesh_rules, names::fnv1a},
    reconciler::{flows, translation::makes_namespace},
    services::{PublishedAt, ServiceTable},
};

/// The kernel reports nearly all that changes, so reading everything back only guards against what we have not thought of.
const ROUNDS_PER_TURN: u64 = 20;

impl State {
    /// Runs one pass. Outside a swarm, `assigned` and `view` are empty.
    pub fn pass(&mut self, assigned: &Arc<Assigned>, view: &Arc<PeerView>, depth: Depth) -> Outcome {
        let outcome = self.converge(assigned, view, depth);
        if self.unopened.is_empty() {
            return outcome;
        }
        // Only now that their interfaces exist. Before, a client's first packet would be lost, and repeated after a second.
        for (workload, ports) in std::mem::take(&mut self.unopened) {
            self.set_host_ports(&workload, ports);
        }
        self.converge(assigned, view, Depth::Changes)
    }

    fn converge(&mut self, assigned: &Arc<Assigned>, view: &Arc<PeerView>, depth: Depth) -> Outcome {
        if self.is_idle() {
            return Outcome::default();
        }
        self.passes += 1;
        let table = self.update_facts(assigned, view, depth);
        let swarm = self.member.as_ref().map(|member| Swarm { member, assigned, view });
        let earlier = self.last.as_ref().map(|(desired, _)| desired);
        let desired = NodeDesired::following(earlier, swarm, &self.local, Arc::clone(&table));

        let me = self.member.as_ref().map(|member| &member.me);
        let warmed_up = self
            .warm_up
            .take_if(|warm_up| me.is_some_and(|me| warm_up.is_over(me, assigned, view, Instant::now())));
        let may_remove = !self.undecided && self.warm_up.is_none();
        self.collector.before_pass(&desired);
        self.border_collector.before_pass(&desired, &self.local);
        let states = [earlier.unwrap_or(&desired), &desired];
        let confined = self.egress.follow(states, &self.local, swarm, desired.settled && !self.undecided);
        self.note(UnitKey::Egress, confined.map_err(UnitError::from));
        self.apply(&desired, depth, may_remove);
        self.update_socket_maps(&desired, depth, may_remove);
        self.collector.after_pass(&desired, &self.local, may_remove);
        let have_changed = self.last.as_ref().is_none_or(|(last, _)| last.sandboxes != desired.sandboxes);
        self.border_collector.after_pass(&desired, &self.local, have_changed);
        self.note_repair(&desired, depth);
        self.ports.relay(&desired.ports.relayed);
        self.forget_removed(&desired);
        self.removals_deferred = !may_remove;

        self.release_connections(&desired, view);
        if warmed_up.is_some() {
            self.release_inherited_flows(&desired, view);
        }
        self.pairs.expect(view, Instant::now());
        self.send_probes(&desired);
        self.guard_connections(&desired);
        let tunnel = desired.tunnel.as_ref();
        // The swarm's VPN renews the key.
        self.wireguard.take_if(|_| desired.underlay.vpn.is_some());
        self.wireguard = tunnel.and_then(|tunnel| self.wireguard.or_else(|| self.read_end(tunnel)));
        self.needs_cleanup &= self.member.is_some() || !self.failed.is_empty();
        let failed_networks = self.failed_networks(&desired);
        self.last = Some((desired, Arc::clone(view)));
        Outcome { table, failed_networks, wireguard: self.wireguard, is_warming_up: self.warm_up.is_some() }
    }

    /// Updates what the desired state depends on beside assignments and gossip. Returns the current service table.
    fn update_facts(
        &mut self,
        assigned: &Arc<Assigned>,
        view: &Arc<PeerView>,
        depth: Depth,
    ) -> Arc<ServiceTable> {
        // A gateway bridge created by a user exists even if nobody needs it.
        if self.config.gateway.is_some()
            && let Err(error) = self.store()
        {
            tracing::debug!(%error, "the gateway bridge");
        }
        if !self.undecided && self.member.is_some() && assigned.generation != 0 {
            self.policies.set_default(&mut self.local, assigned.policy.default_clients.as_ref());
        }
        self.policies.follow(&mut self.local, assigned);
        let swarm = (!self.undecided).then_some((assigned, view));
        let table = self.table.of(swarm, self.member.as_ref(), &self.local);
        if table.published != self.reserved {
            self.publishing_interfaces = publishing_interfaces(&table);
        }
        let interfaces = self.interfaces();
        // Failed reservations are repeated only by periodic passes, not on each change.
        let again = depth != Depth::Changes;
        if again {
            self.ports.reserve_released();
        }
        if again || interfaces != self.local.interfaces || table.published != self.reserved {
            self.local.interfaces = interfaces;
            self.local.port_conflicts = self.ports.reserve(self.local.mesh_ports(&table), again);
            self.reserved = Arc::clone(&table.published);
        }
        (self.local.bridge_netfilter, self.local.ipv6) = (bridge_netfilter(), ipv6());
        // Without `nft`, the kernel could not be asked at the start.
        if !self.failed.is_empty() {
            self.local.header_writes = kernel::features::header_writes();
            self.local.egress_hook = kernel::features::egress_hook();
        }
        self.local.former_members = self.members.after(view, Instant::now());
        table
    }

    /// Brings the kernel to the desired state, as far as `depth` demands.
    fn apply(&mut self, desired: &NodeDesired, depth: Depth, may_remove: bool) {
        let focus = self.focus(desired, depth, may_remove);
        self.full_passes += u64::from(focus == Focus::All);
        let observed = match self.observe(desired, &focus) {
            Ok(observed) => observed,
            Err(error) => {
                for key in units(desired, &focus) {
                    self.failed.insert(key, error.clone());
                }
                return;
            }
        };
        if let Some(host) = observed.ns(&Ns::Host).filter(|_| focus.includes(&UnitKey::Firewall)) {
            self.dropping = firewall::dropping(desired, host);
        }
        if let Some(host) = observed
            .ns(&Ns::Host)
            .filter(|_| focus.includes(&UnitKey::Mesh) || focus.includes(&UnitKey::Policy))
        {
            let of_mesh = mesh_rules::obstacle(desired, host).map(|rule| (UnitKey::Mesh, rule));
            self.overruled =
                of_mesh.or_else(|| Some((UnitKey::Policy, plan::policy::obstacle(desired, host)?)));
        }
        self.pairs.update(desired, &observed, (Instant::now(), Timestamp::now()));
        let steps = self.plan_and_execute(desired, &observed, &focus, may_remove);
        self.count_repairs(depth, steps);

        // Only elements and forwarding entries have changed, which do not concern the fast path.
        if focus.is_empty() && self.failed.is_empty() {
            return;
        }

        // The kernel's state was not as expected: look again once at what failed.
        if depth == Depth::Changes && !self.failed.is_empty() {
            let focus = Focus::Units(self.failed.keys().cloned().collect());
            if let Ok(observed) = self.observe(desired, &focus) {
                self.plan_and_execute(desired, &observed, &focus, may_remove);
            }
        }

        let changed = self.fast_path.follow(desired, &focus, |unit| !self.failed.contains_key(unit));
        if let Ok(filters) = changed {
            self.count_repairs(depth, filters);
        }
        self.note(UnitKey::FastPath, changed.map(drop));
    }

    /// Returns how many steps succeeded.
    fn plan_and_execute(
        &mut self,
        desired: &NodeDesired,
        observed: &Observed,
        focus: &Focus,
        may_remove: bool,
    ) -> u64 {
        let mut plan = plan::plan(desired, observed, &self.known, focus);
        if may_remove {
            self.surplus = Surplus::default();
        } else {
            plan = plan.without_removals(observed, &mut self.surplus);
        }
        let untranslated = flows::begun_without_masquerade(desired, observed, &plan);
        let done = self.execute(plan);
        self.forget_flows(untranslated.as_slice());
        done
    }

    /// Forgets tables and failures of what is no longer desired.
    fn forget_removed(&mut self, desired: &NodeDesired) {
        let files: BTreeSet<&Path> = desired.netns_files().collect();
        self.known.retain(|path| files.contains(path));
        self.failed.retain(|key, _| match key {
            UnitKey::Sandbox(id) => desired.sandboxes.contains_key(id),
            UnitKey::Network(id) | UnitKey::Balancer(id) => desired.networks.contains_key(id),
            UnitKey::Pair(addr) => desired.others().any(|other| other == addr),
            UnitKey::Tunnel => desired.tunnel.is_some(),
            _ => true,
        });
    }

    /// Releases connections whose task has gone, or whose node has died, since the last pass.
    fn release_connections(&mut self, desired: &NodeDesired, view: &PeerView) {
        let Some((last, before)) = self.last.as_ref().filter(|_| !self.undecided) else { return };
        self.forget_flows(&flows::to_forget((last, before), (desired, view)));
        let orphans = flows::orphans(before, (desired, view));
        self.at_sockets.close_orphans(desired, &orphans);
        self.at_sockets.redirect(self.kernel.as_ref(), (last, desired), &orphans);
    }

    /// Releases UDP flows whose task went while the daemon was not running.
    fn release_inherited_flows(&self, desired: &NodeDesired, view: &PeerView) {
        let vacant = flows::Vacant::of(desired, view);
        self.forget_flows(&vacant.to_forget(desired, |ns| {
            let listed = self.kernel.udp_backends(ns);
            listed.inspect_err(|error| tracing::debug!(%error, "cannot list UDP flows")).unwrap_or_default()
        }));
        self.at_sockets.close_to_vacant(desired, &vacant);
    }

    fn forget_flows(&self, steps: &[Step]) {
        for error in steps.iter().filter_map(|step| self.kernel.execute(step).err()) {
            tracing::debug!(%error, "cannot delete old conntrack entries; they stay until they time out");
        }
    }

    /// Sends test packets to nodes for which frames are encrypted.
    fn send_probes(&mut self, desired: &NodeDesired) {
        let now = Instant::now();
        for step in self.pairs.resets(desired, now).into_iter().chain(self.pairs.probes(desired, now)) {
            if let Err(error) = self.kernel.execute(&step) {
                tracing::debug!(%error, "cannot send a test packet to the other node");
            }
        }
    }

    /// Addresses of the interfaces at which ports are published by name. If the kernel cannot be queried, the previous ones.
    fn interfaces(&self) -> BTreeMap<String, BTreeSet<IpAddr>> {
        let names = &self.publishing_interfaces;
        if names.is_empty() {
            return BTreeMap::new();
        }
        let scope = Scope::links(names.iter().cloned());
        let Ok(seen) = self.kernel.observe(&scope) else { return self.local.interfaces.clone() };
        // Clients of a link-local address specify the interface themselves.
        let is_routed = |addr: &IpAddr| !matches!(addr, IpAddr::V6(a) if a.is_unicast_link_local());
        let addrs = |name: &str| {
            let link = seen.link(&Ns::Host, name)?;
            Some(link.addrs.iter().map(|a| a.addr).filter(is_routed).collect())
        };
        names.iter().filter_map(|name| Some((name.clone(), addrs(name)?))).collect()
    }

    /// Reads the key that this node's WireGuard device has generated.
    fn read_end(&self, tunnel: &Tunnel) -> Option<WireguardEnd> {
        let seen = self.kernel.observe(&plan::wireguard::scope(&tunnel.ns)).ok()?;
        let key = seen.ns(&tunnel.ns)?.wireguard.as_ref()?.key?;
        Some(WireguardEnd { key, port: tunnel.port })
    }

    /// Updates the eBPF maps for translation at sockets.
    fn update_socket_maps(&mut self, desired: &NodeDesired, depth: Depth, may_remove: bool) {
        let deep = depth == Depth::All || matches!(depth, Depth::Round(_)) && self.at_sockets.is_due();
        let balances = |id: &NetworkId| !self.failed.contains_key(&UnitKey::Balancer(id.clone()));
        let changed = self.at_sockets.follow(desired, deep, may_remove && desired.settled, balances);
        if let Ok(elements) = changed {
            self.elements_written += elements as u64;
            self.count_repairs(depth, elements as u64);
            if elements > 0 && !self.failed.contains_key(&UnitKey::Sockets) {
                self.first_step.get_or_insert_with(map_update);
            }
        }
        self.note(UnitKey::Sockets, changed.map(drop).map_err(UnitError::from));
    }

    /// Whatever a periodic pass changes was changed by others before.
    fn count_repairs(&mut self, depth: Depth, changes: u64) {
        if depth != Depth::Changes && self.last.is_some() {
            self.repairs += changes;
        }
    }

    /// A step is somebody else's doing for certain if nothing new was wanted, and nothing was left to do.
    fn note_repair(&mut self, desired: &NodeDesired, depth: Depth) {
        if let Some(step) = self.first_step.take()
            && depth != Depth::Changes
            && !self.removals_deferred
            && self.last.as_ref().is_some_and(|(last, _)| last == desired)
        {
            self.recent_repairs.note(Instant::now(), step);
        }
    }

    /// Records the result of a unit, and logs changes.
    fn note(&mut self, key: UnitKey, result: Result<(), UnitError>) {
        match result {
            Ok(()) => {
                if self.failed.remove(&key).is_some() {
                    tracing::info!(unit = %key, "recovered");
                }
            }
            Err(error) => {
                if self.failed.get(&key) != Some(&error) {
                    tracing::warn!(unit = %key, %error, "cannot apply the desired state; trying again");
                }
                self.failed.insert(key, error);
            }
        }
    }

    /// Keeps open connections working when somebody flushes our tables. With bridges, the guard stays even without
    /// containers: removing it takes the kernel longer than creating a sandbox, and notifies everybody who watches the
    /// firewall.
    fn guard_connections(&mut self, desired: &NodeDesired) {
        let has_bridges = desired.bridge_settings.has_rules() && desired.bridges().next().is_some();
        let translates = desired.mesh.is_some() || !desired.sandboxes.is_empty() || has_bridges;
        if !translates {
            self.guard = None;
        } else if self.guard.is_none() {
            let opened = TranslationGuard::open(&self.local.names.guard_table).inspect_err(|error| {
                tracing::info!(%error, "cannot keep published connections when the firewall is flushed");
            });
            self.guard = Some(opened.ok());
        }
    }

    /// The plan of a complete pass that remembers nothing.
    #[cfg(test)]
    pub fn dry_run(&self) -> Plan {
        let focus = Focus::All;
        let Some((desired, _)) = &self.last else { return Plan::default() };
        let observed = self.observe(desired, &focus).unwrap_or_default();
        plan::plan(desired, &observed, &plan::Known::new(), &focus)
    }

    fn focus(&mut self, desired: &NodeDesired, depth: Depth, may_remove: bool) -> Focus {
        let suspects = if depth == Depth::Changes { BTreeSet::new() } else { self.suspects(desired) };
        // What was left in the kernel while removals were deferred is only found by reading it.
        let is_unknown = depth == Depth::All || (self.removals_deferred && may_remove);
        let Some((last, _)) = self.last.as_ref().filter(|_| !is_unknown) else { return Focus::All };
        let Focus::Units(mut keys) = Focus::between(last, desired) else { return Focus::All };
        keys.extend(self.failed.keys().cloned());
        if depth == Depth::Changes {
            return Focus::Units(keys);
        }
        keys.extend(FIXED.into_iter().chain(suspects));
        keys.extend(desired.networks.keys().cloned().map(UnitKey::Network));
        keys.extend(desired.others().copied().map(UnitKey::Pair));
        let networks = std::mem::take(&mut self.networks_to_recheck);
        let on_them = desired.sandboxes.values().filter(|s| s.networks().any(|n| networks.contains(n)));
        keys.extend(on_them.map(|s| UnitKey::Sandbox(s.workload.clone())));
        if let Depth::Round(round) = depth {
            keys.insert(UnitKey::Leftovers);
            let shared = desired.networks.values().map(|network| &network.ns).chain([&Ns::Host]);
            shared.filter(|ns| has_turn(ns, round)).for_each(|ns| self.known.forget_tables(ns));
            for (id, sandbox) in &desired.sandboxes {
                let ns = Ns::Path(sandbox.netns.clone());
                if has_turn(&ns, round) {
                    self.known.forget_tables(&ns);
                    keys.insert(UnitKey::Sandbox(id.clone()));
                }
            }
        }
        Focus::Units(keys)
    }

    fn observe(&self, desired: &NodeDesired, focus: &Focus) -> Result<Observed, UnitError> {
        if focus.is_empty() {
            return Ok(Observed::default());
        }
        Ok(self.kernel.observe(&plan::scope(desired, &self.known, focus))?)
    }

    /// Executes the units; each stops at its first failure. Returns how many steps succeeded.
    fn execute(&mut self, plan: Plan) -> u64 {
        let mut done = 0;
        for Unit { key, steps, known, obstacle, after } in plan.units {
            if let UnitKey::Network(id) = &key
                && (obstacle.is_some() || steps.iter().any(Step::makes_link))
            {
                self.networks_to_recheck.insert(id.clone());
            }
            if key == UnitKey::Tunnel {
                self.wireguard = self.wireguard.filter(|_| !steps.iter().any(Step::makes_link));
                self.pairs.probe_new_peers(&steps);
            }
            let awaited = after.and_then(|key| self.failed.get(&key).cloned());
            let result = match obstacle.map(UnitError::from).or(awaited) {
                Some(error) => Err(error),
                None => steps.iter().try_for_each(|step| {
                    tracing::debug!(unit = %key, %step, "network");
                    self.kernel.execute(step)?;
                    done += 1;
                    if let Step::UpdateElements { changes, .. } = step {
                        let elements = changes.iter().map(|change| change.add.len() + change.del.len());
                        self.elements_written += elements.sum::<usize>() as u64;
                    }
                    Ok(())
                }),
            };
            if let UnitKey::Sandbox(id) = &key
                && steps.iter().any(makes_namespace)
            {
                self.at_sockets.forget(id);
                self.collector.forget(id);
            }
            // Following the rules of a VPN that comes and goes is no repair.
            if let (Ok(()), Some(step), None) = (&result, steps.first(), &self.first_step)
                && key != UnitKey::Policy
                && !self.failed.contains_key(&key)
            {
                self.first_step = Some(format!("{key}: {}", step.summary()));
            }
            match &result {
                Ok(()) => self.known.extend(known),
                Err(_) => self.known.forget(&known),
            }
            self.note(key, result);
        }
        done
    }

    /// Asks the kernel where something has changed. Forgets what was known about the tables there, so that they are read again,
    /// and returns the units to look at beside those that every check includes.
    fn suspects(&mut self, desired: &NodeDesired) -> BTreeSet<UnitKey> {
        let changes = self.noticed.take().unwrap_or_else(|| self.kernel.changes());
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

fn publishing_interfaces(table: &ServiceTable) -> BTreeSet<String> {
    let names = table.published.keys().filter_map(|(_, at)| match at {
        PublishedAt::Interface(name) => Some(name.clone()),
        PublishedAt::Everywhere | PublishedAt::Addr(_) => None,
    });
    names.collect()
}

/// Whether a namespace is read whole in this round. They take turns, so that each round costs about the same.
fn has_turn(ns: &Ns, round: u64) -> bool {
    let name = ns.path().map(|path| path.to_string_lossy()).unwrap_or_default();
    fnv1a(&[&name]).wrapping_add(round).is_multiple_of(ROUNDS_PER_TURN)
}

/// A repair of the eBPF maps, as a step.
fn map_update() -> String {
    format!("{}: bpftool map update", UnitKey::Sockets)
}

/// Units that exist on every node.
const FIXED: [UnitKey; 10] = [
    UnitKey::Transit,
    UnitKey::Policy,
    UnitKey::Gateway,
    UnitKey::Mesh,
    UnitKey::Bridges,
    UnitKey::Underlay,
    UnitKey::ClearText,
    UnitKey::Tunnel,
    UnitKey::User,
    UnitKey::Firewall,
];

fn units(desired: &NodeDesired, focus: &Focus) -> Vec<UnitKey> {
    match focus {
        Focus::Units(keys) => keys.iter().cloned().collect(),
        Focus::All => {
            let networks = desired.networks.keys().cloned().map(UnitKey::Network);
            let sandboxes = desired.sandboxes.keys().cloned().map(UnitKey::Sandbox);
            let pairs = desired.others().copied().map(UnitKey::Pair);
            FIXED.into_iter().chain(pairs).chain(networks).chain(sandboxes).collect()
        }
    }
}

/// Whether something has changed in a sandbox, or at the other end of one of its interfaces.
fn is_affected(sandbox: &Sandbox, changes: &BTreeMap<Ns, Changes>) -> bool {
    let mut peers = sandbox.interfaces.iter().chain(&sandbox.gateway).map(|interface| interface.link.peer());
    changes.contains_key(&Ns::Path(sandbox.netns.clone()))
        || peers.any(|(ns, link)| changes.get(ns).is_some_and(|there| there.links.contains(link)))
}

#[cfg(test)]
mod tests {
    use kernel::FakeKernel;

    use super::*;
    use crate::reconciler::tests::plain_config;

    #[test]
    fn failed_steps_and_those_after_them_do_not_count() {
        let mut state = State::new(plain_config(Path::new("/nonexistent")), Arc::new(FakeKernel::new()));
        let up = |link: &str| Step::SetUp { ns: Ns::Host, link: link.into(), up: true };
        let steps = vec![up("lo"), up("absent"), up("lo")];
        let unit = Unit { key: UnitKey::User, steps, known: plan::Known::new(), obstacle: None, after: None };
        assert_eq!(state.execute(Plan { units: vec![unit] }), 1);
        assert!(state.failed.contains_key(&UnitKey::User));
    }
}
