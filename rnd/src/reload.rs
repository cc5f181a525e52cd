//! Reloads the settings on SIGHUP. Those that can change at runtime apply to whatever is started or created afterwards. A
//! file with an error changes nothing.

use std::sync::Arc;

use image::RegistryConfig;
use node::{defaults::Defaults, docker_paths::DockerPaths};
use proto::model::{Event, EventKind, NodeDescription};
use runtime::ShimRuntime;
use tokio::{signal::unix::Signal, sync::watch};

use crate::{
    config::{Live, Reload, Settings},
    swarm::Swarm,
};

/// Directories with the certificates for registries.
const CERTS: [&str; 2] = ["/etc/rn/certs.d", "/etc/docker/certs.d"];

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
    pub runtime: Arc<ShimRuntime>,
}

/// The engine's part of the settings.
pub fn defaults(live: &Live, docker_paths: Option<DockerPaths>) -> Arc<Defaults> {
    Arc::new(Defaults { docker_paths, ..live.defaults.clone() })
}

/// The settings for registries.
pub fn registries(live: &Live) -> RegistryConfig {
    RegistryConfig {
        insecure: live.insecure_registries.clone(),
        mirrors: live.registry_mirrors.clone(),
        certs_dirs: CERTS.map(Into::into).into(),
        proxies: live.proxies.clone(),
    }
}

impl Reloader {
    /// Reloads the settings on each signal.
    pub async fn run(mut self, mut hangup: Signal, swarm: Swarm) {
        while hangup.recv().await.is_some() {
            match self.settings.reload() {
                Ok(reload) => self.apply(reload, &swarm),
                Err(error) => {
                    tracing::error!("cannot reload the settings, keeping the present ones: {error:#}")
                }
            }
        }
    }

    fn apply(&self, Reload { live, now, later }: Reload, swarm: &Swarm) {
        (self.log)(&live.log_level);
        swarm.context.engine.images().configure(registries(&live));
        swarm.context.managed_plugins.configure(registries(&live));
        swarm.context.engine.images().set_sharing(live.manager_access);
        self.defaults.send_modify(|now| *now = defaults(&live, now.docker_paths.clone()));
        self.runtime.set_default_log_driver(live.log_driver.clone());
        let describe = |node: &mut NodeDescription| {
            node.generic_resources = live.generic_resources.clone();
            (node.engine_labels, node.grants) = (live.labels.clone(), live.defaults.grants.clone());
        };
        swarm.with_member(|member| member.worker.redescribe(describe));
        let event = Event::local(EventKind::Daemon, "reload", &swarm.context.daemon_id)
            .with("name", swarm.context.machine.hostname())
            .with("changed", now.join(","));
        self.live.send_replace(Arc::new(live));
        swarm.context.engine.events().publish(event);
        tracing::info!(changed = now.join(","), "settings reloaded");
        if !later.is_empty() {
            tracing::warn!(
                keys = later.join(","),
                "these changed settings take effect when the daemon is restarted"
            );
        }
    }
}
