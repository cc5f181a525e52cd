//! The name server of the [outside](super::outside), which records what it is asked.

use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    os::fd::AsRawFd,
    sync::Arc,
    thread::{self, JoinHandle},
};

use anyhow::Result;
use nix::sys::socket::{MsgFlags, SockaddrStorage, recvfrom, sendto};
use parking_lot::Mutex;
use socket2::SockRef;

use super::outside;
use crate::{Cluster, bench::queries::Type};

/// This name and all below it have a new address at each question.
pub const CHANGING: &str = "cdn.example";

/// The others. Most have a TTL of 0, so that no cache hides a question.
pub const ZONE: [Record; 6] = [
    Record { name: "one.example", alias_of: None, machines: &[10], ttl: 300 },
    Record { name: "two.example", alias_of: Some("edge.provider.example"), machines: &[11, 130], ttl: 0 },
    Record { name: "wild.example", alias_of: None, machines: &[20], ttl: 0 },
    Record { name: "a.wild.example", alias_of: None, machines: &[40], ttl: 0 },
    Record { name: "a.b.wild.example", alias_of: None, machines: &[70, 10], ttl: 0 },
    Record { name: "notwild.example", alias_of: None, machines: &[200], ttl: 0 },
];

const HEADER_BYTES: usize = 12;
const CNAME: u8 = 5;

pub struct Record {
    pub name: &'static str,
    alias_of: Option<&'static str>,
    machines: &'static [u8],
    ttl: u32,
}

/// It ends when the value is dropped.
pub struct Upstream {
    pub addr: SocketAddr,
    socket: Arc<UdpSocket>,
    asked: Arc<Mutex<Vec<String>>>,
    thread: Option<JoinHandle<()>>,
}

impl Upstream {
    /// Starts it, and gives it to the daemons, which do not run yet.
    pub fn start(cluster: &mut Cluster) -> Result<Self> {
        let addr = SocketAddr::new(outside::address(outside::NAME_SERVER, cluster.lan.site().has(true)), 53);
        for host in &mut cluster.hosts {
            host.flags.push(format!("--dns={}", addr.ip()));
        }
        let socket = Arc::new(cluster.client.enter(|| UdpSocket::bind(addr))??);
        let asked = Arc::default();
        let mut server = Server { asked: Arc::clone(&asked), pooled: 0 };
        let served = socket.clone();
        let thread = Some(thread::spawn(move || server.run(&served)));
        Ok(Self { addr, socket, asked, thread })
    }

    /// The names that were asked since the last call.
    pub fn take_questions(&self) -> Vec<String> {
        std::mem::take(&mut self.asked.lock())
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        // Linux says that the socket is not connected, but still ends its reads.
        let _ = SockRef::from(&*self.socket).shutdown(std::net::Shutdown::Read);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Server {
    asked: Arc<Mutex<Vec<String>>>,
    pooled: u16,
}

impl Server {
    fn run(&mut self, socket: &UdpSocket) {
        let mut query = [0; 512];
        // After the shutdown, a read has no sender.
        while let Ok((length, Some(peer))) = recvfrom::<SockaddrStorage>(socket.as_raw_fd(), &mut query) {
            let send = |reply: Vec<u8>| sendto(socket.as_raw_fd(), &reply, &peer, MsgFlags::empty());
            // The asker may be gone.
            let _ = self.reply(&query[..length]).map(send);
        }
    }

    /// RFC 1035, section 4.1.
    fn reply(&mut self, query: &[u8]) -> Option<Vec<u8>> {
        let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
        while let length @ 1.. = usize::from(*query.get(at)?) {
            labels.push(str::from_utf8(query.get(at + 1..=at + length)?).ok()?.to_lowercase());
            at += 1 + length;
        }
        let (name, question) = (labels.join("."), query.get(HEADER_BYTES..at + 5)?);
        let kind = [Type::A, Type::Aaaa].into_iter().find(|kind| query[at + 1..at + 3] == [0, *kind as u8]);
        let records = self.records(&name, kind);
        self.asked.lock().push(name);
        let code = if records.is_some() { 0 } else { 3 };
        let records = records.unwrap_or_default();
        let header =
            [query[0], query[1], 0x81, 0x80 | code, 0, 1, 0, u8::try_from(records.len()).ok()?, 0, 0, 0, 0];
        Some([&header, question, &records.concat()].concat())
    }

    /// Returns nothing if there is no such name.
    fn records(&mut self, name: &str, kind: Option<Type>) -> Option<Vec<Vec<u8>>> {
        let v4 = kind.map(|kind| kind == Type::A);
        if name.ends_with(CHANGING) {
            self.pooled = self.pooled.wrapping_add(1);
            return Some(Vec::from_iter(
                v4.map(|v4| address(name, 0, outside::pooled_address(self.pooled, v4))),
            ));
        }
        let Record { alias_of, machines, ttl, .. } = ZONE.iter().find(|record| record.name == name)?;
        let mut records = Vec::from_iter(alias_of.map(|target| record(name, CNAME, *ttl, &encoded(target))));
        let addrs = machines.iter().filter_map(|machine| Some(outside::address(*machine, v4?)));
        records.extend(addrs.map(|addr| address(alias_of.unwrap_or(name), *ttl, addr)));
        Some(records)
    }
}

fn address(name: &str, ttl: u32, addr: IpAddr) -> Vec<u8> {
    match addr {
        IpAddr::V4(addr) => record(name, Type::A as u8, ttl, &addr.octets()),
        IpAddr::V6(addr) => record(name, Type::Aaaa as u8, ttl, &addr.octets()),
    }
}

fn record(name: &str, kind: u8, ttl: u32, data: &[u8]) -> Vec<u8> {
    [&encoded(name)[..], &[0, kind, 0, 1], &ttl.to_be_bytes(), &[0, data.len() as u8], data].concat()
}

fn encoded(name: &str) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| std::iter::once(label.len() as u8).chain(label.bytes()));
    labels.chain([0]).collect()
}
