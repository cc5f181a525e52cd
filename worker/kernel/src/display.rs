//! Prints each step as the equivalent command line.

use std::fmt::{self, Display, Formatter};

use super::{
    esp::{EspId, EspPolicy, EspState},
    firewalld::DOCKER_ZONE,
    forward::{DOCKER_USER, Opening},
    probe::VxlanProbe,
    ruleset::ElementChange,
    step::{ConntrackFilter, IpFamily, Ns, PortFlags, Step, SubInterface, VethEnd},
    wireguard::WireguardPeer,
};

/// An `ip` command, in a namespace.
struct Ip<'a>(&'a Ns);

impl Display for Ip<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            Ns::Host => f.write_str("ip"),
            Ns::Path(path) => write!(f, "ip -n {}", path.display()),
        }
    }
}

/// Any other command, in a namespace.
pub(super) struct In<'a>(pub(super) &'a Ns, pub(super) &'static str);

impl Display for In<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            Ns::Host => f.write_str(self.1),
            Ns::Path(path) => write!(f, "nsenter --net={} {}", path.display(), self.1),
        }
    }
}

/// A keyword and its value, if there is one.
struct Opt<'a, T>(&'static str, &'a Option<T>);

impl<T: Display> Display for Opt<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.1 {
            Some(value) => write!(f, " {} {value}", self.0),
            None => Ok(()),
        }
    }
}

fn on(flag: bool) -> &'static str {
    if flag { "on" } else { "off" }
}

