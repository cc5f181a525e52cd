//! Macvlan and ipvlan networks. Their containers have sub-interfaces of one of the host's devices, the parent.
//!
//! The host does not handle their traffic: its firewall does not apply, and it cannot reach them over the parent itself. A
//! missing parent named like a VLAN (`eth0.10`) is created, with this daemon's mark. Other daemons add their marks if they
//! use it too, and the last one removes it. A network without a parent gets an isolated segment: one end of a veth pair
//! without anybody at the other end, in a namespace of its own.

use kernel::{LinkKind, Links, Ns, Parent, Step, SubInterface, VethEnd, alias};
use proto::model::{Network, NetworkDriver, WorkloadId};

use super::{
    ETHERNET, Obstacle, Planner, Unit, UnitKey,
    diff::Diff,
    driver::{Driver, nothing},
};
use crate::desired::{DesiredNetwork, DriverState, InterfaceLink, LocalFacts, NodeDesired};

pub(super) const DRIVER: Driver = Driver {
    network: |network, _, local, _| self::network(network, local),
    link,
    scope: |_| (Links::All, Vec::new()),
    plan,
    update: nothing,
};

/// Prefix of the alias of a VLAN that we created, before its name.
pub(super) const VLAN_ALIAS: &str = "vlan/";
/// The veth pair of a network without a parent: the parent device, and its unused end.
const CABLE: [&str; 2] = ["parent", "end"];

fn parent(network: &Network, local: &LocalFacts) -> Parent {
    match network.spec.driver.parent() {
        Some(link) => Parent { ns: Ns::Host, link: link.to_owned() },
        None => Parent { ns: Ns::Path(local.network_netns(&network.id)), link: CABLE[0].into() },
    }
}

fn network(network: &Network, local: &LocalFacts) -> Option<DesiredNetwork> {
    let allocation = network.allocation.as_ref()?;
    let parent = parent(network, local);
    Some(DesiredNetwork {
        id: network.id.clone(),
        mtu: allocation.mtu,
        ns: parent.ns.clone(),
        gateways: Vec::new(),
        state: DriverState::Lan(parent),
    })
}

fn link(network: &Network, _: &WorkloadId, local: &LocalFacts) -> InterfaceLink {
    let kind = match &network.spec.driver {
        NetworkDriver::Ipvlan(options) => {
            SubInterface::Ipvlan(options.mode.unwrap_or_default(), options.flag.unwrap_or_default())
        }
        NetworkDriver::Macvlan(options) => SubInterface::Macvlan(options.mode.unwrap_or_default()),
        _ => SubInterface::Macvlan(Default::default()),
    };
    InterfaceLink::SubInterface(parent(network, local), kind)
}

fn plan<'a>(p: &Planner<'a>, network: &'a DesiredNetwork) -> Unit {
    let mut unit = Unit::new(UnitKey::Network(network.id.clone()));
    match &network.state {
        DriverState::Lan(parent) if parent.ns == Ns::Host => device(p, &parent.link, &mut unit),
        _ => segment(p, network, &mut unit),
    }
    unit
}

/// Parses a VLAN's device name: the device below it, and the tag (IEEE 802.1Q: 1 to 4094).
fn vlan(name: &str) -> Option<(&str, u16)> {
    let (below, tag) = name.rsplit_once('.')?;
    let tag = tag.parse().ok().filter(|tag| (1..=4094).contains(tag))?;
    (!below.is_empty()).then_some((below, tag))
}

/// Checks that the parent exists, or creates it as a VLAN.
fn device(p: &Planner<'_>, name: &str, unit: &mut Unit) {
    let (daemon, ns) = (&p.desired.names.daemon, Ns::Host);
    let mark = alias(daemon, &format!("{VLAN_ALIAS}{name}"));
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };
    let Some(seen) = d.link(name) else {
        let Some((below, tag)) = vlan(name).filter(|(below, _)| d.link(below).is_some()) else {
            unit.obstacle = Some(Obstacle::NoParent { name: name.to_owned() });
            return;
        };
        d.steps.push(Step::CreateSubInterface {
            ns: ns.clone(),
            name: name.to_owned(),
            parent: Parent { ns: ns.clone(), link: below.to_owned() },
            kind: SubInterface::Vlan(tag),
            mac: None,
            mtu: None,
            alias: Some(mark),
        });
        // The VLAN is for containers. The machine itself must not use its routers.
        d.sysctl(format!("net/ipv6/conf/{name}/accept_ra"), "0");
        d.up(name, None);
        return;
    };
    if let Some(bridge) = &seen.master {
        unit.obstacle = Some(Obstacle::Port { name: name.to_owned(), bridge: bridge.clone() });
        return;
    }
    let is_vlan = matches!(seen.kind, LinkKind::SubInterface(SubInterface::Vlan(_), _));
    if seen.owned_by(daemon).is_some() {
        d.up(name, Some(seen));
    } else if let Some(others) = seen.others_marks(daemon).filter(|_| is_vlan) {
        // Created by another rn daemon, which would delete it after its own last network. Add our mark, so that it stays.
        d.steps.push(Step::SetAlias {
            ns: ns.clone(),
            link: name.to_owned(),
            alias: format!("{others} {mark}"),
        });
    }
}

/// An isolated segment.
fn segment(p: &Planner<'_>, network: &DesiredNetwork, unit: &mut Unit) {
    let ns = &network.ns;
    let seen = p.observed.ns(ns);
    if let (None, Some(path)) = (seen, ns.path()) {
        if p.observed.stale.contains(path) {
            unit.steps.push(Step::DeleteNetns { path: path.to_owned() });
        }
        unit.steps.push(Step::CreateNetns { path: path.to_owned() });
        // Nobody is there to be reached, not even by a link-local address.
        let key = "net/ipv6/conf/default/disable_ipv6".to_owned();
        unit.steps.push(Step::SetSysctl { ns: ns.clone(), key, value: "1".into() });
    }
    let mtu = if network.mtu == 0 { ETHERNET } else { network.mtu };
    let mut d = Diff { ns, seen, steps: &mut unit.steps };
    let ends = CABLE.map(|name| d.link(name));
    if ends.iter().any(Option::is_none) {
        let object = alias(&p.desired.names.daemon, network.id.as_str());
        let end = |name: &str| VethEnd {
            ns: ns.clone(),
            name: name.to_owned(),
            mac: None,
            alias: Some(object.clone()),
        };
        d.steps.push(Step::CreateVeth { a: end(CABLE[0]), b: end(CABLE[1]), mtu });
    }
    for (name, seen) in CABLE.into_iter().zip(ends) {
        d.mtu(name, seen, mtu);
        d.up(name, seen);
    }
}

/// Parent devices in use.
pub(super) fn parents(desired: &NodeDesired) -> impl Iterator<Item = &str> {
    desired.networks.values().filter_map(|network| match &network.state {
        DriverState::Lan(parent) if parent.ns == Ns::Host => Some(parent.link.as_str()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::vlan;

    #[test]
    fn names_of_vlans_say_device_and_tag() {
        assert_eq!(vlan("eth0.10"), Some(("eth0", 10)));
        assert_eq!(vlan("br.lan.4094"), Some(("br.lan", 4094)));
        for other in ["eth0", "eth0.", ".5", "eth0.0", "eth0.4095", "eth0.x", "eth0.-1"] {
            assert_eq!(vlan(other), None, "{other}");
        }
    }
}
