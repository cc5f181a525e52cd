//! The swarm: its settings, root CA and join tokens.

pub mod backup;
pub mod membership;
pub mod wireguard;

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use proto::{
    error::ApiError,
    model::{self, Cluster, ClusterSpec, LogDriver, Meta, RootCa},
    pb,
};
use serde::{Deserialize, Serialize};

use crate::{json::empty, rn::ClusterExtra, time};

/// The version of an object; an update must name the current one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ObjectVersion {
    /// The raft index of the last change.
    pub index: u64,
}

/// Fields that all objects of the swarm have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ObjectMeta {
    /// Its version.
    pub version: ObjectVersion,
    /// When it was created.
    pub created_at: String,
    /// When it was last changed.
    pub updated_at: String,
}

impl From<&Meta> for ObjectMeta {
    fn from(meta: &Meta) -> Self {
        Self {
            version: ObjectVersion { index: meta.version.0 },
            created_at: time::rfc3339(meta.created_at),
            updated_at: time::rfc3339(meta.updated_at),
        }
    }
}

/// Settings of the swarm. Missing ones stay unchanged, or have their defaults in a new swarm.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SwarmSpec {
    /// Always `default`.
    pub name: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Settings for the task history.
    pub orchestration: OrchestrationConfig,
    /// Settings for the raft log.
    pub raft: RaftConfig,
    /// Settings for the connection between nodes and managers.
    pub dispatcher: DispatcherConfig,
    /// Settings for certificates.
    #[serde(rename = "CAConfig")]
    pub ca_config: CaConfig,
    /// Defaults for tasks.
    pub task_defaults: TaskDefaults,
    /// Settings for the encryption of managers' data.
    pub encryption_config: EncryptionConfig,
}

/// Settings for the task history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct OrchestrationConfig {
    /// How many old tasks are kept per slot; all if negative.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_history_retention_limit: Option<i64>,
}

/// The raft log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftConfig {
    /// Entries between snapshots.
    #[serde(skip_serializing_if = "empty")]
    pub snapshot_interval: u64,
    /// Old snapshots that are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_old_snapshots: Option<u64>,
    /// Entries kept for slow followers.
    #[serde(skip_serializing_if = "empty")]
    pub log_entries_for_slow_followers: u64,
    /// The minimum election timeout in ms, or in seconds: see [`model::RaftTicks`].
    pub election_tick: u64,
    /// The heartbeat interval in ms, or in seconds.
    pub heartbeat_tick: u64,
}

/// Settings for the connection between nodes and managers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DispatcherConfig {
    /// How often a node sends a heartbeat, in ns.
    #[serde(skip_serializing_if = "empty")]
    pub heartbeat_period: i64,
}

/// Settings for certificates.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CaConfig {
    /// Lifetime of a node's certificate in ns.
    #[serde(rename = "NodeCertExpiry", skip_serializing_if = "empty")]
    pub node_cert_expiry: i64,
    /// External CAs that sign certificates.
    #[serde(rename = "ExternalCAs", skip_serializing_if = "empty")]
    pub external_cas: Vec<ExternalCa>,
    /// Certificate of the next root CA. Never in an answer.
    #[serde(rename = "SigningCACert", skip_serializing_if = "empty")]
    pub signing_ca_cert: String,
    /// Key of the next root CA. Never in an answer.
    #[serde(rename = "SigningCAKey", skip_serializing_if = "empty")]
    pub signing_ca_key: String,
    /// A change of this number requests a new root CA.
    #[serde(rename = "ForceRotate", skip_serializing_if = "empty")]
    pub force_rotate: u64,
}

impl std::fmt::Debug for CaConfig {
    // Keys must not get into logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CaConfig").field("node_cert_expiry", &self.node_cert_expiry).finish_non_exhaustive()
    }
}

/// The only protocol of external CAs.
const CFSSL: &str = "cfssl";

/// An external certificate authority.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExternalCa {
    /// Its protocol: `cfssl`, also if empty.
    pub protocol: String,
    /// Its URL.
    #[serde(rename = "URL")]
    pub url: String,
    /// Options sent with each request.
    #[serde(skip_serializing_if = "empty")]
    pub options: BTreeMap<String, String>,
    /// Its root certificate, PEM; if empty, the swarm's.
    #[serde(rename = "CACert")]
    pub ca_cert: String,
}

impl From<&model::ExternalCa> for ExternalCa {
    fn from(ca: &model::ExternalCa) -> Self {
        let model::ExternalCa { url, options, ca_cert } = ca.clone();
        Self { protocol: CFSSL.into(), url, options, ca_cert }
    }
}

impl TryFrom<ExternalCa> for model::ExternalCa {
    type Error = ApiError;

