//! The programs of the routing mesh's fast path, which `bpf/mesh.bpf.c` explains.
//!
//! They know tasks but no connections, so nothing is pinned or adopted. The devices to which they are attached keep them and
//! their maps while no daemon runs. The next daemon fills maps of its own, and attaches its programs in their place.

use std::{
    error::Error,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsFd, OwnedFd},
};

use aya::{
    Ebpf, Pod, include_bytes_aligned,
    maps::{Array, HashMap, LpmTrie, Map, MapData, lpm_trie::Key},
    programs::SchedClassifier,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use parking_lot::Mutex;

pub use crate::error::MeshError;
use crate::{
    address::{RawAddr, raw},
    error::reason,
    loader,
    map::{insert, persistently},
};

static PROGRAMS: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/mesh.o"));

/// The entry addresses, one per node and family. They never leave a task's interface. For IPv4 they are link-local (RFC 3927),
/// and apart from those of clouds' metadata services.
pub const ENTRY_SUBNETS: [IpNet; 2] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 64, 0), 18)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfd72, 0x6e65, 0x6e74, 0, 0, 0, 0, 0), 114)),
];

/// The node's devices to which the programs send a task's packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Devices {
    /// The mesh device.
    pub mesh: Device,
    /// Its MTU in bytes.
    pub mesh_mtu: u16,
    /// The gateway bridge.
    pub bridge: Device,
}

/// One of these devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Device {
    /// Its interface index.
    pub index: u32,
    /// Its MAC.
    pub mac: [u8; 6],
}

/// One address family of a task on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    /// Its address on `ingress`.
    pub ingress: IpAddr,
    /// Its address on the gateway bridge.
    pub gateway: IpAddr,
    /// The MAC of its interface there.
    pub mac: [u8; 6],
    /// The interface index of that interface's other end.
    pub port: u32,
    /// The id that its network namespace has in the host's.
    pub netns: u32,
    /// The devices to which its packets go.
    pub devices: Devices,
    /// Clients in these subnets are left to conntrack.
    pub shadowed: Vec<IpNet>,
}

#[repr(C)]
#[derive(Debug, Clone, Copy)]
struct RawClient {
    port: u32,
    address: RawAddr,
}

// SAFETY: only integers, in C's layout and without padding.
unsafe impl Pod for RawClient {}

#[repr(C)]
#[derive(Debug, Clone, Copy)]
struct RawTask {
    ingress: RawAddr,
    gateway: RawAddr,
    port: u32,
    netns: u32,
    mesh: u32,
    bridge: u32,
    mesh_mac: [u8; 6],
    bridge_mac: [u8; 6],
    mesh_mtu: u16,
    mac: [u8; 6],
    unused: u32,
    switched_at: u64,
}

// SAFETY: only integers, in C's layout and without padding.
unsafe impl Pod for RawTask {}

impl Task {
    fn raw(&self) -> RawTask {
        let Devices { mesh, mesh_mtu, bridge } = self.devices;
        RawTask {
            ingress: raw(self.ingress),
            gateway: raw(self.gateway),
            port: self.port,
            netns: self.netns,
            mesh: mesh.index,
            bridge: bridge.index,
            mesh_mac: mesh.mac,
            bridge_mac: bridge.mac,
            mesh_mtu,
            mac: self.mac,
            unused: 0,
            switched_at: 0,
        }
    }

    fn port_key(&self) -> [u32; 2] {
        [self.port, self.ingress.is_ipv4().into()]
    }

    fn shadowed_keys(&self) -> impl Iterator<Item = Key<RawClient>> {
        self.shadowed.iter().map(|subnet| {
            let host_bits = u32::from(subnet.max_prefix_len() - subnet.prefix_len());
            let client = RawClient { port: self.port, address: raw(subnet.network()) };
            Key::new(u32::BITS + u128::BITS - host_bits, client)
        })
    }
}

/// A loaded program for a device's ingress hook.
#[derive(Debug)]
pub struct Program {
    /// The kernel's number for it.
    pub id: u32,
    /// Its descriptor, by which it is attached.
    pub fd: OwnedFd,
}

