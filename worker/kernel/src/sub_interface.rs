//! Devices on top of others: macvlan, ipvlan and 802.1Q VLANs.

use std::os::fd::AsRawFd;

use proto::model::{IpvlanFlag, IpvlanMode, MacvlanMode};
use rtnetlink::{
    LinkMessageBuilder, LinkUnspec,
    packet_route::link::{
        InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoVlan, IpVlanFlags, IpVlanMode, MacVlanMode,
    },
};

use super::{
    error::Cause,
    link::{self, LinkAttributes},
    linux::Namespace,
    netlink::wire::parsed,
    observed::LinkKind,
    step::SubInterface,
};

impl SubInterface {
    /// Its kind as `ip link` names it, and its kernel module.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Macvlan(_) => ("macvlan", "macvlan"),
            Self::Ipvlan(..) => ("ipvlan", "ipvlan"),
            Self::Vlan(_) => ("vlan", "8021q"),
        }
    }

    fn settings(self) -> InfoData {
        match self {
            Self::Macvlan(mode) => {
                let mode = match mode {
                    MacvlanMode::Private => MacVlanMode::Private,
                    MacvlanMode::Vepa => MacVlanMode::Vepa,
                    MacvlanMode::Bridge => MacVlanMode::Bridge,
                    MacvlanMode::Passthru => MacVlanMode::Passthrough,
                };
                InfoData::MacVlan(vec![InfoMacVlan::Mode(mode)])
            }
            Self::Ipvlan(mode, flag) => {
                let mode = match mode {
                    IpvlanMode::L2 => IpVlanMode::L2,
                    IpvlanMode::L3 => IpVlanMode::L3,
                    IpvlanMode::L3s => IpVlanMode::L3S,
                };
                let flags = match flag {
                    IpvlanFlag::Bridge => IpVlanFlags::empty(),
                    IpvlanFlag::Private => IpVlanFlags::Private,
                    IpvlanFlag::Vepa => IpVlanFlags::Vepa,
                };
                InfoData::IpVlan(vec![InfoIpVlan::Mode(mode), InfoIpVlan::Flags(flags)])
            }
            Self::Vlan(id) => InfoData::Vlan(vec![InfoVlan::Id(id)]),
        }
    }
}

/// Reads the kind of a sub-interface. `None` for other devices, and for modes that we never use.
pub(super) fn read(kind: &InfoKind, data: &[u8]) -> Option<SubInterface> {
    match kind {
        InfoKind::MacVlan => parsed(data).find_map(|setting| match setting {
            InfoMacVlan::Mode(MacVlanMode::Private) => Some(SubInterface::Macvlan(MacvlanMode::Private)),
            InfoMacVlan::Mode(MacVlanMode::Vepa) => Some(SubInterface::Macvlan(MacvlanMode::Vepa)),
            InfoMacVlan::Mode(MacVlanMode::Bridge) => Some(SubInterface::Macvlan(MacvlanMode::Bridge)),
            InfoMacVlan::Mode(MacVlanMode::Passthrough) => Some(SubInterface::Macvlan(MacvlanMode::Passthru)),
            _ => None,
        }),
        InfoKind::IpVlan => {
            let (mut mode, mut flag) = (None, IpvlanFlag::Bridge);
            for setting in parsed(data) {
                match setting {
                    InfoIpVlan::Mode(IpVlanMode::L2) => mode = Some(IpvlanMode::L2),
                    InfoIpVlan::Mode(IpVlanMode::L3) => mode = Some(IpvlanMode::L3),
                    InfoIpVlan::Mode(IpVlanMode::L3S) => mode = Some(IpvlanMode::L3s),
                    InfoIpVlan::Flags(IpVlanFlags::Private) => flag = IpvlanFlag::Private,
                    InfoIpVlan::Flags(IpVlanFlags::Vepa) => flag = IpvlanFlag::Vepa,
                    InfoIpVlan::Flags(other) if !other.is_empty() => return None,
                    _ => {}
                }
            }
            Some(SubInterface::Ipvlan(mode?, flag))
        }
        InfoKind::Vlan => parsed(data).find_map(|setting| match setting {
            InfoVlan::Id(id) => Some(SubInterface::Vlan(id)),
            _ => None,
        }),
        _ => None,
    }
}

/// Makes a sub-interface on top of `parent`, or gives the existing one the wanted MAC, MTU and alias.
pub(super) fn create(
    (below, parent): (&Namespace, &str),
    ns: &Namespace,
    name: &str,
    kind: SubInterface,
    wanted: LinkAttributes<'_>,
) -> Result<(), Cause> {
    link::check_name(name)?;
    let lower = link::index(below, parent)?;
    let same = |seen: &LinkKind| *seen == LinkKind::SubInterface(kind, lower);
    if link::find(ns, name)?.is_some() {
        return link::settle(ns, name, wanted, same);
    }
    // Created in the parent's namespace under a unique name and moved in the same request: see `link::create_vxlan`.
    let passing = link::passing_name();
    let (mac, mtu, alias) = wanted;
    let place = link::place(ns)?;
    let (device, module) = kind.names();
    let new = LinkMessageBuilder::<LinkUnspec>::new_with_info_kind(device.into()).name(&passing);
    let new = new.link(lower).setns_by_fd(place.as_raw_fd()).set_info_data(kind.settings());
    link::create(below, link::describe(new, mac, mtu))
        .map_err(|cause| explain(cause, parent, device, module))?;
    link::arrive(ns, &passing, name, alias)?;
    link::settle(ns, name, wanted, same)
}

fn explain(cause: Cause, parent: &str, device: &'static str, module: &'static str) -> Cause {
    match cause.errno() {
        Some(libc::EBUSY) => Cause::Occupied(parent.to_owned()),
        _ => cause.of_kind(device, module),
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::{EmitWriter, Nla};

    use super::*;

    /// Many kernels lack these kinds, and the conformance tests skip them there.
    #[test]
    fn settings_are_read_as_written() {
        for kind in [
            SubInterface::Vlan(291),
            SubInterface::Ipvlan(IpvlanMode::L2, IpvlanFlag::Vepa),
            SubInterface::Ipvlan(IpvlanMode::L3, IpvlanFlag::Private),
            SubInterface::Ipvlan(IpvlanMode::L3s, IpvlanFlag::Bridge),
        ] {
            let mut data = Vec::new();
            assert!(kind.settings().emit_value(&mut EmitWriter::new(&mut data)).is_ok());
            assert_eq!(read(&kind.names().0.into(), &data), Some(kind));
        }
    }
}
