//! A workload's sandbox: its interfaces and, unless sockets do it (`sockets`), the table that translates virtual IPs and
//! redirects DNS. The network's driver determines where an interface leads.

use std::{collections::BTreeSet, mem::discriminant, net::IpAddr, path::Path, sync::LazyLock};

use kernel::{
    Family, IpFamily, Link, LinkKind, Ns, Observed, Parent, PortFlags, Route, Rule, Ruleset, Step,
    SubInterface, VethEnd, alias, facts::Ipv6, features::HeaderWrites,
};
use proto::model::SubnetAddr;

use super::{
    ETHERNET, Layers, Obstacle, Planner, TableKey, Unit, UnitKey, callers,
    diff::{Diff, disable_ipv6},
    elements, fast_path, plugin, resolver, rulesets,
};
use crate::desired::{BORROWED_NETNS, BridgePort, Interface, InterfaceLink, Sandbox, Translation};

/// Routing table for answers that leave by another interface than the default route, and the preference of its rules.
const ANSWERS: u32 = 100;

static RULESET: LazyLock<Ruleset> = LazyLock::new(rulesets::sandbox);
static BY_NAT: LazyLock<Ruleset> = LazyLock::new(rulesets::sandbox_by_nat);

fn ruleset(header_writes: HeaderWrites) -> &'static Ruleset {
    match header_writes {
        HeaderWrites::Allowed => &RULESET,
        HeaderWrites::Refused => &BY_NAT,
    }
}

pub(super) fn table_key(sandbox: &Sandbox) -> TableKey {
    (Ns::Path(sandbox.netns.clone()), Family::Inet, rulesets::SANDBOX_TABLE.to_owned())
}

impl Sandbox {
    /// Whether two sandboxes differ only in the elements of their tables.
    pub(super) fn same_shape(&self, other: &Self) -> bool {
        (&self.netns, &self.interfaces, &self.gateway, self.translation)
            == (&other.netns, &other.interfaces, &other.gateway, other.translation)
            && (&self.fast_path, &self.shadowed, self.is_inherited)
                == (&other.fast_path, &other.shadowed, other.is_inherited)
            && discriminant(&self.callers) == discriminant(&other.callers)
            && self.callers.rules() == other.callers.rules()
    }
}

fn layers(p: &Planner<'_>, sandbox: &Sandbox) -> Layers {
    let services = sandbox.networks().map(|network| p.services(network));
    [elements::resolver(sandbox.dns).into()].into_iter().chain(services).collect()
}

/// In another runtime's container, our default routes yield to others, whose metric is 0, or 1024 for IPv6.
const BORROWED_METRIC: u32 = 2048;

/// Removes a sandbox's namespace. From another runtime's namespace only our table is deleted; interfaces disappear with
/// their other ends.
pub(super) fn forget(path: &Path) -> Vec<Step> {
    let name = path.file_name().unwrap_or_default();
    if !name.as_encoded_bytes().starts_with(BORROWED_NETNS.as_bytes()) {
        return vec![Step::DeleteNetns { path: path.to_owned() }];
    }
    let (ns, table) = (Ns::Path(path.to_owned()), rulesets::SANDBOX_TABLE.to_owned());
    vec![Step::DeleteTable { ns, family: Family::Inet, table }, Step::ReleaseNetns { path: path.to_owned() }]
}

/// Sysctls of a new interface in another runtime's container, whose defaults are not ours to change: enable IPv6, ignore
/// router advertisements.
fn borrowed_sysctls(wanted: &Interface, ns: &Ns) -> Vec<Step> {
    if !wanted.addrs.iter().any(|a| a.addr.is_ipv6()) {
        return Vec::new();
    }
    let key = |name| format!("net/ipv6/conf/{}/{name}", wanted.ifname);
    let step = |key| Step::SetSysctl { ns: ns.clone(), key, value: "0".into() };
    vec![step(key("disable_ipv6")), step(key("accept_ra"))]
}

