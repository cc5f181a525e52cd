//! The tables with containers' rules for their way out. They are in the host's namespace, out of the containers' reach, and
//! [owned](kernel::owner), so that no flush removes them.
//!
//! The `inet` table knows a container by its bridge and its address. The `bridge` table knows it by its port, and makes sure that it
//! has no other address, and no way past the host. Every packet that a container sends on its own connections is looked up, so
//! a rule that is taken away ends them at once.

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;
use kernel::{Element, Family, Part, Ruleset, ruleset::OWNED};
use proto::model::policy::{Destinations, Ports};

use super::{
    classifier::{Classifier, Entry, OUTGOING},
    egress_address::TRANSIT,
    elements::Elements,
    names::Names,
    rulesets::records,
};
use crate::{
    egress::{Answers, Attachment, EgressRules, Holder},
    flows::DropReason::{
        ConfinedBroadcast, DestinationNotAllowed, ForgedSource, InvalidState, NoEgressAddress,
    },
};

const ALLOWED: &str = "allowed";
const NEIGHBOUR: &str = "neighbour";

/// A table with its elements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub ruleset: Ruleset,
    pub elements: Elements,
}

/// Collects the content of both tables.
pub(crate) struct Tables {
    allowed: Classifier,
    neighbours: Classifier,
    inet: Elements,
    bridge: Elements,
    has_exits: bool,
}

fn put(elements: &mut Elements, set: &str, of: IpAddr, element: Element) {
    let family = if of.is_ipv4() { 4 } else { 6 };
    elements.entry(format!("{set}{family}")).or_default().insert(element);
}

fn entries(rules: &EgressRules, peer: IpNet, ports: Ports) -> impl Iterator<Item = Entry> {
    let own = rules.addrs().filter(move |own| own.is_ipv4() == peer.addr().is_ipv4());
    own.map(move |own| Entry { own: Some(own), peer, ports })
}

/// The elements for an address that a container has got for a name.
pub(crate) fn answered(rules: &EgressRules, ports: &BTreeSet<Ports>, addr: IpAddr, elements: &mut Elements) {
    let entries = ports.iter().flat_map(|ports| entries(rules, addr.into(), *ports));
    entries.for_each(|entry| entry.put(ALLOWED, elements));
}

impl Tables {
    pub fn new() -> Self {
        let (allowed, neighbours) = (Classifier::new(ALLOWED), Classifier::new(NEIGHBOUR));
        Self { allowed, neighbours, inet: Elements::new(), bridge: Elements::new(), has_exits: false }
    }

    /// Adds a container.
    pub fn add(&mut self, rules: &EgressRules, answers: &Answers) {
        for attachment in &rules.attachments {
            self.attach(attachment);
            let Attachment { bridge, addr, .. } = attachment;
            let known_as = || Element::key([Part::IfName(bridge.clone()), Part::from(*addr)]);
            if rules.destinations.is_some() {
                put(&mut self.inet, "confined", *addr, known_as());
            }
            if !rules.exits.is_empty() {
                self.has_exits = true;
                put(&mut self.inet, "diverted", *addr, known_as());
                self.divert(rules, *addr);
            }
        }
        if let Some(destinations) = &rules.destinations {
            self.allow(rules, destinations, answers);
        }
    }

    fn attach(&mut self, Attachment { port, addr, neighbours, .. }: &Attachment) {
        let port = || Part::IfName(port.clone());
        self.bridge.entry("ports".to_owned()).or_default().insert(Element::key([port()]));
        put(&mut self.bridge, "own", *addr, Element::key([port(), Part::from(*addr)]));
        for subnet in neighbours {
            let entry = Entry { own: Some(*addr), peer: *subnet, ports: Ports::All };
            self.neighbours.add(entry, &mut self.inet);
            entry.put(NEIGHBOUR, &mut self.bridge);
        }
    }

