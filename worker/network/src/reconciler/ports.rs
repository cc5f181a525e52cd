//! Reserves published ports by binding sockets. So a port that another program uses is reported as a conflict instead of
//! being hijacked, and no program can take it later.
//!
//! These sockets never listen. If no rule redirects a packet and no relay takes it, the kernel refuses TCP, and the mesh's
//! table refuses the rest.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::Arc,
};

use kernel::facts::tracks_sctp;
use proto::model::{
    GatewayMode, HandoverStep, Network, NetworkDriver, Owner, Port, PortConfig, PortHandover, Protocol,
    PublishMode, Side, TaskState, Workload, WorkloadId,
};
use socket2::{Domain, Socket, Type};

use super::{
    chosen_ports::ChosenPorts,
    handover::StoredHandover,
    port_conflict::{PortConflict, conflict},
    relay::Relays,
};
use crate::{
    desired::{HostPort, Relayed, way_out},
    error::NetworkError,
};

/// A service or workload reserves at most so many ports, and none of a longer range. The others are only checked once, since a
/// socket takes a file descriptor and some 4 KB of kernel memory.
const MOST_HELD: usize = 256;

/// How many ports that are taken without a socket may be skipped while looking for a free one.
const MOST_PASSED_BY: usize = 256;

/// Ports reserved for the mesh and for workloads.
#[derive(Default)]
pub(super) struct Ports {
    /// Ports of the mesh, each with its socket, if any.
    mesh: BTreeMap<HostPort, Option<Socket>>,
    /// Ports that are not available. For a range, one entry contains the conflict.
    conflicts: BTreeMap<HostPort, Option<PortConflict>>,
    workloads: BTreeMap<WorkloadId, Reservations>,
    relays: BTreeMap<WorkloadId, Relays>,
    /// Ports of workloads, with the owner's name. Needed beside the sockets, because these do not tell the owner, and there
    /// are none for containers of other runtimes and for SCTP.
    taken: BTreeMap<WorkloadId, (String, Vec<PortConfig>)>,
    chosen: ChosenPorts,
    handover: StoredHandover,
    /// Ports of the mesh (no workload) and of tasks that are served without a socket, because dockerd has or had one.
    unreserved: BTreeSet<(Option<WorkloadId>, HostPort)>,
}

/// The sockets that hold a workload's ports.
struct Reservations {
    how: Hold,
    sockets: Vec<(HostPort, Socket)>,
}

/// Whether others may also use a port that is bound here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hold {
    /// No.
    Alone,
    /// No; the address may be missing on this machine.
    ForMesh,
    /// Another container runtime may: podman also binds its containers' ports. For TCP both can, as long as one does not
    /// listen. Other ports are only checked.
    WithRuntime,
}

impl Ports {
    /// No ports yet. `state_dir`: where those are stored that the kernel chooses.
    pub fn open(state_dir: &Path) -> Self {
        Self {
            chosen: ChosenPorts::open(state_dir),
            handover: StoredHandover::open(state_dir),
            ..Self::default()
        }
    }

    pub fn handover(&self) -> &PortHandover {
        &self.handover.ports
    }

    /// Changes the ports that are shared with dockerd, and releases their sockets. The mesh's have to be reserved again.
    pub fn hand_over(&mut self, step: HandoverStep, ports: &[(Protocol, Port)]) -> Result<(), NetworkError> {
        self.handover.apply(step, ports)?;
        let is_shared = |port: &HostPort| self.handover.ports.side(port.protocol, port.port).is_some();
        self.mesh.retain(|port, _| !is_shared(port));
        self.conflicts.retain(|port, _| !ports.contains(&(port.protocol, port.port)));
        for (workload, reserved) in self.workloads.iter_mut().filter(|(id, _)| id.task().is_some()) {
            for (port, _) in reserved.sockets.extract_if(.., |(port, _)| is_shared(port)) {
                self.relays.remove(workload).into_iter().for_each(Relays::close);
                self.unreserved.insert((Some(workload.clone()), port));
            }
        }
        self.reserve_released();
        Ok(())
    }