/// Context for planning an interface.
pub(super) struct InterfaceContext<'a> {
    /// Namespace of the sandbox.
    pub(super) ns: &'a Ns,
    pub(super) observed: &'a Observed,
    pub(super) daemon: &'a str,
    /// Alias of the interface.
    owner: &'a str,
    /// The namespace belongs to another runtime.
    borrowed: bool,
    /// See [`Sandbox::administers`].
    administers: bool,
}

impl InterfaceContext<'_> {
    /// The addresses that an interface is to have: ours, and those that the container may have given it.
    pub(super) fn addrs(&self, wanted: &Interface, seen: Option<&Link>) -> BTreeSet<SubnetAddr> {
        let its_own = seen.filter(|_| self.administers).into_iter().flat_map(|link| &link.addrs);
        wanted.addrs.iter().chain(its_own).copied().collect()
    }
}

/// The user's sysctls for a new interface. Set only once; later changes are up to the container.
pub(super) fn settings(wanted: &Interface, ns: &Ns) -> impl Iterator<Item = Step> {
    let set = move |(key, value): &(String, String)| Step::SetSysctl {
        ns: ns.clone(),
        key: key.clone(),
        value: value.clone(),
    };
    wanted.sysctls.iter().map(set)
}

/// Plans the whole interface, which is replaced if it cannot be repaired. Returns whether it was created.
fn interface(wanted: &Interface, context: &InterfaceContext<'_>, steps: &mut Vec<Step>) -> bool {
    let near = match &wanted.link {
        InterfaceLink::Veth(port) => pair(wanted, port, context, steps),
        InterfaceLink::SubInterface(parent, kind) => sub_interface(wanted, parent, *kind, context, steps),
        InterfaceLink::Plugin(device) => return plugin::interface(wanted, device, context, steps),
    };
    let mut d = Diff { ns: context.ns, seen: context.observed.ns(context.ns), steps };
    if let Some(mtu) = wanted.mtu {
        d.mtu(&wanted.ifname, near, mtu);
    }
    d.addrs(&wanted.ifname, near, &context.addrs(wanted, near));
    d.up(&wanted.ifname, near);
    if near.is_none() {
        steps.extend(settings(wanted, context.ns));
    }
    near.is_none()
}

/// Deprecates the addresses that nobody has asked for. `seen`: the interface, if it existed already.
fn deprecation(wanted: &Interface, sandbox: &Sandbox, ns: &Ns, seen: Option<&Link>) -> Vec<Step> {
    let is_done =
        |addr: &SubnetAddr| seen.is_some_and(|l| l.deprecated.contains(addr) && !l.unrouted.contains(addr));
    let addrs = wanted.addrs.iter().filter(|addr| sandbox.deprecated.contains(&addr.addr) && !is_done(addr));
    let steps = |addr: &SubnetAddr| {
        // Otherwise the kernel would rather take another interface's address as source, which peers cannot answer.
        let key = format!("net/ipv6/conf/{}/use_oif_addrs_only", wanted.ifname);
        [
            Step::SetSysctl { ns: ns.clone(), key, value: "1".into() },
            Step::DeprecateAddr { ns: ns.clone(), link: wanted.ifname.clone(), addr: *addr },
        ]
    };
    addrs.flat_map(steps).collect()
}

/// Announces the interface's addresses when it comes up, if we do not manage the neighbours' entries.
pub(super) fn announcement(wanted: &Interface, ns: &Ns) -> impl Iterator<Item = Step> {
    // A link with a small MTU has no sysctls for IPv6.
    let ipv6 = wanted.addrs.iter().any(|a| a.addr.is_ipv6()).then_some(("ipv6", "ndisc_notify"));
    [("ipv4", "arp_notify")].into_iter().chain(ipv6).map(|(family, notify)| Step::SetSysctl {
        ns: ns.clone(),
        key: format!("net/{family}/conf/{}/{notify}", wanted.ifname),
        value: "1".into(),
    })
}

/// Whether a link has the desired MAC, if there is one.
fn has_mac(link: &Link, wanted: &Interface) -> bool {
    wanted.mac.is_none() || link.mac == wanted.mac
}