    fn divert(&mut self, rules: &EgressRules, own: IpAddr) {
        let Some((source, holder)) = rules.source(own) else { return };
        let key = || [Part::from(own)];
        put(&mut self.inet, "source", own, Element::map(key(), [Part::from(source)]));
        put(&mut self.inet, "leaving", own, Element::key([Part::from(own), Part::from(source)]));
        match holder {
            Holder::Here => put(&mut self.inet, "held", own, Element::key(key())),
            Holder::Node { mark } => {
                put(&mut self.inet, "holder", own, Element::map(key(), [Part::U32(mark)]))
            }
        }
    }

    fn allow(&mut self, rules: &EgressRules, destinations: &Destinations, answers: &Answers) {
        for (subnet, ports) in destinations.subnets() {
            entries(rules, subnet, ports).for_each(|entry| self.allowed.add(entry, &mut self.inet));
        }
        // The sets are there before the first answer, which then only needs an element.
        for ports in destinations.ports_of_names() {
            rules
                .addrs()
                .for_each(|own| self.allowed.allow_for(Entry { own: Some(own), peer: own.into(), ports }));
        }
        for (addr, name) in answers.iter() {
            answered(rules, &destinations.ports_of(name), addr, &mut self.inet);
        }
    }

    /// In the order in which they are written. `nodes`: the swarm's own addresses, which are not outside.
    pub fn finish(mut self, names: &Names, nodes: &BTreeSet<IpAddr>) -> [Table; 2] {
        let mut inet = format!("{OWNED}{}{}", self.neighbours.sets(), self.destinations());
        if self.has_exits {
            inet += &self.exits(&names.mesh_device);
            nodes
                .iter()
                .for_each(|addr| put(&mut self.inet, "node", *addr, Element::key([Part::from(*addr)])));
        }
        let ruleset =
            |family, body| Ruleset { family, table: names.egress_table.clone(), body, elements: Vec::new() };
        [
            Table { ruleset: ruleset(Family::Bridge, self.ports()), elements: self.bridge },
            Table { ruleset: ruleset(Family::Inet, inet), elements: self.inet },
        ]
    }

    /// It comes before any translation, so a published port counts as the machine's address that was called. Neighbour discovery
    /// passes unless it could be routed. Broadcasts are no attempts to reach anybody, so they are not noted.
    fn destinations(&self) -> String {
        let (sets, allowed) = (self.allowed.sets(), self.allowed.rules(OUTGOING, "accept"));
        let neighbours = self.neighbours.rules(OUTGOING, "fib daddr type != local accept");
        let (attempts, note) =
            (records::text(records::ATTEMPTS), records::rule(records::ATTEMPTS, "ct state new"));
        format!(
            "{sets}{attempts} set confined4 {{ typeof iifname . ip saddr; }}
 set confined6 {{ typeof iifname . ip6 saddr; }}
 chain destinations {{
{allowed}{neighbours}  ct state related accept
  icmpv6 type {{ 135, 136 }} fib daddr type {{ local, multicast }} accept
  icmpv6 type {{ 135, 136 }} ip6 daddr fe80::/10 accept
  fib daddr type {{ broadcast, multicast }} drop # {ConfinedBroadcast}
  ct state invalid drop # {InvalidState}
{note}  meta l4proto tcp reject with tcp reset # {DestinationNotAllowed}
  reject # {DestinationNotAllowed}
 }}
 chain prerouting {{
  type filter hook prerouting priority -155
  ct direction reply accept
  iifname . ip saddr @confined4 goto destinations
  iifname . ip6 saddr @confined6 goto destinations
 }}
"
        )
    }

