//! A container of another runtime: how it is stored, and how it is converted to a workload.

use std::path::PathBuf;

use kernel::netns::NetnsId;
use network::desired::BORROWED_GATEWAY;
use prost::Message;
use proto::{
    convert::Malformed,
    error::ApiError,
    model::{
        AttachmentId, CONTAINER_ID_LEN, ContainerId, ContainerSpec, Endpoint, EndpointSettings, NetworkId,
        Owner, PortConfig, Resources, SubnetAddr, Task, TaskId, TaskState, TaskStatus, Workload, WorkloadId,
    },
    pb, rules,
};

use crate::{containers::run::with_settings, digits_of, managers::AttachmentRequest};

/// A CNI request for an interface in a container.
#[derive(Debug, Clone, PartialEq)]
pub struct CniRequest {
    /// The container's id in its runtime.
    pub container: String,
    /// Path of its network namespace.
    pub netns: PathBuf,
    /// Name of the interface in the container.
    pub ifname: String,
    /// Name of the CNI network configuration.
    pub config: String,
    /// Name of the container; empty if the runtime does not tell.
    pub name: String,
    /// The network, and the settings there.
    pub endpoint: EndpointSettings,
    /// Published ports of this machine.
    pub ports: Vec<PortConfig>,
}

/// A container of another runtime that is connected to our networks.
#[derive(Debug, Clone, PartialEq)]
pub struct CniContainer {
    /// Our id.
    pub id: ContainerId,
    /// The id in its runtime.
    pub runtime_id: String,
    /// Its name.
    pub name: String,
    /// Path of its network namespace.
    pub netns: PathBuf,
    /// Identifies that namespace, in case the path is reused.
    pub netns_id: NetnsId,
    /// Its interfaces, oldest first.
    pub interfaces: Vec<CniInterface>,
    /// Its published ports.
    pub ports: Vec<PortConfig>,
    /// The task that holds its addresses on a swarm's networks, if it is on any.
    pub task: Option<TaskId>,
    /// It has been connected before, and keeps what it has.
    pub(super) is_up: bool,
}

/// An interface of such a container.
#[derive(Debug, Clone, PartialEq)]
pub struct CniInterface {
    /// Its name in the container.
    pub ifname: String,
    /// Name of the CNI network configuration.
    pub config: String,
    /// The requested settings.
    pub settings: EndpointSettings,
    /// The network.
    pub network: NetworkId,
    /// Its addresses on a local network; none if the managers of a swarm hold them.
    pub addrs: Option<Vec<SubnetAddr>>,
}

/// Our id for a container. Its runtime's id if that has the same format, as podman's and CRI-O's do.
pub(super) fn container_id(runtime_id: &str) -> ContainerId {
    let is_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
    if runtime_id.len() == CONTAINER_ID_LEN
        && runtime_id.bytes().all(is_hex)
        && let Ok(id) = runtime_id.parse()
    {
        return id;
    }
    // 64 hexadecimal digits are always a valid id.
    digits_of(runtime_id).parse().unwrap_or_else(|_| ContainerId::random())
}

impl CniContainer {
    /// A container that is not connected yet.
    pub(super) fn new(request: &CniRequest, netns_id: NetnsId) -> Self {
        let id = container_id(&request.container);
        // A name that is invalid in DNS would be useless, so its id is used instead.
        let is_name = |name: &&String| name.split('.').all(rules::is_dns_label);
        let name = [&request.name, &request.container].into_iter().find(is_name);
        Self {
            name: name.cloned().unwrap_or_else(|| id.short().to_owned()),
            runtime_id: request.container.clone(),
            netns: request.netns.clone(),
            netns_id,
            interfaces: Vec::new(),
            ports: Vec::new(),
            task: None,
            is_up: false,
            id,
        }
    }

    /// Refuses an interface that conflicts with the existing ones.
    pub(super) fn check(&self, request: &CniRequest) -> Result<(), ApiError> {
        let (name, ifname, network) = (&self.name, &request.ifname, &request.endpoint.network);
        if ifname == BORROWED_GATEWAY {
            return Err(ApiError::invalid(format!(
                "container {name}: the interface name {ifname} is reserved for the gateway bridge"
            ))
            .help("choose another name"));
        }
        if self.interfaces.iter().any(|i| i.ifname == *ifname) {
            return Err(ApiError::conflict(format!("container {name} already has an interface {ifname}"))
                .help("the runtime must first remove it with DEL"));
        }
        for alias in &request.endpoint.aliases {
            if !alias.split('.').all(rules::is_dns_label) {
                return Err(ApiError::invalid(format!(
                    "container {name}: alias {alias:?} is not a valid DNS name"
                ))
                .help("use letters, digits, '-' and '_'; begin and end with a letter or digit"));
            }
        }
        if !self.ports.is_empty() && !request.ports.is_empty() && self.ports != request.ports {
            return Err(ApiError::conflict(format!(
                "container {name}: the ports for {ifname} on network {network} differ from its present ones, \
                 but all networks of a container share its published ports"
            ))
            .help("specify the same ports for each network, or none after the first"));
        }
        Ok(())
    }

