//! An Ethernet segment, and network namespaces that are connected to it.

use std::{
    fs::File,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::atomic::{AtomicU32, Ordering},
};

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns};

use crate::site::{Equipment, Site};

static NEXT: AtomicU32 = AtomicU32::new(0);

/// Runs a command, which must succeed. The error contains what it printed.
pub fn run(command: &mut Command) -> Result<Output> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!(
            "{command:?}: {}: {}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(output)
}

/// Runs `ip` with these arguments, separated by spaces.
pub fn ip(words: &str) -> Result<Output> {
    run(Command::new("ip").args(words.split_whitespace()))
}

/// Contains this process's id, so that test runs do not conflict.
fn name(role: &str) -> String {
    format!("rnt{}-{}-{role}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A named network namespace, which is deleted when the value is dropped.
#[derive(Debug)]
pub struct Namespace {
    name: String,
}

impl Namespace {
    /// Creates a namespace.
    pub fn new(role: &str) -> Result<Self> {
        let ns = Self { name: name(role) };
        ip(&format!("netns add {}", ns.name))?;
        ip(&format!("-n {} link set lo up", ns.name))?;
        Ok(ns)
    }

    /// Names the namespace of a process.
    pub fn of(pid: i32, role: &str) -> Result<Self> {
        let ns = Self { name: name(role) };
        ip(&format!("netns attach {} {pid}", ns.name))?;
        Ok(ns)
    }

    /// The name as `ip netns` shows it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The part of its name that no other namespace has.
    pub(crate) fn serial(&self) -> String {
        self.name.trim_start_matches("rnt").split('-').take(2).collect::<Vec<_>>().join("-")
    }

    /// Runs a script inside the namespace, which must succeed.
    pub fn shell(&self, script: &str) -> Result<()> {
        run(self.command("sh").args(["-ec", script])).map(drop)
    }

    /// Gives an interface addresses in a /24 and a /64, and brings it up.
    pub(crate) fn address(&self, interface: &str, v4: Option<Ipv4Addr>, v6: Ipv6Addr) -> Result<()> {
        let name = &self.name;
        v4.map(|v4| ip(&format!("-n {name} addr add {v4}/24 dev {interface}"))).transpose()?;
        ip(&format!("-n {name} addr add {v6}/64 dev {interface} nodad"))?;
        ip(&format!("-n {name} link set {interface} up")).map(drop)
    }

    /// Adds default routes.
    pub(crate) fn route_by_default(&self, v4: Option<Ipv4Addr>, v6: Ipv6Addr) -> Result<()> {
        v4.map(|v4| ip(&format!("-n {} route add default via {v4}", self.name))).transpose()?;
        ip(&format!("-n {} -6 route add default via {v6}", self.name)).map(drop)
    }

    /// The path of the namespace's file.
    pub fn path(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.name)
    }

    /// A command that runs inside the namespace.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        command(&self.path(), program)
    }

    /// Runs `f` in a new thread inside the namespace.
    pub fn enter<T: Send>(&self, f: impl FnOnce() -> T + Send) -> Result<T> {
        enter(&self.path(), f)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Err(error) = ip(&format!("netns del {}", self.name)) {
            eprintln!("cannot delete a test namespace: {error:#}");
        }
    }
}

/// A command that runs inside the namespace at `path`. It uses `nsenter`, because `ip netns exec` hides the cgroup mounts.
pub fn command(path: &Path, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", path.display())).arg("--").arg(program);
    // Cargo names ten directories there, and searching them takes as long as running `ip` or `nft`.
    command.env_remove("LD_LIBRARY_PATH");
    command
}

