//! The real kernel: executes steps over netlink.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs::File,
    io,
    net::IpAddr,
    os::fd::AsRawFd,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use rtnetlink::packet_route::RouteNetlinkMessage;

use super::{
    Kernel, KernelError, Observed, Scope, Step,
    alarm::{Alarm, Reports},
    changes::{Changes, FdbChange, Watch},
    conntrack, delete,
    error::Cause,
    esp,
    firewalld::{self, Zones},
    forward::ForwardChain,
    forwarding, iptables, link,
    netlink::{socket::Socket, wire::Message},
    netns,
    nft::{self, Template},
    observe, probe, routing,
    ruleset::{Family, Ruleset},
    step::Ns,
    sub_interface, sysctl, wireguard,
};

/// How many templates are cached. There is one for sandboxes and one per table of the host, until their text changes.
const TEMPLATES: usize = 64;

/// Executes steps over netlink. Each namespace has its own sockets, opened on first use and kept until the namespace is
/// deleted.
#[derive(Debug, Default)]
pub struct LinuxKernel {
    open: Mutex<HashMap<Ns, Arc<Namespace>>>,
    /// Tables that were created once, ready to be created again: every sandbox gets the same one.
    templates: Mutex<HashMap<(Family, String, String), Arc<Template>>>,
    /// Made on first use; none if that has failed.
    alarm: OnceLock<Option<Arc<Alarm>>>,
}

/// An open namespace with its netlink sockets.
#[derive(Debug)]
pub(super) struct Namespace {
    identity: Option<netns::NetnsId>,
    /// `None` for the daemon's own namespace.
    pub(super) file: Option<File>,
    route: Mutex<Socket>,
    netfilter: Mutex<Socket>,
    /// Opened on first use: few machines need them, and opening one can load a kernel module.
    xfrm: Mutex<Option<Socket>>,
    generic: Mutex<Option<Socket>>,
    /// Only in the namespaces of a [`LinuxKernel`].
    watch: Mutex<Option<Watch>>,
    /// Its file did not lead to it when that was last looked at.
    is_unmounted: AtomicBool,
    firewalld: Mutex<Option<firewalld::Asked>>,
}

impl Namespace {
    pub(super) fn open(ns: &Ns) -> Result<Self, Cause> {
        let sockets = || -> io::Result<_> {
            Ok((Socket::open(libc::NETLINK_ROUTE)?, Socket::open(libc::NETLINK_NETFILTER)?))
        };
        let (identity, file) = match ns {
            Ns::Host => (None, None),
            Ns::Path(path) => {
                let absent = |e: io::Error| match e.kind() {
                    io::ErrorKind::NotFound => Cause::NoNamespace(path.clone()),
                    _ => Cause::System { what: "open the namespace", error: e },
                };
                (Some(netns::identity(path).map_err(absent)?), Some(netns::open(path).map_err(absent)?))
            }
        };
        let (route, netfilter) = match &file {
            None => sockets(),
            Some(file) => netns::in_file(file, sockets).and_then(|made| made),
        }
        .map_err(Cause::system("open netlink sockets"))?;
        let (route, netfilter) = (Mutex::new(route), Mutex::new(netfilter));
        let (xfrm, generic, watch, is_unmounted, firewalld) = Default::default();
        Ok(Self { identity, file, route, netfilter, xfrm, generic, watch, is_unmounted, firewalld })
    }

    /// Opens a namespace, and begins to watch it for changes.
    fn watched(ns: &Ns, alarm: Option<&Alarm>) -> Result<Self, Cause> {
        let open = Self::open(ns)?;
        let watch = Watch::open(&open, alarm).map_err(Cause::system("watch the namespace"))?;
        Ok(Self { watch: Mutex::new(Some(watch)), ..open })
    }