    /// Refuses a network that it is already on.
    pub(super) fn check_network(&self, network: &NetworkId) -> Result<(), ApiError> {
        match self.interfaces.iter().find(|i| i.network == *network) {
            Some(there) => Err(ApiError::conflict(format!(
                "container {} is already connected to network {} by its interface {}",
                self.name, there.settings.network, there.ifname
            ))),
            None => Ok(()),
        }
    }

    /// Its interfaces on a swarm's networks.
    pub(super) fn of_swarm(&self) -> impl Iterator<Item = &CniInterface> {
        self.interfaces.iter().filter(|i| i.addrs.is_none())
    }

    /// The request to the managers for its swarm networks, optionally with one more.
    pub(super) fn attachment(&self, more: Option<&CniRequest>) -> AttachmentRequest {
        let settings = self.of_swarm().map(|i| &i.settings).chain(more.map(|request| &request.endpoint));
        AttachmentRequest {
            container: self.id.clone(),
            name: self.name.clone(),
            networks: settings.cloned().collect(),
            ports: self.ports.clone(),
            task: self.task.clone(),
        }
    }

    /// Converts it to a workload. `task` is the task that holds its addresses on a swarm's networks.
    pub(super) fn workload(&self, task: Option<&Task>) -> Workload {
        let attachments = || task.iter().flat_map(|task| &task.allocation).flat_map(|a| &a.attachments);
        let endpoint = |(number, interface): (u32, &CniInterface)| {
            let addrs = match &interface.addrs {
                Some(addrs) => addrs.clone(),
                None => attachments().find(|a| a.network == interface.network)?.addrs.clone(),
            };
            let endpoint = Endpoint::new(interface.network.clone(), number, addrs);
            let mut endpoint = with_settings(endpoint, &interface.settings, &ContainerSpec::default());
            endpoint.interface.name = Some(interface.ifname.clone());
            Some(endpoint)
        };
        let state = if self.is_up { TaskState::Running } else { TaskState::Assigned };
        let attachment =
            task.map(|task| AttachmentId { task: task.id.clone(), service: task.service_id.clone() });
        Workload {
            id: WorkloadId::from(&self.id),
            name: self.name.clone(),
            spec: ContainerSpec::default(),
            limits: Resources::default(),
            host_network: false,
            endpoints: (0..).zip(&self.interfaces).filter_map(endpoint).collect(),
            ingress_addrs: Vec::new(),
            ports: self.ports.clone(),
            desired: TaskState::Running,
            status: TaskStatus { state, ..TaskStatus::default() },
            owner: Owner::Runtime { container: self.id.clone(), netns: self.netns.clone(), attachment },
        }
    }

