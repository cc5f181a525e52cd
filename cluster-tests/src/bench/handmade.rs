//! A baseline without rn: what an administrator would configure by hand on two machines of the same segment.
//!
//! The overlay is as simple as possible: a bridge and a VXLAN device in the machine's namespace, and a veth pair to the
//! task's. Ports are published with a DNAT and a masquerade rule on each machine, as kube-proxy does.

use std::{
    io::Write,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use crate::lan::{Lan, Namespace, Port, ip, run};

/// A machine with one task.
pub struct Machine {
    /// The machine's namespace.
    pub host: Namespace,
    /// The machine's connection to the segment.
    pub port: Port,
    /// The task's namespace.
    pub task: Namespace,
    number: u8,
}

impl Machine {
    /// The machine's own address.
    pub fn addr(&self, v4: bool) -> IpAddr {
        self.port.addr(v4)
    }

    /// The task's address on the overlay.
    pub fn task_addr(&self, v4: bool) -> IpAddr {
        let number = self.number;
        if v4 {
            Ipv4Addr::new(10, 99, 0, number).into()
        } else {
            Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, number.into()).into()
        }
    }

    fn nft(&self, rules: &str) -> Result<()> {
        let mut nft = self.host.command("nft");
        let mut nft = nft.args(["-f", "-"]).stdin(Stdio::piped()).spawn().context("nft")?;
        nft.stdin.take().context("stdin of nft")?.write_all(rules.as_bytes())?;
        ensure!(nft.wait()?.success(), "nft refused the rules");
        Ok(())
    }
}

/// Whether this kernel has IPVS, and Debian's package `ipvsadm` is installed.
pub fn has_ipvs() -> bool {
    Command::new("ipvsadm").arg("-L").output().is_ok_and(|listed| listed.status.success())
}

/// Two such machines.
pub struct Handmade {
    /// The client's machine.
    pub first: Machine,
    /// The server's machine.
    pub second: Machine,
}

impl Handmade {
    /// Creates two machines with an overlay of this MTU between them. `server` is the second one's task: a process in a
    /// namespace without interfaces.
    pub fn overlay(lan: &Lan, mtu: u32, server: i32) -> Result<Self> {
        let machine = |number: u8, task: Namespace| -> Result<Machine> {
            let host = Namespace::new(&format!("hand{number}"))?;
            let port = lan.plug(&host)?;
            Ok(Machine { host, port, task, number })
        };
        let first = machine(1, Namespace::new("task1")?)?;
        let second = machine(2, Namespace::of(server, "task2")?)?;
        for (own, other) in [(&first, &second), (&second, &first)] {
            let (host, task, number) = (own.host.name(), own.task.name(), own.number);
            let (local, remote) = (own.port.v4, other.port.v4);
            ip(&format!("-n {host} link add br0 mtu {mtu} type bridge"))?;
            ip(&format!(
                "-n {host} link add vx0 mtu {mtu} type vxlan id 99 dstport 4789 local {local} remote {remote}"
            ))?;
            ip(&format!("-n {host} link add t0 mtu {mtu} type veth peer name eth0 mtu {mtu} netns {task}"))?;
            for port in ["vx0", "t0"] {
                ip(&format!("-n {host} link set {port} master br0 up"))?;
            }
            ip(&format!("-n {host} link set br0 up"))?;
            ip(&format!("-n {host} addr add 10.99.0.{}/24 dev br0", 100 + number))?;
            ip(&format!("-n {host} addr add fd99::{}/64 dev br0 nodad", 100 + number))?;
            let forward = ["-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"];
            run(own.host.command("sysctl").args(forward))?;
            ip(&format!("-n {task} addr add 10.99.0.{number}/24 dev eth0"))?;
            ip(&format!("-n {task} addr add fd99::{number}/64 dev eth0 nodad"))?;
            ip(&format!("-n {task} link set eth0 up"))?;
        }
        Ok(Self { first, second })
    }

    /// Publishes a TCP port of the second machine's task on both machines, like kube-proxy: with DNAT to the task's address
    /// on the overlay, and masquerade, so that the answer takes the same way.
    pub fn publish(&self, port: u16, to: u16) -> Result<()> {
        let (v4, v6) = (self.second.task_addr(true), self.second.task_addr(false));
        let rules = format!(
            "table inet port{port} {{
 chain pre {{
  type nat hook prerouting priority dstnat
  meta nfproto ipv4 tcp dport {port} dnat ip to {v4}:{to}
  meta nfproto ipv6 tcp dport {port} dnat ip6 to [{v6}]:{to}
 }}
 chain post {{
  type nat hook postrouting priority srcnat
  ct status dnat masquerade
 }}
}}
"
        );
        [&self.first, &self.second].into_iter().try_for_each(|machine| machine.nft(&rules))
    }

    /// Publishes such a port on the first machine by IPVS with masquerade, as Docker Swarm does.
    pub fn publish_by_ipvs(&self, port: u16, to: u16) -> Result<()> {
        let host = &self.first.host;
        // Without it, conntrack forgets IPVS's connections, and they are not masqueraded.
        run(host.command("sysctl").args(["-qw", "net.ipv4.vs.conntrack=1"]))?;
        for v4 in [true, false] {
            let at = SocketAddr::new(self.first.addr(v4), port).to_string();
            let task = SocketAddr::new(self.second.task_addr(v4), to).to_string();
            run(host.command("ipvsadm").args(["-A", "-t", &at, "-s", "rr"]))?;
            run(host.command("ipvsadm").args(["-a", "-t", &at, "-r", &task, "-m"]))?;
        }
        self.first.nft(&format!(
            "table inet ipvs{port} {{
 chain post {{
  type nat hook postrouting priority srcnat
  oifname \"br0\" tcp dport {to} masquerade
 }}
}}
"
        ))
    }
}

/// A WireGuard device. It is deleted when the value is dropped, which also ends a `wireguard-go`.
pub struct Wireguard<'a>(&'a Namespace, String);

impl Drop for Wireguard<'_> {
    fn drop(&mut self) {
        let _ = self.0.shell(&format!("ip link del {}", self.1));
    }
}

impl Handmade {
    /// Sends the overlay's frames through WireGuard: the kernel's if it has one, as with `wg-quick`.
    pub fn put_into_wireguard(&self) -> Result<[Wireguard<'_>; 2]> {
        let keys = tempfile::tempdir()?;
        let keys = keys.path().display();
        self.first.host.shell(&format!("cd {keys}; wg genkey >1; wg genkey >2"))?;
        let devices = [&self.first, &self.second]
            .map(|side| Wireguard(&side.host, format!("wg{}", side.host.serial())));
        for (Wireguard(host, wg), (own, other, endpoint)) in
            devices.iter().zip([(1, 2, self.second.port.v4), (2, 1, self.first.port.v4)])
        {
            host.shell(&format!(
"cd {keys}; ip link add {wg} type wireguard || wireguard-go {wg}
                 wg set {wg} listen-port 51820 private-key {own} peer $(wg pubkey <{other}) endpoint {endpoint}:51820 allowed-ips 100.64.0.{other}
                 ip addr add 100.64.0.{own}/24 dev {wg}; ip link set {wg} up
                 ip link set vx0 type vxlan local 100.64.0.{own} remote 100.64.0.{other}"
))?;
        }
        Ok(devices)
    }
}
