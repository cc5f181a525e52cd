//! Links: veth pairs, bridges and VXLAN devices, over netlink.

use std::{
    net::IpAddr,
    os::fd::AsRawFd,
    sync::atomic::{AtomicU32, Ordering},
};

use libc::{
    IFLA_ADDRESS, IFLA_GROUP, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND,
    IFLA_INFO_SLAVE_DATA, IFLA_INFO_SLAVE_KIND, IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO, IFLA_MASTER,
    IFLA_MTU,
};
use netlink_packet_core::{DefaultNla, ParseableParametrized};
use proto::model::{Mac, Vni};
use rtnetlink::{
    LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan,
    packet_route::{
        RouteNetlinkMessage::{GetLink, NewLink},
        link::{
            BridgeStpState, InfoBridgePort, InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute,
            LinkExtMask, LinkFlags, LinkHeader, LinkMessage,
        },
    },
};

use super::{
    error::{Cause, unless},
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, Received, nlas, parsed, text, value_of},
    },
    observed::LinkKind,
    step::{PortFlags, VethEnd, Vxlan},
    sub_interface,
};

/// Group of the links that we make, by which all of a namespace's are deleted at once.
pub const GROUP: u32 = super::step::ROUTE_PROTOCOL as u32;
/// `IFNAMSIZ` without its NUL.
const NAME_MAX: usize = 15;
/// `IFALIASZ` without its NUL.
const ALIAS_MAX: usize = 255;

/// What is read of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) kind: LinkKind,
    /// Index of a sub-interface's parent, in the parent's namespace.
    pub(super) parent: u32,
    /// The id of the namespace of its socket or its peer, if that is another one.
    pub(super) other_netns: Option<u32>,
    pub(super) group: u32,
    pub(super) mtu: u32,
    pub(super) mac: Option<Mac>,
    pub(super) master: u32,
    pub(super) port: Option<PortFlags>,
    pub(super) up: bool,
    pub(super) has_carrier: bool,
    pub(super) alias: Option<String>,
}

/// Reads a link. Most of a message is counters and settings of no interest here, which are not parsed.
pub(super) fn read(m: Received<'_>) -> Option<Seen> {
    let header = LinkHeader::parse(m.payload).ok()?;
    let mut seen = Seen {
        index: header.index,
        name: String::new(),
        kind: LinkKind::Other(String::new()),
        parent: 0,
        other_netns: None,
        group: 0,
        mtu: 0,
        mac: None,
        master: 0,
        port: None,
        up: header.flags.contains(LinkFlags::Up),
        has_carrier: header.flags.contains(LinkFlags::LowerUp),
        alias: None,
    };
    for nla in nlas(m.after(&header)) {
        match nla.kind_bare() {
            // The kernel takes any bytes for these, the crate only UTF-8.
            IFLA_IFNAME => seen.name = text(nla.value()),
            IFLA_IFALIAS => seen.alias = Some(text(nla.value())),
            IFLA_LINKINFO => read_info(nla.value(), &mut seen),
            IFLA_ADDRESS | IFLA_GROUP | IFLA_MTU | IFLA_LINK | IFLA_MASTER | IFLA_LINK_NETNSID => {
                match LinkAttribute::parse_with_param(&nla, header.interface_family) {
                    Ok(LinkAttribute::Address(bytes)) => seen.mac = bytes.try_into().ok().map(Mac),
                    Ok(LinkAttribute::Group(group)) => seen.group = group,
                    Ok(LinkAttribute::Mtu(mtu)) => seen.mtu = mtu,
                    Ok(LinkAttribute::Link(index)) => seen.parent = index,
                    Ok(LinkAttribute::Controller(index)) => seen.master = index,
                    Ok(LinkAttribute::LinkNetNsId(id)) => seen.other_netns = Some(id as u32),
                    _ => {}
                }
            }
            _ => {}
        }
    }
    if let LinkKind::SubInterface(_, parent) = &mut seen.kind {
        *parent = seen.parent;
    }
    Some(seen)
}

