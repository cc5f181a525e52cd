//! Checks which features the kernel has, by trying them in a temporary namespace. Its version says little: distributions
//! backport features, and leave others out.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::Path,
    sync::OnceLock,
};

use nix::errno::Errno;
use proto::model::Protocol;

use super::{
    Kernel, KernelError, LinuxKernel,
    error::Cause,
    esp::{ESP_KEY_LEN, EspId, EspKey, EspState},
    listeners::Listeners,
    netns::Scratch,
    step::{ConntrackFilter, IpFamily, Ns, Parent, Step, SubInterface, VethEnd, Vxlan},
};

/// A feature that the kernel or the machine does not have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{feature} is missing: {consequence} ({error})")]
pub struct Missing {
    /// Its name.
    pub feature: &'static str,
    /// What does not work without it.
    pub consequence: &'static str,
    /// The error that showed it.
    pub error: String,
}

/// nftables features that are tried, and what needs each of them.
const TABLES: &[(&str, &str, &str)] = &[
    (
        "nftables NAT",
        "neither published ports nor service addresses work",
        "table inet t { chain c { type nat hook output priority -100; dnat ip to 10.0.0.1; dnat ip6 to fd00::1; } }",
    ),
    (
        "nftables maps with concatenations",
        "neither published ports nor service addresses work (install nftables 1.0.2 or newer)",
        "table inet t { map m { typeof meta l4proto . th dport : ip daddr . th dport; } \
         chain c { type nat hook prerouting priority -100; dnat ip to meta l4proto . th dport map @m; } }",
    ),
    (
        "nftables maps with intervals",
        "published ports do not work",
        "table inet t { map m { typeof ip daddr . ct protocol . th dport : ip daddr; flags interval; } \
         chain c { type nat hook prerouting priority -100; dnat ip to ip daddr . ct protocol . th dport map @m; } }",
    ),
    (
        "nftables fib expression",
        "published ports do not work: this machine's addresses cannot be recognised",
        "table inet t { chain c { type filter hook prerouting priority 0; fib daddr type local accept; } }",
    ),
    (
        "nftables numgen expression",
        "connections cannot be spread over a service's tasks",
        "table inet t { chain c { type filter hook output priority 0; numgen random mod 2 0 accept; } }",
    ),
    (
        "nftables jhash expression",
        "services cannot have session affinity",
        "table inet t { chain c { type filter hook output priority 0; jhash ip saddr mod 2 0 accept; } }",
    ),
    (
        "nftables connection marks",
        "replies of the routing mesh get lost",
        "table inet t { chain c { type filter hook prerouting priority -150; ct state new ct mark set @ll,64,32; } }",
    ),
    (
        "nftables segment size mangling",
        "large packets through the routing mesh may vanish",
        "table inet t { chain c { type filter hook forward priority -150; tcp flags syn tcp option maxseg size set rt mtu; } }",
    ),
    (
        "nftables reject",
        "connections to services without tasks time out instead of being refused",
        "table inet t { chain c { type filter hook output priority 0; meta l4proto tcp reject with tcp reset; reject; } }",
    ),
    (
        "nftables socket expression",
        "published ports do not work",
        "table inet t { chain c { type filter hook input priority 0; socket transparent <= 1 accept; } }",
    ),
];

/// What the routing mesh needs to address its replies. Managers know both by how their names begin.
const fn mesh_replies(headers: HeaderWrites, hook: EgressHook) -> (&'static str, &'static str, &'static str) {
    match (headers, hook) {
        (HeaderWrites::Allowed, EgressHook::Absent) => (
            "netdev egress hook or fwd",
            "the routing mesh cannot return replies (modprobe nft_fwd_netdev, or install Linux 5.16 or newer)",
            "table netdev t { chain c { type filter hook ingress device lo priority 0; fwd to meta iif; } }",
        ),
        (HeaderWrites::Allowed, EgressHook::Present) => (
            "netdev egress hook",
            "the routing mesh cannot return replies (CONFIG_NETFILTER_EGRESS)",
            "table netdev t { chain c { type filter hook egress device lo priority 0; ether daddr set 02:42:00:00:00:01; } }",
        ),
        (HeaderWrites::Refused, _) => (
            "netdev egress hook with fwd",
            "the routing mesh cannot return replies, since rules may not write headers in a user namespace \
             (modprobe nft_fwd_netdev outside of it, on Linux 5.16 or newer)",
            "table netdev t { chain c { type filter hook egress device lo priority 0; fwd ip to 10.0.0.1 device meta oif; } }",
        ),
    }
}

