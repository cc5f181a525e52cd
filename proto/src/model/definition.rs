//! The definition of a container: all its options. Requests are read into it, and `inspect` is written from
//! it.

use std::collections::BTreeSet;

use super::{
    BRIDGE_NETWORK, ContainerId, ContainerSpec, EndpointSettings, HOST_NETWORK, Link, MountKind, NO_NETWORK,
    NetworkId, PortConfig, Resources, RestartRule, Shares, SubnetAddr, TaskId, Timestamp,
};
use crate::{error::ApiError, rules};

/// A container as specified by a user, and the state that has to survive a restart of the daemon.
#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    /// Its id.
    pub id: ContainerId,
    /// Its name, unique on the machine.
    pub name: String,
    /// Time of creation.
    pub created_at: Timestamp,
    /// What to run.
    pub spec: ContainerSpec,
    /// What the name of its image stood for at its creation; empty if an earlier release has created it.
    pub image_id: String,
    /// Upper limits.
    pub limits: Resources,
    /// Its networks, in order.
    pub networks: Vec<EndpointSettings>,
    /// Published ports.
    pub ports: Vec<PortConfig>,
    /// Ports that it or its image exposes (`--expose`). Links open them.
    pub exposed: Vec<PortConfig>,
    /// Restart policy.
    pub restart: RestartRule,
    /// Remove it when it ends (`--rm`).
    pub auto_remove: bool,
    /// Stopped by a user, or never started.
    pub stopped: bool,
    /// Its interfaces while it runs or is about to.
    pub interfaces: Vec<ContainerInterface>,
    /// The task that holds its addresses on the swarm's networks, if any.
    pub task: Option<TaskId>,
    /// Number of automatic restarts.
    pub restarts: u32,
    /// Why the last start failed.
    pub failure: Option<StartFailure>,
    /// JSON: fields as the client wrote them, returned by `inspect`.
    pub as_written: String,
}

/// A container's interface on one of its networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerInterface {
    /// 0 for `eth0`, and so on.
    pub number: u32,
    /// The network, as in [`EndpointSettings::network`].
    pub network: String,
    /// Id and addresses on a local network. None for a swarm's network, whose managers hold the addresses.
    pub local: Option<(NetworkId, Vec<SubnetAddr>)>,
}

/// Changes to a definition; empty fields stay the same.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefinitionUpdate {
    /// CPUs in billionths of a CPU; 0 = unlimited.
    pub nano_cpus: Option<u64>,
    /// Memory in bytes; 0 = unlimited.
    pub memory_bytes: Option<u64>,
    /// Number of processes; 0 = unlimited.
    pub pids: Option<u64>,
    /// Further limits; unset ones stay the same.
    pub shares: Shares,
    /// Restart policy.
    pub restart: Option<RestartRule>,
}

/// What a request for a new container has beside its definition. The engine resolves these when it creates
/// it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreateOptions {
    /// The platform that the client insists on, such as `linux/arm64`; empty = any.
    pub platform: String,
    /// Publish every port that it or its image exposes, on free ports of the host (`-P`).
    pub publish_all: bool,
    /// Containers whose mounts it gets too, each with whether they become read-only.
    pub volumes_from: Vec<(String, bool)>,
    /// The driver of its anonymous volumes; empty = `local`.
    pub volume_driver: String,
    /// Rows and columns of its terminal at the first start.
    pub console_size: Option<(u16, u16)>,
}

/// What is kept of a failed start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartFailure {
    /// The error, with its help.
    pub message: String,
    /// One of [`crate::exit_code`].
    pub exit_code: i32,
}

/// Prefix of a network's name that refers to another container's network.
pub const OF_CONTAINER: &str = "container:";

/// The network mode of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkMode<'a> {
    /// An interface on each of its networks.
    Networks,
    /// The host's network.
    Host,
    /// A loopback interface only.
    None,
    /// The network of another container.
    Container(&'a str),
}