    /// Asks the kernel only about what it has reported; without `reports`, about all.
    fn changes(&self, ns: &Ns, reports: Option<&Reports>) -> Changes {
        let is_reported =
            |watch: &&mut Watch| reports.is_none_or(|all| all.namespaces.contains(&watch.token()));
        let changes =
            self.watch.lock().as_mut().filter(is_reported).map_or(Changes::NONE, |watch| watch.changes(self));
        let is_doubtful = reports.is_none_or(|all| all.mounts) || self.is_unmounted.load(Ordering::Relaxed);
        let file =
            self.file.as_ref().filter(|_| is_doubtful && ns.path().is_some_and(|path| !netns::exists(path)));
        self.is_unmounted.store(file.is_some(), Ordering::Relaxed);
        Changes {
            unmounted: file.map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()).into()),
            ..changes
        }
    }

    /// Keeps a change that we have made out of [`Changes`].
    pub(super) fn note_own(&self, change: FdbChange) {
        if let Some(watch) = &mut *self.watch.lock() {
            watch.expect(change);
        }
    }

    /// The zones of the firewalld whose table is in this namespace, or why it does not tell them.
    pub(super) fn zones(&self) -> Result<Result<Zones, String>, Cause> {
        firewalld::observe(self, &mut self.firewalld.lock())
    }

    /// For links, addresses, routes, rules and neighbours.
    pub(super) fn route(&self) -> MutexGuard<'_, Socket> {
        self.route.lock()
    }

    /// Sends one request about links, addresses, routes, rules or neighbours. `flags` are `NLM_F_*`.
    pub(super) fn request(&self, request: RouteNetlinkMessage, flags: u16) -> Result<(), Cause> {
        self.route().request(Message::route(request, flags))
    }

    /// For nftables and connection tracking.
    pub(super) fn netfilter(&self) -> MutexGuard<'_, Socket> {
        self.netfilter.lock()
    }

    /// For ESP states and policies.
    pub(super) fn xfrm<T>(&self, ask: impl FnOnce(&mut Socket) -> Result<T, Cause>) -> Result<T, Cause> {
        let refused = |error: io::Error| match error.raw_os_error() {
            Some(libc::EPROTONOSUPPORT) => Cause::NoEsp("xfrm_user"),
            _ => Cause::system("open a netlink socket")(error),
        };
        self.late(&self.xfrm, libc::NETLINK_XFRM, refused, ask)
    }

    /// Generic netlink, for WireGuard.
    pub(super) fn generic<T>(&self, ask: impl FnOnce(&mut Socket) -> Result<T, Cause>) -> Result<T, Cause> {
        self.late(&self.generic, libc::NETLINK_GENERIC, Cause::system("open a netlink socket"), ask)
    }

    /// Uses a socket that is opened on first use.
    fn late<T>(
        &self,
        kept: &Mutex<Option<Socket>>,
        protocol: i32,
        refused: impl FnOnce(io::Error) -> Cause,
        ask: impl FnOnce(&mut Socket) -> Result<T, Cause>,
    ) -> Result<T, Cause> {
        let mut kept = kept.lock();
        let socket = match kept.take() {
            Some(socket) => socket,
            None => self.run("enter the namespace", || Socket::open(protocol))?.map_err(refused)?,
        };
        ask(kept.insert(socket))
    }

    /// Runs something in this namespace.
    pub(super) fn run<T>(&self, what: &'static str, work: impl FnOnce() -> T) -> Result<T, Cause> {
        match &self.file {
            None => Ok(work()),
            Some(file) => netns::in_file(file, work).map_err(Cause::system(what)),
        }
    }
}

impl LinuxKernel {
    /// Client and server of the open TCP connections to these ports of the machine, wherever they are translated to.
    ///
    /// # Errors
    /// The kernel's answer.
    pub fn open_connections(
        &self,
        ports: &BTreeSet<u16>,
    ) -> Result<Vec<(std::net::SocketAddr, std::net::SocketAddr)>, KernelError> {
        let listed = self.namespace(&Ns::Host).and_then(|ns| conntrack::open_connections(&ns, ports));
        listed.map_err(|cause| cause.of("conntrack -L -p tcp"))
    }

    /// A kernel whose [`Ns::Host`] is the calling thread's namespace.
    pub fn new() -> Self {
        Self::default()
    }

