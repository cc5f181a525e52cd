//! Links: veth pairs, bridges and VXLAN devices, over netlink.

use std::{
    os::fd::AsRawFd,
    sync::atomic::{AtomicU32, Ordering},
};

use proto::model::Mac;

use super::{
    error::Cause,
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, Received, attrs, text, u32_at},
    },
    observed::LinkKind,
    step::{PortFlags, VethEnd, Vxlan},
    sub_interface,
};

/// Group of the links that we make, by which all of a namespace's are deleted at once.
pub(super) const GROUP: u32 = super::step::ROUTE_PROTOCOL as u32;
/// `IFNAMSIZ` without its NUL.
const NAME_MAX: usize = 15;

/// `struct ifinfomsg`.
pub(super) fn ifinfo(index: u32, flags: u32, change: u32) -> [u8; 16] {
    let mut fixed = [0; 16];
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    fixed[8..12].copy_from_slice(&flags.to_ne_bytes());
    fixed[12..16].copy_from_slice(&change.to_ne_bytes());
    fixed
}

/// What is read of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) kind: LinkKind,
    /// Index of a VXLAN device's underlay device, in the namespace of its socket.
    pub(super) underlay: u32,
    /// Index of a sub-interface's parent, in the parent's namespace.
    pub(super) parent: u32,
    /// The id of the namespace of its socket or its peer, if that is another one.
    pub(super) other_netns: Option<u32>,
    pub(super) mtu: u32,
    pub(super) mac: Option<Mac>,
    pub(super) master: u32,
    pub(super) port: Option<PortFlags>,
    pub(super) up: bool,
    pub(super) alias: Option<String>,
}

/// Reads a link from a message.
pub(super) fn read(m: Received<'_>) -> Seen {
    let mut seen = Seen {
        index: u32_at(m.payload, 4),
        name: String::new(),
        kind: LinkKind::Other(String::new()),
        underlay: 0,
        parent: 0,
        other_netns: None,
        mtu: 0,
        mac: None,
        master: 0,
        port: None,
        up: u32_at(m.payload, 8) & IFF_UP != 0,
        alias: None,
    };
    for (kind, value) in attrs(m.payload, 16) {
        match kind {
            IFLA_IFNAME => seen.name = text(value),
            IFLA_ADDRESS => seen.mac = value.try_into().ok().map(Mac),
            IFLA_MTU => seen.mtu = u32_at(value, 0),
            IFLA_LINK => seen.parent = u32_at(value, 0),
            IFLA_MASTER => seen.master = u32_at(value, 0),
            IFLA_IFALIAS => seen.alias = Some(text(value)),
            IFLA_LINK_NETNSID => seen.other_netns = Some(u32_at(value, 0)),
            IFLA_LINKINFO => read_info(value, &mut seen),
            _ => {}
        }
    }
    if let LinkKind::SubInterface(_, parent) = &mut seen.kind {
        *parent = seen.parent;
    }
    seen
}

fn read_info(info: &[u8], seen: &mut Seen) {
    let find = |wanted| attrs(info, 0).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    let data = find(IFLA_INFO_DATA).unwrap_or_default();
    seen.kind = match find(IFLA_INFO_KIND).map(text).unwrap_or_default().as_str() {
        "bridge" => LinkKind::Bridge,
        "veth" => LinkKind::Veth,
        "vxlan" => match read_vxlan(data, seen) {
            Some(vxlan) => LinkKind::Vxlan(vxlan),
            None => LinkKind::Other("vxlan".into()),
        },
        other => match sub_interface::read(other, data) {
            Some(kind) => LinkKind::SubInterface(kind, 0),
            None => LinkKind::Other(other.into()),
        },
    };
    if find(IFLA_INFO_SLAVE_KIND).is_some_and(|kind| text(kind) == "bridge") {
        let mut flags = PortFlags::default();
        for (kind, value) in attrs(find(IFLA_INFO_SLAVE_DATA).unwrap_or_default(), 0) {
            let on = value.first().is_some_and(|b| *b != 0);
            match kind {
                IFLA_BRPORT_MODE => flags.hairpin = on,
                IFLA_BRPORT_LEARNING => flags.learning = on,
                IFLA_BRPORT_UNICAST_FLOOD => flags.flood = on,
                IFLA_BRPORT_NEIGH_SUPPRESS => flags.neigh_suppress = on,
                IFLA_BRPORT_ISOLATED => flags.isolated = on,
                _ => {}
            }
        }
        seen.port = Some(flags);
    }
}

/// `None` if the VXLAN device has no source address or learns addresses: it cannot be one of ours.
fn read_vxlan(data: &[u8], seen: &mut Seen) -> Option<Vxlan> {
    let (mut vni, mut port, mut local, mut proxy) = (None, 0, None, false);
    for (kind, value) in attrs(data, 0) {
        match kind {
            IFLA_VXLAN_ID => vni = Some(proto::model::Vni(u32_at(value, 0))),
            IFLA_VXLAN_LINK => seen.underlay = u32_at(value, 0),
            IFLA_VXLAN_LOCAL | IFLA_VXLAN_LOCAL6 => local = super::netlink::wire::addr(value),
            IFLA_VXLAN_PORT => port = value.try_into().map_or(0, u16::from_be_bytes),
            IFLA_VXLAN_PROXY => proxy = value.first().is_some_and(|b| *b != 0),
            IFLA_VXLAN_LEARNING if value.first().is_some_and(|b| *b != 0) => return None,
            _ => {}
        }
    }
    Some(Vxlan { vni: vni?, port, local: local?, dev: None, proxy })
}