impl Definition {
    /// A container without options that was never started.
    pub fn new(id: ContainerId) -> Self {
        Self {
            id,
            name: String::new(),
            created_at: Timestamp::default(),
            spec: ContainerSpec::default(),
            limits: Resources::default(),
            networks: Vec::new(),
            ports: Vec::new(),
            exposed: Vec::new(),
            restart: RestartRule::No,
            auto_remove: false,
            stopped: true,
            interfaces: Vec::new(),
            task: None,
            restarts: 0,
            failure: None,
            as_written: String::new(),
            image_id: String::new(),
        }
    }

    /// Its links on the default bridge, which belong to the container. Elsewhere they belong to the endpoint.
    pub fn links(&self) -> &[Link] {
        let bridge = self.networks.iter().find(|n| n.network == BRIDGE_NETWORK);
        bridge.map(|endpoint| endpoint.links.as_slice()).unwrap_or_default()
    }

    /// Its network mode.
    pub fn network_mode(&self) -> NetworkMode<'_> {
        let is = |name: &str| self.networks.iter().any(|n| n.network == name);
        match self.networks.iter().find_map(|n| n.network.strip_prefix(OF_CONTAINER)) {
            Some(container) => NetworkMode::Container(container),
            None if is(HOST_NETWORK) => NetworkMode::Host,
            None if is(NO_NETWORK) => NetworkMode::None,
            None => NetworkMode::Networks,
        }
    }

    /// Whether it uses the host's network.
    pub fn is_on_host_network(&self) -> bool {
        self.network_mode() == NetworkMode::Host
    }

    /// Whether it has no network.
    pub fn is_isolated(&self) -> bool {
        self.network_mode() == NetworkMode::None
    }

    /// Whether it has a network namespace with interfaces of its own.
    pub fn has_sandbox(&self) -> bool {
        self.network_mode() == NetworkMode::Networks
    }

    /// The definition with one more network. If the container runs, it also gets an interface number; the
    /// lowest free one is skipped if the gateway bridge's interface has it (`beside_gateway`).
    ///
    /// # Errors
    /// It is connected already, or cannot be.
    pub fn connected(&self, wanted: EndpointSettings, beside_gateway: bool) -> Result<Self, ApiError> {
        if self.networks.iter().any(|n| n.network == wanted.network) {
            let (name, network) = (&self.name, &wanted.network);
            return Err(ApiError::denied(format!(
                "endpoint with name {name} already exists in network {network}"
            )));
        }
        if wanted.network == HOST_NETWORK {
            return Err(between_host());
        }
        if matches!(self.network_mode(), NetworkMode::Host | NetworkMode::Container(_)) {
            return Err(ApiError::invalid(
                "container sharing network namespace with another container or host cannot be connected to any other network",
            ));
        }
        if wanted.network == BRIDGE_NETWORK && !wanted.links.is_empty() {
            return Err(ApiError::invalid("links are only supported for user-defined networks"));
        }
        let mut free = self.free_numbers();
        let of_gateway = if beside_gateway { free.next() } else { None };
        let number = free.next().unwrap_or_default();
        let is_unnamed = |i: &&ContainerInterface| {
            self.networks.iter().any(|n| n.network == i.network && n.interface_name().is_none())
        };
        let mut numbered = self.interfaces.iter().filter(is_unnamed).map(|i| i.number).chain(of_gateway);
        if let Some(name) = wanted.interface_name()
            && numbered.any(|number| name == format!("eth{number}"))
        {
            return Err(rules::interface::taken(&format!("container {}", self.name), name));
        }
        let mut after = self.clone();
        after.interfaces.push(ContainerInterface { number, network: wanted.network.clone(), local: None });
        after.networks.push(wanted);
        rules::definition::check(&after)?;
        Ok(after)
    }

    /// The definition of a container that does not run, with this endpoint instead of the one it has on that network.
    ///
    /// # Errors
    /// It cannot be connected.
    pub fn with_endpoint(&self, mut wanted: EndpointSettings) -> Result<Self, ApiError> {
        let mut after = Self { interfaces: Vec::new(), ..self.clone() };
        let Some(endpoint) = after.networks.iter_mut().find(|n| n.network == wanted.network) else {
            return Ok(Self { interfaces: Vec::new(), ..after.connected(wanted, false)? });
        };
        if wanted.network == BRIDGE_NETWORK {
            wanted.links = std::mem::take(&mut endpoint.links);
        }
        *endpoint = wanted;
        rules::definition::check(&after)?;
        Ok(after)
    }

    /// The number of its interface on each network, at a start. One that has a name leaves the low numbers to the others.
    pub fn first_numbers(&self) -> Vec<u32> {
        let unnamed = self.networks.iter().filter(|endpoint| endpoint.interface_name().is_none()).count();
        let (mut low, mut high) = (self.free_numbers(), self.free_numbers().skip(unnamed));
        let in_name = |name: &str| {
            name.strip_prefix("eth")?.parse().ok().filter(|n: &u32| *n < 100 && name == format!("eth{n}"))
        };
        let number = |endpoint: &EndpointSettings| match endpoint.interface_name() {
            Some(name) => in_name(name).or_else(|| high.next()),
            None => low.next(),
        };
        self.networks.iter().filter_map(number).collect()
    }

    /// Numbers for further interfaces, without those that a user has taken by naming an interface `ethN`.
    pub fn free_numbers(&self) -> impl Iterator<Item = u32> {
        (0..).filter(|number| {
            let name = format!("eth{number}");
            self.interfaces.iter().all(|i| i.number != *number)
                && self.networks.iter().all(|n| n.interface_name() != Some(&name))
        })
    }

    /// The definition without the network with one of these names.
    ///
    /// # Errors
    /// It is not connected.
    pub fn disconnected(&self, names: &[String]) -> Result<Self, ApiError> {
        if !self.networks.iter().any(|n| names.contains(&n.network)) {
            let (name, network) = (&self.name, names.last().map_or("", String::as_str));
            // Docker's status, and its words, which differ for a container that runs.
            let the = if self.interfaces.is_empty() { "the " } else { "" };
            return Err(ApiError::internal(format!(
                "container {name} is not connected to {the}network {network}"
            )));
        }
        if self.is_on_host_network() {
            return Err(between_host());
        }
        let mut after = self.clone();
        after.networks.retain(|n| !names.contains(&n.network));
        after.interfaces.retain(|i| !names.contains(&i.network));
        Ok(after)
    }

    /// The definition with other limits or another restart policy.
    ///
    /// # Errors
    /// The result would not be valid.
    pub fn updated(&self, update: &DefinitionUpdate) -> Result<Self, ApiError> {
        let mut wanted = self.clone();
        let limits = &mut wanted.limits;
        limits.nano_cpus = update.nano_cpus.unwrap_or(limits.nano_cpus);
        limits.memory_bytes = update.memory_bytes.unwrap_or(limits.memory_bytes);
        limits.pids = update.pids.unwrap_or(limits.pids);
        let shares = &mut wanted.spec.machine.shares;
        *shares = shares.updated(&update.shares);
        // Either way to limit CPU time replaces the other.
        if update.nano_cpus.is_some() {
            (shares.cpu_period, shares.cpu_quota) = (update.shares.cpu_period, update.shares.cpu_quota);
        } else if update.shares.cpu_quota != 0 {
            limits.nano_cpus = 0;
        }
        if let Some(restart) = update.restart {
            if wanted.auto_remove {
                return Err(ApiError::conflict(
                    "Restart policy cannot be updated because AutoRemove is enabled for the container",
                ));
            }
            wanted.restart = restart;
        }
        let object = format!("container {}", wanted.name);
        rules::resources(&object, &wanted.limits, &Default::default())?;
        let after = &wanted.spec.machine.shares;
        let both = u64::try_from(after.memory_and_swap).unwrap_or_default();
        if update.shares.memory_and_swap == 0 && both != 0 && both < wanted.limits.memory_bytes {
            return Err(ApiError::conflict(
                "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time",
            ));
        }
        rules::shares(&object, after, &wanted.limits)?;
        Ok(wanted)
    }

    /// The volumes that it mounts by name, which may be anonymous ones of other containers.
    pub fn volumes(&self) -> BTreeSet<String> {
        let named = self
            .spec
            .mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty());
        named.map(|mount| mount.source.clone()).collect()
    }
}

/// Docker's message.
fn between_host() -> ApiError {
    ApiError::invalid("container cannot be disconnected from host network or connected to host network")
}
