//! Who may connect to published ports: a part of each table that translates such ports, so that no port is ever open without it.
//!
//! It looks at every packet from a client, before its translation. So a client that is no longer allowed loses its connections at
//! once, and ports that the daemon relays are covered too.

use kernel::{IpFamily, Ruleset, Table};
use proto::model::policy::{PolicyMode, Ports};

use super::{
    Layer,
    classifier::{Classifier, Entry, Fields, INCOMING},
    elements::Elements,
    names::fnv1a,
    rulesets::records,
};
use crate::{
    desired::RestrictedPort,
    flows::DropReason::{ClientNotAllowed, InvalidState},
};

/// A container of this machine counts as the address that it calls, as it would count as its node on any other node.
const CALLED: Fields = Fields { own: "daddr", peer: "daddr" };

/// The name of the base chain goes on with a hash of the sets that the rules need.
const CHAIN: &str = "prerouting_clients_";
const SETS_AT_ALL: [&str; 3] = ["restricted", "client", "audited"];

/// Whether a table in the kernel has the sets for the same rules as this ruleset, whichever release has written it.
pub(super) fn has_same_sets(seen: &Table, ruleset: &Ruleset) -> bool {
    match seen.chains.iter().find(|chain| chain.starts_with(CHAIN)) {
        Some(chain) => ruleset.body.contains(chain),
        None => !ruleset.body.contains(CHAIN),
    }
}

pub(super) fn is_own_set(set: &str) -> bool {
    SETS_AT_ALL.iter().any(|name| set.starts_with(name))
}

/// The rules for some ports.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ClientFilter {
    text: String,
    pub elements: Layer,
}

/// The ports at single addresses, or those at all.
struct Scope {
    restricted: Classifier,
    allowed: Classifier,
    audited: Classifier,
}

impl Scope {
    fn new([restricted, allowed, audited]: [&'static str; 3]) -> Self {
        Self {
            restricted: Classifier::new(restricted),
            allowed: Classifier::new(allowed),
            audited: Classifier::new(audited),
        }
    }

    fn add(&mut self, port: &RestrictedPort, elements: &mut Elements) {
        let own = port.addr.filter(|addr| !addr.is_unspecified());
        let entry = |peer| Entry { own, peer, ports: Ports::Range(port.ports) };
        let has_family = |family: &IpFamily| port.addr.is_none_or(|addr| IpFamily::of(addr) == *family);
        for everybody in IpFamily::BOTH.into_iter().filter(has_family).map(IpFamily::all) {
            self.restricted.add(entry(everybody), elements);
            if port.mode == PolicyMode::Audit {
                self.audited.add(entry(everybody), elements);
            }
            for subnet in port.clients.subnets().filter(|subnet| everybody.contains(subnet)) {
                self.allowed.add(entry(subnet), elements);
            }
        }
    }

    /// `passes`: rules for packets that only look like those for such a port.
    fn chain(&self, name: &str, passes: &str, is_own: &str) -> String {
        let Self { restricted, allowed, audited } = self;
        [
            restricted.sets() + &allowed.sets() + &audited.sets(),
            format!(" chain {name}_containers {{\n{} }}\n", allowed.rules(CALLED, "accept")),
            format!(" chain {name} {{\n{}", allowed.rules(INCOMING, "accept")),
            format!("  iif lo accept\n{passes}  {is_own} jump {name}_containers\n"),
            records::rule(records::ATTEMPTS, "ct state new"),
            audited.rules(INCOMING, "accept"),
            "  goto refuse_client\n }\n".to_owned(),
        ]
        .concat()
    }
}

impl ClientFilter {
    pub fn of(ports: &[RestrictedPort]) -> Self {
        if ports.is_empty() {
            return Self::default();
        }
        let mut at_one = Scope::new(["restricted_at", "client_at", "audited_at"]);
        let mut at_all = Scope::new(SETS_AT_ALL);
        let mut elements = Elements::new();
        for port in ports {
            let is_at_one = port.addr.is_some_and(|addr| !addr.is_unspecified());
            let scope = if is_at_one { &mut at_one } else { &mut at_all };
            scope.add(port, &mut elements);
        }
        let is_own = super::rulesets::from_own_bridge();
        let shapes = fnv1a(&Vec::from_iter(elements.keys().map(String::as_str))) as u32;
        let text = [
            records::text(records::ATTEMPTS),
            format!(
                " chain refuse_client {{
  ct state invalid drop # {InvalidState}
  meta l4proto tcp reject with tcp reset # {ClientNotAllowed}
  reject # {ClientNotAllowed}
 }}\n"
            ),
            at_one.chain("clients_at", "", &is_own),
            at_all.chain("clients", "  fib daddr type != { local, broadcast, multicast } accept\n", &is_own),
            // After conntrack and the handover of floating addresses, and before any translation.
            format!(
                " chain {CHAIN}{shapes:08x} {{\n  type filter hook prerouting priority -155\n  ct direction reply accept\n"
            ),
            at_one.restricted.rules(INCOMING, "goto clients_at"),
            at_all.restricted.rules(INCOMING, "goto clients"),
            " }\n".to_owned(),
        ];
        Self { text: text.concat(), elements: elements.into() }
    }

    pub fn added_to(&self, mut ruleset: Ruleset) -> Ruleset {
        ruleset.body += &self.text;
        ruleset
    }
}