/// Whether nftables rules may write to a packet's headers, as `udp dport set 53` does. NAT does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderWrites {
    /// As on any ordinary host.
    Allowed,
    /// Newer kernels refuse that in a user namespace.
    Refused,
}

/// Whether tables of the family `netdev` can see the frames that a device sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EgressHook {
    /// Since Linux 5.16.
    Present,
    /// As in Ubuntu 22.04's Linux 5.15.
    Absent,
}

/// Tries a rule that writes a header.
pub fn header_writes() -> HeaderWrites {
    static ANSWER: OnceLock<HeaderWrites> = OnceLock::new();
    ask_once(&ANSWER, try_header_write).unwrap_or(HeaderWrites::Allowed)
}

/// Tries a chain on that hook.
pub fn egress_hook() -> EgressHook {
    static ANSWER: OnceLock<EgressHook> = OnceLock::new();
    ask_once(&ANSWER, try_egress_hook).unwrap_or(EgressHook::Present)
}

/// Asks until the kernel has answered: the answer depends on it and on the process's user namespace, which both stay.
fn ask_once<T: Copy + Send>(known: &OnceLock<T>, ask: fn() -> Option<T>) -> Option<T> {
    let answer = known.get().copied().or_else(|| Scratch::new().ok()?.run(ask).ok()?)?;
    Some(*known.get_or_init(|| answer))
}

fn try_egress_hook() -> Option<EgressHook> {
    let kernel = LinuxKernel::new();
    let add = |hook: &str| {
        let table =
            format!("table netdev t {{ chain c {{ type filter hook {hook} device lo priority 0; }} }}");
        kernel.execute(&Step::RunNft { ns: Ns::Host, script: script(&table) }).map_err(|error| error.cause)
    };
    match add("egress") {
        Ok(()) => Some(EgressHook::Present),
        Err(Cause::Nft(said)) if said.contains("not supported") => {
            add("ingress").ok().map(|()| EgressHook::Absent)
        }
        Err(_) => None,
    }
}

fn try_header_write() -> Option<HeaderWrites> {
    let kernel = LinuxKernel::new();
    let add = |rule: &str| {
        let table = format!("table inet t {{ chain c {{ type filter hook output priority 0; {rule}; }} }}");
        kernel.execute(&Step::RunNft { ns: Ns::Host, script: script(&table) }).map_err(|error| error.cause)
    };
    match add("udp dport set 53") {
        Ok(()) => Some(HeaderWrites::Allowed),
        // A kernel that takes no rule at all has not answered.
        Err(Cause::Nft(said)) if said.contains("not permitted") => {
            add("udp dport 53 accept").ok().map(|()| HeaderWrites::Refused)
        }
        Err(_) => None,
    }
}

/// A table that is written on one line, as `nft` reads it.
fn script(table: &str) -> String {
    format!("{}\n", table.replace("{ ", "{\n").replace("; ", ";\n").replace("} ", "}\n"))
}

/// Tries all features; empty if none is missing. Takes about 50 ms.
pub fn probe() -> Vec<Missing> {
    let mut missing = Vec::new();
    let mut check = |feature, consequence, result: Result<(), String>| {
        if let Err(error) = result {
            missing.push(Missing { feature, consequence, error });
        }
    };
    check("cgroup file system", "no container can start", cgroups());
    check("mount_setattr", "no container can start (install Linux 5.14 or newer)", mount_attributes());
    let namespaces = ("network namespaces", "no container can have a network");
    let (host, inner) = match (Scratch::new(), Scratch::new()) {
        (Ok(host), Ok(inner)) => (host, inner),
        (Err(e), _) | (_, Err(e)) => {
            check(namespaces.0, namespaces.1, Err(e.to_string()));
            return missing;
        }
    };
    let found = host.run(|| in_scratch(&inner.ns()));
    match found {
        Err(e) => check(namespaces.0, namespaces.1, Err(e.to_string())),
        Ok(found) => {
            for (feature, consequence, result) in found {
                check(feature, consequence, result.map_err(|e| e.cause.to_string()));
            }
        }
    }
    missing
}

