//! Why eBPF programs cannot be used.

use std::{error::Error, io, path::PathBuf};

/// What the kernel, or somebody else's programs, did not allow.
#[derive(Debug, thiserror::Error)]
pub enum SocketsError {
    /// An error with a file or directory (cgroup, pins).
    #[error("cannot {what} {}: {error}", .path.display())]
    File {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The kernel rejects the programs.
    #[error("this kernel rejects the eBPF programs ({0}), which need Linux 6.1, and CAP_SYS_ADMIN for rnd")]
    Load(String),
    /// Another program does not allow others on its hook.
    #[error(
        "another eBPF program has exclusive use of hook {hook} on cgroup {} (attached without \
         BPF_F_ALLOW_MULTI)", .group.display()
    )]
    Taken {
        /// The cgroup: ours, or one above it.
        group: PathBuf,
        /// The hook.
        hook: &'static str,
    },
    /// A program could not be attached.
    #[error("cannot attach the eBPF program for {hook} to cgroup {}: {cause}", .group.display())]
    Attach {
        /// Its hook.
        hook: &'static str,
        /// The daemon's cgroup.
        group: PathBuf,
        /// The kernel's message.
        cause: String,
    },
    /// A map is full.
    #[error(
        "the eBPF map {0} is full: this node has too many containers or services; start rnd with \
         --virtual-addresses nftables"
    )]
    Full(&'static str),
    /// A map could not be read or written.
    #[error("eBPF map {map}: {cause}")]
    Map {
        /// Its name.
        map: &'static str,
        /// The kernel's message.
        cause: String,
    },
}

impl SocketsError {
    /// Creates the error in a `map_err`.
    pub(super) fn file(what: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |error| Self::File { what, path, error }
    }
}

/// What the kernel did not allow for the mesh's fast path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MeshError {
    /// The kernel rejects the programs.
    #[error("this kernel rejects the eBPF programs: {0}")]
    Load(String),
    /// A map could not be written.
    #[error("cannot write an eBPF map: {0}")]
    Map(String),
}

/// Why connections cannot be counted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CounterError {
    /// The kernel rejects the program.
    #[error("this kernel rejects the eBPF program ({0}), which needs Linux 6.1, and CAP_SYS_ADMIN for rnd")]
    Load(String),
    /// It could not be attached.
    #[error("cannot attach the eBPF program to the containers' cgroup: {0}")]
    Attach(String),
    /// A map could not be written.
    #[error("cannot write an eBPF map: {0}")]
    Map(String),
}

/// An error with its causes, without repetitions. The library's errors contain the name of a system call, and the kernel's
/// error as their cause.
pub(super) fn reason(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}