fn read_info(info: &[u8], seen: &mut Seen) {
    let (name, data) = (text(value_of(info, IFLA_INFO_KIND)), value_of(info, IFLA_INFO_DATA));
    let known = match InfoKind::from(name.as_str()) {
        InfoKind::Bridge => Some(LinkKind::Bridge),
        InfoKind::Veth => Some(LinkKind::Veth),
        InfoKind::Vxlan => read_vxlan(data).map(LinkKind::Vxlan),
        other => sub_interface::read(&other, data).map(|kind| LinkKind::SubInterface(kind, 0)),
    };
    seen.kind = known.unwrap_or(LinkKind::Other(name));
    if text(value_of(info, IFLA_INFO_SLAVE_KIND)) == "bridge" {
        let mut flags = PortFlags::default();
        for setting in parsed(value_of(info, IFLA_INFO_SLAVE_DATA)) {
            match setting {
                InfoBridgePort::HairpinMode(on) => flags.hairpin = on,
                InfoBridgePort::Learning(on) => flags.learning = on,
                InfoBridgePort::UnicastFlood(on) => flags.flood = on,
                InfoBridgePort::NeighSuppress(on) => flags.neigh_suppress = on,
                InfoBridgePort::Isolated(on) => flags.isolated = on,
                _ => {}
            }
        }
        seen.port = Some(flags);
    }
}

/// `None` if the VXLAN device learns addresses: it cannot be one of ours.
fn read_vxlan(data: &[u8]) -> Option<Vxlan> {
    let (mut vni, mut port, mut local, mut proxy, mut checksums) = (None, 0, [0; 4].into(), false, true);
    for setting in parsed(data) {
        match setting {
            InfoVxlan::Id(id) => vni = Some(Vni(id)),
            InfoVxlan::Local(addr) => local = addr.into(),
            InfoVxlan::Local6(addr) => local = addr.into(),
            InfoVxlan::UdpCsum(on) => checksums = on,
            InfoVxlan::Port(number) => port = number,
            InfoVxlan::Proxy(on) => proxy = on,
            InfoVxlan::Learning(true) => return None,
            _ => {}
        }
    }
    Some(Vxlan { vni: vni?, port, local, proxy, checksums })
}

fn query(link: LinkMessageBuilder<LinkUnspec>) -> Message {
    let link = link.append_attribute(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
    Message::route(GetLink(link.build()), 0)
}

pub(super) fn all(ns: &Namespace) -> Result<Vec<Seen>, Cause> {
    ns.route().dump(query(LinkMessageBuilder::default()), |m| Ok(read(m)))
}

/// A link, by name.
pub(super) fn find(ns: &Namespace, name: &str) -> Result<Option<Seen>, Cause> {
    check_name(name)?;
    get(ns, LinkUnspec::new_with_name(name))
}

/// A link's name.
pub(super) fn name(ns: &Namespace, index: u32) -> Result<Option<String>, Cause> {
    Ok(get(ns, LinkUnspec::new_with_ifindex(index))?.map(|seen| seen.name))
}

fn get(ns: &Namespace, link: LinkMessageBuilder<LinkUnspec>) -> Result<Option<Seen>, Cause> {
    let mut seen = None;
    let asked = ns.route().get(query(link), |m| {
        seen = read(m);
        Ok(())
    });
    match asked {
        Err(cause) if cause.errno() == Some(libc::ENODEV) => Ok(None),
        Err(cause) => Err(cause),
        Ok(()) => Ok(seen),
    }
}

/// A link's index.
pub(super) fn index(ns: &Namespace, name: &str) -> Result<u32, Cause> {
    find(ns, name)?.map(|seen| seen.index).ok_or_else(|| Cause::NoLink(name.into()))
}

pub(super) fn check_name(name: &str) -> Result<(), Cause> {
    let fits = !name.is_empty() && name.len() <= NAME_MAX && !name.contains(['/', ' ', ':', '\0']);
    if fits { Ok(()) } else { Err(Cause::Invalid(format!("{name:?} cannot be a link's name"))) }
}

/// Completes the description of a new link.
pub(super) fn describe<T>(link: LinkMessageBuilder<T>, mac: Option<Mac>, mtu: Option<u32>) -> LinkMessage {
    let mut link = link.link_group(GROUP).build();
    link.attributes.extend(mtu.map(LinkAttribute::Mtu));
    link.attributes.extend(mac.map(|mac| LinkAttribute::Address(mac.0.into())));
    link
}

pub(super) fn create(ns: &Namespace, link: LinkMessage) -> Result<(), Cause> {
    ns.request(NewLink(link), NLM_F_CREATE | NLM_F_EXCL)
}

/// The crate's own attribute ends in a NUL, which the kernel counts: an empty one would not remove the alias.
fn alias_attribute(alias: &str) -> Result<LinkAttribute, Cause> {
    if alias.len() > ALIAS_MAX {
        return Err(Cause::Invalid(format!("a link's alias has at most {ALIAS_MAX} bytes")));
    }
    Ok(LinkAttribute::Other(DefaultNla::new(IFLA_IFALIAS, alias.into())))
}

/// The MAC, MTU and alias that a link should have; `None` leaves the choice to the kernel.
pub(super) type LinkAttributes<'a> = (Option<Mac>, Option<u32>, Option<&'a str>);

