//! Reloads the settings on SIGHUP. Those that can change at runtime apply to whatever is started or created afterwards. A
//! file with an error changes nothing.

use std::sync::Arc;

use node::defaults::Defaults;
use proto::model::EventKind;
use runtime::{Event, RegistryConfig};
use tokio::{signal::unix::Signal, sync::watch};

use crate::{
    config::{Live, Reload, Settings},
    daemon::{CERTS, Daemon},
    swarm_state::SwarmState,
};

/// Changes the log filter.
pub type LogFilter = Box<dyn Fn(&str) + Send + Sync>;

/// Distributes new settings.
pub struct Reloader {
    /// The settings and their sources.
    pub settings: Settings,
    /// The log.
    pub log: LogFilter,
    /// The API.
    pub live: watch::Sender<Arc<Live>>,
    /// The engine.
    pub defaults: watch::Sender<Arc<Defaults>>,
}

/// The engine's part of the settings.
pub fn defaults(live: &Live) -> Arc<Defaults> {
    Arc::new(live.defaults.clone())
}

/// The settings for registries.
pub fn registries(live: &Live) -> RegistryConfig {
    RegistryConfig {
        insecure: live.insecure_registries.clone(),
        mirrors: live.registry_mirrors.clone(),
        certs_dir: CERTS.into(),
        proxies: live.proxies.clone(),
    }
}

impl Reloader {
    /// Reloads the settings on each signal.
    pub async fn run(mut self, mut hangup: Signal, daemon: Arc<Daemon>) {
        while hangup.recv().await.is_some() {
            match self.settings.reload() {
                Ok(reload) => self.take(reload, &daemon).await,
                Err(error) => {
                    tracing::error!("cannot reload the settings, keeping the present ones: {error:#}")
                }
            }
        }
    }

    async fn take(&self, Reload { live, now, later }: Reload, daemon: &Daemon) {
        (self.log)(&live.log_level);
        daemon.runtime.registries().configure(registries(&live));
        self.defaults.send_replace(defaults(&live));
        if let SwarmState::Active(member) = &*daemon.swarm_state.read().await {
            member.worker.set_labels(&live.labels);
        }
        let event = Event::local(EventKind::Daemon, "reload", &daemon.context.daemon_id)
            .with("name", &daemon.context.machine.hostname)
            .with("changed", now.join(","));
        self.live.send_replace(Arc::new(live));
        daemon.runtime.events().publish(event);
        tracing::info!(changed = now.join(","), "settings reloaded");
        if !later.is_empty() {
            tracing::warn!(
                keys = later.join(","),
                "these changed settings take effect when the daemon is restarted"
            );
        }
    }
}
