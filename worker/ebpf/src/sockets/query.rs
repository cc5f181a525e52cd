//! Queries which programs are attached to a cgroup, and whether they allow others (`bpf(2)`, `BPF_PROG_QUERY`).

use std::{
    fs::File,
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

const BPF_PROG_QUERY: libc::c_int = 16;
const BPF_F_ALLOW_MULTI: u32 = 2;
/// Maximum number of programs per hook and cgroup, which is the kernel's limit.
const PROGRAMS: usize = 64;

/// The hooks with their numbers in `enum bpf_attach_type`.
pub(super) const HOOKS: [(&str, u32); 9] = [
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

/// The field `query` of `union bpf_attr`. The kernel writes its last fields regardless of the given length, so they have to
/// exist.
#[repr(C)]
struct Query {
    target: u32,
    hook: u32,
    flags: u32,
    attach_flags: u32,
    programs: u64,
    count: u32,
    unused: u32,
    rest: [u64; 12],
}

/// Ids of the programs attached to the cgroup itself, and the flags with which they were attached.
pub(super) fn attached(group: &File, hook: u32) -> io::Result<(Vec<u32>, u32)> {
    let mut programs = [0u32; PROGRAMS];
    let mut query = Query {
        target: group.as_raw_fd().unsigned_abs(),
        hook,
        flags: 0,
        attach_flags: 0,
        programs: programs.as_mut_ptr() as u64,
        count: u32::try_from(PROGRAMS).unwrap_or_default(),
        unused: 0,
        rest: [0; 12],
    };
    // SAFETY: `query` has the given size, which covers everything that the kernel writes there. It writes at most `count`
    // ids into `programs`, which outlives the call.
    let done = unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_QUERY, &raw mut query, size_of::<Query>()) };
    if done != 0 {
        return Err(io::Error::last_os_error());
    }
    let count = usize::try_from(query.count).unwrap_or(PROGRAMS);
    Ok((programs.into_iter().take(count).collect(), query.attach_flags))
}

/// A cgroup, this one or an ancestor, with a program that allows no others on its hook. Also one that allows overriding,
/// since ours would silently replace it.
pub(crate) fn taken(group: &Path, hooks: &[(&'static str, u32)]) -> Option<(PathBuf, &'static str)> {
    let groups = group.ancestors().take_while(|dir| dir.join("cgroup.procs").exists());
    groups.filter_map(|dir| Some((dir, File::open(dir).ok()?))).find_map(|(dir, file)| {
        // If the kernel does not tell, attaching will show.
        let alone = |(_, hook): &&(&str, u32)| {
            attached(&file, *hook).is_ok_and(|(all, flags)| !all.is_empty() && flags & BPF_F_ALLOW_MULTI == 0)
        };
        hooks.iter().find(alone).map(|(name, _)| (dir.to_owned(), *name))
    })
}