/// In a container it is left to the init system, and there may be none.
fn cgroups() -> Result<(), String> {
    let is_mounted = ["cgroup.procs", "freezer/cgroup.procs", "memory/cgroup.procs", "devices/cgroup.procs"]
        .iter()
        .any(|file| Path::new("/sys/fs/cgroup").join(file).exists());
    is_mounted.then_some(()).ok_or_else(|| "mount -t cgroup2 cgroup2 /sys/fs/cgroup".to_owned())
}

/// The runtime sets the options of all mounts by this system call. A kernel that has it refuses these arguments in other words.
fn mount_attributes() -> Result<(), String> {
    let nothing = std::ptr::null::<u8>();
    // SAFETY: With a size of zero, the kernel reads through neither pointer.
    let result = unsafe { libc::syscall(libc::SYS_mount_setattr, -1, nothing, 0, nothing, 0_usize) };
    match Errno::result(result) {
        Err(error @ Errno::ENOSYS) => Err(error.to_string()),
        _ => Ok(()),
    }
}

/// Checks that this kernel can make such sub-interfaces. This loads the kernel module if there is one. Takes some
/// milliseconds.
///
/// # Errors
/// It cannot, and why.
pub fn sub_interface(kind: SubInterface) -> Result<(), KernelError> {
    let command = || format!("ip link add type {kind}");
    let no_scratch = |error| Cause::System { what: "make a namespace", error }.of(command());
    let scratch = Scratch::new().map_err(no_scratch)?;
    scratch
        .run(|| {
            let (kernel, mtu) = (LinuxKernel::new(), 1500);
            let end = |name: &str| VethEnd { ns: Ns::Host, name: name.into(), mac: None, alias: None };
            kernel.execute(&Step::CreateVeth { a: end("a"), b: end("b"), mtu })?;
            let parent = Parent { ns: Ns::Host, link: "a".into() };
            let (name, alias) = ("sub".into(), None);
            kernel.execute(&Step::CreateSubInterface {
                ns: Ns::Host,
                name,
                parent,
                kind,
                mac: None,
                mtu: None,
                alias,
            })
        })
        .map_err(no_scratch)?
}

/// Checks that this kernel can encrypt packets to addresses of this family, and can tell which packets arrived encrypted.
/// This loads the kernel modules if they are there. Takes some milliseconds.
///
/// # Errors
/// It cannot; names the missing module.
pub fn esp(family: IpFamily) -> Result<(), KernelError> {
    let no_scratch =
        |error| Cause::System { what: "make a namespace", error }.of("ip xfrm state add proto esp");
    let scratch = Scratch::new().map_err(no_scratch)?;
    scratch.run(|| try_esp(family)).map_err(no_scratch)?
}

fn try_esp(family: IpFamily) -> Result<(), KernelError> {
    let kernel = LinuxKernel::new();
    let here = match family {
        IpFamily::V4 => Ipv4Addr::LOCALHOST.into(),
        IpFamily::V6 => Ipv6Addr::LOCALHOST.into(),
    };
    let id = EspId { src: here, dst: here, spi: 256 };
    let state = EspState { id, key: EspKey([0; ESP_KEY_LEN]), reqid: 1 };
    kernel.execute(&Step::AddEspState { ns: Ns::Host, state })?;
    let script =
        "table inet t {\n chain c {\n  type filter hook input priority 0\n  ipsec in reqid 1 accept\n }\n}\n";
    kernel.execute(&Step::RunNft { ns: Ns::Host, script: script.into() }).map_err(|error| match error.cause {
        // The message of `nft` for a rule that the kernel does not support.
        Cause::Nft(said) if said.contains("Could not process rule") => {
            Cause::NoEsp("nft_xfrm").of(error.command)
        }
        cause => cause.of(error.command),
    })
}

/// Checks that this kernel has WireGuard. This loads the kernel module if there is one. Takes some milliseconds.
///
/// # Errors
/// It has not; names the missing module.
pub fn wireguard() -> Result<(), KernelError> {
    let in_kernel = || {
        let scratch = Scratch::new().map_err(Cause::system("make a namespace"))?;
        let ns = super::linux::Namespace::open(&scratch.ns())?;
        super::wireguard::netlink::create(&ns, &ns, "wg", 1420)
    };
    let found = match in_kernel() {
        Err(Cause::NoModule { .. }) => super::wireguard::userspace::check(),
        found => found,
    };
    found.map_err(|cause| cause.of("ip link add wg type wireguard"))
}

