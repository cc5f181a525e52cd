//! Empties the maps in which programs count connections (`bpf/counts.h`).

use std::{
    error::Error,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, AsRawFd},
};

use aya::{
    Ebpf,
    maps::{Array, Map, MapData},
};

use crate::{
    address::{RawAddr, read},
    sockets::Cookie,
};

const BPF_MAP_LOOKUP_AND_DELETE_BATCH: libc::c_int = 25;
/// Elements per system call.
const BATCH: usize = 256;
pub const PEER_PORTS: usize = 8;

/// The TCP connections between a container and one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counted {
    /// The container; none for the sum of those for which the map had no room.
    pub sandbox: Option<Cookie>,
    /// The peer; none for all that are outside of the known subnets, `::1` for all of loopback.
    pub peer: Option<IpAddr>,
    /// Established by the container.
    pub opened: u32,
    /// Answered by a reset, or for a virtual IP without backends.
    pub refused: u32,
    /// Ended without an answer from the peer.
    pub failed: u32,
    /// Established by the peer.
    pub accepted: u32,
    /// The first ports to which the container has connected, followed by zeros.
    pub peer_ports: [u16; PEER_PORTS],
    /// Where it has accepted last; 0 if it has not.
    pub own_port: u16,
    /// The destination of the last connection that was refused or has failed.
    pub last_failed: Option<SocketAddr>,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct RawPair {
    netns: u64,
    peer: RawAddr,
}

/// Four outcomes, the container's port, the address and port of the last failure, and the peer's ports.
type RawCounts = [u32; 10 + PEER_PORTS];

impl From<RawCounts> for Counted {
    fn from(raw: RawCounts) -> Self {
        let [opened, refused, failed, accepted, own_port, a, b, c, d, failed_port, peer_ports @ ..] = raw;
        let addr = [a, b, c, d];
        let addr = std::net::Ipv6Addr::from(std::array::from_fn::<u8, 16, _>(|at| {
            addr[at / 4].to_ne_bytes()[at % 4]
        }));
        let last_failed = (failed_port != 0).then(|| (addr.to_canonical(), failed_port as u16).into());
        let (peer_ports, own_port) = (peer_ports.map(|port| port as u16), own_port as u16);
        Self {
            sandbox: None,
            peer: None,
            opened,
            refused,
            failed,
            accepted,
            peer_ports,
            own_port,
            last_failed,
        }
    }
}

/// The field `batch` of `union bpf_attr`.
#[repr(C)]
struct Batch {
    from: u64,
    next: u64,
    keys: u64,
    values: u64,
    count: u32,
    map: u32,
    flags: [u64; 2],
}

/// The maps of one object file.
#[derive(Debug)]
pub(crate) struct CountMaps {
    pairs: MapData,
    overflow: Map,
}

impl CountMaps {
    pub(crate) fn of(object: &mut Ebpf) -> Result<Self, Box<dyn Error>> {
        let Some(Map::HashMap(pairs)) = object.take_map("rn_counts") else { return Err("rn_counts".into()) };
        let info = pairs.info()?;
        if [info.key_size() as usize, info.value_size() as usize]
            != [size_of::<RawPair>(), size_of::<RawCounts>()]
        {
            return Err("rn_counts has another layout".into());
        }
        Ok(Self { pairs, overflow: object.take_map("rn_overflow").ok_or("rn_overflow")? })
    }

    /// What was counted since the last call. A connection that is counted in the instant in which its element is deleted may
    /// be missed.
    pub(crate) fn take(&mut self) -> io::Result<Vec<Counted>> {
        let mut all = self.take_pairs()?;
        let mut array = Array::<_, RawCounts>::try_from(&mut self.overflow).map_err(io::Error::other)?;
        let overflow = array.get(&0, 0).map_err(io::Error::other)?;
        if overflow != RawCounts::default() {
            array.set(0, &RawCounts::default(), 0).map_err(io::Error::other)?;
            all.push(overflow.into());
        }
        Ok(all)
    }

    /// aya has no batches, and would need three system calls per element.
    fn take_pairs(&self) -> io::Result<Vec<Counted>> {
        let (mut keys, mut values) = ([RawPair::default(); BATCH], [RawCounts::default(); BATCH]);
        let (mut all, mut bucket) = (Vec::new(), 0u32);
        loop {
            let position = &raw mut bucket as u64;
            let mut batch = Batch {
                from: position,
                next: position,
                keys: keys.as_mut_ptr() as u64,
                values: values.as_mut_ptr() as u64,
                count: BATCH as u32,
                map: self.pairs.fd().as_fd().as_raw_fd().unsigned_abs(),
                flags: [0; 2],
            };
            // SAFETY: the kernel writes at most `count` keys and values, whose sizes `of` has checked, and a hash map's
            // position has 32 bits. All of these outlive the call.
            let done = unsafe {
                libc::syscall(
                    libc::SYS_bpf,
                    BPF_MAP_LOOKUP_AND_DELETE_BATCH,
                    &raw mut batch,
                    size_of::<Batch>(),
                )
            };
            let is_last = match (done != 0).then(io::Error::last_os_error) {
                Some(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                end => end.is_some(),
            };
            all.extend(keys.iter().zip(values).take(batch.count as usize).map(|(pair, counts)| Counted {
                sandbox: Some(Cookie(pair.netns)),
                peer: Some(read(pair.peer)).filter(|peer| !peer.is_unspecified()),
                ..counts.into()
            }));
            if is_last {
                return Ok(all);
            }
        }
    }
}