    /// Whether [`Self::reserve_released`] may have work.
    pub fn has_unreserved(&self) -> bool {
        !self.unreserved.is_empty()
    }

    /// Binds the ports that are no longer shared, as far as dockerd has let go of them.
    pub fn reserve_released(&mut self) {
        for (owner, port) in std::mem::take(&mut self.unreserved) {
            let (is_wanted, how) = match &owner {
                Some(workload) => (self.taken.contains_key(workload), Hold::Alone),
                None => (self.mesh.contains_key(&port), Hold::ForMesh),
            };
            if !is_wanted {
                continue;
            }
            let is_shared = self.handover().side(port.protocol, port.port).is_some();
            match ((!is_shared).then(|| hold(port, how)), owner) {
                (Some(Ok((socket, _))), None) => _ = self.mesh.insert(port, socket),
                (Some(Ok((socket, _))), Some(workload)) => {
                    self.relays.remove(&workload).into_iter().for_each(Relays::close);
                    let none_yet = Reservations { how, sockets: Vec::new() };
                    let reserved = self.workloads.entry(workload).or_insert(none_yet);
                    reserved.sockets.extend(socket.map(|socket| (port, socket)));
                }
                (None | Some(Err(_)), owner) => _ = self.unreserved.insert((owner, port)),
            }
        }
    }

    /// Reserves exactly these mesh ports, each given with the service's name and the length of its range. Returns those that
    /// are not available. Earlier failures are repeated only with `retry`.
    pub fn reserve<'a>(
        &mut self,
        wanted: impl Iterator<Item = (HostPort, &'a str, usize)>,
        retry: bool,
    ) -> BTreeSet<HostPort> {
        let wanted: BTreeMap<HostPort, (&str, usize)> =
            wanted.map(|(port, service, range)| (port, (service, range))).collect();
        self.mesh.retain(|port, _| wanted.contains_key(port));
        let mut before = std::mem::take(&mut self.conflicts);
        let mut told = BTreeSet::new();
        let mut held: BTreeMap<&str, usize> = BTreeMap::new();
        for (port, (service, _)) in &wanted {
            *held.entry(service).or_default() +=
                usize::from(self.mesh.get(port).is_some_and(Option::is_some));
        }
        for (port, (service, range)) in wanted {
            if self.mesh.contains_key(&port) {
                continue;
            }
            if let Some(side) = self.handover().side(port.protocol, port.port) {
                match side {
                    Side::Docker => _ = self.conflicts.insert(port, None),
                    Side::Rn => {
                        self.mesh.insert(port, None);
                        self.unreserved.insert((None, port));
                    }
                }
                continue;
            }
            let known = before.remove(&port);
            let conflict = match known {
                Some(known) if !retry => known,
                known => match self.hold_for_mesh(port) {
                    Ok(socket) => {
                        let held = held.entry(service).or_default();
                        let socket = socket.filter(|_| range <= MOST_HELD && *held < MOST_HELD);
                        *held += usize::from(socket.is_some());
                        self.mesh.insert(port, socket);
                        continue;
                    }
                    Err(_) if told.contains(service) => None,
                    Err(error) => known.flatten().or_else(|| {
                        let conflict = conflict(port, service, self.owner(None, port), &error);
                        tracing::warn!(%conflict, "cannot publish a port on this node");
                        Some(conflict)
                    }),
                },
            };
            if range > 1 && conflict.is_some() {
                told.insert(service);
            }
            self.conflicts.insert(port, conflict);
        }
        self.conflicts.keys().copied().collect()
    }

    fn hold_for_mesh(&self, port: HostPort) -> io::Result<Option<Socket>> {
        match self.owner(None, port) {
            Some(_) => Err(io::Error::from_raw_os_error(libc::EADDRINUSE)),
            None => hold(port, Hold::ForMesh).map(|(socket, _)| socket),
        }
    }

