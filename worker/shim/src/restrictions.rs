//! What a process gives up last, before it executes a program in a container: system calls and capabilities.

use anyhow::{Context, Result};
use libcontainer::{capabilities, syscall::syscall::create_syscall};
use nix::sys::prctl;
use oci_spec::runtime::{LinuxCapabilities, Spec};

use crate::seccomp::Filter;

/// See the module. The default restricts nothing.
#[derive(Default)]
pub struct Restrictions {
    filter: Option<Filter>,
    capabilities: Option<LinuxCapabilities>,
    no_new_privileges: bool,
}

impl Restrictions {
    /// Those of a container, for a program of this user.
    pub fn of(spec: &Spec, uid: u32) -> Result<Self> {
        let profile = spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref());
        let filter = profile.map(Filter::compile).transpose().context("compile the seccomp profile")?;
        let mut capabilities = spec.process().as_ref().and_then(|process| process.capabilities().clone());
        if let Some(sets) = &mut capabilities {
            // Root gets the bounding set, others nothing.
            let held = sets.bounding().clone().filter(|_| uid == 0).unwrap_or_default();
            sets.set_effective(Some(held.clone())).set_permitted(Some(held));
        }
        Ok(Self { filter, capabilities, ..Self::privileged(spec) })
    }

    /// Those that remain for a privileged program in a container.
    pub fn privileged(spec: &Spec) -> Self {
        let process = spec.process().as_ref();
        Self {
            no_new_privileges: process.is_some_and(|p| p.no_new_privileges() == Some(true)),
            ..Self::default()
        }
    }

    /// Applies them to this process. The filter comes as late as it can, so that a profile need not allow what we do.
    pub fn apply(&self) -> Result<()> {
        if self.no_new_privileges {
            prctl::set_no_new_privs().context("set no_new_privs")?;
            self.drop_capabilities()?;
            self.install_filter()
        } else {
            self.install_filter()?;
            self.drop_capabilities()
        }
    }

    fn install_filter(&self) -> Result<()> {
        self.filter.as_ref().map_or(Ok(()), Filter::install).context("install the system call filter")
    }

    fn drop_capabilities(&self) -> Result<()> {
        let Some(sets) = &self.capabilities else { return Ok(()) };
        capabilities::drop_privileges(sets, create_syscall().as_ref()).context("drop capabilities")
    }
}
