//! An overlay's load balancer: translates the packets for virtual IPs that their sandbox has not translated. These are UDP and
//! SCTP, and everything that passes no socket of the container: what it forwards, raw sockets, and `nsenter`.
//!
//! 1. The overlay's bridge has the virtual IPs as addresses, so such a packet is sent to the bridge itself.
//! 2. `inet rn` translates it (DNAT) and routes it back onto the bridge, still with the client's address as source.
//! 3. So the backend replies straight to the client. `bridge rn` has noted the two, and hands the reply to the bridge itself,
//!    where conntrack undoes the translation.
//!
//! The tables exist once per overlay and node, however many sandboxes there are. Other frames meet neither routing nor conntrack,
//! only one look-up. Those of a noted pair take the detour too, unchanged.
//!
//! The detour rewrites MACs. Where the kernel refuses that there is no load balancer, and sandboxes' tables translate everything.

use std::{net::IpAddr, sync::LazyLock};

use kernel::{Element, Family, Part, Ruleset, features::HeaderWrites};
use proto::model::Mac;

use super::{
    Layers, Planner, TableKey, Unit, UnitKey,
    diff::Diff,
    elements::Elements,
    overlay::{BRIDGE, DEVICE},
    rulesets::{self, BALANCER_TABLE},
};
use crate::desired::{DesiredNetwork, DriverState};

static RULESET: LazyLock<Ruleset> = LazyLock::new(rulesets::balancer);
static REPLIES: LazyLock<Ruleset> = LazyLock::new(|| rulesets::replies(DEVICE));

/// Its tables in the overlay's namespace.
pub(super) const TABLES: [(Family, &str); 2] =
    [(Family::Inet, BALANCER_TABLE), (Family::Bridge, BALANCER_TABLE)];

fn wanted_sysctls(network: &DesiredNetwork) -> impl Iterator<Item = (String, &'static str)> {
    let has_v6 = network.gateways.iter().any(|gateway| gateway.addr.is_ipv6());
    let always = [
        ("net/ipv4/ip_forward".to_owned(), "1"),
        // Packets leave by the device at which they have arrived, and that is as it should be.
        ("net/ipv4/conf/all/send_redirects".to_owned(), "0"),
        (format!("net/ipv4/conf/{BRIDGE}/send_redirects"), "0"),
        // Of connections that take the detour without being translated, conntrack sees one direction, and need not keep them.
        ("net/netfilter/nf_conntrack_tcp_loose".to_owned(), "0"),
        // A reply that conntrack rejects would reach the client untranslated.
        ("net/netfilter/nf_conntrack_tcp_be_liberal".to_owned(), "1"),
    ];
    always.into_iter().chain(has_v6.then(|| ("net/ipv6/conf/all/forwarding".to_owned(), "1")))
}

pub(super) fn sysctls(network: &DesiredNetwork) -> Vec<String> {
    wanted_sysctls(network).map(|(key, _)| key).collect()
}

/// Whether a network has a load balancer.
pub(crate) fn exists(network: &DesiredNetwork) -> bool {
    matches!(network.state, DriverState::Overlay { .. })
}

pub(super) fn table_key(network: &DesiredNetwork) -> TableKey {
    (network.ns.clone(), Family::Inet, BALANCER_TABLE.to_owned())
}

/// The addresses of the sandboxes here, each of which may be led to itself.
fn itself(p: &Planner<'_>, network: &DesiredNetwork) -> Elements {
    let interfaces = p.desired.sandboxes.values().flat_map(|sandbox| &sandbox.interfaces);
    let here = interfaces.filter(|interface| interface.network.as_ref() == Some(&network.id));
    let addrs: Vec<IpAddr> = here.flat_map(|interface| &interface.addrs).map(|a| a.addr).collect();
    let from_gateway = |addr: &IpAddr| {
        let gateway = network.gateways.iter().find(|gateway| gateway.subnet().contains(addr))?;
        Some(Element::map([Part::from(*addr), Part::from(*addr)], [Part::from(gateway.addr)]))
    };
    let of_family = |(set, v4): (&str, bool)| {
        let same = addrs.iter().filter(|addr| addr.is_ipv4() == v4);
        (set.to_owned(), same.filter_map(from_gateway).collect())
    };
    Elements::from([("itself4", true), ("itself6", false)].map(of_family))
}

fn layers(p: &Planner<'_>, network: &DesiredNetwork) -> Layers {
    vec![itself(p, network).into(), p.services(&network.id)]
}

pub(super) fn plan(p: &Planner<'_>, network: &DesiredNetwork) -> Unit {
    let mut unit = Unit::new(UnitKey::Balancer(network.id.clone()));
    if p.desired.header_writes == HeaderWrites::Refused {
        return unit;
    }
    unit.after = Some(UnitKey::Network(network.id.clone()));
    let mac = Mac::of_any(network.gateways.iter().map(|gateway| gateway.addr));
    let mac = mac.map(|mac| Element::map([Part::U32(0)], [Part::Mac(mac)]));
    let mac = Elements::from([("bridge_mac".to_owned(), mac.into_iter().collect())]);

    let mut d = Diff { ns: &network.ns, seen: p.observed.ns(&network.ns), steps: &mut unit.steps };
    // The way back first.
    let replies = d.table(&REPLIES, vec![mac.into()], p.known, |_| true);
    let requests = d.table(&RULESET, layers(p, network), p.known, |_| true);
    // After the tables, which load conntrack's module.
    for (key, value) in wanted_sysctls(network) {
        d.sysctl(key, value);
    }
    unit.known.tables.extend([replies, requests]);
    unit
}

/// Updates only the elements; none if they are unknown, or have not changed.
pub(super) fn update(p: &Planner<'_>, network: &DesiredNetwork) -> Option<Unit> {
    let key = table_key(network);
    let layers = layers(p, network);
    if *p.known.tables.get(&key)? == layers {
        return None;
    }
    let mut unit = Unit::new(UnitKey::Balancer(network.id.clone()));
    p.known_update(&mut unit, key, layers);
    Some(unit)
}
