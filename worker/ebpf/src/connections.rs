//! The program that counts the TCP connections of containers (`bpf/connections.bpf.c`).
//!
//! No connection depends on it, so nothing is pinned: it ends with the daemon, and no other version ever meets it.

use std::{
    collections::BTreeSet,
    error::Error,
    fmt,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use aya::{
    Ebpf, include_bytes_aligned,
    maps::{LpmTrie, MapData, lpm_trie::Key},
    programs::{CgroupAttachMode, SockOps, sock_ops::SockOpsLink},
};
use ipnet::IpNet;
use parking_lot::Mutex;

use crate::{
    address::{RawAddr, raw},
    counts::CountMaps,
    error::reason,
    listeners::ListenerHooks,
    loader,
    sockets::{Cookie, query},
};
pub use crate::{counts::Counted, error::CounterError, listeners::ListenerReports};

static PROGRAM: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/connections.o"));
/// With its number in `enum bpf_attach_type`.
const HOOK: (&str, u32) = ("sock_ops", 3);

/// Connections of sockets with this `SO_PRIORITY` are not counted where they are opened.
pub const UNCOUNTED_PRIORITY: i32 = 0x726e;

/// Counts the connections of the processes in a cgroup, as long as it exists.
pub struct ConnectionCounter {
    group: PathBuf,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    object: Ebpf,
    /// The link, with the inode of its cgroup.
    link: Option<(u64, SockOpsLink)>,
    counts: CountMaps,
    listeners: ListenerHooks,
    /// Until somebody takes them.
    reports: Option<ListenerReports>,
    subnets: LpmTrie<MapData, RawAddr, u8>,
    /// The content of `subnets`.
    written: BTreeSet<IpNet>,
}

impl ConnectionCounter {
    /// Loads the program, and attaches it to a cgroup (v2), which is created if necessary.
    ///
    /// # Errors
    /// The kernel rejects it, or somebody else's program allows no others.
    pub fn open(group: PathBuf) -> Result<Self, CounterError> {
        let mut loaded = Loaded::new().map_err(|error| CounterError::Load(reason(&*error)))?;
        loaded.attach(&group).map_err(|error| CounterError::Attach(reason(&*error)))?;
        Ok(Self { group, loaded: Mutex::new(loaded) })
    }

    /// Sets the subnets in which peers are told apart. Attaches the program again if somebody has removed the cgroup.
    ///
    /// # Errors
    /// The kernel refuses. The next call does what is left.
    pub fn watch(&self, subnets: &BTreeSet<IpNet>) -> Result<(), CounterError> {
        let mut loaded = self.loaded.lock();
        let is_lost = |(inode, _): &(u64, _)| !fs::metadata(&self.group).is_ok_and(|now| now.ino() == *inode);
        if loaded.link.as_ref().is_some_and(is_lost) {
            loaded.attach(&self.group).map_err(|error| CounterError::Attach(reason(&*error)))?;
        }
        loaded.write(subnets).map_err(|error| CounterError::Map(reason(&*error)))
    }

    /// What was counted since the last call.
    ///
    /// # Errors
    /// A map cannot be read.
    pub fn take(&self) -> io::Result<Vec<Counted>> {
        self.loaded.lock().counts.take()
    }

    /// Has the next change of a namespace's listening sockets reported. Returns whether that is possible.
    pub fn watch_listeners(&self, namespace: Cookie) -> bool {
        self.loaded.lock().listeners.watch(namespace)
    }

    pub fn forget_listeners(&self, namespace: Cookie) {
        self.loaded.lock().listeners.forget(namespace);
    }

    /// Where those reports arrive; none for all callers but the first.
    pub fn take_listener_reports(&self) -> Option<ListenerReports> {
        self.loaded.lock().reports.take()
    }

    /// Stops counting for good, and removes the cgroup if it is empty.
    pub fn end(&self) {
        let mut loaded = self.loaded.lock();
        loaded.link = None;
        loaded.listeners.detach();
        let _ = fs::remove_dir(&self.group);
    }
}

impl fmt::Debug for ConnectionCounter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionCounter").field("group", &self.group).finish_non_exhaustive()
    }
}

impl Loaded {
    fn new() -> Result<Self, Box<dyn Error>> {
        let mut object = loader::load(PROGRAM, Vec::new())?;
        program(&mut object)?.load()?;
        let counts = CountMaps::of(&mut object)?;
        let subnets = object.take_map("rn_subnets").ok_or("rn_subnets")?.try_into()?;
        let (listeners, reports) = (ListenerHooks::of(&mut object)?, Some(ListenerReports::of(&mut object)?));
        Ok(Self { object, link: None, counts, listeners, reports, subnets, written: BTreeSet::new() })
    }

    fn attach(&mut self, group: &Path) -> Result<(), Box<dyn Error>> {
        fs::create_dir_all(group)?;
        if let Some((group, hook)) = query::taken(group, &[HOOK]) {
            return Err(crate::error::SocketsError::Taken { group, hook }.into());
        }
        self.listeners.attach(&mut self.object, group);
        let (group, program) = (File::open(group)?, program(&mut self.object)?);
        // A link always allows others beside it.
        let link = program.attach(&group, CgroupAttachMode::Single)?;
        let link = program.take_link(link)?;
        self.link = Some((group.metadata()?.ino(), link));
        Ok(())
    }

    fn write(&mut self, subnets: &BTreeSet<IpNet>) -> Result<(), Box<dyn Error>> {
        let key = |net: IpNet| {
            Key::new(u32::from(128 - net.max_prefix_len() + net.prefix_len()), raw(net.network()))
        };
        for gone in &self.written - subnets {
            self.written.remove(&gone);
            self.subnets.remove(&key(gone))?;
        }
        for new in subnets - &self.written {
            self.subnets.insert(&key(new), &0, 0)?;
            self.written.insert(new);
        }
        Ok(())
    }
}

fn program(object: &mut Ebpf) -> Result<&mut SockOps, Box<dyn Error>> {
    Ok(object.program_mut("rn_connections").ok_or("rn_connections")?.try_into()?)
}
