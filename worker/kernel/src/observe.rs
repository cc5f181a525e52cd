//! Observes namespaces: with one dump per kind of object, or only single links.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
};

use proto::model::SubnetAddr;

use super::{
    KernelError,
    error::Cause,
    esp, firewalld, forwarding, iptables, link,
    linux::{LinuxKernel, Namespace},
    netns, nft,
    observed::{FORWARD, Link, LinkKind, Links, NamespaceScope, NsObserved, Observed, Scope},
    route_lookup,
    routing::{self, AnyRule},
    ruleset::Family,
    step::{FdbEntry, IpFamily, Ns},
    sysctl, wireguard,
};

pub(super) fn observe(kernel: &LinuxKernel, scope: &Scope) -> Result<Observed, KernelError> {
    let mut seen = Observed::default();
    if let Some(dir) = &scope.netns_dir {
        (seen.netns, seen.stale) = files(dir)
            .map_err(Cause::system("list the namespaces"))
            .map_err(|cause| cause.of(format_args!("ls {}", dir.display())))?;
    }
    let listed = seen.netns.iter().filter(|_| scope.descend).cloned().map(Ns::Path);
    let mut wanted: BTreeMap<Ns, NamespaceScope> = listed.map(|ns| (ns, NamespaceScope::default())).collect();
    wanted.extend(scope.namespaces.clone());
    for (ns, wanted) in wanted {
        match kernel.namespace(&ns).and_then(|open| namespace(&open, &wanted)) {
            Ok(found) => {
                seen.namespaces.insert(ns, found);
            }
            Err(Cause::NoNamespace(_)) => {}
            Err(cause) => return Err(cause.of(format_args!("observe namespace {ns}"))),
        }
    }
    Ok(seen)
}

/// The files of a directory on which a namespace is mounted, and the other files.
fn files(dir: &Path) -> io::Result<(BTreeSet<PathBuf>, BTreeSet<PathBuf>)> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
        entries => entries?,
    };
    let entries = entries.collect::<io::Result<Vec<_>>>()?;
    let files = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    Ok(files.map(fs::DirEntry::path).partition(|path| netns::exists(path)))
}

fn namespace(open: &Namespace, wanted: &NamespaceScope) -> Result<NsObserved, Cause> {
    let mut tables = if wanted.without_tables { BTreeMap::new() } else { nft::tables(open)? };
    for (family, name) in &wanted.elements {
        if let Some(table) = tables.get_mut(&(*family, name.clone())) {
            table.elements = Some(nft::elements(open, *family, name, None)?);
            table.altered = table.digest.is_some() && !nft::seal::read(open, *family, name)?.is_sealed;
        }
    }
    let esp = wanted.esp.map(|reqid| esp::observe(open, reqid)).transpose()?;
    let device = wanted.wireguard.as_ref().map(|name| wireguard::observe(open, name)).transpose()?;
    let seen = match &wanted.links {
        Links::All => all_links(open, wanted)?,
        Links::Named(names) => NsObserved { links: named_links(open, names)?, ..NsObserved::default() },
    };
    let sysctls = sysctl::get(open, seen.sysctl_keys(&wanted.sysctls).iter())?;
    let legacy = if wanted.firewalls { iptables::observe(open)? } else { BTreeMap::new() };
    let of_firewalld = tables.get(&(Family::Inet, firewalld::TABLE.to_owned())).filter(|_| wanted.firewalls);
    let drops =
        of_firewalld.is_some_and(|table| table.base_chains.iter().any(|c| c.hook == FORWARD && c.drops));
    let zones = drops.then(|| open.zones()).transpose()?;
    Ok(NsObserved { tables, legacy, zones, sysctls, esp, wireguard: device.flatten(), ..seen })
}

