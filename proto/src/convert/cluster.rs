//! The cluster object.

use super::{Malformed, byte, into_all, meta, need, parse, parse_all, port, texts, try_all};
use crate::{model, model::Millis, pb};

impl model::Level {
    /// The level of a swarm.
    ///
    /// # Errors
    /// This version cannot do it.
    pub fn from_wire(level: u32) -> Result<Self, Malformed> {
        if Self(level) <= Self::NEWEST {
            return Ok(Self(level));
        }
        let newest = Self::NEWEST;
        let reason = format!(
            "the swarm is at level {level}, and this version of rn knows none above {newest}: upgrade it"
        );
        Err(Malformed { field: "level", reason })
    }
}

impl From<model::ClusterSpec> for pb::ClusterSpec {
    fn from(m: model::ClusterSpec) -> Self {
        Self {
            name: m.name,
            labels: m.labels,
            task_history_limit: m.task_history_limit,
            snapshot_interval: m.snapshot_interval,
            keep_old_snapshots: m.keep_old_snapshots,
            log_entries_for_slow_followers: m.log_entries_for_slow_followers,
            heartbeat_tick: m.heartbeat_tick,
            election_tick: m.election_tick,
            dispatcher_heartbeat: m.dispatcher_heartbeat.0,
            cert_expiry: m.cert_expiry.0,
            autolock: m.autolock,
            log_driver: m.log_driver.map(Into::into),
            external_cas: into_all(m.external_cas),
            force_rotate: m.force_rotate,
        }
    }
}

impl From<pb::ClusterSpec> for model::ClusterSpec {
    fn from(p: pb::ClusterSpec) -> Self {
        Self {
            name: p.name,
            labels: p.labels,
            task_history_limit: p.task_history_limit,
            snapshot_interval: p.snapshot_interval,
            keep_old_snapshots: p.keep_old_snapshots,
            log_entries_for_slow_followers: p.log_entries_for_slow_followers,
            heartbeat_tick: p.heartbeat_tick,
            election_tick: p.election_tick,
            dispatcher_heartbeat: Millis(p.dispatcher_heartbeat),
            cert_expiry: Millis(p.cert_expiry),
            autolock: p.autolock,
            log_driver: p.log_driver.map(Into::into),
            external_cas: into_all(p.external_cas),
            force_rotate: p.force_rotate,
        }
    }
}

impl From<model::ExternalCa> for pb::ExternalCa {
    fn from(m: model::ExternalCa) -> Self {
        Self { url: m.url, options: m.options, ca_cert: m.ca_cert }
    }
}

impl From<pb::ExternalCa> for model::ExternalCa {
    fn from(p: pb::ExternalCa) -> Self {
        Self { url: p.url, options: p.options, ca_cert: p.ca_cert }
    }
}

impl From<model::NetworkKey> for pb::NetworkKey {
    fn from(m: model::NetworkKey) -> Self {
        Self { subsystem: m.subsystem.into(), lamport: m.lamport, key: m.key }
    }
}

impl TryFrom<pb::NetworkKey> for model::NetworkKey {
    type Error = Malformed;

    fn try_from(p: pb::NetworkKey) -> Result<Self, Malformed> {
        Ok(Self { subsystem: p.subsystem.parse()?, lamport: p.lamport, key: p.key })
    }
}

impl From<model::RootCa> for pb::RootCa {
    fn from(m: model::RootCa) -> Self {
        Self {
            cert_pem: m.cert_pem,
            key_pem: m.key_pem,
            worker_token: m.worker_token,
            manager_token: m.manager_token,
            rotation: m.rotation.map(|r| (*r).into()),
        }
    }
}

impl TryFrom<pb::RootCa> for model::RootCa {
    type Error = Malformed;

    fn try_from(p: pb::RootCa) -> Result<Self, Malformed> {
        Ok(Self {
            cert_pem: p.cert_pem,
            key_pem: p.key_pem,
            worker_token: p.worker_token,
            manager_token: p.manager_token,
            rotation: p.rotation.map(|r| r.try_into().map(Box::new)).transpose()?,
        })
    }
}

impl From<model::RootRotation> for pb::RootRotation {
    fn from(m: model::RootRotation) -> Self {
        Self { cert_pem: m.cert_pem, key_pem: m.key_pem, cross_pem: m.cross_pem, moved: texts(&m.moved) }
    }
}

impl TryFrom<pb::RootRotation> for model::RootRotation {
    type Error = Malformed;

    fn try_from(p: pb::RootRotation) -> Result<Self, Malformed> {
        Ok(Self {
            cert_pem: p.cert_pem,
            key_pem: p.key_pem,
            cross_pem: p.cross_pem,
            moved: p.moved.iter().map(|id| parse("rotation.moved", id)).collect::<Result<_, _>>()?,
        })
    }
}