    /// The open namespace with its sockets; opened if it is not open yet.
    pub(super) fn namespace(&self, ns: &Ns) -> Result<Arc<Namespace>, Cause> {
        let identity = ns.path().and_then(|path| netns::identity(path).ok());
        if let Some(found) = self.open.lock().get(ns).filter(|found| found.identity == identity) {
            return Ok(Arc::clone(found));
        }
        // The namespace is new, or the file now leads to another one, or is gone. Then drop the old sockets, which would
        // keep the old namespace alive.
        let opened =
            Namespace::watched(ns, self.alarm().as_deref()).map(Arc::new).inspect_err(|_| self.forget(ns))?;
        self.open.lock().insert(ns.clone(), Arc::clone(&opened));
        Ok(opened)
    }

    fn forget(&self, ns: &Ns) {
        self.open.lock().remove(ns);
    }

    fn delete_netns(&self, path: &Path) -> Result<(), Cause> {
        let ns = Ns::Path(path.to_owned());
        if let Ok(open) = self.namespace(&ns) {
            // Best effort: what stays goes with the namespace, only later.
            let _ = delete::ours(&open);
        }
        self.forget(&ns);
        netns::delete(path)
    }

    fn bind_netns(&self, from: &Path, path: &Path) -> Result<(), Cause> {
        netns::bind(from, path)?;
        link::set_up(&*self.namespace(&Ns::Path(path.to_owned()))?, "lo", true)
    }

    fn release_netns(&self, path: &Path) -> Result<(), Cause> {
        // Our open sockets would keep the namespace alive.
        self.forget(&Ns::Path(path.to_owned()));
        netns::delete(path)
    }

    /// Makes a new namespace, or binds that of a process.
    fn create_netns(&self, path: &Path, of: Option<i32>) -> Result<(), Cause> {
        if !netns::exists(path) {
            netns::create(path, of)?;
        }
        link::set_up(&*self.namespace(&Ns::Path(path.to_owned()))?, "lo", true)
    }

    pub(super) fn template(&self, ruleset: &Ruleset) -> Option<Arc<Template>> {
        self.templates.lock().get(&(ruleset.family, ruleset.table.clone(), ruleset.body.clone())).cloned()
    }

    fn apply_ruleset(&self, ns: &Namespace, ruleset: &Ruleset) -> Result<(), Cause> {
        match self.replace_table(ns, ruleset) {
            Err(cause) if nft::oversized::is_oversized(&cause) => {
                self.replace_table(ns, &Ruleset { elements: Vec::new(), ..ruleset.clone() })?;
                nft::update_elements(ns, ruleset.family, &ruleset.table, &nft::additions(ruleset))?;
            }
            replaced => replaced?,
        }
        nft::seal::seal(ns, ruleset.family, &ruleset.table)
    }

    fn replace_table(&self, ns: &Namespace, ruleset: &Ruleset) -> Result<(), Cause> {
        let compile = || Template::compile(ruleset).map(|template| self.keep_template(ruleset, template));
        if ruleset.is_owned() {
            return self.template(ruleset).map_or_else(compile, Ok)?.apply(ns, ruleset);
        }
        if let Some(template) = self.template(ruleset) {
            match template.apply(ns, ruleset) {
                Ok(()) => return Ok(()),
                Err(cause) => {
                    tracing::warn!(table = ruleset.table, %cause, "replacing a whole nftables table with nft")
                }
            }
        }
        if nft::legacy::is_needed(ns, ruleset) {
            return compile()?.apply(ns, ruleset);
        }
        nft::run(ns, &ruleset.script())?;
        nft::update_elements(ns, ruleset.family, &ruleset.table, &ruleset.beyond_script())?;
        if let Some(template) = Template::of(ns, ruleset)? {
            self.keep_template(ruleset, template);
        }
        Ok(())
    }

    fn keep_template(&self, ruleset: &Ruleset, template: Template) -> Arc<Template> {
        let (mut templates, template) = (self.templates.lock(), Arc::new(template));
        if templates.len() >= TEMPLATES {
            templates.clear();
        }
        templates
            .insert((ruleset.family, ruleset.table.clone(), ruleset.body.clone()), Arc::clone(&template));
        template
    }

