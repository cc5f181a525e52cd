//! Flags for settings of the swarm.

use clap::Args;
use docker_api::swarm::SwarmSpec;
use proto::model::{
    HOLD_LEVEL, Millis, OVERLAY_IPV6, WIREGUARD_LABEL,
    policy::{Clients, PUBLISH_FROM_LABEL},
};

use super::ca;
use crate::{
    exit::Failure,
    parse::{
        external_ca::{ExternalCa, external_ca},
        units,
    },
};

/// Settings that `init` and `update` share.
#[derive(Debug, Args)]
pub struct SpecFlags {
    /// Lifetime of node certificates [default: 2160h]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    cert_expiry: Option<Millis>,
    /// How often nodes send heartbeats; a node is down after three missed ones [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    dispatcher_heartbeat: Option<Millis>,
    /// Number of old raft snapshots to keep [default: 0]
    #[arg(long, value_name = "N")]
    max_snapshots: Option<u64>,
    /// Number of raft log entries between snapshots [default: 10000]
    #[arg(long, value_name = "N")]
    snapshot_interval: Option<u64>,
    /// Number of tasks to keep per slot, including the current one; negative for all [default: 5]
    #[arg(long, value_name = "N")]
    task_history_limit: Option<i64>,
    /// Lock managers when they restart until the unlock key is entered
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    autolock: Option<bool>,
    /// Keep the swarm's level from rising by itself, so that nodes can go back to the previous version
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    hold_level: Option<bool>,
    /// Give new overlay networks IPv6 even if they do not ask for it [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    overlay_ipv6: Option<bool>,
    /// Put everything between the nodes inside WireGuard, so that they can be anywhere, also behind NAT
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub(super) wireguard: Option<bool>,
    /// Who may connect to published ports that do not say so by from=: a subnet, an address, none or any; may be repeated
    /// [default: any]
    #[arg(long, value_name = "SUBNET")]
    publish_from: Vec<Clients>,
    /// External CA that signs node certificates: protocol=cfssl,url=URL[,cacert=FILE]; may be repeated, tried in order
    #[arg(long, value_name = "SPEC", value_parser = external_ca)]
    pub(super) external_ca: Vec<ExternalCa>,
}

impl SpecFlags {
    /// Applies the given flags. Zero values are refused, since they mean "unchanged" in Docker's JSON. `root` is the
    /// external CAs' root certificate if another flag gives it.
    pub(super) fn apply(&self, spec: &mut SwarmSpec, root: &str) -> Result<(), Failure> {
        ca::set_external(&mut spec.ca_config, &self.external_ca, root)?;
        if let Some(autolock) = self.autolock {
            spec.encryption_config.auto_lock_managers = autolock;
        }
        if let Some(hold) = self.hold_level {
            spec.labels.insert(HOLD_LEVEL.into(), hold.to_string());
        }
        if let Some(ipv6) = self.overlay_ipv6 {
            spec.labels.insert(OVERLAY_IPV6.into(), ipv6.to_string());
        }
        spec.labels.extend(self.wireguard.map(|on| (WIREGUARD_LABEL.into(), on.to_string())));
        // The daemon merges the swarm's labels, so `any` has to be written too.
        if let Some(clients) = self.publish_from.iter().cloned().reduce(|all, more| all.union(&more)) {
            spec.labels.insert(PUBLISH_FROM_LABEL.into(), clients.to_string());
        }
        if let Some(expiry) = self.cert_expiry {
            spec.ca_config.node_cert_expiry = nanos("--cert-expiry", expiry)?;
        }
        if let Some(period) = self.dispatcher_heartbeat {
            spec.dispatcher.heartbeat_period = nanos("--dispatcher-heartbeat", period)?;
        }
        match self.snapshot_interval {
            Some(0) => return Err(no_zero("--snapshot-interval")),
            Some(entries) => spec.raft.snapshot_interval = entries,
            None => {}
        }
        if self.max_snapshots.is_some_and(|kept| kept > 0) {
            crate::output::error_line(
                "Warning: --max-snapshots has no effect: rn keeps only the latest snapshot",
            );
        }
        spec.raft.keep_old_snapshots = self.max_snapshots.or(spec.raft.keep_old_snapshots);
        let history = &mut spec.orchestration.task_history_retention_limit;
        *history = self.task_history_limit.or(*history);
        Ok(())
    }
}

/// A duration in the format of Docker's JSON; must not be zero.
pub(super) fn nanos(flag: &str, span: Millis) -> Result<i64, Failure> {
    match docker_api::time::nanos(span) {
        0 => Err(no_zero(flag)),
        nanos => Ok(nanos),
    }
}

fn no_zero(flag: &str) -> Failure {
    Failure::local(format!("{flag} must be more than 0")).with_help("leave it out for the default")
}
