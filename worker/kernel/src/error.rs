//! Errors of Linux, with the kernel's own message.

use std::{io, path::PathBuf};

/// A failed step or observation: the equivalent command line, and the kernel's own message.
#[derive(Debug, thiserror::Error)]
#[error("{command}: {cause}")]
pub struct KernelError {
    /// The step as a command line; for an observation, what was observed.
    pub command: String,
    /// Why it failed.
    pub cause: Cause,
}

impl KernelError {
    /// Whether the object, or its namespace, does not exist.
    pub fn is_missing(&self) -> bool {
        match &self.cause {
            Cause::NoNamespace(_) | Cause::NoLink(_) => true,
            Cause::Refused { error, .. } => {
                matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV | libc::ESRCH))
            }
            _ => false,
        }
    }
}

/// Why it failed.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The kernel's answer to a netlink request, with its extended acknowledgement (extack) if it sent one.
    #[error("{error}{}", words(.detail))]
    Refused {
        /// The error number.
        error: io::Error,
        /// The kernel's message.
        detail: Option<String>,
    },
    /// What `nft` printed.
    #[error("nft: {0}")]
    Nft(String),
    /// Not in the words of `ENOENT`, which clients take for a fault of the container's program.
    #[error("the program nft is not in the daemon's PATH")]
    NoNft,
    /// What another program printed.
    #[error("{program}: {said}")]
    Program {
        /// Its name.
        program: String,
        /// Its standard error.
        said: String,
    },
    /// Like [`Self::NoNft`], for another program.
    #[error("the program {0} is not in the daemon's PATH")]
    NoProgram(String),
    /// The namespace does not exist.
    #[error("no network namespace at {0}")]
    NoNamespace(PathBuf),
    /// A link that the step names does not exist.
    #[error("no link {0}")]
    NoLink(String),
    /// A link of that name exists, but with other parameters.
    #[error("{name} already exists as {found}")]
    Differs {
        /// Its name.
        name: String,
        /// What it is.
        found: String,
    },
    /// The kernel cannot make this kind of device.
    #[error(
        "this kernel does not support {device} devices: load its module {module} (modprobe {module}), or \
         first install the package with the kernel's extra modules"
    )]
    NoModule {
        /// The kind of device, as `ip link` calls it.
        device: &'static str,
        /// The missing kernel module.
        module: &'static str,
    },
    /// The kernel cannot encrypt packets; names the missing module.
    #[error(
        "this kernel does not support ESP encryption: load its module {0} (modprobe {0}), or first install \
         the package with the kernel's extra modules"
    )]
    NoEsp(&'static str),
    /// Neither the kernel nor a program provides WireGuard.
    #[error(
        "this kernel does not support WireGuard: load its module (modprobe wireguard), or install wireguard-go"
    )]
    NoWireguard,
    /// Another program uses the port.
    #[error(
        "UDP port {0} is in use on this machine: choose another one for WireGuard (rnd --wireguard-port)"
    )]
    PortInUse(u16),
    /// This device cannot carry sub-interfaces.
    #[error("{0} cannot be the parent: it is a port of a bridge, or the parent of devices of another kind")]
    Occupied(String),
    /// The step itself is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The kernel's answer could not be read.
    #[error("invalid answer from the kernel: {0}")]
    Garbled(String),
    /// A system call failed.
    #[error("{what}: {error}")]
    System {
        /// What was attempted.
        what: &'static str,
        /// Its error.
        error: io::Error,
    },
}

fn words(detail: &Option<String>) -> String {
    detail.as_ref().map(|d| format!(" ({d})")).unwrap_or_default()
}

impl Cause {
    /// For `map_err`.
    pub(super) fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Cause::System { what, error: error.into() }
    }

    /// The kernel's error number.
    pub(super) fn errno(&self) -> Option<i32> {
        match self {
            Cause::Refused { error, .. } | Cause::System { error, .. } => error.raw_os_error(),
            _ => None,
        }
    }

    /// The error for a kind of device that the kernel does not know because its module is missing. The kernel answers alike
    /// for all kinds.
    pub(super) fn of_kind(self, device: &'static str, module: &'static str) -> Self {
        let is_unknown = |detail: &Option<String>| {
            detail.as_deref().is_none_or(|detail| detail.starts_with("Unknown device"))
        };
        match &self {
            Cause::Refused { error, detail }
                if error.raw_os_error() == Some(libc::EOPNOTSUPP) && is_unknown(detail) =>
            {
                Cause::NoModule { device, module }
            }
            _ => self,
        }
    }

    /// Adds the command line.
    pub(super) fn of(self, command: impl ToString) -> KernelError {
        KernelError { command: command.to_string(), cause: self }
    }
}

/// Treats these error numbers as success: they mean that there was nothing left to do.
pub(super) fn unless(outcome: Result<(), Cause>, fine: &[i32]) -> Result<(), Cause> {
    match outcome {
        Err(cause) if cause.errno().is_some_and(|e| fine.contains(&e)) => Ok(()),
        other => other,
    }
}