    fn apply(&self, step: &Step) -> Result<(), Cause> {
        let at = |ns: &Ns| self.namespace(ns);
        match step {
            Step::CreateNetns { path } => self.create_netns(path, None),
            Step::AttachNetns { path, pid } => self.create_netns(path, Some(*pid)),
            Step::DeleteNetns { path } => self.delete_netns(path),
            Step::BindNetns { from, path } => self.bind_netns(from, path),
            Step::ReleaseNetns { path } => self.release_netns(path),
            Step::CreateVeth { a, b, mtu } => link::create_veth(&*at(&a.ns)?, a, &*at(&b.ns)?, b, *mtu),
            Step::CreateBridge { ns, name, mac, mtu, alias } => {
                link::create_bridge(&*at(ns)?, name, *mac, *mtu, alias.as_deref())
            }
            Step::CreateVxlan { ns, name, socket, vxlan, mac, mtu, alias } => {
                link::create_vxlan(&*at(socket)?, &*at(ns)?, name, vxlan, *mac, *mtu, alias.as_deref())
            }
            Step::CreateSubInterface { ns, name, parent, kind, mac, mtu, alias } => {
                let below = (&*at(&parent.ns)?, parent.link.as_str());
                sub_interface::create(below, &*at(ns)?, name, *kind, (*mac, *mtu, alias.as_deref()))
            }
            Step::DeleteLink { ns, link } => delete::link(&*at(ns)?, link),
            Step::MoveLink { from, link, to, name, alias } => {
                link::move_to(&*at(from)?, link, &*at(to)?, name, alias.as_deref())
            }
            Step::SetMaster { ns, link, master } => link::set_master(&*at(ns)?, link, master.as_deref()),
            Step::SetUp { ns, link, up } => link::set_up(&*at(ns)?, link, *up),
            Step::SetMtu { ns, link, mtu } => link::set_mtu(&*at(ns)?, link, *mtu),
            Step::SetMac { ns, link, mac } => link::set_mac(&*at(ns)?, link, *mac),
            Step::SetAlias { ns, link, alias } => link::set_alias(&*at(ns)?, link, alias),
            Step::SetPort { ns, link, flags } => link::set_port(&*at(ns)?, link, *flags),
            Step::AddAddr { ns, link, addr } => routing::add_addr(&*at(ns)?, link, *addr),
            Step::DeprecateAddr { ns, link, addr } => routing::deprecate_addr(&*at(ns)?, link, *addr),
            Step::DelAddr { ns, link, addr } => routing::del_addr(&*at(ns)?, link, *addr),
            Step::AddRoute { ns, route } => routing::add_route(&*at(ns)?, route),
            Step::DelRoute { ns, route } => routing::del_route(&*at(ns)?, route),
            Step::AddRule { ns, rule } => routing::add_rule(&*at(ns)?, rule),
            Step::DelRule { ns, rule } => routing::del_rule(&*at(ns)?, rule),
            Step::ReplaceFdb { ns, link, entry } => forwarding::replace_fdb(&*at(ns)?, link, *entry),
            Step::AssignMac { ns, port, mac } => forwarding::assign_mac(&*at(ns)?, port, *mac),
            Step::DelFdb { ns, link, entry } => forwarding::del_fdb(&*at(ns)?, link, *entry),
            Step::ReplaceNeigh { ns, link, neigh } => forwarding::replace_neigh(&*at(ns)?, link, *neigh),
            Step::DelNeigh { ns, link, addr } => forwarding::del_neigh(&*at(ns)?, link, *addr),
            Step::SetSysctl { ns, key, value } => sysctl::set(&*at(ns)?, &[(key, value)]),
            Step::KeepRouterAdvertisements { ns } => sysctl::keep_router_advertisements(&*at(ns)?),
            Step::ApplyRuleset { ns, ruleset } => self.apply_ruleset(&*at(ns)?, ruleset),
            Step::RunNft { ns, script } => nft::run(&*at(ns)?, script),
            Step::OpenChain { ns, chain: ForwardChain::Nft { family, table, chain }, opening } => {
                nft::forward::open(&*at(ns)?, (*family, table, chain), opening)
            }
            Step::OpenChain { ns, chain: ForwardChain::Legacy(family), opening } => {
                iptables::open(&*at(ns)?, *family, opening)
            }
            Step::CloseChain { ns, chain: ForwardChain::Nft { family, table, chain }, mark } => {
                nft::forward::close(&*at(ns)?, (*family, table, chain), mark)
            }
            Step::CloseChain { ns, chain: ForwardChain::Legacy(family), mark } => {
                iptables::close(&*at(ns)?, *family, mark)
            }
            Step::AddDockerUser => at(&Ns::Host).map(|host| iptables::add_docker_user(&host)),
            Step::AddDockerZone => firewalld::add_docker_zone(&*at(&Ns::Host)?),
            Step::JoinZone { zone, link } => firewalld::join(&*at(&Ns::Host)?, zone, link),
            Step::LeaveZone { zone, link } => firewalld::leave(&*at(&Ns::Host)?, zone, link),
            Step::DeleteTable { ns, family, table } => nft::delete_table(&*at(ns)?, *family, table),
            Step::UpdateElements { ns, family, table, changes } => {
                nft::update_elements(&*at(ns)?, *family, table, changes)
            }
            Step::FlushConntrack { ns, filters } => conntrack::flush(&*at(ns)?, filters),
            Step::AddEspState { ns, state } => esp::add_state(&*at(ns)?, state),
            Step::DelEspState { ns, id } => esp::del_state(&*at(ns)?, id),
            Step::SetEspPolicy { ns, policy } => esp::set_policy(&*at(ns)?, policy),
            Step::DelEspPolicy { ns, policy } => esp::del_policy(&*at(ns)?, policy),
            Step::CreateWireguard { ns, name, port, mtu } => {
                wireguard::create(&*at(&Ns::Host)?, &*at(ns)?, name, *port, *mtu)
            }
            Step::RenewWireguardKey { ns, link } => wireguard::renew_key(&*at(ns)?, link),
            Step::CreateVpnLink { name, alias, ns, peer, mtu } => {
                super::vpn_link::create(&*at(&Ns::Host)?, name, alias, &*at(ns)?, peer, *mtu)
            }
            Step::SetVxlanSource { ns, link, local } => link::set_vxlan_source(&*at(ns)?, link, *local),
            Step::SetWireguardPeer { ns, link, peer } => wireguard::set_peer(&*at(ns)?, link, peer),
            Step::DelWireguardPeer { ns, link, key } => wireguard::del_peer(&*at(ns)?, link, key),
            Step::SendProbe { ns, probe } => probe::send(&*at(ns)?, probe),
        }
    }
}

