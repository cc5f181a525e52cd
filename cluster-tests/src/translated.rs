//! Makes connections of this process behave like those of a container.
//! A daemon may translate virtual IPs at the sockets of its containers, with eBPF programs on their cgroup. A test that
//! enters a container's network namespace opens sockets in its own process, which is not in that cgroup. So this
//! process moves to its own cgroup, and the same programs are attached there. They find the container by the socket's
//! network namespace.

use std::{
    ffi::CString,
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    sync::Arc,
};

use anyhow::{Context, Result};
use skip::group::Group;

// From linux/bpf.h.
const BPF_OBJ_GET: libc::c_int = 7;
const BPF_PROG_GET_FD_BY_ID: libc::c_int = 13;
const BPF_OBJ_GET_INFO_BY_FD: libc::c_int = 15;
const BPF_LINK_CREATE: libc::c_int = 28;

/// The hooks: the names under which the daemon pins its links, and their numbers in `enum bpf_attach_type`.
const HOOKS: [(&str, u32); 9] = [
    ("connect4", 10),
    ("connect6", 11),
    ("sendmsg4", 14),
    ("sendmsg6", 15),
    ("recvmsg4", 19),
    ("recvmsg6", 20),
    ("getpeername4", 29),
    ("getpeername6", 30),
    ("sock_release", 34),
];

/// While this exists, this process and its children reach virtual IPs from inside the namespaces of a daemon's containers.
#[derive(Debug)]
pub struct Translated {
    // Dropped first, so that the programs are detached before the group is deleted.
    _links: Vec<OwnedFd>,
    _group: Arc<Group>,
}

impl Translated {
    /// Attaches the programs of the daemon with this exec root. None if that daemon translates with nftables instead.
    pub fn like(exec_root: &Path) -> Result<Option<Self>> {
        let pins = fs::read_dir(exec_root.join("bpf")).into_iter().flatten().flatten();
        let Some(pins) = pins.map(|entry| entry.path()).find(|path| path.join(HOOKS[0].0).exists()) else {
            return Ok(None);
        };
        let group = Group::enter().context("a cgroup for the tests")?;
        let target = File::open(group.path())?;
        let links = HOOKS.iter().map(|(name, hook)| {
            let attached = attach(&pins.join(name), &target, *hook);
            attached
                .with_context(|| format!("attach {} to the tests' own sockets", pins.join(name).display()))
        });
        match links.collect::<Result<Vec<_>>>() {
            // The daemon may just be switching to nftables, and has removed its pins.
            Err(_) if HOOKS.iter().any(|(name, _)| !pins.join(name).exists()) => Ok(None),
            // A cgroup takes 64 programs for each hook. Only benchmarks have more hosts, and they connect from outside.
            Err(error) if error.downcast_ref().and_then(io::Error::raw_os_error) == Some(libc::E2BIG) => {
                Ok(None)
            }
            links => Ok(Some(Self { _links: links?, _group: group })),
        }
    }
}

/// Calls bpf(2). Its attributes begin with `words`; all others are 0.
fn bpf(command: libc::c_int, words: &[u64]) -> io::Result<i64> {
    let mut attributes = [0u64; 16];
    attributes[..words.len()].copy_from_slice(words);
    // SAFETY: the size is that of the attributes, and what they point to outlives the call.
    let done =
        unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_mut_ptr(), size_of_val(&attributes)) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(done) }
}

/// Two consecutive fields of 32 bits as one of 64 bits.
fn pair(first: u32, second: u32) -> u64 {
    let [a, b, c, d] = first.to_ne_bytes();
    let [e, f, g, h] = second.to_ne_bytes();
    u64::from_ne_bytes([a, b, c, d, e, f, g, h])
}

fn descriptor(number: i64) -> Result<OwnedFd> {
    // SAFETY: the kernel has just created this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(i32::try_from(number)?) })
}

/// Attaches the program of a pinned link to another group.
fn attach(pin: &Path, group: &File, hook: u32) -> Result<OwnedFd> {
    let path = CString::new(pin.as_os_str().as_bytes())?;
    let link = descriptor(bpf(BPF_OBJ_GET, &[path.as_ptr() as u64])?)?;
    let number = |fd: &dyn AsRawFd| fd.as_raw_fd().unsigned_abs();
    // The fields of `struct bpf_link_info` begin with type, id, and the program's id.
    let mut info = [0u32; 64];
    let length = u32::try_from(size_of_val(&info))?;
    bpf(BPF_OBJ_GET_INFO_BY_FD, &[pair(number(&link), length), info.as_mut_ptr() as u64])?;
    let program = descriptor(bpf(BPF_PROG_GET_FD_BY_ID, &[pair(info[2], 0)])?)?;
    descriptor(bpf(BPF_LINK_CREATE, &[pair(number(&program), number(group)), pair(hook, 0)])?)
}
