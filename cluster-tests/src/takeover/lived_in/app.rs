//! The services of a lived-in swarm, with the traits of public stack files, and the file that deploys them.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
    path::Path,
};

use serde_json::{Value, json};

use crate::takeover::IMAGE;

pub const PROXY_NETWORK: &str = "proxy";
/// Longer than a takeover used to wait before it stopped a database.
pub const SLOW_START_SECONDS: u32 = 14;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Has a port, and calls its stack's database.
    Web,
    /// Does not start without that database.
    Worker,
    Database(Storage),
    /// Must not run twice, although it has no data.
    Scheduler,
    SlowStarter,
    Broken,
    /// Prunes its daemon when it starts.
    Janitor,
    /// Runs once for each release, with `on-failure`.
    Migration,
    /// A job of Docker's own.
    Job,
    /// Runs when it is forced to, with the restart condition `none`.
    Cron,
    /// Runs again after a restart delay of a day.
    Nightly,
}

impl Role {
    pub const fn ends(self) -> bool {
        matches!(self, Self::Migration | Self::Job | Self::Cron | Self::Nightly)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Storage {
    Volume,
    VolumePerSlot,
    HostDirectory,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Pin {
    Hostname,
    NodeLabel,
    NodeId,
    /// With the host name, since all daemons have the label.
    EngineLabel,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct App {
    pub name: String,
    pub role: Role,
    /// None for a global service.
    pub replicas: Option<usize>,
    /// With the index of its host.
    pub pin: Option<(Pin, usize)>,
    pub ports: Vec<u16>,
    pub is_on_proxy_network: bool,
    pub has_local_image: bool,
    /// The version of its secret.
    pub secret: Option<u32>,
    /// Rises when the secret is replaced under the same name.
    pub password: u8,
    /// A config is made from the secret by a template.
    pub has_template: bool,
    pub release: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stack {
    pub name: String,
    pub apps: Vec<App>,
}

/// What a stack file says of the swarm for which it is written.
pub struct Target<'a> {
    pub witness: SocketAddr,
    /// Has the files of secrets and configs, and the directories that are mounted.
    pub dir: &'a Path,
    pub docker_node_ids: &'a [String],
    /// The host that is going to fail. Docker would move its replicas to empty volumes.
    pub unreliable_host: Option<usize>,
}

pub fn hostname(host: usize) -> String {
    format!("host{}", host + 1)
}

impl App {
    pub fn new(name: &str, role: Role) -> Self {
        Self {
            name: name.into(),
            role,
            replicas: Some(1),
            pin: None,
            ports: Vec::new(),
            is_on_proxy_network: false,
            has_local_image: false,
            secret: None,
            password: 0,
            has_template: false,
            release: 1,
        }
    }

    pub const fn has_data(&self) -> bool {
        matches!(self.role, Role::Database(_))
    }

    /// Changes with all that replaces its tasks.
    pub fn revision(&self) -> String {
        let mut hasher = DefaultHasher::new();
        (self.release, &self.ports, self.secret, self.password).hash(&mut hasher);
        format!("{}-{:x}", self.release, hasher.finish() & 0xffff)
    }

    pub fn image(&self, stack: &Stack) -> String {
        if self.has_local_image { format!("127.0.0.1:1/{}:1", stack.service(self)) } else { IMAGE.into() }
    }

    fn constraints(&self, target: &Target<'_>) -> Vec<String> {
        let Some((pin, host)) = self.pin else {
            let avoided = target.unreliable_host.filter(|_| self.replicas.is_some());
            return avoided.map(|host| format!("node.hostname!={}", hostname(host))).into_iter().collect();
        };
        let by_name = format!("node.hostname=={}", hostname(host));
        match pin {
            Pin::Hostname => vec![by_name],
            Pin::NodeLabel => vec![format!("node.labels.rack=={host}")],
            Pin::NodeId => vec![format!("node.id=={}", target.docker_node_ids[host])],
            Pin::EngineLabel => vec![by_name, "engine.labels.site==office".into()],
        }
    }

    fn definition(&self, stack: &Stack, target: &Target<'_>) -> Value {
        let name = stack.service(self);
        let slot = if self.replicas.is_some() { "{{.Task.Slot}}" } else { "{{.Node.Hostname}}" };
        // In host mode, Docker publishes a task's port only once.
        let ports = self
            .ports
            .iter()
            .zip(80..)
            .map(|(port, target)| json!({"target": target, "published": port, "mode": "host"}));
        let mut service = json!({
            "image": self.image(stack),
            "command": ["/bin/rn-testd", "app"],
            "environment": {"NAME": name, "WITNESS": target.witness.to_string(), "SLOT": slot, "RELEASE": self.revision()},
            "ports": ports.collect::<Vec<_>>(),
            "networks": if self.is_on_proxy_network { vec!["default", PROXY_NETWORK] } else { vec!["default"] },
            "deploy": {
                "endpoint_mode": "dnsrr",
                "placement": {"constraints": self.constraints(target)},
                "restart_policy": {"delay": "1s"},
                "update_config": {"parallelism": 0, "monitor": "1s"},
            },
        });
        match self.replicas {
            Some(replicas) => service["deploy"]["replicas"] = replicas.into(),
            None => service["deploy"]["mode"] = "global".into(),
        }
        if self.role.ends() {
            service["environment"]["ONCE"] = "1".into();
        }
        if self.secret.is_some() {
            service["secrets"] = json!([{"source": self.name, "target": "key"}]);
        }
        if self.has_template {
            service["configs"] = json!([{"source": "template", "target": "/config"}]);
        }
        match self.role {
            Role::Web => service["environment"]["CALLS"] = "db".into(),
            Role::Worker => {
                service["environment"]["NEEDS"] = "db".into();
                service["deploy"]["update_config"]["order"] = "start-first".into();
                service["deploy"]["update_config"]["failure_action"] = "continue".into();
            }
            Role::Database(storage) => {
                let source = match storage {
                    Storage::Volume => "data".into(),
                    Storage::VolumePerSlot => "slots".into(),
                    Storage::HostDirectory => target.dir.join(&name).display().to_string(),
                };
                service["volumes"] = json!([format!("{source}:/data")]);
                service["environment"]["DATA"] = "/data".into();
            }
            Role::Scheduler => {}
            Role::SlowStarter => {
                service["environment"]["LISTEN_AFTER"] = SLOW_START_SECONDS.to_string().into();
                service["healthcheck"] = json!({"test": ["CMD", "/bin/rn-testd", "get", "127.0.0.1:80"], "interval": "2s", "retries": 60});
                service["deploy"]["update_config"]["order"] = "start-first".into();
            }
            Role::Broken => {
                service["environment"]["CRASH"] = "1".into();
                service["deploy"]["restart_policy"]["delay"] = "8s".into();
            }
            Role::Janitor => {
                service["volumes"] = json!([format!("{}/docker.sock:/docker.sock", target.dir.display())])
            }
            Role::Migration => service["deploy"]["restart_policy"]["condition"] = "on-failure".into(),
            Role::Job => {
                service["deploy"] = json!({"mode": "replicated-job", "endpoint_mode": "dnsrr", "placement": service["deploy"]["placement"]});
            }
            Role::Cron => service["deploy"]["restart_policy"]["condition"] = "none".into(),
            Role::Nightly => service["deploy"]["restart_policy"]["delay"] = "24h".into(),
        }
        service
    }
}

impl Stack {
    pub fn service(&self, app: &App) -> String {
        format!("{}_{}", self.name, app.name)
    }

    /// The name of an app's secret, and of the file that has its content.
    pub fn secret(&self, app: &App) -> Option<String> {
        Some(format!("{}_key{}", self.service(app), app.secret?))
    }

    /// JSON is YAML too.
    pub fn file(&self, target: &Target<'_>) -> Value {
        let mut file = json!({
            "version": "3.8",
            "networks": {PROXY_NETWORK: {"external": true}},
            "volumes": {"data": {}, "slots": {"name": format!("{}_slot{{{{.Task.Slot}}}}", self.name)}},
        });
        for app in &self.apps {
            file["services"][&app.name] = app.definition(self, target);
            if let Some(name) = self.secret(app) {
                file["secrets"][&app.name] = json!({"name": name, "file": target.dir.join(&name)});
            }
            if app.has_template {
                file["configs"]["template"] =
                    json!({"file": target.dir.join("template"), "template_driver": "golang"});
            }
        }
        file
    }
}