/// All links with their addresses, routes and so on: one dump per kind.
fn all_links(open: &Namespace, wanted: &NamespaceScope) -> Result<NsObserved, Cause> {
    let seen = link::all(open)?;
    let mut socket = open.route();
    let names: HashMap<u32, String> = seen.iter().map(|l| (l.index, l.name.clone())).collect();
    let name = |index: u32| names.get(&index).cloned();
    let vxlans: Vec<u32> =
        seen.iter().filter(|l| matches!(l.kind, LinkKind::Vxlan(_))).map(|l| l.index).collect();
    let mut links: BTreeMap<u32, (String, Link)> = seen
        .into_iter()
        .map(|l| {
            let (index, master) = (l.index, name(l.master));
            let (name, link) = bare(l);
            (index, (name, Link { master, ..link }))
        })
        .collect();

    let addrs = socket.dump(routing::addrs_of(0), |m| {
        Ok(routing::read_own_addr(m).map(|(index, addr)| (index, addr, routing::is_deprecated(m))))
    })?;
    let mut subnets = BTreeSet::new();
    for family in [IpFamily::V4, IpFamily::V6] {
        let routes = socket.dump(routing::subnet_routes(family), |m| Ok(routing::read_any_route(m, name)));
        subnets.extend(or_none(routes)?.into_iter().map(|route| (route.dev, route.dst)));
    }
    for (index, addr, is_deprecated) in addrs {
        let Some((name, link)) = links.get_mut(&index) else { continue };
        link.addrs.insert(addr);
        link.deprecated.extend(is_deprecated.then_some(addr));
        let has_subnet = link.up && addr != SubnetAddr::single(addr.addr) && !addr.addr.is_loopback();
        if has_subnet && !subnets.contains(&(name.clone(), addr.subnet())) {
            link.unrouted.insert(addr);
        }
    }
    for (index, addr, mac) in socket.dump(forwarding::all_neighbours(), |m| Ok(forwarding::read(m)))? {
        if let Some((_, link)) = links.get_mut(&index) {
            link.neigh.insert(addr, mac);
        }
    }
    for vxlan in vxlans {
        for (index, dst, mac) in socket.dump(forwarding::fdb_of(vxlan), |m| Ok(forwarding::read(m)))? {
            if let Some((_, link)) = links.get_mut(&index) {
                link.fdb.insert(FdbEntry { mac, dst });
            }
        }
    }
    let (mut routes, mut rules, mut foreign_rules) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for family in [IpFamily::V4, IpFamily::V6] {
        routes
            .extend(or_none(socket.dump(routing::our_routes(family), |m| Ok(routing::read_route(m, name))))?);
        for rule in or_none(socket.dump(routing::all_rules(family), |m| Ok(routing::read_rule(m))))? {
            match rule {
                AnyRule::Ours(rule) => _ = rules.insert(rule),
                AnyRule::Foreign(rule) => foreign_rules.push(rule),
            }
        }
    }
    let hidden = wanted.hidden_routes.iter();
    let hidden_routes =
        hidden.filter_map(|subnet| route_lookup::hidden_by(&mut socket, *subnet, name)).collect();
    Ok(NsObserved {
        links: links.into_values().collect(),
        hidden_routes,
        routes,
        rules,
        foreign_rules,
        ..NsObserved::default()
    })
}

/// Only these links, with two or three requests each, however many others there are.
fn named_links(open: &Namespace, names: &BTreeSet<String>) -> Result<BTreeMap<String, Link>, Cause> {
    let mut links = BTreeMap::new();
    for name in names {
        let seen = match link::find(open, name) {
            // A name that no link can have.
            Ok(None) | Err(Cause::Invalid(_)) => continue,
            Ok(Some(seen)) => seen,
            Err(cause) => return Err(cause),
        };
        let addrs = open.route().dump(routing::addrs_of(seen.index), |m| Ok(routing::read_own_addr(m)));
        let addrs = match addrs {
            // The link was deleted meanwhile.
            Err(cause) if cause.errno() == Some(libc::ENODEV) => continue,
            addrs => addrs?,
        };
        let master = if seen.master == 0 { None } else { link::name(open, seen.master)? };
        let (name, link) = bare(seen);
        let addrs = addrs.into_iter().map(|(_, addr)| addr).collect();
        links.insert(name, Link { addrs, master, ..link });
    }
    Ok(links)
}

/// A link without addresses and the like, and its name.
fn bare(seen: link::Seen) -> (String, Link) {
    let link = Link {
        index: seen.index,
        kind: seen.kind,
        mtu: seen.mtu,
        mac: seen.mac,
        master: None,
        port: seen.port,
        up: seen.up,
        alias: seen.alias,
        addrs: BTreeSet::new(),
        deprecated: BTreeSet::new(),
        unrouted: BTreeSet::new(),
        fdb: BTreeSet::new(),
        neigh: BTreeMap::new(),
    };
    (seen.name, link)
}

/// Some of the kernel's tables do not exist until they are first used, or if it was built without the family: that means
/// empty.
fn or_none<T>(dumped: Result<Vec<T>, Cause>) -> Result<Vec<T>, Cause> {
    match dumped {
        Err(cause) if matches!(cause.errno(), Some(libc::ENOENT | libc::EAFNOSUPPORT | libc::EOPNOTSUPP)) => {
            Ok(Vec::new())
        }
        other => other,
    }
}