    /// Serialises it for its file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let interface = |i: &CniInterface| pb::CniInterface {
            name: i.ifname.clone(),
            config: i.config.clone(),
            settings: Some(i.settings.clone().into()),
            network_id: i.network.to_string(),
            addrs: i.addrs.iter().flatten().map(ToString::to_string).collect(),
        };
        let message = pb::CniContainer {
            id: self.id.to_string(),
            runtime_id: self.runtime_id.clone(),
            name: self.name.clone(),
            netns: self.netns.to_string_lossy().into_owned(),
            netns_device: self.netns_id.device,
            netns_inode: self.netns_id.inode,
            interfaces: self.interfaces.iter().map(interface).collect(),
            ports: self.ports.iter().map(Into::into).collect(),
            task_id: self.task.as_ref().map(ToString::to_string).unwrap_or_default(),
        };
        message.encode_to_vec()
    }

    /// Parses its file.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ApiError> {
        let invalid = |error: &dyn std::fmt::Display| ApiError::invalid(error.to_string());
        let message = pb::CniContainer::decode(bytes).map_err(|e| invalid(&e))?;
        let interface = |i: pb::CniInterface| {
            let addrs: Result<Vec<SubnetAddr>, _> = i.addrs.iter().map(|a| a.parse()).collect();
            Ok::<_, ApiError>(CniInterface {
                ifname: i.name,
                config: i.config,
                settings: i.settings.unwrap_or_default().try_into()?,
                network: i.network_id.parse().map_err(|e| invalid(&e))?,
                addrs: Some(addrs.map_err(|e| invalid(&e))?).filter(|addrs| !addrs.is_empty()),
            })
        };
        let ports: Result<_, Malformed> = message.ports.into_iter().map(TryInto::try_into).collect();
        let task = (!message.task_id.is_empty()).then(|| message.task_id.parse()).transpose();
        Ok(Self {
            id: message.id.parse().map_err(|e| invalid(&e))?,
            runtime_id: message.runtime_id,
            name: message.name,
            netns: message.netns.into(),
            netns_id: NetnsId { device: message.netns_device, inode: message.netns_inode },
            interfaces: message.interfaces.into_iter().map(interface).collect::<Result<_, _>>()?,
            ports: ports?,
            task: task.map_err(|e| invalid(&e))?,
            is_up: true,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn request(ifname: &str, network: &str) -> CniRequest {
        CniRequest {
            container: "pod-1".into(),
            netns: "/run/netns/x".into(),
            ifname: ifname.into(),
            config: "app".into(),
            name: "web".into(),
            endpoint: EndpointSettings { network: network.into(), ..EndpointSettings::default() },
            ports: vec![PortConfig { target: 80, published: 8080, ..PortConfig::default() }],
        }
    }

    fn container() -> CniContainer {
        let wanted = request("eth0", "app");
        let mut container = CniContainer::new(&wanted, NetnsId { device: 4, inode: 4_026_532_000 });
        let interface = |ifname: &str, addrs: Option<&str>| CniInterface {
            ifname: ifname.into(),
            config: "app".into(),
            settings: EndpointSettings {
                network: ifname.into(),
                aliases: vec!["db".into()],
                ..wanted.endpoint.clone()
            },
            network: NetworkId::of_machine(),
            addrs: addrs.map(|a| vec![a.parse().unwrap()]),
        };
        container.interfaces = vec![interface("eth0", Some("10.0.0.2/24")), interface("eth1", None)];
        container.ports = wanted.ports;
        container.task = Some(TaskId::random());
        container.is_up = true;
        container
    }

    #[test]
    fn it_is_read_as_it_was_written() {
        let container = container();
        assert_eq!(CniContainer::decode(&container.encode()).unwrap(), container);
        assert!(CniContainer::decode(b"\xff").is_err());
    }

    #[test]
    fn an_id_of_our_form_stays_and_any_other_becomes_one() {
        let ours = ContainerId::random();
        assert_eq!(container_id(ours.as_str()), ours);
        for other in ["cnitool-77383ca0a0715733ca6f", "pod", &ours.as_str().to_uppercase()] {
            let id = container_id(other);
            assert_eq!(id.as_str().len(), CONTAINER_ID_LEN);
            assert_eq!(id, container_id(other), "the same each time");
        }
        assert_ne!(container_id("a"), container_id("b"));
    }

    #[test]
    fn what_it_cannot_have_is_refused() {
        let container = container();
        let refused = |request: CniRequest| container.check(&request).unwrap_err().to_string();
        assert!(refused(request("eth0", "other")).contains("already has an interface eth0"));
        assert!(refused(request(BORROWED_GATEWAY, "other")).contains("is reserved"));
        let mut ports = request("eth2", "other");
        ports.ports[0].published = 9090;
        assert!(refused(ports).contains("share its published ports"));
        let mut alias = request("eth2", "other");
        alias.endpoint.aliases = vec!["a b".into()];
        assert!(refused(alias).contains("\"a b\""));
        container.check(&request("eth2", "other")).unwrap();
        assert!(container.check_network(&container.interfaces[1].network).is_err());
        container.check_network(&NetworkId::of_machine()).unwrap();
    }

    #[test]
    fn without_its_place_it_is_on_the_machines_own_networks() {
        let container = container();
        let workload = container.workload(None);
        assert_eq!(workload.endpoints.len(), 1);
        assert_eq!(workload.endpoints[0].interface.name.as_deref(), Some("eth0"));
        assert_eq!(container.attachment(None).networks.len(), 1);
        assert_eq!(container.attachment(Some(&request("eth2", "third"))).networks.len(), 2);
    }
}