/// Runs `f` in a new thread inside the namespace at `path`.
pub fn enter<T: Send>(path: &Path, f: impl FnOnce() -> T + Send) -> Result<T> {
    let file = File::open(path).with_context(|| format!("namespace {}", path.display()))?;
    std::thread::scope(|scope| {
        scope
            .spawn(|| {
                setns(&file, CloneFlags::CLONE_NEWNET)?;
                Ok(f())
            })
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// A bridge in its own namespace. Hosts are connected to it by veth pairs, in the way of its [`Site`].
#[derive(Debug)]
pub struct Lan {
    pub(crate) equipment: Equipment,
    ns: Namespace,
    site: Site,
    next: AtomicU32,
}

/// The connection of a namespace to a [`Lan`].
#[derive(Debug, Clone)]
pub struct Port {
    /// The bridge port's name in the LAN's namespace.
    pub device: String,
    /// The same for its second interface.
    pub second_device: Option<String>,
    /// The IPv4 address at which clients reach the namespace: in 10.77.0.0/24 on most sites.
    pub v4: Ipv4Addr,
    /// The same for IPv6, in fd77::/64.
    pub v6: Ipv6Addr,
    /// The address at which other hosts reach it.
    pub advertised: IpAddr,
    /// Where it is.
    pub site: Site,
}

impl Port {
    /// The address of this family.
    pub fn addr(&self, v4: bool) -> IpAddr {
        if v4 { self.v4.into() } else { self.v6.into() }
    }

    /// The IPv4 address, if the site has that family.
    pub fn first_addr(&self) -> IpAddr {
        self.addr(self.site.has(true))
    }

    fn devices(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.device).chain(&self.second_device).map(String::as_str)
    }
}

impl Lan {
    /// Creates a segment of the chosen site.
    pub fn new() -> Result<Self> {
        Self::at(Site::chosen()?)
    }

    /// Creates a segment of this site.
    pub fn at(site: Site) -> Result<Self> {
        let ns = Namespace::new("lan")?;
        ns.shell("ip link add lan type bridge; ip link set lan up")?;
        let bare = Self { equipment: Equipment::default(), ns, site, next: AtomicU32::new(1) };
        Ok(Self { equipment: Equipment::new(&bare)?, ..bare })
    }

    /// The name of the segment's own namespace.
    pub fn name(&self) -> &str {
        self.ns.name()
    }

    /// The segment's own namespace.
    pub fn ns(&self) -> &Namespace {
        &self.ns
    }

    /// Its site.
    pub fn site(&self) -> Site {
        self.site
    }

    /// The next hops of default routes. Real hosts have such routes; on most sites these lead nowhere.
    pub fn gateways(&self) -> (Ipv4Addr, Ipv6Addr) {
        self.site.addrs(254)
    }

    /// The next free device name and addresses.
    pub(crate) fn place(&self) -> Result<Port> {
        let n = self.next.fetch_add(1, Ordering::Relaxed);
        let (v4, v6) = self.site.addrs(u8::try_from(n).context("a test segment has at most 250 hosts")?);
        let advertised = if self.site.has(true) { v4.into() } else { v6.into() };
        Ok(Port { device: format!("p{n}"), second_device: None, v4, v6, advertised, site: self.site })
    }

    /// Creates a tap device on the segment, for a virtual machine with these addresses.
    pub fn tap(&self) -> Result<Port> {
        let port = self.place()?;
        let lan = self.ns.name();
        ip(&format!("-n {lan} tuntap add dev {} mode tap", port.device))?;
        ip(&format!("-n {lan} link set {} master lan up", port.device))?;
        Ok(port)
    }

    /// Connects a new interface of a namespace to a new port of a bridge.
    pub(crate) fn cable(&self, device: &str, bridge: &str, ns: &Namespace, interface: &str) -> Result<()> {
        let lan = self.ns.name();
        ip(&format!("-n {lan} link add {device} type veth peer name {interface} netns {}", ns.name()))?;
        ip(&format!("-n {lan} link set {device} master {bridge} up")).map(drop)
    }

    /// Connects a namespace straight to the segment. Its interface is `eth0` and has the next free addresses.
    pub fn plug(&self, ns: &Namespace) -> Result<Port> {
        let (port, (via4, via6), has_v4) = (self.place()?, self.gateways(), self.site.has(true));
        self.cable(&port.device, "lan", ns, "eth0")?;
        ns.address("eth0", has_v4.then_some(port.v4), port.v6)?;
        ns.route_by_default(has_v4.then_some(via4), via6)?;
        Ok(port)
    }

    /// Disconnects a host in both directions.
    pub fn cut(&self, port: &Port) -> Result<()> {
        port.devices()
            .try_for_each(|device| ip(&format!("-n {} link set {device} down", self.name())).map(drop))
    }

    /// Adds delay, jitter or loss to what a host receives. `netem` contains the parameters for `tc`.
    pub fn impair(&self, port: &Port, netem: &str) -> Result<()> {
        let line = format!("qdisc replace dev {} root netem {netem}", port.device);
        run(self.ns.command("tc").args(line.split(' '))).map(drop)
    }

    /// Drops IP packets from the first host to the second, but not in the other direction. ARP and neighbour discovery
    /// still work, as with a faulty firewall or router.
    pub fn deafen(&self, from: &Port, to: &Port) -> Result<()> {
        let nft = |words: &str| run(self.ns.command("nft").args(words.split(' ')));
        nft("add table bridge oneway")?;
        nft("add chain bridge oneway forward { type filter hook forward priority 10 ; }")?;
        let [from, to] = [from, to].map(|port| port.devices().collect::<Vec<_>>().join(","));
        let way = format!("add rule bridge oneway forward iifname {{ {from} }} oifname {{ {to} }}");
        nft(&format!("{way} ether type ip drop"))?;
        nft(&format!("{way} ether type ip6 meta l4proto != ipv6-icmp drop")).map(drop)
    }

    /// Undoes [`Self::deafen`].
    pub fn hear(&self) -> Result<()> {
        run(self.ns.command("nft").args(["delete", "table", "bridge", "oneway"])).map(drop)
    }

    /// Drops what a host sends and receives on these ports of TCP and UDP.
    pub fn close_ports(&self, host: &Port, ports: &[u16]) -> Result<()> {
        let ports = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
        let devices = host.devices().collect::<Vec<_>>().join(",");
        self.ns.shell(&format!(
            "nft 'table bridge closed {{
               chain of_host {{ th sport {{ {ports} }} drop; th dport {{ {ports} }} drop; }}
               chain forward {{
                 type filter hook forward priority 10
                 meta l4proto {{ tcp, udp }} iifname {{ {devices} }} jump of_host
                 meta l4proto {{ tcp, udp }} oifname {{ {devices} }} jump of_host
               }}
             }}'"
        ))
    }

    /// Undoes [`Self::close_ports`].
    pub fn open_ports(&self) -> Result<()> {
        self.ns.shell("nft delete table bridge closed")
    }

    /// Connects a host again after [`Self::cut`].
    pub fn heal(&self, port: &Port) -> Result<()> {
        port.devices()
            .try_for_each(|device| ip(&format!("-n {} link set {device} up", self.name())).map(drop))
    }
}

/// Those of the managers, gossip, VXLAN and WireGuard.
pub const SWARM_PORTS: [u16; 4] = [2377, 7946, 4789, 51820];

/// An address as it is written in a URL.
pub fn url_host(addr: IpAddr) -> String {
    match addr {
        IpAddr::V4(a) => a.to_string(),
        IpAddr::V6(a) => format!("[{a}]"),
    }
}