impl From<model::FloatingAddress> for pb::FloatingAddress {
    fn from(m: model::FloatingAddress) -> Self {
        let (moved_to, moved_at) =
            m.last_move.map(|last| (last.to.to_string(), last.at.0)).unwrap_or_default();
        Self {
            addr: m.addr.to_string(),
            constraints: m.constraints,
            created_at: m.created_at.0,
            moved_to,
            moved_at,
        }
    }
}

impl TryFrom<pb::FloatingAddress> for model::FloatingAddress {
    type Error = Malformed;

    fn try_from(p: pb::FloatingAddress) -> Result<Self, Malformed> {
        let moved_to = super::parse_opt("moved_to", &p.moved_to)?;
        Ok(Self {
            addr: parse("floating address", &p.addr)?,
            constraints: p.constraints,
            created_at: model::Timestamp(p.created_at),
            last_move: moved_to.map(|to| model::AddressMove { to, at: model::Timestamp(p.moved_at) }),
        })
    }
}

impl From<model::KeyRenewal> for pb::KeyRenewal {
    fn from(m: model::KeyRenewal) -> Self {
        let step = match m.step {
            model::RenewalStep::Begun => pb::RenewalStep::Begun,
            model::RenewalStep::Distributed => pb::RenewalStep::Distributed,
            model::RenewalStep::Activated => pb::RenewalStep::Activated,
            model::RenewalStep::Retired => pb::RenewalStep::Retired,
        };
        Self { step: step.into(), other_secret: m.other_secret.map(|secret| secret.0.into()) }
    }
}

impl TryFrom<pb::KeyRenewal> for model::KeyRenewal {
    type Error = Malformed;

    fn try_from(p: pb::KeyRenewal) -> Result<Self, Malformed> {
        let step = match need("renewal step", pb::RenewalStep::try_from(p.step).ok())? {
            pb::RenewalStep::Begun => model::RenewalStep::Begun,
            pb::RenewalStep::Distributed => model::RenewalStep::Distributed,
            pb::RenewalStep::Activated => model::RenewalStep::Activated,
            pb::RenewalStep::Retired => model::RenewalStep::Retired,
        };
        Ok(Self { step, other_secret: super::try_opt(p.other_secret)? })
    }
}

impl From<model::Cluster> for pb::Cluster {
    fn from(m: model::Cluster) -> Self {
        Self {
            id: m.id.to_string(),
            meta: Some(m.meta.into()),
            spec: Some(m.spec.into()),
            root_ca: Some(m.root_ca.into()),
            default_addr_pools: texts(&m.default_addr_pools),
            subnet_size: m.subnet_size.into(),
            ula_prefix: m.ula_prefix.to_string(),
            data_path_port: m.data_path_port.into(),
            network_keys: into_all(m.network_keys),
            key_clock: m.key_clock,
            removed_nodes: texts(&m.removed_nodes),
            epoch: m.epoch,
            unlock_key: m.unlock_key.0,
            level: m.level.0,
            vpn: m.vpn.map(Into::into),
            key_renewal: m.key_renewal.map(Into::into),
            floating_addresses: m.floating_addresses.into_values().map(Into::into).collect(),
        }
    }
}

impl TryFrom<pb::Cluster> for model::Cluster {
    type Error = Malformed;

    fn try_from(p: pb::Cluster) -> Result<Self, Malformed> {
        let floating: Vec<model::FloatingAddress> = try_all(p.floating_addresses)?;
        Ok(Self {
            id: parse("cluster id", &p.id)?,
            meta: meta(p.meta),
            spec: need("cluster spec", p.spec)?.into(),
            root_ca: p.root_ca.map(TryInto::try_into).transpose()?.unwrap_or_default(),
            default_addr_pools: parse_all("default_addr_pools", &p.default_addr_pools)?,
            subnet_size: byte("subnet_size", p.subnet_size)?,
            ula_prefix: parse("ula_prefix", &p.ula_prefix)?,
            data_path_port: port("data_path_port", p.data_path_port)?,
            network_keys: try_all(p.network_keys)?,
            key_clock: p.key_clock,
            removed_nodes: parse_all("removed_nodes", &p.removed_nodes)?,
            epoch: p.epoch,
            unlock_key: model::UnlockKey(p.unlock_key),
            level: model::Level::from_wire(p.level)?,
            vpn: super::try_opt(p.vpn)?,
            key_renewal: super::try_opt(p.key_renewal)?,
            floating_addresses: floating.into_iter().map(|address| (address.addr, address)).collect(),
        })
    }
}