fn six(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "",
        IpFamily::V6 => " -6",
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Step::CreateNetns { path } => write!(f, "ip netns add {}", path.display()),
            Step::AttachNetns { path, pid } => write!(f, "ip netns attach {} {pid}", path.display()),
            Step::DeleteNetns { path } => write!(f, "ip netns del {}", path.display()),
            Step::BindNetns { from, path } => write!(f, "mount --bind {} {}", from.display(), path.display()),
            Step::ReleaseNetns { path } => write!(f, "umount {}", path.display()),
            Step::CreateVeth { a: VethEnd { ns, name, mac, .. }, b, mtu } => {
                write!(f, "{} link add {name}{} mtu {mtu} type veth", Ip(ns), Opt("address", mac))?;
                write!(f, " peer name {}{} mtu {mtu} netns {}", b.name, Opt("address", &b.mac), b.ns)
            }
            Step::CreateBridge { ns, name, mac, mtu, .. } => {
                write!(f, "{} link add {name}{} mtu {mtu} type bridge", Ip(ns), Opt("address", mac))?;
                f.write_str(" stp_state 0 mcast_snooping 0")
            }
            Step::CreateVxlan { ns, name, socket, vxlan, mac, mtu, .. } => {
                write!(f, "{} link add {name}{} mtu {mtu}", Ip(socket), Opt("address", mac))?;
                write!(f, " netns {ns} type vxlan")?;
                write!(f, " id {} dstport {} local {}", vxlan.vni, vxlan.port, vxlan.local)?;
                write!(f, " nolearning{}", if vxlan.proxy { " proxy" } else { "" })?;
                f.write_str(if vxlan.checksums { "" } else { " noudpcsum" })
            }
            Step::CreateSubInterface { ns, name, parent, kind, mac, mtu, .. } => {
                write!(f, "{} link add link {} name {name}", Ip(&parent.ns), parent.link)?;
                write!(f, "{}{} netns {ns} type {kind}", Opt("address", mac), Opt("mtu", mtu))
            }
            Step::DeleteLink { ns, link } => write!(f, "{} link del {link}", Ip(ns)),
            Step::MoveLink { from, link, to, name, .. } => {
                write!(f, "{} link set {link} name {name} netns {to}", Ip(from))
            }
            Step::SetMaster { ns, link, master: Some(master) } => {
                write!(f, "{} link set {link} master {master}", Ip(ns))
            }
            Step::SetMaster { ns, link, master: None } => write!(f, "{} link set {link} nomaster", Ip(ns)),
            Step::SetUp { ns, link, up } => {
                write!(f, "{} link set {link} {}", Ip(ns), if *up { "up" } else { "down" })
            }
            Step::SetMtu { ns, link, mtu } => write!(f, "{} link set {link} mtu {mtu}", Ip(ns)),
            Step::SetMac { ns, link, mac } => write!(f, "{} link set {link} address {mac}", Ip(ns)),
            Step::SetAlias { ns, link, alias } => write!(f, "{} link set {link} alias {alias}", Ip(ns)),
            Step::SetPort {
                ns,
                link,
                flags: PortFlags { isolated, hairpin, learning, flood, neigh_suppress },
            } => {
                write!(f, "{} link set dev {link} isolated {}", In(ns, "bridge"), on(*isolated))?;
                write!(f, " hairpin {} learning {}", on(*hairpin), on(*learning))?;
                write!(f, " flood {} neigh_suppress {}", on(*flood), on(*neigh_suppress))
            }
            Step::AddAddr { ns, link, addr } => write!(f, "{} addr add {addr} dev {link} nodad", Ip(ns)),
            Step::DeprecateAddr { ns, link, addr } => {
                write!(f, "{} addr replace {addr} dev {link} nodad preferred_lft 0", Ip(ns))
            }
            Step::DelAddr { ns, link, addr } => write!(f, "{} addr del {addr} dev {link}", Ip(ns)),
            Step::AddRoute { ns, route } => write!(f, "{} route replace {route}", Ip(ns)),
            Step::DelRoute { ns, route } => write!(f, "{} route del {route}", Ip(ns)),
            Step::AddRule { ns, rule } => write!(f, "{}{} rule add {rule}", Ip(ns), six(rule.family)),
            Step::DelRule { ns, rule } => write!(f, "{}{} rule del {rule}", Ip(ns), six(rule.family)),
            Step::AssignMac { ns, port, mac } => {
                write!(f, "{} fdb replace {mac} dev {port} master static", In(ns, "bridge"))
            }
            Step::ReplaceFdb { ns, link, entry } => {
                let verb = if entry.mac.0 == [0; 6] { "append" } else { "replace" };
                write!(f, "{} fdb {verb} {} dev {link} dst {}", In(ns, "bridge"), entry.mac, entry.dst)
            }
            Step::DelFdb { ns, link, entry } => {
                write!(f, "{} fdb del {} dev {link} dst {}", In(ns, "bridge"), entry.mac, entry.dst)
            }
            Step::ReplaceNeigh { ns, link, neigh } => {
                write!(
                    f,
                    "{} neigh replace {} lladdr {} dev {link} nud permanent",
                    Ip(ns),
                    neigh.addr,
                    neigh.mac
                )
            }
            Step::DelNeigh { ns, link, addr } => write!(f, "{} neigh del {addr} dev {link}", Ip(ns)),
            Step::SetSysctl { ns, key, value } => write!(f, "{} -w {key}={value:?}", In(ns, "sysctl")),
            Step::KeepRouterAdvertisements { ns } => {
                write!(f, "{} -w net/ipv6/conf/*/accept_ra=\"2\" # where it is 1", In(ns, "sysctl"))
            }
            Step::ApplyRuleset { ns, ruleset } => {
                write!(f, "{} -f - # table {} {}", In(ns, "nft"), ruleset.family, ruleset.table)?;
                write!(f, ", digest {}", ruleset.digest())
            }
            Step::RunNft { ns, script } => {
                let head = script.lines().map(str::trim).find(|l| !l.is_empty()).unwrap_or_default();
                write!(f, "{} -f - # {head} ...", In(ns, "nft"))
            }
            Step::OpenChain { chain, opening: Opening { docker_user, links, mark }, .. } => {
                write!(f, "{chain} # insert rules with comment {mark}:")?;
                if *docker_user {
                    write!(f, " jump to {DOCKER_USER};")?;
                }
                write!(f, " accept from and to [{}]", links.join(", "))
            }
            Step::CloseChain { chain, mark, .. } => write!(f, "{chain} # delete rules with comment {mark}"),
            Step::AddDockerUser => write!(f, "iptables -N {DOCKER_USER}; ip6tables -N {DOCKER_USER}"),
            Step::AddDockerZone => {
                write!(f, "firewall-cmd --permanent --new-zone={DOCKER_ZONE} # and its policy; then --reload")
            }
            Step::JoinZone { zone, link } => write!(f, "firewall-cmd --zone={zone} --add-interface={link}"),
            Step::LeaveZone { zone, link } => {
                write!(f, "firewall-cmd --zone={zone} --remove-interface={link}")
            }
            Step::DeleteTable { ns, family, table } => {
                write!(f, "{} delete table {family} {table}", In(ns, "nft"))
            }
            Step::UpdateElements { ns, family, table, changes } => {
                write!(f, "{} '", In(ns, "nft"))?;
                elements(f, family, table, changes)?;
                f.write_str("'")
            }
            Step::FlushConntrack { ns, filters } => {
                for (i, filter) in filters.iter().enumerate() {
                    write!(f, "{}{} {filter}", if i == 0 { "" } else { "; " }, In(ns, "conntrack -D"))?;
                }
                Ok(())
            }
            // The key must not be printed.
            Step::AddEspState { ns, state: EspState { id, reqid, .. } } => {
                write!(f, "{} xfrm state add {id} reqid {reqid} mode transport aead", Ip(ns))
            }
            Step::DelEspState { ns, id } => write!(f, "{} xfrm state del {id}", Ip(ns)),
            Step::SetEspPolicy { ns, policy } => {
                let EspPolicy { src, dst, spi, reqid, .. } = policy;
                write!(f, "{} xfrm policy update {policy} tmpl src {src} dst {dst} proto esp", Ip(ns))?;
                write!(f, " spi {spi:#x} reqid {reqid} mode transport")
            }
            Step::DelEspPolicy { ns, policy } => write!(f, "{} xfrm policy del {policy}", Ip(ns)),
            Step::CreateWireguard { ns, name, port, mtu } => {
                write!(f, "ip link add {name} mtu {mtu} netns {ns} type wireguard")?;
                write!(f, "; {} set {name} listen-port {port}", In(ns, "wg"))
            }
            Step::RenewWireguardKey { ns, link } => {
                write!(f, "{} set {link} private-key <(wg genkey)", In(ns, "wg"))
            }
            Step::CreateVpnLink { name, ns, peer, mtu, .. } => write!(
                f,
                "ip link add {name} index {} mtu {mtu} type veth peer name {peer} netns {ns}",
                super::vpn_link::INDEX
            ),
            Step::SetVxlanSource { ns, link, local } => {
                write!(f, "{} link set {link} type vxlan local {local}", Ip(ns))
            }
            Step::SetWireguardPeer { ns, link, peer: WireguardPeer { key, endpoint, addrs, .. } } => {
                let addrs = Vec::from_iter(addrs.iter().map(ToString::to_string)).join(",");
                write!(
                    f,
                    "{} set {link} peer {key}{} allowed-ips {addrs}",
                    In(ns, "wg"),
                    Opt("endpoint", endpoint)
                )
            }
            Step::DelWireguardPeer { ns, link, key } => {
                write!(f, "{} set {link} peer {key} remove", In(ns, "wg"))
            }
            Step::SendProbe { probe: VxlanProbe { from, to, port, vni, .. }, .. } => {
                write!(f, "send a VXLAN header of segment {vni} from {from} to {to}, port {port}")
            }
        }
    }
}