/// A link, by name.
pub(super) fn find(ns: &Namespace, name: &str) -> Result<Option<Seen>, Cause> {
    check_name(name)?;
    let mut ask = Message::new(RTM_GETLINK, 0, &ifinfo(0, 0, 0));
    ask.text(IFLA_IFNAME, name);
    get(ns, ask)
}

/// A link's name.
pub(super) fn name(ns: &Namespace, index: u32) -> Result<Option<String>, Cause> {
    let ask = Message::new(RTM_GETLINK, 0, &ifinfo(index, 0, 0));
    Ok(get(ns, ask)?.map(|seen| seen.name))
}

fn get(ns: &Namespace, mut ask: Message) -> Result<Option<Seen>, Cause> {
    ask.u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);
    let mut seen = None;
    let asked = ns.route().get(ask, |m| {
        seen = Some(read(m));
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

pub(super) fn new_link(name: &str, mac: Option<Mac>, mtu: Option<u32>) -> Result<Message, Cause> {
    check_name(name)?;
    let mut m = Message::new(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, &ifinfo(0, 0, 0));
    describe(&mut m, name, mac, mtu);
    Ok(m)
}

fn describe(m: &mut Message, name: &str, mac: Option<Mac>, mtu: Option<u32>) {
    m.text(IFLA_IFNAME, name).u32(IFLA_GROUP, GROUP);
    if let Some(mtu) = mtu {
        m.u32(IFLA_MTU, mtu);
    }
    if let Some(mac) = mac {
        m.bytes(IFLA_ADDRESS, &mac.0);
    }
}

pub(super) fn info(m: &mut Message, kind: &str, data: impl FnOnce(&mut Message)) {
    m.nest(IFLA_LINKINFO | NLA_F_NESTED, |m| {
        m.text(IFLA_INFO_KIND, kind).nest(IFLA_INFO_DATA | NLA_F_NESTED, data);
    });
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
    let mut m = Message::new(RTM_NEWLINK, 0, &ifinfo(seen.index, 0, 0));
    let bare = m.len();
    if let Some(mac) = mac.filter(|mac| seen.mac != Some(*mac)) {
        m.bytes(IFLA_ADDRESS, &mac.0);
    }
    if let Some(mtu) = mtu.filter(|mtu| seen.mtu != *mtu) {
        m.u32(IFLA_MTU, mtu);
    }
    if let Some(alias) = alias.filter(|alias| seen.alias.as_deref() != Some(alias)) {
        m.bytes(IFLA_IFALIAS, alias.as_bytes());
    }
    if m.len() == bare { Ok(()) } else { ns.request(m) }
}

/// Sends `message`, which makes a link, unless a link of that name exists.
fn ensure(ns: &Namespace, name: &str, message: Message) -> Result<(), Cause> {
    match ns.request(message) {
        Err(cause) if cause.errno() == Some(libc::EEXIST) => {
            // `EEXIST` can also mean something else, such as a VXLAN device with the same VNI.
            if find(ns, name)?.is_some() { Ok(()) } else { Err(cause) }
        }
        other => other,
    }
}

pub(super) fn create_veth(
    a_ns: &Namespace,
    a: &VethEnd,
    b_ns: &Namespace,
    b: &VethEnd,
    mtu: u32,
) -> Result<(), Cause> {
    check_name(&b.name)?;
    let mut m = new_link(&a.name, a.mac, Some(mtu))?;
    // Each end is created in its namespace under its final name. The request is sent from `a`'s namespace, because kernels
    // up to 6.1 refuse a name that exists in the sender's.
    let place = place(b_ns)?;
    info(&mut m, "veth", |m| {
        m.nest(VETH_INFO_PEER | NLA_F_NESTED, |m| {
            m.raw(&ifinfo(0, 0, 0));
            describe(m, &b.name, b.mac, Some(mtu));
            m.u32(IFLA_NET_NS_FD, place.as_raw_fd() as u32);
        });
    });
    match a_ns.request(m) {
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
    // A bridge takes its MTU from its ports until somebody sets it. So it is made with another value, which is then changed.
    let mut m = new_link(name, mac, Some(mtu.saturating_sub(1)))?;
    info(&mut m, "bridge", |m| {
        m.u32(IFLA_BR_STP_STATE, 0).u8(IFLA_BR_MCAST_SNOOPING, 0);
    });
    ensure(ns, name, m)?;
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
    let same = |kind: &LinkKind| matches!(kind, LinkKind::Vxlan(v) if Vxlan { dev: vxlan.dev.clone(), ..v.clone() } == *vxlan);
    if find(ns, name)?.is_some() {
        return settle(ns, name, wanted, same);
    }
    check_name(name)?;
    // The device is created in the namespace where its socket must stay, and moved in the same request. Kernels up to 6.1
    // refuse a name that exists in the first namespace, so the device gets its final name after it has moved.
    let passing = passing_name();
    let mut m = new_link(&passing, mac, Some(mtu))?;
    if let Some(file) = &ns.file {
        m.u32(IFLA_NET_NS_FD, file.as_raw_fd() as u32);
    }
    let underlay = vxlan.dev.as_ref().map(|dev| index(socket, dev)).transpose()?;
    info(&mut m, "vxlan", |m| {
        m.u32(IFLA_VXLAN_ID, vxlan.vni.0).be16(IFLA_VXLAN_PORT, vxlan.port);
        let kind = if vxlan.local.is_ipv4() { IFLA_VXLAN_LOCAL } else { IFLA_VXLAN_LOCAL6 };
        m.addr(kind, vxlan.local).u8(IFLA_VXLAN_LEARNING, 0).u8(IFLA_VXLAN_PROXY, vxlan.proxy.into());
        if let Some(index) = underlay {
            m.u32(IFLA_VXLAN_LINK, index);
        }
    });
    socket.request(m)?;
    arrive(ns, &passing, name, alias)?;
    settle(ns, name, wanted, same)
}

/// Renames a link to its final name once it is in its namespace.
pub(super) fn arrive(ns: &Namespace, passing: &str, name: &str, alias: Option<&str>) -> Result<(), Cause> {
    let mut m = Message::new(RTM_NEWLINK, 0, &ifinfo(index(ns, passing)?, 0, 0));
    m.text(IFLA_IFNAME, name);
    if let Some(alias) = alias {
        m.bytes(IFLA_IFALIAS, alias.as_bytes());
    }
    ns.request(m)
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
    from.request(Message::new(RTM_NEWLINK, 0, &ifinfo(seen.index, 0, IFF_UP)))?;
    let mut m = Message::new(RTM_NEWLINK, 0, &ifinfo(seen.index, 0, 0));
    m.text(IFLA_IFNAME, &passing);
    from.request(m)?;
    let mut m = Message::new(RTM_NEWLINK, 0, &ifinfo(seen.index, 0, 0));
    m.u32(IFLA_NET_NS_FD, place.as_raw_fd() as u32);
    from.request(m)?;
    arrive(to, &passing, name, Some(alias))
}

fn change(
    ns: &Namespace,
    name: &str,
    flags: (u32, u32),
    fill: impl FnOnce(&mut Message),
) -> Result<(), Cause> {
    check_name(name)?;
    let mut m = Message::new(RTM_NEWLINK, 0, &ifinfo(0, flags.0, flags.1));
    m.text(IFLA_IFNAME, name);
    fill(&mut m);
    ns.request(m).map_err(|cause| match cause.errno() {
        Some(libc::ENODEV) => Cause::NoLink(name.into()),
        _ => cause,
    })
}

pub(super) fn set_up(ns: &Namespace, name: &str, up: bool) -> Result<(), Cause> {
    change(ns, name, (if up { IFF_UP } else { 0 }, IFF_UP), |_| {})
}

pub(super) fn set_mtu(ns: &Namespace, name: &str, mtu: u32) -> Result<(), Cause> {
    change(ns, name, (0, 0), |m| {
        m.u32(IFLA_MTU, mtu);
    })
}

pub(super) fn set_mac(ns: &Namespace, name: &str, mac: Mac) -> Result<(), Cause> {
    change(ns, name, (0, 0), |m| {
        m.bytes(IFLA_ADDRESS, &mac.0);
    })
}

pub(super) fn set_alias(ns: &Namespace, name: &str, alias: &str) -> Result<(), Cause> {
    change(ns, name, (0, 0), |m| {
        m.bytes(IFLA_IFALIAS, alias.as_bytes());
    })
}

pub(super) fn set_master(ns: &Namespace, name: &str, master: Option<&str>) -> Result<(), Cause> {
    let master = master.map_or(Ok(0), |master| index(ns, master))?;
    change(ns, name, (0, 0), |m| {
        m.u32(IFLA_MASTER, master);
    })
}

pub(super) fn set_port(ns: &Namespace, name: &str, flags: PortFlags) -> Result<(), Cause> {
    change(ns, name, (0, 0), |m| {
        m.nest(IFLA_LINKINFO | NLA_F_NESTED, |m| {
            m.text(IFLA_INFO_SLAVE_KIND, "bridge").nest(IFLA_INFO_SLAVE_DATA | NLA_F_NESTED, |m| {
                m.u8(IFLA_BRPORT_ISOLATED, flags.isolated.into())
                    .u8(IFLA_BRPORT_MODE, flags.hairpin.into())
                    .u8(IFLA_BRPORT_LEARNING, flags.learning.into())
                    .u8(IFLA_BRPORT_UNICAST_FLOOD, flags.flood.into())
                    .u8(IFLA_BRPORT_NEIGH_SUPPRESS, flags.neigh_suppress.into());
            });
        });
    })
}
