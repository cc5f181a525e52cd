//! The eBPF programs in the kernel. They are tested in a namespace with only a loopback interface, with sockets of this
//! process, which has its own cgroup.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{
    io,
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::Arc,
    thread,
    time::Duration,
};

use ebpf::sockets::{BpfPaths, Cookie, Entries, NetworkKey, Resolver, Sandbox, Sockets, Target, Vip, writes};
use kernel::{Kernel, LinuxKernel, Step, netns::Scratch};
use skip::group::Group;

/// Time limit for answers, because the server's thread may have to wait for the CPU.
const WAIT: Duration = Duration::from_secs(20);
const NET: NetworkKey = NetworkKey(7);

struct Lab {
    container: Scratch,
    paths: BpfPaths,
    _dir: tempfile::TempDir,
    _group: Arc<Group>,
}

impl Lab {
    fn new() -> Option<Self> {
        let needs = [skip::Need::Root, skip::Need::Namespaces, skip::Need::Ipv6, skip::Need::SocketPrograms];
        if skip::unless(&needs) {
            return None;
        }
        let (dir, group) = (tempfile::tempdir().unwrap(), Group::enter().unwrap());
        let paths = BpfPaths { group: group.path().to_owned(), pins: dir.path().join("bpf") };
        let container = Scratch::new().unwrap();
        let up = Step::SetUp { ns: container.ns(), link: "lo".into(), up: true };
        LinuxKernel::new().execute(&up).unwrap();
        Some(Self { container, paths, _dir: dir, _group: group })
    }

    fn cookie(&self) -> Cookie {
        self.container.run(Cookie::here).unwrap().unwrap()
    }

    /// Starts a server that answers each datagram with its own address.
    fn echo(&self, addr: &'static str) -> SocketAddr {
        let socket = self.container.run(|| UdpSocket::bind(addr).unwrap()).unwrap();
        let own = socket.local_addr().unwrap();
        thread::spawn(move || {
            let mut buffer = [0; 100];
            while let Ok((_, peer)) = socket.recv_from(&mut buffer) {
                _ = socket.send_to(own.ip().to_string().as_bytes(), peer);
            }
        });
        own
    }

    fn connect(&self, to: &str) -> io::Result<TcpStream> {
        let to: SocketAddr = to.parse().unwrap();
        self.container.run(|| TcpStream::connect_timeout(&to, WAIT)).unwrap()
    }

    /// Sends a datagram on a new socket. Returns the answer, and its sender's address as the program sees it.
    fn ask(&self, to: &str) -> io::Result<(String, SocketAddr)> {
        let socket = self.container.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap()?;
        socket.set_read_timeout(Some(WAIT))?;
        ask(&socket, to)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.paths.clear().unwrap();
    }
}

fn ask(socket: &UdpSocket, to: &str) -> io::Result<(String, SocketAddr)> {
    socket.send_to(b"who", to)?;
    let mut buffer = [0; 100];
    let (length, from) = socket.recv_from(&mut buffer)?;
    Ok((String::from_utf8_lossy(&buffer[..length]).into_owned(), from))
}

fn entries(cookie: Cookie, resolver: Option<Resolver>, services: &[(&str, &[&str])]) -> Entries {
    let addr = |text: &&str| text.parse::<IpAddr>().unwrap();
    let services = services
        .iter()
        .map(|(vip, to)| (Vip { network: NET, addr: addr(vip) }, to.iter().map(addr).collect()));
    let sandbox = Sandbox { networks: vec![NetworkKey(1), NET], resolver };
    Entries { sandboxes: [(cookie, sandbox)].into(), services: services.collect(), ..Entries::default() }
}

fn put(sockets: &Sockets, new: &Entries) {
    for write in writes(&sockets.read().unwrap(), new) {
        sockets.write(&write).unwrap();
    }
    assert_eq!(sockets.read().unwrap(), *new);
}