type Tried = (&'static str, &'static str, Result<(), KernelError>);

/// Starting `nft` costs more than all else in a probe, so the tables are only tried one by one if they fail together.
fn refused_tables(kernel: &LinuxKernel, tables: &[(&'static str, &'static str, &str)]) -> Vec<Tried> {
    let run = |script| kernel.execute(&Step::RunNft { ns: Ns::Host, script });
    let numbered =
        tables.iter().enumerate().map(|(n, (.., table))| table.replacen(" t {", &format!(" t{n} {{"), 1));
    let scripts: Vec<_> = numbered.map(|table| script(&table)).collect();
    if run(scripts.concat()).is_ok() {
        return Vec::new();
    }
    let tried = tables
        .iter()
        .zip(scripts)
        .map(|(&(feature, consequence, _), script)| (feature, consequence, run(script)));
    tried.filter(|(.., result)| result.is_err()).collect()
}

/// All that is tried in the temporary namespaces.
fn in_scratch(inner: &Ns) -> Vec<Tried> {
    let kernel = LinuxKernel::new();
    let mut tried: Vec<Tried> = Vec::new();
    let end = |ns: &Ns, name: &str| VethEnd { ns: ns.clone(), name: name.into(), mac: None, alias: None };
    let vxlan = Vxlan {
        vni: proto::model::Vni::FIRST,
        port: 4789,
        local: [127, 0, 0, 1].into(),
        proxy: true,
        checksums: true,
    };
    let bridge = Step::CreateBridge { ns: Ns::Host, name: "br".into(), mac: None, mtu: 1500, alias: None };
    let vxlan = Step::CreateVxlan {
        ns: inner.clone(),
        name: "vx".into(),
        socket: Ns::Host,
        vxlan,
        mac: None,
        mtu: 1400,
        alias: None,
    };
    let veth = Step::CreateVeth { a: end(&Ns::Host, "va"), b: end(inner, "vb"), mtu: 1500 };
    tried.push(("bridge devices", "no network works", kernel.execute(&bridge)));
    tried.push(("veth devices", "no container can have a network", kernel.execute(&veth)));
    tried.push((
        "VXLAN devices",
        "overlay networks and the routing mesh do not work",
        kernel.execute(&vxlan),
    ));
    let tables: Vec<_> =
        TABLES.iter().copied().chain([mesh_replies(header_writes(), egress_hook())]).collect();
    tried.extend(refused_tables(&kernel, &tables));
    let flush = Step::FlushConntrack { ns: Ns::Host, filters: vec![ConntrackFilter::family(IpFamily::V4)] };
    tried.push((
        "connection tracking by netlink",
        "UDP clients keep sending to tasks that have ended",
        kernel.execute(&flush),
    ));
    let sockets = Listeners::open(&Ns::Host, None)
        .and_then(|mut sockets| sockets.ports(Protocol::Tcp).and_then(|_| sockets.ports(Protocol::Udp)));
    tried.push((
        "socket diagnostics by netlink",
        "tasks count as ready before they listen on their ports",
        sockets.map(drop),
    ));
    let ipv6 = Path::new("/proc/sys/net/ipv6/conf/all/disable_ipv6");
    let ipv6 = std::fs::metadata(ipv6).map(drop).map_err(|error| {
        super::Cause::System { what: "look for IPv6", error }.of("sysctl net/ipv6/conf/all/disable_ipv6")
    });
    tried.push(("IPv6", "containers have IPv4 only", ipv6));
    tried
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_lacks_nothing() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        assert_eq!(probe(), []);
    }

    #[test]
    fn refused_table_is_named_alone() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let tables = [TABLES[0], ("jumps", "", "table inet t { chain c { jump nowhere; } }"), TABLES[1]];
        let refused = Scratch::new().unwrap().run(|| refused_tables(&LinuxKernel::new(), &tables)).unwrap();
        assert_eq!(refused.iter().map(|(feature, ..)| *feature).collect::<Vec<_>>(), ["jumps"]);
    }
}