    fn try_from(ca: ExternalCa) -> Result<Self, ApiError> {
        let ExternalCa { protocol, url, options, ca_cert } = ca;
        if !protocol.is_empty() && !protocol.eq_ignore_ascii_case(CFSSL) {
            return Err(ApiError::invalid(format!("CAConfig.ExternalCAs: invalid protocol: {protocol:?}"))
                .help("use cfssl"));
        }
        Ok(Self { url, options, ca_cert })
    }
}

/// Defaults for tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskDefaults {
    /// The log driver; `None` for the node's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_driver: Option<Driver>,
}

/// A driver with its options.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Driver {
    /// Its name.
    #[serde(skip_serializing_if = "empty")]
    pub name: String,
    /// Its options.
    #[serde(skip_serializing_if = "empty")]
    pub options: BTreeMap<String, String>,
}

impl Driver {
    /// The log driver; `None` if there is neither a name nor options.
    pub fn into_log_driver(self) -> Option<LogDriver> {
        (self != Self::default()).then_some(LogDriver { name: self.name, options: self.options })
    }
}

impl From<&LogDriver> for Driver {
    fn from(driver: &LogDriver) -> Self {
        Self { name: driver.name.clone(), options: driver.options.clone() }
    }
}

/// Settings for the encryption of managers' data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EncryptionConfig {
    /// Managers stay locked after a restart.
    pub auto_lock_managers: bool,
}

impl From<&ClusterSpec> for SwarmSpec {
    fn from(spec: &ClusterSpec) -> Self {
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            orchestration: OrchestrationConfig {
                task_history_retention_limit: Some(spec.task_history_limit),
            },
            raft: RaftConfig {
                snapshot_interval: spec.snapshot_interval,
                keep_old_snapshots: Some(spec.keep_old_snapshots),
                log_entries_for_slow_followers: spec.log_entries_for_slow_followers,
                election_tick: spec.election_tick,
                heartbeat_tick: spec.heartbeat_tick,
            },
            dispatcher: DispatcherConfig { heartbeat_period: time::nanos(spec.dispatcher_heartbeat) },
            ca_config: CaConfig {
                node_cert_expiry: time::nanos(spec.cert_expiry),
                external_cas: spec.external_cas.iter().map(ExternalCa::from).collect(),
                force_rotate: spec.force_rotate,
                ..CaConfig::default()
            },
            task_defaults: TaskDefaults { log_driver: spec.log_driver.as_ref().map(Driver::from) },
            encryption_config: EncryptionConfig { auto_lock_managers: spec.autolock },
        }
    }
}

impl SwarmSpec {
    /// Applies this spec to `old`, as Docker's `MergeSwarmSpecToGRPC` does: absent and zero values change nothing. Autolock,
    /// log driver and external CAs are exceptions: if they are absent, they are removed.
    ///
    /// # Errors
    /// A setting is not supported, or a duration is negative.
    pub fn onto(&self, old: &ClusterSpec) -> Result<ClusterSpec, ApiError> {
        let mut spec = old.clone();
        if !matches!(self.name.as_str(), "" | "default") {
            return Err(ApiError::invalid("swarm spec must be named \"default\""));
        }
        if !self.labels.is_empty() {
            spec.labels.clone_from(&self.labels);
        }
        set(&mut spec.task_history_limit, self.orchestration.task_history_retention_limit);
        set(&mut spec.keep_old_snapshots, self.raft.keep_old_snapshots);
        set(&mut spec.snapshot_interval, given(self.raft.snapshot_interval));
        set(&mut spec.log_entries_for_slow_followers, given(self.raft.log_entries_for_slow_followers));
        set(&mut spec.election_tick, given(self.raft.election_tick));
        set(&mut spec.heartbeat_tick, given(self.raft.heartbeat_tick));
        let period = time::span("Dispatcher.HeartbeatPeriod", self.dispatcher.heartbeat_period)?;
        set(&mut spec.dispatcher_heartbeat, (period.0 != 0).then_some(period));
        let expiry = time::span("CAConfig.NodeCertExpiry", self.ca_config.node_cert_expiry)?;
        set(&mut spec.cert_expiry, (expiry.0 != 0).then_some(expiry));
        let external = self.ca_config.external_cas.iter().cloned().map(model::ExternalCa::try_from);
        spec.external_cas = external.collect::<Result<_, _>>()?;
        set(&mut spec.force_rotate, given(self.ca_config.force_rotate));
        spec.autolock = self.encryption_config.auto_lock_managers;
        spec.log_driver = self.task_defaults.log_driver.clone().and_then(Driver::into_log_driver);
        Ok(spec)
    }