/// Creates a veth pair. Returns its near end if that exists already.
fn pair<'a>(
    wanted: &Interface,
    port: &BridgePort,
    context: &InterfaceContext<'a>,
    steps: &mut Vec<Step>,
) -> Option<&'a Link> {
    let InterfaceContext { ns, observed, daemon, owner, borrowed, .. } = context;
    let mtu = wanted.mtu.unwrap_or(ETHERNET);
    let (mut near, mut far) = (observed.link(ns, &wanted.ifname), observed.link(&port.ns, &port.name));
    if !near.is_some_and(|link| has_mac(link, wanted)) || far.is_none() {
        // Deleting one end also deletes the other.
        if near.is_some() {
            steps.push(Step::DeleteLink { ns: (*ns).clone(), link: wanted.ifname.clone() });
        }
        if far.is_some() {
            steps.push(Step::DeleteLink { ns: port.ns.clone(), link: port.name.clone() });
        }
        (near, far) = (None, None);
        steps.push(Step::CreateVeth {
            a: VethEnd {
                ns: (*ns).clone(),
                name: wanted.ifname.clone(),
                mac: wanted.mac,
                alias: Some((*owner).to_owned()),
            },
            b: VethEnd {
                ns: port.ns.clone(),
                name: port.name.clone(),
                mac: None,
                alias: Some(alias(daemon, &port.object)),
            },
            mtu,
        });
        if *borrowed {
            steps.extend(borrowed_sysctls(wanted, ns));
        }
    }
    let mut d = Diff { ns: &port.ns, seen: observed.ns(&port.ns), steps };
    d.mtu(&port.name, far, mtu);
    d.master(&port.name, far, &port.bridge);
    // An overlay's bridge may have learnt the MAC from a task on another node that had the same address, and would drop what
    // arrives for it until this one sends a frame. Without IPv6, a server never does by itself.
    if let Some(mac) = wanted.mac.filter(|_| far.is_none() && port.ns != Ns::Host) {
        d.steps.push(Step::AssignMac { ns: port.ns.clone(), port: port.name.clone(), mac });
    }
    if let Some(isolated) = port.isolated {
        // With hairpin, a flow from a task to itself can return through its own port.
        let flags = PortFlags { isolated, hairpin: !isolated, ..PortFlags::default() };
        if far.and_then(|l| l.port) != Some(flags) {
            d.steps.push(Step::SetPort { ns: port.ns.clone(), link: port.name.clone(), flags });
        }
    }
    d.up(&port.name, far);
    near
}

/// Creates a sub-interface of a parent device. Returns it if it exists already and is as desired.
fn sub_interface<'a>(
    wanted: &Interface,
    parent: &Parent,
    kind: SubInterface,
    context: &InterfaceContext<'a>,
    steps: &mut Vec<Step>,
) -> Option<&'a Link> {
    let InterfaceContext { ns, observed, owner, borrowed, .. } = context;
    let below = observed.link(&parent.ns, &parent.link).map(|link| link.index);
    let seen = observed.link(ns, &wanted.ifname);
    let is_it = |link: &&Link| {
        below.is_some_and(|below| link.kind == LinkKind::SubInterface(kind, below)) && has_mac(link, wanted)
    };
    if let Some(link) = seen.filter(is_it) {
        return Some(link);
    }
    if seen.is_some() {
        steps.push(Step::DeleteLink { ns: (*ns).clone(), link: wanted.ifname.clone() });
    }
    steps.push(Step::CreateSubInterface {
        ns: (*ns).clone(),
        name: wanted.ifname.clone(),
        parent: parent.clone(),
        kind,
        mac: wanted.mac,
        mtu: wanted.mtu,
        alias: Some((*owner).to_owned()),
    });
    steps.extend(announcement(wanted, ns));
    if *borrowed {
        steps.extend(borrowed_sysctls(wanted, ns));
    }
    None
}

fn default_route(dev: &str, via: IpAddr) -> Route {
    Route { via: Some(via), ..Route::on_link(IpFamily::of(via).all(), dev) }
}