#[test]
fn programs_see_the_virtual_address_and_reach_a_backend() {
    let Some(lab) = Lab::new() else { return };
    let sockets = Sockets::open(lab.paths.clone()).unwrap();
    let listen = |addr: &'static str| lab.container.run(move || TcpListener::bind(addr).unwrap()).unwrap();
    let (_v4, _v6) = (listen("127.0.0.1:80"), listen("[::1]:80"));
    let resolver = lab.echo("127.0.0.11:0").port();
    for (addr, port) in [("127.0.0.1:90", 90), ("127.0.0.2:90", 90)] {
        assert_eq!(lab.echo(addr).port(), port);
    }
    let cookie = lab.cookie();
    let resolver = Some(Resolver { udp: resolver, tcp: 1 });
    let both = entries(
        cookie,
        resolver,
        &[
            ("10.9.0.2", &["127.0.0.1"]),
            ("fd09::2", &["::1"]),
            ("10.9.0.3", &[]),
            ("10.9.0.4", &["127.0.0.1", "127.0.0.2"]),
        ],
    );
    assert!(lab.connect("10.9.0.2:80").is_err(), "before anybody has said where it leads");
    put(&sockets, &both);
    for to in ["10.9.0.2:80", "[fd09::2]:80"] {
        assert_eq!(lab.connect(to).unwrap().peer_addr().unwrap().to_string(), to);
    }
    assert_eq!(
        lab.connect("10.9.0.3:80").unwrap_err().kind(),
        io::ErrorKind::ConnectionRefused,
        "no backend"
    );
    assert_eq!(lab.ask("10.9.0.3:90").unwrap_err().kind(), io::ErrorKind::ConnectionRefused, "no backend");
    let (who, from) = lab.ask("127.0.0.11:53").unwrap();
    assert_eq!((who.as_str(), from.to_string().as_str()), ("127.0.0.11", "127.0.0.11:53"));

    // A UDP socket keeps its backend as long as that exists, whatever happens to others.
    let socket = lab.container.run(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    let (first, from) = ask(&socket, "10.9.0.4:90").unwrap();
    assert_eq!(from.to_string(), "10.9.0.4:90");
    assert!((0..20).all(|_| ask(&socket, "10.9.0.4:90").unwrap().0 == first));
    put(&sockets, &entries(cookie, resolver, &[("10.9.0.4", &[&first])]));
    assert_eq!(ask(&socket, "10.9.0.4:90").unwrap().0, first);
    let other = if first == "127.0.0.1" { "127.0.0.2" } else { "127.0.0.1" };
    put(&sockets, &entries(cookie, resolver, &[("10.9.0.4", &[other])]));
    assert_eq!(ask(&socket, "10.9.0.4:90").unwrap().0, other, "the first has gone");

    // Connected UDP sockets are recorded, because no program sees what they send.
    let connected = lab.container.run(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    connected.connect("10.9.0.4:90").unwrap();
    let known = sockets.connected().unwrap();
    assert!(known.iter().any(|c| c.sandbox == cookie && c.backend.to_string() == other), "{known:?}");
    drop(connected);
    assert!(sockets.connected().unwrap().is_empty(), "it is closed");

    // With its mark, UDP of one family is left alone. Here its packets have no route.
    let mut marked = both;
    marked.services.insert(Vip::datagram_mark(NET, IpAddr::from([0; 4])), Vec::new());
    put(&sockets, &marked);
    assert_eq!(lab.ask("10.9.0.4:90").unwrap_err().kind(), io::ErrorKind::NetworkUnreachable);
    lab.container.run(|| UdpSocket::bind("[::]:0")?.connect("[fd09::2]:90")).unwrap().unwrap();
    lab.connect("10.9.0.2:80").unwrap();
}

#[test]
fn a_port_of_the_machine_leads_to_a_neighbour() {
    let Some(lab) = Lab::new() else { return };
    let sockets = Sockets::open(lab.paths.clone()).unwrap();
    let listen = |addr: &'static str| lab.container.run(move || TcpListener::bind(addr).unwrap()).unwrap();
    let _servers = ["127.0.0.1:80", "127.0.0.2:80", "[::1]:80"].map(listen);
    let at = |text: &str| text.parse::<SocketAddr>().unwrap();
    let ports = [
        ("10.9.1.1:0", NetworkKey(0), "0.0.0.0:0"),
        ("[fd09:1::1]:0", NetworkKey(0), "[::]:0"),
        ("0.0.0.0:8080", NET, "127.0.0.1:80"),
        ("[::]:8080", NET, "[::1]:80"),
        ("10.9.1.1:8081", NET, "127.0.0.2:80"),
        ("0.0.0.0:8082", NetworkKey(9), "127.0.0.1:80"),
    ];
    let ports = ports.map(|(published, network, to)| (at(published), Target { network, to: at(to) }));
    put(&sockets, &Entries { ports: ports.into(), ..entries(lab.cookie(), None, &[]) });
    for to in ["10.9.1.1:8080", "10.9.1.1:8081", "[fd09:1::1]:8080"] {
        assert_eq!(lab.connect(to).unwrap().peer_addr().unwrap().to_string(), to);
    }
    for (to, why) in [
        ("10.9.1.1:8082", "it is on another network"),
        ("10.9.1.1:8083", "nobody has published it"),
        ("10.9.1.2:8080", "somebody else's address"),
    ] {
        assert!(lab.connect(to).is_err(), "{to}: {why}");
    }
}

#[test]
fn a_new_daemon_finds_what_is_there_and_another_one_disturbs_nobody() {
    let Some(lab) = Lab::new() else { return };
    let first = Sockets::open(lab.paths.clone()).unwrap();
    let _server = lab.container.run(|| TcpListener::bind("127.0.0.1:80").unwrap()).unwrap();
    let known = entries(lab.cookie(), None, &[("10.9.0.2", &["127.0.0.1"])]);
    put(&first, &known);
    let open = lab.connect("10.9.0.2:80").unwrap();

    let other = BpfPaths { pins: lab.paths.pins.with_file_name("other"), ..lab.paths.clone() };
    let beside = Sockets::open(other.clone()).unwrap();
    assert_eq!(beside.read().unwrap(), Entries::default());
    drop(first);
    lab.connect("10.9.0.2:80").unwrap();
    let second = Sockets::open(lab.paths.clone()).unwrap();
    assert_eq!(second.read().unwrap(), known);
    assert!(!second.keep().unwrap(), "they are on the group");
    assert_eq!(open.peer_addr().unwrap().to_string(), "10.9.0.2:80");
    lab.connect("10.9.0.2:80").unwrap();

    other.clear().unwrap();
    lab.connect("10.9.0.2:80").unwrap();
    // If somebody removes the programs, they are restored, with empty maps.
    lab.paths.clear().unwrap();
    assert!(!lab.paths.is_used() && lab.connect("10.9.0.2:80").is_err());
    assert!(second.keep().unwrap());
    assert_eq!(second.read().unwrap(), Entries::default());
    put(&second, &known);
    lab.connect("10.9.0.2:80").unwrap();
}
