//! The programs that report when a container begins or ends to listen (`bpf/listeners.h`). They are loaded with the one that counts
//! connections, which sees TCP's `listen`.

use std::{
    error::Error,
    fs::File,
    os::fd::{AsRawFd, RawFd},
    path::Path,
};

use aya::{
    Ebpf,
    maps::{HashMap, MapData, RingBuf},
    programs::{CgroupAttachMode, CgroupSock, cgroup_sock::CgroupSockLink},
};

use crate::sockets::{Cookie, query};

/// With their numbers in `enum bpf_attach_type`.
const HOOKS: [(&str, u32); 3] = [("post_bind4", 12), ("post_bind6", 13), ("sock_release", 34)];

pub(crate) struct ListenerHooks {
    watched: HashMap<MapData, u64, u8>,
    /// Empty if the programs cannot be attached.
    links: Vec<CgroupSockLink>,
}

impl ListenerHooks {
    pub(crate) fn of(object: &mut Ebpf) -> Result<Self, Box<dyn Error>> {
        Ok(Self {
            watched: object.take_map("rn_watched").ok_or("rn_watched")?.try_into()?,
            links: Vec::new(),
        })
    }

    /// Attaches all programs or none. Without them the daemon looks by the clock, so a failure is none of the caller's.
    pub(crate) fn attach(&mut self, object: &mut Ebpf, group: &Path) {
        let attach = |(hook, _): &(&str, u32)| -> Result<CgroupSockLink, Box<dyn Error>> {
            let program: &mut CgroupSock =
                object.program_mut(&format!("rn_{hook}")).ok_or(*hook)?.try_into()?;
            if program.fd().is_err() {
                program.load()?;
            }
            let link = program.attach(File::open(group)?, CgroupAttachMode::Single)?;
            Ok(program.take_link(link)?)
        };
        self.detach();
        if query::taken(group, &HOOKS).is_none() {
            self.links = HOOKS.iter().map(attach).collect::<Result<_, _>>().unwrap_or_default();
        }
    }

    pub(crate) fn detach(&mut self) {
        self.links.clear();
    }

    pub(crate) fn watch(&mut self, namespace: Cookie) -> bool {
        !self.links.is_empty() && self.watched.insert(&namespace.0, &0, 0).is_ok()
    }

    pub(crate) fn forget(&mut self, namespace: Cookie) {
        // It is missing if it has been reported.
        let _ = self.watched.remove(&namespace.0);
    }
}

/// The namespaces that were reported. Readable while there are any.
pub struct ListenerReports(RingBuf<MapData>);

impl ListenerReports {
    pub(crate) fn of(object: &mut Ebpf) -> Result<Self, Box<dyn Error>> {
        Ok(Self(object.take_map("rn_reports").ok_or("rn_reports")?.try_into()?))
    }
}

impl Iterator for ListenerReports {
    type Item = Cookie;

    fn next(&mut self) -> Option<Cookie> {
        Some(Cookie(u64::from_ne_bytes(*self.0.next()?.first_chunk()?)))
    }
}

impl AsRawFd for ListenerReports {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
