//! A user's VPN: `wireguard-go` on each host, with all others as peers.

use std::{
    io::Write,
    net::Ipv4Addr,
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result};

use crate::{
    host::{answered, success},
    lan::{Namespace, Port, run},
    wait,
};

const PORT: u16 = 41641;
const MTU: u32 = 1280;

/// One host's end. It is closed when the value is dropped.
#[derive(Debug)]
pub(super) struct Tunnel {
    process: Child,
    device: String,
    public_key: String,
    outer: Ipv4Addr,
    pub(super) inner: Ipv4Addr,
}

impl Tunnel {
    pub(super) fn open(ns: &Namespace, port: &Port) -> Result<Self> {
        // The name is also that of a socket, in a directory that all namespaces share.
        let device = format!("vpn{}", ns.serial());
        let private_key =
            success(Command::new("wg").arg("genkey").output().context("wg (wireguard-tools)")?)?;
        let mut derive = Command::new("wg");
        derive.arg("pubkey");
        let public_key = success(answered(derive, &private_key)?)?;
        let mut program = ns.command("wireguard-go");
        program
            .args(["--foreground", &device])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let inner = Ipv4Addr::new(100, 64, 0, port.v4.octets()[3]);
        let tunnel = Self { process: program.spawn()?, device, public_key, outer: port.v4, inner };
        // The socket's file is there before it listens, and `wg` deletes one that refuses it.
        wait::until("wireguard-go listens", wait::LONG, || Ok(UnixStream::connect(tunnel.socket())?))?;
        let mut key = tempfile::NamedTempFile::new()?;
        key.write_all(private_key.as_bytes())?;
        tunnel.set(&format!("listen-port {PORT} private-key {}", key.path().display()))?;
        let device = &tunnel.device;
        ns.shell(&format!("ip addr add {inner}/24 dev {device}; ip link set {device} mtu {MTU} up"))?;
        Ok(tunnel)
    }

    pub(super) fn add_peer(&self, Self { public_key, outer, inner, .. }: &Self) -> Result<()> {
        self.set(&format!("peer {public_key} endpoint {outer}:{PORT} allowed-ips {inner}/32"))
    }

    fn set(&self, words: &str) -> Result<()> {
        run(Command::new("wg").args(["set", &self.device]).args(words.split(' '))).map(drop)
    }

    fn socket(&self) -> PathBuf {
        format!("/run/wireguard/{}.sock", self.device).into()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        // These fail if it has ended with its device.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_file(self.socket());
    }
}