impl Kernel for LinuxKernel {
    fn observe(&self, scope: &Scope) -> Result<Observed, KernelError> {
        observe::observe(self, scope)
    }

    fn changes(&self) -> BTreeMap<Ns, Changes> {
        let open = self.open.lock().clone();
        let reports = self.alarm().and_then(|alarm| alarm.reports(2 * open.len()).ok());
        let all = open.into_iter().map(|(ns, open)| (open.changes(&ns, reports.as_ref()), ns));
        all.filter(|(changes, _)| *changes != Changes::NONE).map(|(changes, ns)| (ns, changes)).collect()
    }

    fn alarm(&self) -> Option<Arc<Alarm>> {
        self.alarm.get_or_init(|| Alarm::new().ok().map(Arc::new)).clone()
    }

    fn udp_backends(&self, ns: &Ns) -> Result<BTreeSet<IpAddr>, KernelError> {
        let listed = self.namespace(ns).and_then(|ns| conntrack::udp_backends(&ns));
        listed.map_err(|cause| cause.of("conntrack -L -p udp --dst-nat"))
    }

    fn connected_to(&self, sources: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, KernelError> {
        let listed = self.namespace(&Ns::Host).and_then(|ns| conntrack::connected_to(&ns, sources));
        listed.map_err(|cause| cause.of("conntrack -L"))
    }

    fn execute(&self, step: &Step) -> Result<(), KernelError> {
        let done = self.apply(step);
        match &done {
            Ok(()) if step.concerns_others() => tracing::info!("changed the host: {step}"),
            Ok(()) => tracing::debug!(%step, "done"),
            Err(cause) => tracing::debug!(%step, %cause, "failed"),
        }
        // If the namespace is gone, so is the link, table or entry that should be deleted.
        match done {
            Err(Cause::NoNamespace(_)) if step.removes() => Ok(()),
            done => done.map_err(|cause| cause.of(step)),
        }
    }
}
