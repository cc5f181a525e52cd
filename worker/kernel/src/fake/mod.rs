//! A small model of Linux networking for tests: how each step changes what is observed.
//!
//! It refuses what the kernel refuses where a planner could get the order of steps wrong (a route over a link that is down,
//! a bridge port that does not exist, an element of a missing map), and removes what the kernel removes by itself (a veth's
//! peer, a link's routes). The tests in `conformance` run the same steps against the model and the real kernel and compare.

mod esp;
mod moved_link;
mod sub_interface;
mod tables;
mod wireguard;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use proto::model::{Mac, SubnetAddr};

use super::{
    Kernel, KernelError, Observed, Scope, Step,
    error::Cause,
    observed::{Link, LinkKind, Links, NamespaceScope, NsObserved},
    step::{Ns, PortFlags, Route, VethEnd, Vxlan},
    wireguard::KIND,
};

/// The model. At first only the host's namespace exists.
#[derive(Debug)]
pub struct FakeKernel {
    model: Mutex<Model>,
}

#[derive(Debug)]
struct Model {
    namespaces: BTreeMap<Ns, NsObserved>,
    /// Veth peers, in both directions.
    peers: BTreeMap<(Ns, String), (Ns, String)>,
    next: u32,
}

impl Default for FakeKernel {
    fn default() -> Self {
        let mut model = Model { namespaces: BTreeMap::new(), peers: BTreeMap::new(), next: 1 };
        model.add_namespace(Ns::Host);
        Self { model: Mutex::new(model) }
    }
}

impl FakeKernel {
    /// A host that only has `lo`.
    pub fn new() -> Self {
        Self::default()
    }

    /// Changes the model's state directly, as another program would.
    pub fn tamper<T>(&self, with: impl FnOnce(&mut BTreeMap<Ns, NsObserved>) -> T) -> T {
        with(&mut self.lock().namespaces)
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Model> {
        self.model.lock()
    }
}

impl Kernel for FakeKernel {
    fn observe(&self, scope: &Scope) -> Result<Observed, KernelError> {
        let model = self.lock();
        let inside =
            |path: &&PathBuf| scope.netns_dir.as_deref().is_some_and(|dir| path.parent() == Some(dir));
        let netns: BTreeSet<PathBuf> = model
            .namespaces
            .keys()
            .filter_map(|ns| match ns {
                Ns::Path(path) => Some(path),
                Ns::Host => None,
            })
            .filter(inside)
            .cloned()
            .collect();
        let mut wanted: BTreeMap<Ns, NamespaceScope> = netns
            .iter()
            .filter(|_| scope.descend)
            .map(|path| (Ns::Path(path.clone()), NamespaceScope::default()))
            .collect();
        wanted.extend(scope.namespaces.clone());
        let namespaces = wanted
            .into_iter()
            .filter_map(|(ns, wanted)| {
                let seen = view(model.namespaces.get(&ns)?, &wanted);
                Some((ns, seen))
            })
            .collect();
        Ok(Observed { namespaces, netns, stale: BTreeSet::new() })
    }

    fn execute(&self, step: &Step) -> Result<(), KernelError> {
        match self.lock().apply(step) {
            Err(Cause::NoNamespace(_)) if step.removes() => Ok(()),
            done => done.map_err(|cause| cause.of(step)),
        }
    }
}

fn view(ns: &NsObserved, wanted: &NamespaceScope) -> NsObserved {
    let mut seen = ns.clone();
    for (key, table) in &mut seen.tables {
        if !wanted.elements.contains(key) {
            (table.elements, table.altered) = (None, false);
        }
    }
    if wanted.without_tables {
        seen.tables.clear();
    }
    if !wanted.firewalls {
        (seen.legacy, seen.zones) = Default::default();
    }
    let keys = ns.sysctl_keys(&wanted.sysctls);
    seen.sysctls.retain(|key, _| keys.contains(key));
    seen.esp = wanted.esp.map(|reqid| esp::view(&ns.esp.clone().unwrap_or_default(), reqid));
    seen.wireguard = seen.wireguard.filter(|_| wanted.wireguard.is_some());
    if let Links::Named(names) = &wanted.links {
        seen.links.retain(|name, _| names.contains(name));
        for link in seen.links.values_mut() {
            (link.fdb, link.neigh) = Default::default();
        }
        (seen.routes, seen.rules, seen.foreign_rules) = Default::default();
    }
    seen
}

fn errno(code: i32) -> Cause {
    Cause::Refused { error: io::Error::from_raw_os_error(code), detail: None }
}

impl Model {
    fn index(&mut self) -> u32 {
        self.next += 1;
        self.next
    }