    /// Reserves a workload's published ports; none if its networks have no way out, as in Docker. The local network may
    /// determine the address, or that nothing is translated. `runs`: it has run since before the daemon started, and keeps its
    /// ports, even if another program has bound one meanwhile.
    pub fn publish(
        &mut self,
        workload: &Workload,
        networks: &[Arc<Network>],
        by_gateway: bool,
        runs: bool,
    ) -> Result<Vec<PortConfig>, NetworkError> {
        let ports = workload.ports.iter().filter(|p| p.mode == PublishMode::Host);
        if by_gateway {
            return self.bind_for(workload, ports.cloned().collect(), runs);
        }
        let ways = [true, false].map(|v4| {
            let (_, network) = way_out(workload, networks, v4)?;
            match &network.spec.driver {
                NetworkDriver::Bridge(options) => Some((options.mode(v4), options.binding)),
                // The plugin publishes them itself.
                NetworkDriver::Plugin(_) => Some((GatewayMode::Routed, None)),
                // On a parent device's segment, all ports of a container are reachable at its own address.
                _ => None,
            }
        });
        // Docker's default, 0.0.0.0, stands for both families.
        let binding = ways.iter().flatten().find_map(|(_, binding)| *binding).filter(|a| !a.is_unspecified());
        let ports = ports.map(|p| PortConfig { host_ip: p.host_ip.or(binding), ..p.clone() });
        let ports: Vec<PortConfig> = ports.collect();
        match ways.iter().flatten().any(|(mode, _)| mode.translates()) {
            true => self.bind_for(workload, ports, runs),
            false if ways.iter().all(Option::is_none) => Ok(Vec::new()),
            false => Ok(ports),
        }
    }

    fn bind_for(
        &mut self,
        workload: &Workload,
        mut ports: Vec<PortConfig>,
        runs: bool,
    ) -> Result<Vec<PortConfig>, NetworkError> {
        let (how, runs) = match workload.owner {
            Owner::Task(_) | Owner::User { .. } => (Hold::Alone, runs),
            Owner::Runtime { .. } => (Hold::WithRuntime, workload.status.state == TaskState::Running),
        };
        let chooses = ports.iter().any(is_open_choice);
        if runs && chooses {
            for (port, number) in
                ports.iter_mut().zip(self.chosen.of(&workload.id)).filter(|(port, _)| is_open_choice(port))
            {
                (port.published, port.last_published) = (*number, None);
            }
        }
        let bound = self.bind(&workload.id, &workload.described(), ports.iter(), how, runs)?;
        if chooses {
            match self.chosen.remember(&workload.id, bound.iter().map(|port| port.published).collect()) {
                Ok(()) => {}
                Err(error) if runs => tracing::warn!(%error, "a running container may get other ports again"),
                // It would get other ports from the next daemon, without a restart that tells its clients.
                Err(error) => {
                    self.workloads.remove(&workload.id);
                    return Err(error);
                }
            }
        }
        if !bound.is_empty() {
            self.taken.insert(workload.id.clone(), (workload.described(), bound.clone()));
        }
        Ok(bound)
    }