impl Display for EspId {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "src {} dst {} proto esp spi {:#x}", self.src, self.dst, self.spi)
    }
}

/// The policy itself, without the verb (`add`, `del`).
impl Display for EspPolicy {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "src {} dst {} dir out mark {:#x}", self.src, self.dst, self.mark)
    }
}

impl Display for SubInterface {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            SubInterface::Macvlan(mode) => write!(f, "macvlan mode {mode}"),
            SubInterface::Ipvlan(mode, flag) => write!(f, "ipvlan mode {mode} {flag}"),
            SubInterface::Vlan(id) => write!(f, "vlan id {id}"),
        }
    }
}

/// How many elements of a set are printed.
const SHOWN: usize = 4;

fn elements(
    f: &mut Formatter<'_>,
    family: &impl Display,
    table: &str,
    changes: &[ElementChange],
) -> fmt::Result {
    let mut first = true;
    for change in changes {
        for (verb, list) in [("delete", &change.del), ("add", &change.add)] {
            if list.is_empty() {
                continue;
            }
            write!(f, "{}{verb} element {family} {table} {} {{ ", if first { "" } else { "; " }, change.set)?;
            first = false;
            for (i, element) in list.iter().take(SHOWN).enumerate() {
                write!(f, "{}{element}", if i == 0 { "" } else { ", " })?;
            }
            match list.len().checked_sub(SHOWN) {
                None | Some(0) => f.write_str(" }")?,
                Some(more) => write!(f, ", ... {more} more }}")?,
            }
        }
    }
    Ok(())
}

impl Display for ConntrackFilter {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self.family {
            IpFamily::V4 => "-f ipv4",
            IpFamily::V6 => "-f ipv6",
        })?;
        write!(f, "{}{}", Opt("-p", &self.proto), Opt("--orig-src", &self.orig_src))?;
        if let Some(clients) = &self.except_from {
            write!(f, " except from {}", clients.words().join(","))?;
        }
        write!(f, "{}", Opt("--orig-dst", &self.orig_dst))?;
        if let Some((first, last)) = self.ports_here {
            write!(f, " --orig-port-dst {first}-{last} at own addresses")?;
        }
        write!(f, "{}", Opt("--reply-src", &self.reply_src))?;
        if let Some(addr) = self.closed_to {
            write!(f, " -d {addr} --state TIME_WAIT")?;
        }
        f.write_str(if self.unanswered { " -u UNSET" } else { "" })
    }
}