    fn add_namespace(&mut self, ns: Ns) {
        let lo = Link {
            index: 1,
            up: true,
            addrs: BTreeSet::from([
                SubnetAddr { addr: Ipv4Addr::LOCALHOST.into(), prefix: 8 },
                SubnetAddr { addr: Ipv6Addr::LOCALHOST.into(), prefix: 128 },
            ]),
            ..bare(LinkKind::Other(String::new()), 65536, Mac([0; 6]))
        };
        let seen = NsObserved { links: BTreeMap::from([("lo".to_owned(), lo)]), ..NsObserved::default() };
        self.namespaces.entry(ns).or_insert(seen);
    }

    fn ns(&mut self, ns: &Ns) -> Result<&mut NsObserved, Cause> {
        self.namespaces
            .get_mut(ns)
            .ok_or_else(|| Cause::NoNamespace(ns.path().map(PathBuf::from).unwrap_or_default()))
    }

    fn link(&mut self, ns: &Ns, name: &str) -> Result<&mut Link, Cause> {
        self.ns(ns)?.links.get_mut(name).ok_or_else(|| Cause::NoLink(name.into()))
    }

    /// Makes a link, or changes the existing one to what was asked for.
    fn ensure(
        &mut self,
        ns: &Ns,
        name: &str,
        kind: LinkKind,
        mac: Option<Mac>,
        mtu: u32,
        alias: Option<&String>,
    ) -> Result<(), Cause> {
        let index = self.index();
        let [_, a, b, c] = index.to_be_bytes();
        let link = self
            .ns(ns)?
            .links
            .entry(name.into())
            .or_insert_with(|| Link { index, ..bare(kind.clone(), mtu, Mac([0x0a, 0, 0, a, b, c])) });
        if link.kind != kind {
            return Err(Cause::Differs { name: name.into(), found: format!("{:?}", link.kind) });
        }
        link.mtu = mtu;
        link.mac = mac.or(link.mac);
        link.alias = alias.cloned().or(link.alias.take());
        Ok(())
    }

    fn create_veth(&mut self, a: &VethEnd, b: &VethEnd, mtu: u32) -> Result<(), Cause> {
        let has = |model: &mut Self, end: &VethEnd| Ok(model.ns(&end.ns)?.links.contains_key(&end.name));
        if has(self, a)? != has(self, b)? {
            return Err(errno(libc::EEXIST));
        }
        for (end, peer) in [(a, b), (b, a)] {
            self.ensure(&end.ns, &end.name, LinkKind::Veth, end.mac, mtu, end.alias.as_ref())?;
            self.peers.insert((end.ns.clone(), end.name.clone()), (peer.ns.clone(), peer.name.clone()));
        }
        Ok(())
    }

    fn create_vxlan(
        &mut self,
        (ns, name): (&Ns, &str),
        socket: &Ns,
        vxlan: &Vxlan,
        (mac, mtu, alias): (Option<Mac>, u32, Option<&String>),
    ) -> Result<(), Cause> {
        self.ns(socket)?;
        let there = self.ns(ns)?.links.contains_key(name);
        let taken = self.namespaces.values().flat_map(|ns| ns.links.values()).any(
            |link| matches!(&link.kind, LinkKind::Vxlan(v) if (v.vni, v.port) == (vxlan.vni, vxlan.port)),
        );
        if taken && !there {
            return Err(errno(libc::EEXIST));
        }
        self.ensure(ns, name, LinkKind::Vxlan(vxlan.as_observed()), mac, mtu, alias)
    }

    fn delete_link(&mut self, ns: &Ns, name: &str) {
        let Some(place) = self.namespaces.get_mut(ns) else { return };
        let Some(gone) = place.links.remove(name) else { return };
        place.routes.retain(|route| route.dev != name);
        place.wireguard = place.wireguard.take().filter(|_| gone.kind != LinkKind::Other(KIND.into()));
        for link in place.links.values_mut().filter(|link| link.master.as_deref() == Some(name)) {
            (link.master, link.port) = (None, None);
        }
        if let Some((ns, name)) = self.peers.remove(&(ns.clone(), name.to_owned())) {
            self.delete_link(&ns, &name);
        }
        self.delete_sub_interfaces(gone.index);
    }

    fn delete_netns(&mut self, path: &Path) {
        let ns = Ns::Path(path.to_path_buf());
        let names: Vec<String> =
            self.namespaces.get(&ns).map(|n| n.links.keys().cloned().collect()).unwrap_or_default();
        for name in names {
            self.delete_link(&ns, &name);
        }
        self.namespaces.remove(&ns);
    }

    fn set_up(&mut self, ns: &Ns, name: &str, up: bool) -> Result<(), Cause> {
        let link = self.link(ns, name)?;
        link.up = up;
        if !up {
            link.addrs.retain(|a| a.addr.is_ipv4());
            link.deprecated.retain(|a| a.addr.is_ipv4());
            link.neigh.clear();
            self.ns(ns)?.routes.retain(|route| route.dev != name);
        }
        Ok(())
    }

