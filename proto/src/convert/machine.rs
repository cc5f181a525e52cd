//! A container's access to its host: devices, namespaces, privileges.

use super::{Malformed, Result, into_all, parse, parse_all, texts};
use crate::{model, pb};

impl From<model::MachineAccess> for pb::MachineAccess {
    fn from(m: model::MachineAccess) -> Self {
        let confinement = m.confinement;
        let (unconfined, seccomp) = match confinement.seccomp {
            None => (false, String::new()),
            Some(model::SeccompProfile::Unconfined) => (true, String::new()),
            Some(profile) => (false, profile.as_str().to_owned()),
        };
        Self {
            privileged: m.privileged,
            namespaces: texts(&m.namespaces),
            devices: into_all(m.devices),
            is_optional: m.is_optional,
            device_rules: texts(&m.device_rules),
            shm_bytes: m.shm_bytes,
            oom_score_adj: m.oom_score_adj,
            unconfined,
            seccomp,
            apparmor: confinement.apparmor,
            no_new_privileges: confinement.no_new_privileges,
            masked_paths: confinement.masked_paths.map(|paths| pb::Paths { paths }),
            read_only_paths: confinement.read_only_paths.map(|paths| pb::Paths { paths }),
            writable_cgroups: confinement.writable_cgroups,
            private_cgroups: confinement.private_cgroups,
            shares: Some(m.shares.into()),
            joined: m.joined.into_iter().map(|(namespace, of)| (namespace.to_string(), of)).collect(),
        }
    }
}

impl TryFrom<pb::MachineAccess> for model::MachineAccess {
    type Error = Malformed;

    fn try_from(p: pb::MachineAccess) -> Result<Self> {
        Ok(Self {
            privileged: p.privileged,
            namespaces: parse_all("namespaces", &p.namespaces)?.into_iter().collect(),
            devices: into_all(p.devices),
            is_optional: p.is_optional,
            device_rules: parse_all("device_rules", &p.device_rules)?,
            shm_bytes: p.shm_bytes,
            oom_score_adj: p.oom_score_adj,
            confinement: model::Confinement {
                seccomp: model::SeccompProfile::of(if p.unconfined { model::UNCONFINED } else { &p.seccomp }),
                apparmor: p.apparmor,
                no_new_privileges: p.no_new_privileges,
                masked_paths: p.masked_paths.map(|list| list.paths),
                read_only_paths: p.read_only_paths.map(|list| list.paths),
                writable_cgroups: p.writable_cgroups,
                private_cgroups: p.private_cgroups,
            },
            shares: p.shares.map(Into::into).unwrap_or_default(),
            joined: p
                .joined
                .into_iter()
                .map(|(namespace, of)| Ok((parse("joined", &namespace)?, of)))
                .collect::<Result<_>>()?,
        })
    }
}

impl From<model::Shares> for pb::Shares {
    fn from(m: model::Shares) -> Self {
        Self {
            cpu_shares: m.cpu_shares,
            cpu_period: m.cpu_period,
            cpu_quota: m.cpu_quota,
            cpus: m.cpus,
            memory_nodes: m.memory_nodes,
            memory_reservation: m.memory_reservation,
            memory_and_swap: m.memory_and_swap,
            swappiness: m.swappiness,
            block_io_weight: m.block_io_weight,
            block_devices: into_all(m.block_devices),
        }
    }
}

impl From<pb::Shares> for model::Shares {
    fn from(p: pb::Shares) -> Self {
        Self {
            cpu_shares: p.cpu_shares,
            cpu_period: p.cpu_period,
            cpu_quota: p.cpu_quota,
            cpus: p.cpus,
            memory_nodes: p.memory_nodes,
            memory_reservation: p.memory_reservation,
            memory_and_swap: p.memory_and_swap,
            swappiness: p.swappiness,
            block_io_weight: p.block_io_weight,
            block_devices: into_all(p.block_devices),
        }
    }
}