    /// `prerouting_exit` comes after the mesh's chain, and gives a packet the mark of a reply to the holder, which leads it there.
    /// `postrouting_nat` comes before any masquerading. `postrouting_filter` stops what has another source all the same, such as a
    /// connection from before the rule.
    fn exits(&self, mesh: &str) -> String {
        let neighbours = self.neighbours.rules(OUTGOING, "accept");
        let [transit4, transit6] = TRANSIT;
        let sets = [("ip", 4), ("ip6", 6)].map(|(ip, n)| {
            format!(
                " set diverted{n} {{ typeof iifname . {ip} saddr; }}
 set node{n} {{ typeof {ip} daddr; }}
 set held{n} {{ typeof {ip} saddr; }}
 map holder{n} {{ typeof {ip} saddr : meta mark; }}
 map source{n} {{ typeof {ip} saddr : {ip} saddr; }}
 set leaving{n} {{ typeof {ip} saddr . {ip} saddr; }}
"
            )
        });
        format!(
            "{} chain inside {{
  ct direction reply accept
  ct status dnat accept
  ip daddr @node4 accept
  ip6 daddr @node6 accept
  ip6 daddr fe80::/10 accept
{neighbours}  fib daddr type {{ local, broadcast, multicast }} accept
 }}
 chain divert {{
  jump inside
  meta mark set ip saddr map @holder4 accept
  meta mark set ip6 saddr map @holder6 accept
  ip saddr @held4 accept
  ip6 saddr @held6 accept
  meta l4proto tcp reject with tcp reset # {NoEgressAddress}
  reject # {NoEgressAddress}
 }}
 chain prerouting_exit {{
  type filter hook prerouting priority filter + 25
  iifname . ip saddr @diverted4 goto divert
  iifname . ip6 saddr @diverted6 goto divert
 }}
 chain translate {{
  jump inside
  snat ip to ip saddr map @source4
  snat ip6 to ip6 saddr map @source6
 }}
 chain postrouting_nat {{
  type nat hook postrouting priority 50
  iifname . ip saddr @diverted4 goto translate
  iifname . ip6 saddr @diverted6 goto translate
 }}
 chain leave {{
  ip saddr {transit4} oifname != \"{mesh}\" drop # {NoEgressAddress}
  ip6 saddr {transit6} oifname != \"{mesh}\" drop # {NoEgressAddress}
  ct original ip saddr . ip saddr @leaving4 accept
  ct original ip6 saddr . ip6 saddr @leaving6 accept
  jump inside
  drop # {NoEgressAddress}
 }}
 chain postrouting_filter {{
  type filter hook postrouting priority 300
  iifname . ct original ip saddr @diverted4 goto leave
  iifname . ct original ip6 saddr @diverted6 goto leave
 }}
",
            sets.concat()
        )
    }

    /// Frames for the host go on to the other table. Others are switched, so they are only for a container's own network. The types
    /// of ICMPv6 are those of multicast listeners and neighbour discovery, and no router forwards from these sources. The first rule of
    /// `prerouting` only saves the commonest frames a look-up.
    fn ports(&self) -> String {
        let (sets, neighbours) = (self.neighbours.sets(), self.neighbours.rules(OUTGOING, "accept"));
        format!(
            "{OWNED}{sets} set ports {{ typeof iifname; }}
 set own4 {{ typeof iifname . ip saddr; }}
 set own6 {{ typeof iifname . ip6 saddr; }}
 chain own_source {{
  meta pkttype host accept
{neighbours}  icmpv6 type 135 ip6 daddr ff02::1:ff00:0/104 accept
  icmpv6 type {{ 135, 136 }} ip6 daddr {{ fe80::/10, ff02::1 }} accept
  meta pkttype other drop # {DestinationNotAllowed}
  drop # {ConfinedBroadcast}
 }}
 chain prerouting {{
  type filter hook prerouting priority -300
  meta pkttype host iifname . ip saddr @own4 accept
  iifname != @ports accept
  iifname . ip saddr @own4 goto own_source
  iifname . ip6 saddr @own6 goto own_source
  iifname . arp saddr ip @own4 accept
  ip6 saddr {{ ::, fe80::/10 }} icmpv6 type {{ 131, 132, 135, 136, 143 }} accept
  ip6 saddr fe80::/10 drop # {ConfinedBroadcast}
  drop # {ForgedSource}
 }}
"
        )
    }
}