    /// The requested new root CA. The managers do not count rotations, so any number but zero requests one.
    pub fn rotate_root(&self, old: &ClusterSpec) -> Option<pb::RotateRoot> {
        let ca = &self.ca_config;
        let is_forced = ![0, old.force_rotate].contains(&ca.force_rotate);
        let wanted = is_forced || !ca.signing_ca_cert.is_empty() || !ca.signing_ca_key.is_empty();
        wanted.then(|| pb::RotateRoot {
            cert_pem: ca.signing_ca_cert.clone(),
            key_pem: ca.signing_ca_key.clone(),
        })
    }
}

fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

fn given(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

/// The root CA that certificates are signed by.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TlsInfo {
    /// The root certificate, PEM.
    #[serde(skip_serializing_if = "empty")]
    pub trust_root: String,
    /// Its subject, DER in base64.
    #[serde(skip_serializing_if = "empty")]
    pub cert_issuer_subject: String,
    /// Its public key, DER in base64.
    #[serde(skip_serializing_if = "empty")]
    pub cert_issuer_public_key: String,
}

/// The swarm without its join tokens.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterInfo {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Version and times.
    #[serde(flatten)]
    pub meta: ObjectMeta,
    /// Its settings.
    pub spec: SwarmSpec,
    /// Its root CA.
    #[serde(rename = "TLSInfo")]
    pub tls_info: TlsInfo,
    /// Whether the root CA is being replaced, or after it the keys that the nodes share.
    pub root_rotation_in_progress: bool,
    /// Address pools for overlay subnets.
    pub default_addr_pool: Vec<String>,
    /// Prefix length of these subnets.
    pub subnet_size: u32,
    /// UDP port of VXLAN.
    pub data_path_port: u32,
    /// Fields that Docker does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rn: Option<ClusterExtra>,
}

impl TlsInfo {
    /// What members trust, and who issues certificates; during a rotation, that is the next root CA.
    fn of(root: &RootCa) -> Self {
        let issuer = root.rotation.as_ref().map_or(&root.cert_pem, |next| &next.cert_pem);
        Self { trust_root: root.cert_pem.clone(), ..Self::of_pem(issuer) }
    }

    /// From a root certificate. If it cannot be parsed, only the text.
    pub fn of_pem(pem: &str) -> Self {
        let parsed = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok();
        let parts = parsed.as_ref().and_then(|(_, pem)| {
            let cert = pem.parse_x509().ok()?;
            Some((STANDARD.encode(cert.subject().as_raw()), STANDARD.encode(cert.public_key().raw)))
        });
        let (cert_issuer_subject, cert_issuer_public_key) = parts.unwrap_or_default();
        Self { trust_root: pem.to_owned(), cert_issuer_subject, cert_issuer_public_key }
    }
}

impl From<&Cluster> for ClusterInfo {
    fn from(cluster: &Cluster) -> Self {
        Self {
            id: cluster.id.to_string(),
            meta: ObjectMeta::from(&cluster.meta),
            spec: SwarmSpec::from(&cluster.spec),
            tls_info: TlsInfo::of(&cluster.root_ca),
            root_rotation_in_progress: cluster.is_rotating(),
            default_addr_pool: cluster.default_addr_pools.iter().map(ToString::to_string).collect(),
            subnet_size: u32::from(cluster.subnet_size),
            data_path_port: u32::from(cluster.data_path_port),
            rn: Some(ClusterExtra {
                ula_prefix: cluster.ula_prefix.to_string(),
                renewing_keys: cluster.key_renewal.is_some(),
            }),
        }
    }
}

/// The swarm: the answer to `GET /swarm`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Swarm {
    /// All other fields.
    #[serde(flatten)]
    pub info: ClusterInfo,
    /// The join tokens.
    #[serde(rename = "JoinTokens")]
    pub join_tokens: JoinTokens,
}

/// The join tokens.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct JoinTokens {
    /// For workers.
    pub worker: String,
    /// For managers.
    pub manager: String,
}

impl std::fmt::Debug for JoinTokens {
    // Tokens must not get into logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinTokens(…)")
    }
}

impl From<&Cluster> for Swarm {
    fn from(cluster: &Cluster) -> Self {
        Self {
            info: ClusterInfo::from(cluster),
            join_tokens: JoinTokens {
                worker: cluster.root_ca.worker_token.clone(),
                manager: cluster.root_ca.manager_token.clone(),
            },
        }
    }
}

/// The key that unlocks managers: the body of `POST /swarm/unlock`, and the answer to `GET /swarm/unlockkey`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UnlockKey {
    /// `SWMKEY-1-…`; empty if autolock is off.
    pub unlock_key: String,
}

impl std::fmt::Debug for UnlockKey {
    // The key must not get into logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UnlockKey(…)")
    }
}

#[cfg(test)]
mod tests;
