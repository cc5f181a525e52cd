//! Defaults from the daemon's settings for containers and networks. If they change while the daemon runs, the new values
//! apply to whatever is created or started afterwards.

use std::{net::IpAddr, sync::Arc};

pub use ipam::Pool;
use proto::model::{
    ContainerSpec, DnsConfig, Grants, MachineAccess, MachineNamespace, Millis, SeccompProfile, Ulimit,
};
use tokio::sync::watch;

use crate::docker_paths::DockerPaths;

/// The current defaults, and their changes.
pub type CurrentDefaults = watch::Receiver<Arc<Defaults>>;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Defaults {
    /// DNS settings (`dns`, `dns-search`, `dns-opts`).
    pub dns: DnsConfig,
    /// Addresses for `host-gateway` in extra hosts (`host-gateway-ips`); empty = the default bridge's own addresses.
    pub host_gateway: Vec<IpAddr>,
    /// Address pools for local networks (`default-address-pools`). A family without any uses Docker's.
    pub pools: Vec<Pool>,
    /// Resource limits (`default-ulimits`).
    pub ulimits: Vec<Ulimit>,
    /// Size of `/dev/shm` in bytes (`default-shm-size`); 0 = 64 MiB.
    pub shm_bytes: u64,
    /// Run an init process in containers (`init`).
    pub init: bool,
    /// Set `no_new_privs` (`no-new-privileges`).
    pub no_new_privileges: bool,
    /// The filter of containers that are not privileged (`seccomp-profile`).
    pub seccomp: Option<SeccompProfile>,
    /// Whether containers have a cgroup namespace of their own (`default-cgroupns-mode`); none = only with cgroup v2.
    pub private_cgroups: Option<bool>,
    /// Time between the stop signal and SIGKILL (`default-stop-timeout`).
    pub stop_grace_period: Option<Millis>,
    /// What tasks may have of this machine (`allow-privileged-services`, `allow-service-devices`).
    pub grants: Grants,
    /// Where binds of Docker's paths lead (`docker-paths`); none = to what is there.
    pub docker_paths: Option<DockerPaths>,
}

impl Defaults {
    /// Says that a container has the host's cgroup namespace, if that is what it gets without asking.
    pub(crate) fn choose_cgroup_namespace(&self, machine: &mut MachineAccess) {
        if !machine.confinement.private_cgroups
            && !self.private_cgroups.unwrap_or_else(runtime::unified_cgroups)
        {
            machine.namespaces.insert(MachineNamespace::Cgroup);
        }
    }

    /// Fills in what a container does not specify.
    pub(crate) fn complete(&self, spec: &mut ContainerSpec) {
        spec.dns = spec.dns.or(&self.dns);
        for usual in &self.ulimits {
            if !spec.ulimits.iter().any(|own| own.name == usual.name) {
                spec.ulimits.push(usual.clone());
            }
        }
        if spec.machine.shm_bytes == 0 {
            spec.machine.shm_bytes = self.shm_bytes;
        }
        spec.init = spec.init.or(self.init.then_some(true));
        let own = &mut spec.machine.confinement;
        own.no_new_privileges = own.no_new_privileges.or(self.no_new_privileges.then_some(true));
        if own.seccomp.is_none() && !spec.machine.privileged {
            own.seccomp.clone_from(&self.seccomp);
        }
        match self.private_cgroups {
            // The host's namespace takes precedence.
            Some(true) => own.private_cgroups |= !spec.machine.privileged,
            Some(false) if !own.private_cgroups => spec.machine.namespaces.extend([MachineNamespace::Cgroup]),
            Some(false) | None => {}
        }
        spec.stop_grace_period = spec.stop_grace_period.or(self.stop_grace_period);
        if let Some(paths) = &self.docker_paths {
            paths.redirect(&mut spec.mounts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_container_says_itself_counts() {
        let limit = |name: &str, soft| Ulimit { name: name.into(), soft, hard: 9 };
        let defaults = Defaults {
            ulimits: vec![limit("nofile", 5), limit("nproc", 6)],
            shm_bytes: 7,
            init: true,
            no_new_privileges: true,
            ..Defaults::default()
        };
        let mut silent = ContainerSpec::default();
        defaults.complete(&mut silent);
        assert_eq!((silent.ulimits.as_slice(), silent.init), (defaults.ulimits.as_slice(), Some(true)));
        assert!(silent.machine.shm_bytes == 7 && silent.machine.confinement.no_new_privileges == Some(true));
        let mut own = ContainerSpec {
            ulimits: vec![limit("nofile", 1)],
            init: Some(false),
            ..ContainerSpec::default()
        };
        own.machine.shm_bytes = 1;
        defaults.complete(&mut own);
        assert_eq!(own.ulimits, [limit("nofile", 1), limit("nproc", 6)]);
        assert_eq!((own.init, own.machine.shm_bytes), (Some(false), 1));
        let mut same = own.clone();
        Defaults::default().complete(&mut same);
        assert_eq!(same, own);
    }
}