/// Gives an existing or new link the wanted MAC, MTU and alias. `same` checks its kind.
pub(super) fn settle(
    ns: &Namespace,
    name: &str,
    wanted: LinkAttributes<'_>,
    same: impl FnOnce(&LinkKind) -> bool,
) -> Result<(), Cause> {
    let (mac, mtu, alias) = wanted;
    let seen = find(ns, name)?.ok_or_else(|| Cause::NoLink(name.into()))?;
    if !same(&seen.kind) {
        return Err(Cause::Differs { name: name.into(), found: format!("{:?}", seen.kind) });
    }
    let changes = [
        mac.filter(|mac| seen.mac != Some(*mac)).map(|mac| LinkAttribute::Address(mac.0.into())),
        mtu.filter(|mtu| seen.mtu != *mtu).map(LinkAttribute::Mtu),
        alias.filter(|alias| seen.alias.as_deref() != Some(alias)).map(alias_attribute).transpose()?,
    ];
    let mut link = LinkUnspec::new_with_ifindex(seen.index).build();
    link.attributes.extend(changes.into_iter().flatten());
    if link.attributes.is_empty() { Ok(()) } else { ns.request(NewLink(link), 0) }
}

pub(super) fn create_veth(
    a_ns: &Namespace,
    a: &VethEnd,
    b_ns: &Namespace,
    b: &VethEnd,
    mtu: u32,
) -> Result<(), Cause> {
    check_name(&b.name)?;
    check_name(&a.name)?;
    // Each end is created in its namespace under its final name. The request is sent from `a`'s namespace, because kernels
    // up to 6.1 refuse a name that exists in the sender's.
    let place = place(b_ns)?;
    let peer = describe(LinkUnspec::new_with_name(&b.name).setns_by_fd(place.as_raw_fd()), b.mac, Some(mtu));
    let pair = LinkVeth::new(&a.name, &b.name).set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]));
    match create(a_ns, describe(pair, a.mac, Some(mtu))) {
        Err(cause) if cause.errno() == Some(libc::EEXIST) => {
            // Either both ends exist already, or another link has one of the names.
            if find(a_ns, &a.name)?.is_none() || find(b_ns, &b.name)?.is_none() {
                return Err(cause);
            }
        }
        other => other?,
    }
    for (ns, end) in [(a_ns, a), (b_ns, b)] {
        settle(ns, &end.name, (end.mac, Some(mtu), end.alias.as_deref()), |kind| *kind == LinkKind::Veth)?;
    }
    Ok(())
}