    /// Which workload or mesh service has a port. `workload`: who asks; none = the mesh.
    fn owner(&self, workload: Option<&WorkloadId>, port: HostPort) -> Option<&str> {
        let meets = |a: Option<IpAddr>, b: Option<IpAddr>| match (a, b) {
            (Some(a), Some(b)) => {
                a == b || (a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified()))
            }
            _ => true,
        };
        let is_it = |other: &PortConfig| {
            (other.protocol, other.published) == (port.protocol, port.port) && meets(other.host_ip, port.addr)
        };
        let mut others = self.taken.iter().filter(|(id, _)| Some(*id) != workload);
        let other = others.find(|(_, (_, ports))| ports.iter().any(is_it)).map(|(_, (who, _))| who.as_str());
        let of_mesh = || {
            let all = HostPort { addr: None, ..port };
            let same = self
                .mesh
                .range(all..)
                .take_while(|(p, _)| (p.protocol, p.port) == (port.protocol, port.port));
            same.into_iter().any(|(p, _)| meets(p.addr, port.addr))
        };
        other.or_else(|| (workload.is_some() && of_mesh()).then_some("the routing mesh"))
    }

    /// Reserves a port for a workload. A port that the kernel has chosen may still be taken by something without a socket.
    fn hold_for(
        &self,
        workload: &WorkloadId,
        port: HostPort,
        how: Hold,
    ) -> io::Result<(Option<Socket>, Port)> {
        // Kept until the end, so that none of them is chosen again.
        let mut passed_by = Vec::new();
        loop {
            let (socket, number) = hold(port, how)?;
            let chosen = HostPort { port: number, ..port };
            if port.port != 0 || self.owner(Some(workload), chosen).is_none() {
                return Ok((socket, number));
            }
            if passed_by.len() == MOST_PASSED_BY {
                return Err(io::Error::from_raw_os_error(libc::EADDRINUSE));
            }
            passed_by.push(socket);
        }
    }

    /// Reserves a port for a workload: that one, or the first free one up to `last`.
    fn hold_first(
        &self,
        workload: &WorkloadId,
        first: HostPort,
        last: Option<Port>,
        how: Hold,
    ) -> io::Result<(Option<Socket>, Port)> {
        let ports = (first.port..=last.unwrap_or(first.port)).map(|port| HostPort { port, ..first });
        let unowned = ports.filter(|port| port.port == 0 || self.owner(Some(workload), *port).is_none());
        let mut tried = unowned.map(|port| self.hold_for(workload, port, how));
        let found = tried.find(|held| !held.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::AddrInUse));
        found.unwrap_or_else(|| Err(io::Error::from_raw_os_error(libc::EADDRINUSE)))
    }

    /// Reserves a workload's host-mode ports, and chooses those that are not fixed.
    fn bind<'a>(
        &mut self,
        workload: &WorkloadId,
        wanted_by: &str,
        ports: impl Iterator<Item = &'a PortConfig>,
        how: Hold,
        runs: bool,
    ) -> Result<Vec<PortConfig>, PortConflict> {
        let (mut sockets, mut bound) = (Vec::new(), Vec::new());
        for wanted in ports {
            let port = HostPort { protocol: wanted.protocol, port: wanted.published, addr: wanted.host_ip };
            let is_shared = workload.task().and(self.handover().side(port.protocol, port.port)).is_some();
            if is_shared && self.owner(Some(workload), port).is_none() {
                self.unreserved.insert((Some(workload.clone()), port));
                bound.push(wanted.clone());
                continue;
            }
            let holder = || self.owner(Some(workload), port);
            let (socket, published) = match self.hold_first(workload, port, wanted.last_published, how) {
                // Its packets are translated all the same, before that program could get them.
                Err(e) if runs && e.kind() == io::ErrorKind::AddrInUse && holder().is_none() => {
                    if how == Hold::Alone {
                        let conflict = conflict(port, wanted_by, None, &e);
                        tracing::warn!(%conflict, "the port stays with the running container");
                    }
                    bound.push(wanted.clone());
                    continue;
                }
                held => held.map_err(|e| conflict(port, wanted_by, holder(), &e))?,
            };
            // The kernel would choose a port again that is not held.
            let has_room = sockets.len() < MOST_HELD || is_open_choice(wanted);
            if has_room && (how == Hold::Alone || wanted.protocol == Protocol::Tcp) {
                sockets.extend(socket.map(|socket| (HostPort { port: published, ..port }, socket)));
            }
            bound.push(PortConfig { published, last_published: None, ..wanted.clone() });
        }
        sockets.truncate(MOST_HELD);
        if !sockets.is_empty() {
            self.workloads.insert(workload.clone(), Reservations { how, sockets });
        }
        Ok(bound)
    }

    /// Runs exactly these relays, on ports that are reserved for their workloads alone.
    pub fn relay(&mut self, wanted: &BTreeMap<WorkloadId, Vec<Relayed>>) {
        let outdated =
            self.relays.extract_if(.., |workload, relays| wanted.get(workload) != Some(&relays.wanted));
        outdated.for_each(|(_, relays)| relays.close());
        for (workload, wanted) in wanted {
            let own = self.workloads.get(workload).filter(|reserved| reserved.how == Hold::Alone);
            let Some(own) = own.filter(|_| !self.relays.contains_key(workload)) else { continue };
            let socket = |relayed: &Relayed| {
                own.sockets.iter().find(|(port, _)| *port == relayed.port).map(|(_, socket)| socket)
            };
            self.relays.insert(workload.clone(), Relays::open(wanted, socket));
        }
    }

    /// Whether ports were chosen for a workload and not released since, perhaps by an earlier daemon.
    pub fn has_chosen_for(&self, workload: &WorkloadId) -> bool {
        !self.chosen.of(workload).is_empty()
    }

    /// Releases a workload's ports.
    pub fn unbind(&mut self, workload: &WorkloadId) {
        if let Some(relays) = self.relays.remove(workload) {
            relays.close();
        }
        self.workloads.remove(workload);
        self.taken.remove(workload);
        self.chosen.forget(workload);
    }

    /// Mesh ports that are not available.
    pub fn conflicts(&self) -> Vec<PortConflict> {
        self.conflicts.values().flatten().cloned().collect()
    }
}

