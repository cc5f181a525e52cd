//! `wireguard-go`, by WireGuard's cross-platform interface. Its process outlives the daemon, and ends with its device.

use std::{
    fmt::Write as _,
    io::{self, BufRead, BufReader, Write as _},
    os::unix::{fs::MetadataExt, net::UnixStream, process::CommandExt},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use curve25519_dalek::MontgomeryPoint;
use ipnet::IpNet;
use proto::model::{Port, WireguardKey};
use rtnetlink::{LinkUnspec, packet_route::RouteNetlinkMessage::NewLink};

use super::{Setting, WireguardCounts, WireguardObserved};
use crate::{error::Cause, facts, link, linux::Namespace};

pub(super) const KIND: &str = "tun";
const PROGRAM: &str = "wireguard-go";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The name under which the program knows its device. It names a socket in a directory that all namespaces share.
fn instance(ns: &Namespace) -> Result<String, Cause> {
    let file = link::place(ns)?.metadata().map_err(Cause::system("look at the namespace"))?;
    Ok(format!("rnwg{:x}", file.ino()))
}

fn failed(said: impl ToString) -> Cause {
    Cause::Program { program: PROGRAM.into(), said: said.to_string() }
}

fn run(argument: &str) -> Result<(), Cause> {
    let mut command = Command::new(PROGRAM);
    // With these it would keep our pipes, or stay in the foreground.
    command.env_remove("LOG_LEVEL").env_remove("WG_PROCESS_FOREGROUND");
    match command.arg(argument).process_group(0).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(failed(String::from_utf8_lossy(&output.stdout).trim())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Cause::NoWireguard),
        Err(error) => Err(failed(error)),
    }
}

pub(crate) fn check() -> Result<(), Cause> {
    run("--version")
}

fn is_bound(host: &Namespace, port: Port) -> Result<bool, Cause> {
    host.run("enter the namespace", || facts::is_udp_port_bound(port))
}

pub(super) fn create(
    host: &Namespace,
    ns: &Namespace,
    name: &str,
    port: Port,
    mtu: u32,
) -> Result<(), Cause> {
    let instance = instance(ns)?;
    // The program would only say so in its log.
    if is_bound(host, port)? {
        return Err(Cause::PortInUse(port));
    }
    if link::find(host, &instance)?.is_none() {
        host.run("enter the namespace", || run(&instance))??;
    }
    // It finds its device, and follows its MTU, only in its own namespace. An answer shows that it has had time for that.
    observe(ns)?;
    let own = LinkUnspec::new_with_ifindex(link::index(host, &instance)?);
    host.request(NewLink(link::describe(own, None, Some(mtu))), 0)?;
    observe(ns)?;
    link::move_to(host, &instance, ns, name, None)
}

/// The program looks once a second whether a device in another namespace is up, and only then opens its port.
pub(super) fn await_socket(host: &Namespace, port: Port) -> Result<(), Cause> {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    while !is_bound(host, port)? {
        if Instant::now() > deadline {
            return Err(failed(format!("it does not open UDP port {port}")));
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Both the request and the answer are lines of `key=value`, up to an empty one.
fn call(ns: &Namespace, request: &str) -> Result<String, Cause> {
    let path = format!("/var/run/wireguard/{}.sock", instance(ns)?);
    let exchange = || {
        let mut stream = UnixStream::connect(&path)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.write_all(format!("{request}\n").as_bytes())?;
        let (mut reader, mut answer) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut answer)? > 1 {}
        io::Result::Ok(answer)
    };
    let answer = exchange().map_err(|error| failed(format!("{path}: {error}")))?;
    match answer.lines().find_map(|line| line.strip_prefix("errno=")?.parse::<i32>().ok()) {
        Some(0) => Ok(answer),
        Some(errno) => {
            Err(Cause::Refused { error: io::Error::from_raw_os_error(errno.saturating_abs()), detail: None })
        }
        None => Err(failed("its answer is incomplete")),
    }
}

fn to_hex(key: &[u8; 32]) -> String {
    key.map(|byte| format!("{byte:02x}")).concat()
}

fn from_hex(text: &str) -> Option<[u8; 32]> {
    let bytes = (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok());
    bytes.collect::<Option<Vec<_>>>()?.try_into().ok()
}

pub(super) fn set(ns: &Namespace, setting: Setting<'_>) -> Result<(), Cause> {
    let lines = match setting {
        Setting::Port(port) => format!("listen_port={port}\n"),
        Setting::PrivateKey(key) => format!("private_key={}\n", to_hex(key)),
        Setting::NoPeer(key) => format!("public_key={}\nremove=true\n", to_hex(&key.0)),
        Setting::Peer(peer) => {
            let mut lines = format!("public_key={}\n", to_hex(&peer.key.0));
            if let Some(endpoint) = peer.endpoint {
                let _ = writeln!(lines, "endpoint={endpoint}");
            }
            for addr in &peer.addrs {
                let _ = writeln!(lines, "allowed_ip={}", IpNet::from(*addr));
            }
            lines + &format!("persistent_keepalive_interval={}\n", peer.keepalive_secs)
        }
    };
    call(ns, &format!("set=1\n{lines}")).map(drop)
}

pub(super) fn observe(ns: &Namespace) -> Result<WireguardObserved, Cause> {
    Ok(read(&call(ns, "get=1\n")?))
}

pub(crate) fn read(answer: &str) -> WireguardObserved {
    let (mut device, mut peers) = (WireguardObserved::default(), Vec::<(_, WireguardCounts)>::new());
    for (key, value) in answer.lines().filter_map(|line| line.split_once('=')) {
        match (key, peers.last_mut()) {
            ("private_key", _) => {
                device.key = from_hex(value).map(|key| WireguardKey(MontgomeryPoint::mul_base_clamped(key).0))
            }
            ("listen_port", _) => device.port = value.parse().unwrap_or_default(),
            ("public_key", _) => {
                peers.extend(from_hex(value).map(|key| (WireguardKey(key), WireguardCounts::default())))
            }
            ("endpoint", Some((_, peer))) => peer.endpoint = value.parse().ok(),
            ("allowed_ip", Some((_, peer))) => {
                peer.addrs.extend(value.parse::<IpNet>().map(|net| net.addr()))
            }
            ("tx_bytes", Some((_, peer))) => peer.sent = value.parse().unwrap_or_default(),
            ("rx_bytes", Some((_, peer))) => peer.received = value.parse().unwrap_or_default(),
            ("last_handshake_time_sec", Some((_, peer))) => peer.has_handshake = value != "0",
            _ => {}
        }
    }
    WireguardObserved { peers: peers.into_iter().collect(), ..device }
}
