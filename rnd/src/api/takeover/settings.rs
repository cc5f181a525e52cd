//! Brings those of dockerd's settings to this daemon that its containers rely on.

use axum::extract::State;
use concurrency::blocking;
use nix::sys::signal::{Signal, raise};
use proto::error::ApiError;

use super::{dockerd, internal};
use crate::{
    api::{
        Answer,
        respond::{done, json},
    },
    config::Merged,
    swarm::Swarm,
};

/// The others are dockerd's own paths, sockets, ports and subnets, which two daemons cannot share, or have no effect here.
const BROUGHT: &[&str] = &[
    "cdi-spec-dirs",
    "default-address-pools",
    "default-cgroupns-mode",
    "default-network-opts",
    "default-shm-size",
    "default-stop-timeout",
    "default-ulimits",
    "dns",
    "dns-opts",
    "dns-search",
    "http-proxy",
    "https-proxy",
    "icc",
    "init",
    "insecure-registries",
    "ip",
    "ip-masq",
    "labels",
    "log-driver",
    "log-opts",
    "mtu",
    "no-new-privileges",
    "no-proxy",
    "node-generic-resources",
    "proxies",
    "registry-mirrors",
    "seccomp-profile",
];

async fn merged(swarm: &Swarm) -> Result<Merged, ApiError> {
    let mut theirs = dockerd(swarm)?.settings().await?;
    theirs.retain(|key, _| BROUGHT.contains(&key.as_str()));
    // Options are judged by their driver.
    theirs.sort_keys();
    blocking(|| swarm.context.settings_file.merge(theirs)).map_err(|error| internal(format!("{error:#}")))
}

/// `GET /rn/takeover/settings`: what [`bring`] would do.
pub async fn plan(State(swarm): State<Swarm>) -> Answer {
    json(&merged(&swarm).await?.changes)
}

/// `POST /rn/takeover/settings`: adds them to this daemon's file, and returns when it has been reloaded.
pub async fn bring(State(swarm): State<Swarm>) -> Answer {
    let merged = merged(&swarm).await?;
    if merged.changes.added.is_empty() {
        return done();
    }
    let mut live = swarm.context.live.clone();
    live.mark_unchanged();
    blocking(|| swarm.context.settings_file.write(&merged))
        .map_err(|error| internal(format!("{error:#}")))?;
    raise(Signal::SIGHUP).map_err(internal)?;
    live.changed().await.map_err(internal)?;
    done()
}