/// Whether this node chooses the port's number.
fn is_open_choice(port: &PortConfig) -> bool {
    port.published == 0 || port.last_published.is_some()
}

/// Binds a port at one address, or at all addresses of both families. Returns no socket if the kernel does not support the
/// protocol, because then no program can use the port either.
fn hold(HostPort { protocol, port, addr }: HostPort, how: Hold) -> io::Result<(Option<Socket>, Port)> {
    let number = Some(i32::from(protocol.number()).into());
    let kind = match protocol {
        Protocol::Tcp | Protocol::Sctp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
    };
    if protocol == Protocol::Sctp && !tracks_sctp() {
        return Err(io::Error::from_raw_os_error(libc::EPROTONOSUPPORT));
    }
    let bound = |addr: IpAddr, only_v6: bool| {
        let socket = Socket::new(if addr.is_ipv4() { Domain::IPV4 } else { Domain::IPV6 }, kind, number)?;
        if addr.is_ipv6() {
            socket.set_only_v6(only_v6)?;
        }
        if how == Hold::WithRuntime && protocol == Protocol::Tcp {
            socket.set_reuse_address(true)?;
        }
        match addr {
            // The service may have a floating address that moves between nodes.
            IpAddr::V4(_) if how == Hold::ForMesh => socket.set_freebind_v4(true)?,
            IpAddr::V6(_) if how == Hold::ForMesh => socket.set_freebind_v6(true)?,
            _ => {}
        }
        let at = SocketAddr::from((addr, port)).into();
        match socket.bind(&at) {
            // Connections in TIME_WAIT do not count: those of a relay, or of a program that has ended.
            Err(e)
                if e.kind() == io::ErrorKind::AddrInUse
                    && protocol == Protocol::Tcp
                    && how != Hold::WithRuntime =>
            {
                socket.set_reuse_address(true)?;
                socket.bind(&at)?;
                socket.set_reuse_address(false)?;
            }
            bound => bound?,
        }
        io::Result::Ok(socket)
    };
    let socket = match addr {
        Some(addr) => bound(addr, true),
        None => match bound(Ipv6Addr::UNSPECIFIED.into(), false) {
            // The host has no IPv6.
            Err(e) if matches!(e.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)) => {
                bound(Ipv4Addr::UNSPECIFIED.into(), false)
            }
            other => other,
        },
    };
    let is_missing = |e: &io::Error| {
        protocol == Protocol::Sctp
            && matches!(e.raw_os_error(), Some(libc::EPROTONOSUPPORT | libc::ESOCKTNOSUPPORT))
    };
    let socket = match socket {
        // Any free port will do.
        Err(e) if is_missing(&e) && port == 0 => {
            let (_, port) = hold(HostPort { protocol: Protocol::Udp, port, addr }, how)?;
            return Ok((None, port));
        }
        Err(e) if is_missing(&e) => return Ok((None, port)),
        other => other?,
    };
    // Packets that arrive here are never read.
    _ = socket.set_recv_buffer_size(0);
    let port = socket.local_addr()?.as_socket().map_or(port, |a| a.port());
    Ok((Some(socket), port))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use std::{
        fmt::Debug,
        time::{Duration, Instant},
    };

    use proto::model::{ContainerId, TaskId};

    use super::*;
    use crate::reconciler::ConflictCause;

    /// Binds a port that was just released. This is repeated, because a child process that another test is starting
    /// holds copies of all sockets until it calls exec.
    fn retake<T, E: Debug>(mut take: impl FnMut() -> Result<T, E>) -> T {
        let until = Instant::now() + Duration::from_secs(10);
        loop {
            match take() {
                Ok(taken) => return taken,
                Err(error) => assert!(Instant::now() < until, "{error:?}"),
            }
        }
    }

    #[test]
    fn a_port_in_use_is_reported_with_its_holder_and_taken_when_free() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = other.local_addr().unwrap().port();
        let key = HostPort { protocol: Protocol::Tcp, port, addr: None };
        let mut ports = Ports::default();
        assert_eq!(ports.reserve([(key, "web", 1)].into_iter(), false), BTreeSet::from([key]));
        let text = ports.conflicts()[0].to_string();
        assert!(text.contains(&format!("(pid {})", std::process::id())), "{text}");
        assert!(text.contains("for web"), "{text}");
        drop(other);
        retake(|| match ports.reserve([(key, "web", 1)].into_iter(), true) {
            conflicts if conflicts.is_empty() => Ok(()),
            conflicts => Err(conflicts),
        });
        // The port is reserved for both families, so nobody else can bind it, and connections to it are refused.
        assert!(std::net::TcpListener::bind(("127.0.0.1", port)).is_err());
        assert!(std::net::TcpListener::bind(("::1", port)).is_err());
        let refused = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        ports.reserve(std::iter::empty(), false);
        retake(|| std::net::TcpListener::bind(("127.0.0.1", port)));
    }

    #[test]
    fn a_long_range_is_tried_and_others_still_learn_who_has_it() {
        let other = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let taken = other.local_addr().unwrap().port();
        let key = |port| HostPort { protocol: Protocol::Udp, port, addr: Some([127, 0, 0, 1].into()) };
        // A range of arbitrary ports, of which other programs use two.
        let more = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let free = {
            let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.local_addr().unwrap().port()
        };
        let all = [taken, more.local_addr().unwrap().port(), free];
        let mut ports = Ports::default();
        let conflicts = ports.reserve(all.iter().map(|port| (key(*port), "sip", 1000)), false);
        assert_eq!(conflicts, all[..2].iter().map(|port| key(*port)).collect());
        assert_eq!(ports.conflicts().len(), 1, "one says it for all: {:?}", ports.conflicts());
        let wanted =
            PortConfig { target: 80, published: free, protocol: Protocol::Udp, ..PortConfig::default() };
        let container = WorkloadId::Container(ContainerId::random());
        let error =
            ports.bind(&container, "container x", [&wanted].into_iter(), Hold::Alone, false).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("port {free}/udp for container x is in use on this node by the routing mesh")
        );
        let elsewhere = PortConfig { host_ip: Some([127, 0, 0, 2].into()), ..wanted };
        ports.bind(&container, "container x", [&elsewhere].into_iter(), Hold::Alone, false).unwrap();
    }

    #[test]
    fn thousands_of_single_ports_take_few_descriptors() {
        let addr = Some([127, 0, 9, 1].into());
        let key = |port| HostPort { protocol: Protocol::Udp, port, addr };
        let mut ports = Ports::default();
        for last in [20_100, 21_999] {
            ports.reserve((20_000..=last).map(|port| (key(port), "sip", 1)), false);
        }
        assert_eq!(ports.mesh.values().flatten().count(), MOST_HELD);

        let config = |published| PortConfig {
            target: 80,
            published,
            protocol: Protocol::Udp,
            host_ip: addr,
            ..PortConfig::default()
        };
        let (wanted, task): (Vec<_>, _) =
            ((22_000..24_000).map(config).collect(), WorkloadId::Task(TaskId::random()));
        assert_eq!(ports.bind(&task, "task sip", wanted.iter(), Hold::Alone, true).unwrap(), wanted);
        assert_eq!(ports.workloads[&task].sockets.len(), MOST_HELD);
    }

    #[test]
    fn an_address_may_come_later_for_the_mesh_alone() {
        let addr: IpAddr = "192.0.2.1".parse().unwrap();
        let key = HostPort { protocol: Protocol::Tcp, port: 20_080, addr: Some(addr) };
        assert_eq!(Ports::default().reserve([(key, "web", 1)].into_iter(), false), BTreeSet::new());
        let wanted =
            PortConfig { target: 80, published: 20_080, host_ip: Some(addr), ..PortConfig::default() };
        let task = WorkloadId::Task(TaskId::random());
        let error =
            Ports::default().bind(&task, "task web", [&wanted].into_iter(), Hold::Alone, false).unwrap_err();
        assert_eq!(error.cause, ConflictCause::NoAddress(addr));
    }

    #[test]
    fn another_runtime_may_hold_its_containers_ports_too() {
        let mut ports = Ports::default();
        let (theirs, ours) =
            (WorkloadId::Container(ContainerId::random()), WorkloadId::Task(TaskId::random()));
        let port = |protocol| PortConfig { target: 80, protocol, ..PortConfig::default() };
        let wanted = [port(Protocol::Tcp), port(Protocol::Udp)];
        let bound = ports.bind(&theirs, "container pod", wanted.iter(), Hold::WithRuntime, false).unwrap();
        ports.taken.insert(theirs.clone(), ("container pod".into(), bound.clone()));
        // podman binds the ports itself.
        let tcp = std::net::TcpListener::bind(("0.0.0.0", bound[0].published)).unwrap();
        let udp = std::net::UdpSocket::bind(("0.0.0.0", bound[1].published)).unwrap();
        for port in &bound {
            let error = ports.bind(&ours, "task web", [port].into_iter(), Hold::Alone, false).unwrap_err();
            assert_eq!(error.cause, ConflictCause::InUse(Some("container pod".into())), "{error}");
        }
        // After a restart of the daemon, its runtime still has them.
        let mut again = Ports::default();
        assert!(again.bind(&theirs, "container pod", bound.iter(), Hold::WithRuntime, false).is_err());
        assert_eq!(
            again.bind(&theirs, "container pod", bound.iter(), Hold::WithRuntime, true),
            Ok(bound.clone())
        );
        drop((tcp, udp, again));
        ports.unbind(&theirs);
        retake(|| ports.bind(&ours, "task web", bound.iter(), Hold::Alone, false));
    }

    #[test]
    fn a_chosen_port_is_not_one_of_a_long_range() {
        let mut ports = Ports::default();
        for port in (1..=Port::MAX).step_by(2) {
            ports.mesh.insert(HostPort { protocol: Protocol::Udp, port, addr: None }, None);
        }
        let wanted = [PortConfig { target: 53, protocol: Protocol::Udp, ..PortConfig::default() }];
        for _ in 0..8 {
            let task = WorkloadId::Task(TaskId::random());
            let bound = ports.bind(&task, "task dns.1.x", wanted.iter(), Hold::Alone, false).unwrap();
            assert_eq!(bound[0].published % 2, 0);
        }
    }

    #[test]
    fn tasks_get_ports_chosen_and_give_them_back() {
        let mut ports = Ports::default();
        let task = WorkloadId::Task(TaskId::random());
        let other = WorkloadId::Container(ContainerId::random());
        let wanted = [PortConfig { target: 53, protocol: Protocol::Udp, ..PortConfig::default() }];
        let bound = ports.bind(&task, "task dns.1.x", wanted.iter(), Hold::Alone, false).unwrap();
        assert_ne!(bound[0].published, 0);
        let again = ports.bind(&other, "task dns.2.y", bound.iter(), Hold::Alone, false);
        assert!(matches!(again, Err(PortConflict { protocol: Protocol::Udp, .. })));
        ports.unbind(&task);
        retake(|| ports.bind(&other, "task dns.2.y", bound.iter(), Hold::Alone, false));
    }
}
