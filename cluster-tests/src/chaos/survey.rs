//! What the daemons say through Docker's API, and what the kernel says about their containers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::PathBuf,
};

use anyhow::{Context, Result};
use serde_json::Value as Json;

use super::{
    ledger::{Key, Value},
    roster::{HostId, Roster},
    world::World,
};
use crate::lan;

/// Addresses by the name of their network.
pub type Addresses = BTreeMap<String, BTreeSet<IpAddr>>;

#[derive(Debug)]
pub struct Survey {
    /// As each manager tells it.
    pub swarms: Vec<Swarm>,
    /// Those of all hosts that have power.
    pub containers: Vec<Container>,
}

#[derive(Debug)]
pub struct Swarm {
    pub told_by: HostId,
    pub nodes: Vec<Node>,
    /// Without `ingress`.
    pub overlays: BTreeSet<String>,
    pub secrets: Vec<String>,
    pub services: Vec<Service>,
    /// The ids and addresses of the tasks that are running and should be.
    pub tasks: BTreeMap<String, Addresses>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    pub hostname: String,
    pub state: String,
    pub role: String,
    pub availability: String,
    pub is_reachable_manager: bool,
}

#[derive(Debug)]
pub struct Service {
    pub name: String,
    /// None if it is global.
    pub replicas: Option<usize>,
    pub revision: usize,
    pub port: Option<u16>,
    pub secret: Option<String>,
    pub has_device: bool,
    pub prefers_nearest: bool,
    pub vips: Addresses,
}

#[derive(Debug)]
pub struct Container {
    pub host: HostId,
    pub name: String,
    pub hostname: String,
    pub owner: Owner,
    /// Its directory in `/proc`, if it runs.
    pub process: Option<PathBuf>,
    pub addresses: Addresses,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Owner {
    Task {
        service: String,
        id: String,
    },
    User {
        overlay: Option<String>,
        port: Option<u16>,
    },
    /// It only exists to look at networks from its host.
    Judge,
}

/// The name of the judges' own containers.
pub const VISITOR: &str = "visitor";

pub fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Json) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// An address with or without a prefix length.
fn address(value: &Json) -> Option<IpAddr> {
    value.as_str()?.split('/').next()?.parse().ok()
}

impl Survey {
    pub fn take(world: &World, roster: &Roster) -> Result<Self> {
        let swarms = roster.managers().into_iter().map(|id| Swarm::read(world, id)).collect::<Result<_>>()?;
        let mut containers = Vec::new();
        for host in roster.powered() {
            for listed in items(&world.get(host, "/containers/json?all=1")?) {
                let shown = world.get(host, &format!("/containers/{}/json", text(&listed["Id"])))?;
                containers.push(Container::read(host, &shown));
            }
        }
        Ok(Self { swarms, containers })
    }

    /// The swarm as the first manager tells it.
    pub fn swarm(&self) -> &Swarm {
        &self.swarms[0]
    }

    pub fn running(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|container| container.process.is_some())
    }

    /// The running containers of a service.
    pub fn tasks_of(&self, name: &str) -> Vec<&Container> {
        self.running()
            .filter(|c| matches!(&c.owner, Owner::Task { service, .. } if service == name))
            .collect()
    }
}

impl Swarm {
    pub fn read(world: &World, manager: HostId) -> Result<Self> {
        let get = |path| world.get(manager, path);
        let networks = get("/networks")?;
        let names: BTreeMap<_, _> = items(&networks).map(|n| (text(&n["Id"]), text(&n["Name"]))).collect();
        let overlays = items(&networks).filter(|n| n["Driver"] == "overlay" && n["Ingress"] != true);
        let tasks = get("/tasks")?;
        let tasks =
            items(&tasks).filter(|t| t["Status"]["State"] == "running" && t["DesiredState"] == "running");
        let task = |task: &Json| {
            let attachment = |a: &Json| {
                (text(&a["Network"]["Spec"]["Name"]), items(&a["Addresses"]).filter_map(address).collect())
            };
            (text(&task["ID"]), items(&task["NetworksAttachments"]).map(attachment).collect())
        };
        Ok(Self {
            told_by: manager,
            nodes: items(&get("/nodes")?).map(Node::read).collect(),
            overlays: overlays.map(|network| text(&network["Name"])).collect(),
            secrets: items(&get("/secrets")?).map(|secret| text(&secret["Spec"]["Name"])).collect(),
            services: items(&get("/services")?).map(|s| Service::read(s, &names)).collect::<Result<_>>()?,
            tasks: tasks.map(task).collect(),
        })
    }

    /// What it has of the ledger's keys.
    pub fn entries(&self) -> BTreeMap<Key, Value> {
        let networks = self.overlays.iter().map(|name| (Key::Network(name.clone()), Value::Present));
        let secrets = self.secrets.iter().map(|name| (Key::Secret(name.clone()), Value::Present));
        let services = self.services.iter().flat_map(|service| {
            [
                (Key::Replicas(service.name.clone()), service.replicas.map_or(Value::Global, Value::Number)),
                (Key::Revision(service.name.clone()), Value::Number(service.revision)),
            ]
        });
        networks.chain(secrets).chain(services).collect()
    }
}