/// A file descriptor of the namespace, for requests that put a link there.
pub(super) fn place(ns: &Namespace) -> Result<std::fs::File, Cause> {
    match &ns.file {
        Some(file) => file.try_clone().map_err(Cause::system("dup")),
        None => {
            std::fs::File::open("/proc/thread-self/ns/net").map_err(Cause::system("open the own namespace"))
        }
    }
}

pub(super) fn create_bridge(
    ns: &Namespace,
    name: &str,
    mac: Option<Mac>,
    mtu: u32,
    alias: Option<&str>,
) -> Result<(), Cause> {
    check_name(name)?;
    let bridge = LinkBridge::new(name).stp_state(BridgeStpState::Disabled).mcast_snooping(false);
    // A bridge takes its MTU from its ports until somebody sets it. So it is made with another value, which is then changed.
    unless(create(ns, describe(bridge, mac, Some(mtu.saturating_sub(1)))), &[libc::EEXIST])?;
    settle(ns, name, (mac, Some(mtu), alias), |kind| *kind == LinkKind::Bridge)
}

/// A unique name for a link on its way to another namespace.
pub(super) fn passing_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("rnt{:x}x{:x}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed) & 0xffff)
}

pub(super) fn create_vxlan(
    socket: &Namespace,
    ns: &Namespace,
    name: &str,
    vxlan: &Vxlan,
    mac: Option<Mac>,
    mtu: u32,
    alias: Option<&str>,
) -> Result<(), Cause> {
    let wanted = (mac, Some(mtu), alias);
    let same = |kind: &LinkKind| *kind == LinkKind::Vxlan(vxlan.as_observed());
    if find(ns, name)?.is_some() {
        return settle(ns, name, wanted, same);
    }
    check_name(name)?;
    // The device is created in the namespace where its socket must stay, and moved in the same request. Kernels up to 6.1
    // refuse a name that exists in the first namespace, so the device gets its final name after it has moved.
    let passing = passing_name();
    let link = LinkVxlan::new(&passing, vxlan.vni.0).port(vxlan.port).learning(false).proxy(vxlan.proxy);
    let mut link = match vxlan.local {
        IpAddr::V4(local) => link.local(local),
        IpAddr::V6(local) => link.local6(local),
    };
    if let Some(file) = &ns.file {
        link = link.setns_by_fd(file.as_raw_fd());
    }
    if !vxlan.checksums {
        link = link.append_info_data(InfoVxlan::UdpCsum(false));
    }
    create(socket, describe(link, mac, Some(mtu)))?;
    arrive(ns, &passing, name, alias)?;
    settle(ns, name, wanted, same)
}

/// Renames a link to its final name once it is in its namespace.
pub(super) fn arrive(ns: &Namespace, passing: &str, name: &str, alias: Option<&str>) -> Result<(), Cause> {
    let mut link = LinkUnspec::new_with_ifindex(index(ns, passing)?).name(name).build();
    link.attributes.extend(alias.map(alias_attribute).transpose()?);
    ns.request(NewLink(link), 0)
}

/// Moves a link. One that has arrived has the alias.
pub(super) fn move_to(
    from: &Namespace,
    link: &str,
    to: &Namespace,
    name: &str,
    alias: Option<&str>,
) -> Result<(), Cause> {
    check_name(name)?;
    let alias = alias.unwrap_or_default();
    let has_arrived = |seen: &Seen| seen.alias.as_deref().unwrap_or_default() == alias;
    let Some(seen) = find(from, link)? else {
        return match find(to, name)?.filter(has_arrived) {
            Some(_) => Ok(()),
            None => Err(Cause::NoLink(link.into())),
        };
    };
    if find(to, name)?.is_some() {
        return Err(Cause::Differs { name: name.into(), found: "another link".into() });
    }
    // Down first: older kernels do not rename a link that is up. On the way it has a name that is unique in both namespaces.
    let passing = passing_name();
    let place = place(to)?;
    let link = || LinkUnspec::new_with_ifindex(seen.index);
    for change in [link().down(), link().name(&passing), link().setns_by_fd(place.as_raw_fd())] {
        from.request(NewLink(change.build()), 0)?;
    }
    arrive(to, &passing, name, Some(alias))
}