/// An interface's routes. `metric`: of default routes.
fn routes(interface: &Interface, metric: u32) -> Vec<Route> {
    let dev = &interface.ifname;
    let mut routes: Vec<Route> = interface.routes.iter().map(|net| Route::on_link(*net, dev)).collect();
    for (net, via) in &interface.routed {
        routes.push(Route { via: Some(*via), ..Route::on_link(*net, dev) });
    }
    for via in &interface.default_via {
        routes.push(Route { metric, ..default_route(dev, *via) });
    }
    for via in &interface.answers_via {
        routes.push(Route { table: ANSWERS, ..default_route(dev, *via) });
    }
    routes
}

/// Routing rules that send answers out of the interface on which the request arrived.
fn rules(interface: &Interface) -> impl Iterator<Item = Rule> {
    let asked = move |addr: &&SubnetAddr| {
        interface.answers_via.iter().any(|via| via.is_ipv4() == addr.addr.is_ipv4())
    };
    interface.addrs.iter().filter(asked).map(|addr| Rule {
        from: Some(addr.addr.into()),
        ..Rule::lookup(IpFamily::of(addr.addr), ANSWERS, ANSWERS)
    })
}

/// The steps that create the sandbox's namespace.
fn namespace(sandbox: &Sandbox, ns: &Ns, ipv6: Ipv6) -> Vec<Step> {
    let path = sandbox.netns.clone();
    let create = match (&sandbox.borrowed, sandbox.guest) {
        (Some(from), _) => return vec![Step::BindNetns { from: from.clone(), path }],
        // Containers that share this network are still in the namespace, and get the network back.
        (None, Some(pid)) => Step::AttachNetns { path, pid },
        (None, None) => Step::CreateNetns { path },
    };
    // Set before there are links: tasks have to ignore router advertisements.
    let mut keys = vec!["net/ipv6/conf/default/accept_ra".to_owned()];
    // It may have inherited the host's setting, which does not hold for containers.
    if ipv6 == Ipv6::Off && sandbox.guest.is_none() {
        keys.extend(["default", "lo"].map(disable_ipv6));
    }
    let cleared = keys.into_iter().map(|key| Step::SetSysctl { ns: ns.clone(), key, value: "0".into() });
    std::iter::once(create).chain(cleared).collect()
}