impl Node {
    fn read(node: &Json) -> Self {
        Self {
            hostname: text(&node["Description"]["Hostname"]),
            state: text(&node["Status"]["State"]),
            role: text(&node["Spec"]["Role"]),
            availability: text(&node["Spec"]["Availability"]),
            is_reachable_manager: node["ManagerStatus"]["Reachability"] == "reachable",
        }
    }
}

impl Service {
    fn read(service: &Json, networks: &BTreeMap<String, String>) -> Result<Self> {
        let (spec, mut vips) = (&service["Spec"], Addresses::new());
        let container = &spec["TaskTemplate"]["ContainerSpec"];
        for vip in items(&service["Endpoint"]["VirtualIPs"]).chain(items(&service["Rn"]["VirtualIPs"])) {
            let network =
                networks.get(&text(&vip["NetworkID"])).with_context(|| format!("no network for {vip}"))?;
            vips.entry(network.clone()).or_default().extend(address(&vip["Addr"]));
        }
        let revision =
            items(&container["Env"]).find_map(|v| v.as_str()?.strip_prefix("REVISION=")?.parse().ok());
        Ok(Self {
            name: text(&spec["Name"]),
            replicas: spec["Mode"]["Replicated"]["Replicas"].as_u64().and_then(|n| n.try_into().ok()),
            revision: revision.with_context(|| format!("no revision in {spec}"))?,
            port: spec["EndpointSpec"]["Ports"][0]["PublishedPort"].as_u64().and_then(|n| n.try_into().ok()),
            secret: container["Secrets"][0]["SecretName"].as_str().map(str::to_owned),
            has_device: spec["Labels"]["rn.devices"].is_string(),
            prefers_nearest: spec["Labels"]["rn.prefer"] == "nearest",
            vips,
        })
    }
}

impl Container {
    fn read(host: HostId, shown: &Json) -> Self {
        let name = text(&shown["Name"]).trim_start_matches('/').to_owned();
        let label = |key: &str| shown["Config"]["Labels"][key].as_str().map(str::to_owned);
        let owner = match (label("com.docker.swarm.service.name"), label("com.docker.swarm.task.id")) {
            (Some(service), Some(id)) => Owner::Task { service, id },
            _ if name == VISITOR => Owner::Judge,
            _ => {
                let port = text(&shown["HostConfig"]["PortBindings"]["80/tcp"][0]["HostPort"]).parse().ok();
                Owner::User { overlay: label("overlay"), port }
            }
        };
        let networks = shown["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
        let addresses = networks.map(|(network, on)| {
            (
                network.clone(),
                [&on["IPAddress"], &on["GlobalIPv6Address"]].into_iter().filter_map(address).collect(),
            )
        });
        let state = &shown["State"];
        Self {
            host,
            name,
            hostname: text(&shown["Config"]["Hostname"]),
            owner,
            process: (state["Status"] == "running").then(|| format!("/proc/{}", state["Pid"]).into()),
            addresses: addresses.collect(),
        }
    }

    /// Its entry in the ledger, if a user has started it.
    pub fn entry(&self) -> Option<(Key, Value)> {
        let Owner::User { overlay, .. } = &self.owner else { return None };
        let value = match overlay {
            _ if self.process.is_none() => Value::Stopped,
            Some(overlay) if !self.is_on(overlay) => Value::Detached,
            _ => Value::Running,
        };
        Some((Key::Container { host: self.host, name: self.name.clone(), overlay: overlay.clone() }, value))
    }

    pub fn is_on(&self, network: &str) -> bool {
        self.addresses.get(network).is_some_and(|addresses| !addresses.is_empty())
    }

    /// A file below its process's directory in `/proc`.
    pub fn file(&self, path: &str) -> Result<String> {
        let path = self.process.as_ref().context("it does not run")?.join(path);
        fs::read_to_string(&path).with_context(|| path.display().to_string())
    }

    /// Runs `f` in its network namespace.
    pub fn enter<T: Send>(&self, f: impl FnOnce() -> T + Send) -> Result<T> {
        lan::enter(&self.process.as_ref().context("it does not run")?.join("ns/net"), f)
    }

    /// The addresses that its interfaces really have.
    pub fn configured(&self) -> Result<BTreeSet<IpAddr>> {
        self.enter(|| {
            let ours = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name.starts_with("eth"));
            let addresses = ours.filter_map(|entry| {
                let address = entry.address?;
                let v6 = address.as_sockaddr_in6().map(|a| a.ip()).filter(|a| !a.is_unicast_link_local());
                v6.map(IpAddr::from).or(address.as_sockaddr_in().map(|a| a.ip().into()))
            });
            Ok(addresses.collect())
        })?
    }
}

impl std::fmt::Display for Container {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} on {}", self.name, self.host)
    }
}