impl Program {
    fn load(object: &mut Ebpf, name: &str) -> Result<Self, Box<dyn Error>> {
        let program: &mut SchedClassifier = object.program_mut(name).ok_or(name)?.try_into()?;
        program.load()?;
        Ok(Self { id: program.info()?.id(), fd: program.fd()?.as_fd().try_clone_to_owned()? })
    }
}

/// Numbers of packets that the programs have dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dropped {
    /// From an entry address, but no whole TCP segment of a known task.
    pub invalid_replies: u64,
    /// The kernel could not change them.
    pub failed_rewrites: u64,
}

/// Both programs, and the maps that they share.
#[derive(Debug)]
pub struct MeshPrograms {
    /// For the mesh device.
    pub to_task: Program,
    /// For each task's port on the gateway bridge.
    pub from_task: Program,
    maps: Mutex<Maps>,
}

#[derive(Debug)]
struct Maps {
    by_address: HashMap<MapData, RawAddr, RawTask>,
    by_port: HashMap<MapData, [u32; 2], RawTask>,
    shadowed: LpmTrie<MapData, RawClient, u8>,
    dropped: Map,
}

impl MeshPrograms {
    /// Loads the programs, with empty maps.
    ///
    /// # Errors
    /// The kernel rejects them.
    pub fn load() -> Result<Self, MeshError> {
        let load = || -> Result<Self, Box<dyn Error>> {
            let mut object = loader::load(PROGRAMS, Vec::new())?;
            let to_task = Program::load(&mut object, "rn_to_task")?;
            let from_task = Program::load(&mut object, "rn_from_task")?;
            let mut map = |name: &'static str| object.take_map(name).ok_or(name);
            let maps = Maps {
                by_address: map("rn_by_address")?.try_into()?,
                by_port: map("rn_by_port")?.try_into()?,
                shadowed: map("rn_shadowed")?.try_into()?,
                dropped: map("rn_dropped")?,
            };
            Ok(Self { to_task, from_task, maps: Mutex::new(maps) })
        };
        load().map_err(|error| MeshError::Load(reason(&*error)))
    }

    /// Lets `from_task` pass the task's replies. Until then it drops them.
    ///
    /// # Errors
    /// The kernel has no memory for the element.
    pub fn pass_replies(&self, task: &Task) -> Result<(), MeshError> {
        let done = insert(&mut self.maps.lock().by_port, &task.port_key(), task.raw());
        done.map_err(|error| MeshError::Map(reason(&error)))
    }

    /// Lets `to_task` take connections to the task. Until then it leaves them to conntrack.
    ///
    /// # Errors
    /// The kernel has no memory for the element.
    pub fn pass_requests(&self, task: &Task) -> Result<(), MeshError> {
        let mut maps = self.maps.lock();
        let done =
            task.shadowed_keys().try_for_each(|key| persistently(|| maps.shadowed.insert(&key, &0, 0)));
        let done = done.and_then(|()| insert(&mut maps.by_address, &raw(task.ingress), task.raw()));
        done.map_err(|error| MeshError::Map(reason(&error)))
    }

    /// What they have dropped since they were loaded.
    pub fn dropped(&self) -> Dropped {
        let read = |reason| Array::try_from(&self.maps.lock().dropped).and_then(|all| all.get(&reason, 0));
        // An array has all its elements.
        let [invalid_replies, failed_rewrites] = [0, 1].map(|reason| read(reason).unwrap_or_default());
        Dropped { invalid_replies, failed_rewrites }
    }

    /// Removes the task from the maps.
    pub fn forget(&self, task: &Task) {
        let mut maps = self.maps.lock();
        // These only fail if the element is not there.
        let _ = maps.by_address.remove(&raw(task.ingress));
        let _ = maps.by_port.remove(&task.port_key());
        task.shadowed_keys().for_each(|key| _ = maps.shadowed.remove(&key));
    }

    /// Removes the shadowed subnets of `old` that `new`, the same task, does not have.
    pub fn forget_subnets(&self, old: &Task, new: &Task) {
        let shadowed = old.shadowed.iter().copied().filter(|subnet| !new.shadowed.contains(subnet)).collect();
        Task { shadowed, ..old.clone() }
            .shadowed_keys()
            .for_each(|key| _ = self.maps.lock().shadowed.remove(&key));
    }
}