fn change<T>(ns: &Namespace, name: &str, link: LinkMessageBuilder<T>) -> Result<(), Cause> {
    check_name(name)?;
    ns.request(NewLink(link.name(name).build()), 0).map_err(|cause| match cause.errno() {
        Some(libc::ENODEV) => Cause::NoLink(name.into()),
        _ => cause,
    })
}

fn settings() -> LinkMessageBuilder<LinkUnspec> {
    LinkMessageBuilder::default()
}

pub(super) fn set_up(ns: &Namespace, name: &str, up: bool) -> Result<(), Cause> {
    change(ns, name, if up { settings().up() } else { settings().down() })
}

pub(super) fn set_vxlan_source(ns: &Namespace, name: &str, local: std::net::Ipv4Addr) -> Result<(), Cause> {
    let index = index(ns, name)?;
    // With both name and index, Linux 6.1 takes it for a renaming, which it refuses while the link is up.
    let link = LinkMessageBuilder::<LinkVxlan>::new(name).local(local);
    ns.request(NewLink(link.build()), 0).inspect_err(|cause| {
        // It is of IPv6, which a device without a source does not show. The next pass creates the right one.
        if cause.errno() == Some(libc::EOPNOTSUPP) {
            let _ = ns.request(
                rtnetlink::packet_route::RouteNetlinkMessage::DelLink(
                    LinkUnspec::new_with_ifindex(index).build(),
                ),
                0,
            );
        }
    })
}

pub(super) fn set_mtu(ns: &Namespace, name: &str, mtu: u32) -> Result<(), Cause> {
    change(ns, name, settings().mtu(mtu))
}

pub(super) fn set_mac(ns: &Namespace, name: &str, mac: Mac) -> Result<(), Cause> {
    change(ns, name, settings().address(mac.0.into()))
}

pub(super) fn set_alias(ns: &Namespace, name: &str, alias: &str) -> Result<(), Cause> {
    change(ns, name, settings().append_attribute(alias_attribute(alias)?))
}

pub(super) fn set_master(ns: &Namespace, name: &str, master: Option<&str>) -> Result<(), Cause> {
    change(ns, name, settings().controller(master.map_or(Ok(0), |master| index(ns, master))?))
}

pub(super) fn set_port(ns: &Namespace, name: &str, flags: PortFlags) -> Result<(), Cause> {
    // Without an index, the kernel goes by the name.
    let port = LinkBridgePort::new(0).isolated(flags.isolated).hairpin(flags.hairpin);
    change(ns, name, port.learning(flags.learning).flood(flags.flood).neigh_suppress(flags.neigh_suppress))
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::Parseable;

    use super::*;
    use crate::netlink::wire::messages;

    #[test]
    fn link_is_read_despite_attributes_that_the_crate_refuses() {
        const IFLA_VXLAN_TTL: u16 = 5;
        let link = LinkVxlan::new("vx0", 7)
            .append_attribute(LinkAttribute::Other(DefaultNla::new(libc::IFLA_MAP, vec![0])))
            .append_info_data(InfoVxlan::Other(DefaultNla::new(IFLA_VXLAN_TTL, vec![0; 8])))
            .local([10, 0, 0, 1].into());
        let mut message = Message::route(NewLink(link.mtu(1450).build()), 0);
        let m = messages(message.finish(1)).next().unwrap();
        assert!(LinkMessage::parse(m.payload).is_err());
        assert!(matches!(read(m), Some(Seen { kind: LinkKind::Vxlan(_), mtu: 1450, .. })));
    }
}
