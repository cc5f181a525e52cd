//! Interfaces created by network plugins. The network itself is up to the plugin.
//!
//! The device is moved from the host's namespace into the sandbox, and back before the sandbox is removed, because the
//! plugin expects it there.

use kernel::{Link, Links, Ns, Step, alias};
use proto::model::{Network, WorkloadId};

use super::{
    Unit, UnitKey,
    diff::Diff,
    driver::{Driver, nothing},
    sandbox::{InterfaceContext, announcement, settings},
};
use crate::desired::{Interface, InterfaceLink, LocalFacts};

pub(super) const DRIVER: Driver = Driver {
    network: |_, _, _, _| None,
    link,
    scope: |_| (Links::NONE, Vec::new()),
    plan: |_, network| Unit::new(UnitKey::Network(network.id.clone())),
    update: nothing,
};

/// Prefix of the alias of such an interface, before its original name.
const ALIAS: &str = "given/";

fn link(network: &Network, workload: &WorkloadId, local: &LocalFacts) -> InterfaceLink {
    let sandbox = local.sandboxes.get(workload);
    let endpoint = sandbox.and_then(|s| s.workload.endpoints.iter().find(|e| e.network == network.id));
    let device = endpoint.and_then(|endpoint| endpoint.device.as_ref());
    InterfaceLink::Plugin(device.map(|device| device.name.clone()).unwrap_or_default())
}

/// Plans the whole interface. Returns whether it has just been moved.
pub(super) fn interface(
    wanted: &Interface,
    device: &str,
    context: &InterfaceContext<'_>,
    steps: &mut Vec<Step>,
) -> bool {
    let InterfaceContext { ns, observed, daemon, .. } = context;
    let mark = alias(daemon, &format!("{ALIAS}{device}"));
    let near = observed.link(ns, &wanted.ifname).filter(|link| link.alias.as_deref() == Some(&mark));
    if near.is_none() {
        // An interface of ours may have the name: the default route that the workload had before the plugin was asked.
        if let Some(other) = observed.link(ns, &wanted.ifname) {
            steps.push(end(&wanted.ifname, other, ns, daemon));
        }
        steps.push(Step::MoveLink {
            from: Ns::Host,
            link: device.to_owned(),
            to: (*ns).clone(),
            name: wanted.ifname.clone(),
            alias: Some(mark),
        });
        steps.extend(announcement(wanted, ns));
    }
    let seen = near.or_else(|| observed.link(&Ns::Host, device));
    if let Some(mac) = wanted.mac.filter(|mac| seen.and_then(|link| link.mac) != Some(*mac)) {
        steps.push(Step::SetMac { ns: (*ns).clone(), link: wanted.ifname.clone(), mac });
    }
    let mut d = Diff { ns, seen: observed.ns(ns), steps };
    d.addrs(&wanted.ifname, near, &context.addrs(wanted, near));
    d.up(&wanted.ifname, near);
    if near.is_none() {
        steps.extend(settings(wanted, ns));
    }
    near.is_none()
}

/// Removes an interface from a sandbox; one that a plugin has created is moved back to the host's namespace.
pub(super) fn end(name: &str, link: &Link, ns: &Ns, daemon: &str) -> Step {
    match link.owned_by(daemon).and_then(|object| object.strip_prefix(ALIAS)) {
        Some(device) => Step::MoveLink {
            from: ns.clone(),
            link: name.to_owned(),
            to: Ns::Host,
            name: device.to_owned(),
            alias: None,
        },
        None => Step::DeleteLink { ns: ns.clone(), link: name.to_owned() },
    }
}