    fn set_master(&mut self, ns: &Ns, name: &str, master: Option<&String>) -> Result<(), Cause> {
        if let Some(master) = master
            && self.link(ns, master)?.kind != LinkKind::Bridge
        {
            return Err(errno(libc::EOPNOTSUPP));
        }
        let link = self.link(ns, name)?;
        if link.master.as_ref() != master {
            link.port = master.map(|_| PortFlags::default());
        }
        link.master = master.cloned();
        Ok(())
    }

    fn add_route(&mut self, ns: &Ns, route: &Route) -> Result<(), Cause> {
        if !self.link(ns, &route.dev)?.up {
            return Err(errno(libc::ENETDOWN));
        }
        let place = self.ns(ns)?;
        if let Some(via) = route.via.filter(|_| !route.onlink)
            && !reachable(place, &route.dev, via)
        {
            return Err(errno(libc::ENETUNREACH));
        }
        place.routes.retain(|r| (r.dst, r.table, r.metric) != (route.dst, route.table, route.metric));
        place.routes.insert(route.clone());
        Ok(())
    }

    fn apply(&mut self, step: &Step) -> Result<(), Cause> {
        match step {
            Step::CreateNetns { path } | Step::AttachNetns { path, .. } => {
                self.add_namespace(Ns::Path(path.clone()))
            }
            Step::DeleteNetns { path } => self.delete_netns(path),
            // The model does not know the other program's file.
            Step::BindNetns { path, .. } => self.add_namespace(Ns::Path(path.clone())),
            Step::ReleaseNetns { path } => _ = self.namespaces.remove(&Ns::Path(path.clone())),
            Step::CreateVeth { a, b, mtu } => self.create_veth(a, b, *mtu)?,
            Step::CreateBridge { ns, name, mac, mtu, alias } => {
                self.ensure(ns, name, LinkKind::Bridge, *mac, *mtu, alias.as_ref())?;
            }
            Step::CreateVxlan { ns, name, socket, vxlan, mac, mtu, alias } => {
                self.create_vxlan((ns, name), socket, vxlan, (*mac, *mtu, alias.as_ref()))?;
            }
            Step::MoveLink { from, link, to, name, alias } => {
                self.move_link(from, link, to, name, alias.as_ref())?;
            }
            Step::CreateSubInterface { ns, name, parent, kind, mac, mtu, alias } => {
                self.create_sub_interface((ns, name), parent, *kind, (*mac, *mtu, alias.as_ref()))?;
            }
            Step::DeleteLink { ns, link } => {
                self.ns(ns)?;
                self.delete_link(ns, link);
            }
            Step::SetMaster { ns, link, master } => self.set_master(ns, link, master.as_ref())?,
            Step::SetUp { ns, link, up } => self.set_up(ns, link, *up)?,
            Step::SetMtu { ns, link, mtu } => self.link(ns, link)?.mtu = *mtu,
            Step::SetMac { ns, link, mac } => self.link(ns, link)?.mac = Some(*mac),
            Step::SetAlias { ns, link, alias } => self.link(ns, link)?.alias = Some(alias.clone()),
            Step::SetPort { ns, link, flags } => {
                let port = self.link(ns, link)?.port.as_mut().ok_or_else(|| errno(libc::EOPNOTSUPP))?;
                *port = *flags;
            }
            Step::AddAddr { ns, link, addr } => {
                self.link(ns, link)?.addrs.insert(*addr);
            }
            Step::DeprecateAddr { ns, link, addr } => {
                let link = self.link(ns, link)?;
                link.addrs.insert(*addr);
                link.deprecated.insert(*addr);
            }
            Step::DelAddr { ns, link, addr } => {
                if let Ok(link) = self.link(ns, link) {
                    link.addrs.remove(addr);
                    link.deprecated.remove(addr);
                    link.unrouted.remove(addr);
                }
            }
            Step::AddRoute { ns, route } => self.add_route(ns, route)?,
            Step::DelRoute { ns, route } => {
                self.ns(ns)?.routes.remove(route);
            }
            Step::AddRule { ns, rule } => {
                self.ns(ns)?.rules.insert(*rule);
            }
            Step::DelRule { ns, rule } => {
                self.ns(ns)?.rules.remove(rule);
            }
            Step::AssignMac { ns, port, .. } => {
                self.link(ns, port)?.master.as_ref().ok_or_else(|| errno(libc::EOPNOTSUPP))?;
            }
            Step::ReplaceFdb { ns, link, entry } => {
                let fdb = &mut self.link(ns, link)?.fdb;
                fdb.retain(|e| e.mac != entry.mac || entry.mac.0 == [0; 6]);
                fdb.insert(*entry);
            }
            Step::DelFdb { ns, link, entry } => {
                if let Ok(link) = self.link(ns, link) {
                    link.fdb.remove(entry);
                }
            }
            Step::ReplaceNeigh { ns, link, neigh } => {
                self.link(ns, link)?.neigh.insert(neigh.addr, neigh.mac);
            }
            Step::DelNeigh { ns, link, addr } => {
                if let Ok(link) = self.link(ns, link) {
                    link.neigh.remove(addr);
                }
            }
            Step::SetSysctl { ns, key, value } => {
                let value = value.split_whitespace().collect::<Vec<_>>().join(" ");
                self.ns(ns)?.sysctls.insert(key.clone(), value);
            }
            Step::KeepRouterAdvertisements { ns } => {
                let sysctls = self.ns(ns)?.sysctls.iter_mut();
                sysctls
                    .filter(|(key, _)| key.ends_with("/accept_ra"))
                    .filter(|(_, value)| value.as_str() == "1")
                    .for_each(|(_, value)| "2".clone_into(value));
            }
            Step::ApplyRuleset { ns, ruleset } => self.apply_ruleset(ns, ruleset)?,
            Step::RunNft { ns, script } => self.run_nft(ns, script)?,
            Step::OpenChain { ns, chain, opening } => {
                *self.base_chain(ns, chain)?.marks.entry(opening.mark.clone()).or_default() +=
                    opening.rules();
            }
            Step::CloseChain { ns, chain, mark } => {
                if let Ok(chain) = self.base_chain(ns, chain) {
                    chain.marks.remove(mark);
                }
            }
            // The model is a machine without `iptables`.
            Step::AddDockerUser => {}
            Step::AddDockerZone => self.zones()?.has_docker = true,
            Step::JoinZone { zone, link } => _ = self.zones()?.of_links.insert(link.clone(), zone.clone()),
            Step::LeaveZone { link, .. } => _ = self.zones()?.of_links.remove(link),
            Step::DeleteTable { ns, family, table } => {
                self.ns(ns)?.tables.remove(&(*family, table.clone()));
            }
            Step::UpdateElements { ns, family, table, changes } => {
                self.update_elements(ns, *family, table, changes)?;
            }
            Step::FlushConntrack { ns, .. } | Step::SendProbe { ns, .. } => {
                self.ns(ns)?;
            }
            Step::AddEspState { .. }
            | Step::DelEspState { .. }
            | Step::SetEspPolicy { .. }
            | Step::DelEspPolicy { .. } => self.apply_esp(step)?,
            Step::CreateWireguard { ns, name, port, mtu } => self.create_wireguard(ns, name, *port, *mtu)?,
            Step::RenewWireguardKey { ns, .. } => {
                let key = self.ns(ns)?.wireguard.as_mut().and_then(|device| device.key.as_mut());
                key.ok_or_else(|| errno(libc::ENODEV))?.0.rotate_right(1);
            }
            Step::CreateVpnLink { name, alias, ns, peer, mtu } => {
                self.ensure(&Ns::Host, name, LinkKind::Veth, None, *mtu, Some(alias))?;
                self.ensure(ns, peer, LinkKind::Veth, None, *mtu, None)?;
            }
            Step::SetVxlanSource { ns, link, local } => match &mut self.link(ns, link)?.kind {
                LinkKind::Vxlan(vxlan) => vxlan.local = (*local).into(),
                _ => return Err(errno(libc::EOPNOTSUPP)),
            },
            Step::SetWireguardPeer { ns, peer, .. } => self.set_wireguard_peer(ns, peer)?,
            Step::DelWireguardPeer { ns, key, .. } => {
                if let Some(device) = &mut self.ns(ns)?.wireguard {
                    device.peers.remove(key);
                }
            }
        }
        Ok(())
    }
}

fn bare(kind: LinkKind, mtu: u32, mac: Mac) -> Link {
    Link {
        index: 0,
        kind,
        mtu,
        mac: Some(mac),
        master: None,
        port: None,
        up: false,
        alias: None,
        addrs: BTreeSet::new(),
        deprecated: BTreeSet::new(),
        unrouted: BTreeSet::new(),
        fdb: BTreeSet::new(),
        neigh: BTreeMap::new(),
    }
}

/// Whether a link reaches a gateway: by one of its addresses, or by a route without a gateway.
fn reachable(ns: &NsObserved, dev: &str, via: IpAddr) -> bool {
    let by_addr = ns.links.get(dev).is_some_and(|link| link.addrs.iter().any(|a| a.subnet().contains(&via)));
    let by_route = ns.routes.iter().any(|r| r.dev == dev && r.via.is_none() && r.dst.contains(&via));
    let link_local = matches!(via, IpAddr::V6(a) if a.is_unicast_link_local());
    by_addr || by_route || link_local
}