pub(super) fn plan(p: &Planner<'_>, sandbox: &Sandbox) -> Unit {
    let mut unit = Unit::new(UnitKey::Sandbox(sandbox.workload.clone()));
    unit.after = sandbox.is_confined.then_some(UnitKey::Egress);
    let (desired, observed) = (p.desired, p.observed);
    let names = &desired.names;
    let ns = Ns::Path(sandbox.netns.clone());
    let seen = observed.ns(&ns);
    if seen.is_none() {
        if observed.stale.contains(&sandbox.netns) {
            unit.steps.push(Step::DeleteNetns { path: sandbox.netns.clone() });
        }
        unit.steps.extend(namespace(sandbox, &ns, desired.ipv6));
    }

    // Before the first packet.
    let mut d = Diff { ns: &ns, seen, steps: &mut unit.steps };
    unit.known.tables.extend(callers::plan(&mut d, p, sandbox));
    if let Some(lo) = d.link("lo") {
        d.up("lo", Some(lo));
    }

    let owner = alias(&names.daemon, sandbox.workload.as_str());
    let interfaces: Vec<&Interface> = sandbox.interfaces.iter().chain(&sandbox.gateway).collect();
    let is_borrowed = sandbox.borrowed.is_some();
    let is_theirs = |i: &&&Interface| {
        let link = observed.link(&ns, &i.ifname);
        is_borrowed && link.is_some_and(|link| link.owned_by(&names.daemon).is_none())
    };
    if let Some(taken) = interfaces.iter().find(is_theirs) {
        unit.obstacle = Some(Obstacle::Interface(taken.ifname.clone()));
        return unit;
    }
    let mut made = BTreeSet::new();
    let context = InterfaceContext {
        ns: &ns,
        observed,
        daemon: &names.daemon,
        owner: &owner,
        borrowed: is_borrowed,
        administers: sandbox.administers,
    };
    for wanted in &interfaces {
        if interface(wanted, &context, &mut unit.steps) {
            made.insert(wanted.ifname.as_str());
        }
        let old = observed.link(&ns, &wanted.ifname).filter(|_| !made.contains(wanted.ifname.as_str()));
        unit.steps.extend(deprecation(wanted, sandbox, &ns, old));
    }

    let mut d = Diff { ns: &ns, seen, steps: &mut unit.steps };
    let stray = seen.iter().flat_map(|s| &s.links).filter(|(name, link)| {
        link.owned_by(&names.daemon).is_some() && !interfaces.iter().any(|i| i.ifname == **name)
    });
    let stray: Vec<Step> = stray.map(|(name, link)| plugin::end(name, link, &ns, &names.daemon)).collect();
    // A VPN's client replaces the default routes. They are only ours again when interfaces come or go.
    let leads_itself = sandbox.administers && made.is_empty() && stray.is_empty();
    let is_its_own = |r: &Route| leads_itself && r.dst.prefix_len() == 0 && r.table != ANSWERS;
    d.steps.extend(stray);

    let metric = if is_borrowed { BORROWED_METRIC } else { 0 };
    let want = interfaces.iter().flat_map(|i| routes(i, metric)).chain(fast_path::routes(sandbox));
    let want: BTreeSet<Route> = want.filter(|r| !is_its_own(r)).collect();
    // The routes of a recreated link are gone.
    let again =
        want.iter().filter(|r| made.contains(r.dev.as_str()) && seen.is_some_and(|s| s.routes.contains(r)));
    let again: Vec<Step> = again.map(|r| Step::AddRoute { ns: ns.clone(), route: r.clone() }).collect();
    // Routes and rules carry rn's mark but no daemon's id, and another daemon may run in this container or serve it too.
    let is_ours = |r: &Route| interfaces.iter().any(|i| i.ifname == r.dev);
    d.routes(&want, |r| is_ours(r) && !is_its_own(r) && (!made.contains(r.dev.as_str()) || want.contains(r)));
    d.steps.extend(again);
    let rules: BTreeSet<Rule> = interfaces.iter().flat_map(|i| rules(i)).collect();
    d.rules(&rules, |rule| {
        rule.table == ANSWERS && (!is_borrowed || rules.iter().any(|ours| ours.from == rule.from))
    });
    for (link, neigh) in fast_path::neighbours(sandbox) {
        let known =
            d.link(link).filter(|_| !made.contains(link)).and_then(|link| link.neigh.get(&neigh.addr));
        if known != Some(&neigh.mac) {
            d.steps.push(Step::ReplaceNeigh { ns: ns.clone(), link: link.into(), neigh });
        }
    }

    unit.known.tables.extend(resolver::plan(&mut d, p, sandbox));
    let table = (Family::Inet, rulesets::SANDBOX_TABLE.to_owned());
    let has_table = seen.map(|seen| seen.tables.contains_key(&table));
    match sandbox.translation {
        // It leads DNS queries to the sockets that the shim has kept; ours would refuse them.
        Translation::Table if sandbox.is_inherited && has_table == Some(true) => {}
        Translation::Table => {
            let table = d.table(ruleset(desired.header_writes), layers(p, sandbox), p.known, |_| true);
            unit.known.tables.extend([table]);
        }
        Translation::Sockets => {
            // A namespace that others have kept alive may still have a table from before.
            if has_table.unwrap_or(sandbox.guest.is_some()) {
                let (family, table) = table;
                d.steps.push(Step::DeleteTable { ns: ns.clone(), family, table });
            }
        }
    }
    unit
}

/// Updates only the elements of its tables.
pub(super) fn update(p: &Planner<'_>, sandbox: &Sandbox) -> Unit {
    let mut unit = Unit::new(UnitKey::Sandbox(sandbox.workload.clone()));
    if sandbox.translation == Translation::Table {
        p.known_update(&mut unit, table_key(sandbox), layers(p, sandbox));
    }
    resolver::update(p, sandbox, &mut unit);
    if let Some(layers) = callers::layers(p, sandbox) {
        p.known_update(&mut unit, callers::table_key(sandbox), layers);
    }
    unit
}
