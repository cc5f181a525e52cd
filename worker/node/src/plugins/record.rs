//! Records of what plugins have created, on disk, so that they can be asked to remove it even after a reboot.

use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    str::FromStr,
};

use ipnet::IpNet;
use plugin::PluginPool;
use prost::Message;
use proto::{
    error::ApiError,
    model::{Endpoint, Mac, NetworkId, PluginDevice, SubnetAddr, WorkloadId},
    pb,
};

use crate::digits_of;

/// What plugins have created for a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NetworkRecord {
    pub network: NetworkId,
    /// The plugin that is its driver.
    pub driver: Option<String>,
    /// The plugin that assigns its addresses, and its address pools there.
    pub ipam: Option<(String, Vec<PluginPool>)>,
}

/// What a plugin has created for a workload on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EndpointRecord {
    pub workload: WorkloadId,
    pub network: NetworkId,
    /// The plugin.
    pub driver: String,
    /// Its interface, once it exists.
    pub interface: Option<PluginInterface>,
}

/// An interface created by a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PluginInterface {
    pub device: PluginDevice,
    /// Prefix of its name in the container.
    pub prefix: String,
    pub mac: Mac,
    /// Addresses that the plugin has chosen, for families in which it was given none.
    pub addrs: Vec<SubnetAddr>,
}

impl PluginInterface {
    /// Gives an endpoint what the plugin has chosen.
    pub fn complete(&self, endpoint: &mut Endpoint) {
        endpoint.mac = Some(self.mac);
        endpoint.addrs.retain(|addr| !self.addrs.contains(addr));
        endpoint.addrs.extend(&self.addrs);
    }
}

/// 64 hexadecimal digits that identify a container's endpoint on a network.
pub fn endpoint_id(network: &NetworkId, workload: &str) -> String {
    digits_of(&format!("{network}/{workload}"))
}

fn invalid(error: impl std::fmt::Display) -> ApiError {
    ApiError::invalid(error.to_string())
}

fn name(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn parsed<T: FromStr<Err: std::fmt::Display>>(texts: &[String]) -> Result<Vec<T>, ApiError> {
    texts.iter().map(|text| text.parse().map_err(invalid)).collect()
}

impl NetworkRecord {
    fn encode(&self) -> Vec<u8> {
        let pool = |pool: &PluginPool| pb::PluginPool {
            id: pool.id.clone(),
            subnet: pool.subnet.to_string(),
            gateway: pool.gateway.to_string(),
            auxiliary: pool.auxiliary.iter().map(ToString::to_string).collect(),
        };
        let (ipam_driver, pools) = self.ipam.clone().unwrap_or_default();
        let message = pb::PluginNetwork {
            network_id: self.network.to_string(),
            driver: self.driver.clone().unwrap_or_default(),
            ipam_driver,
            pools: pools.iter().map(pool).collect(),
        };
        message.encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> Result<Self, ApiError> {
        let message = pb::PluginNetwork::decode(bytes).map_err(invalid)?;
        let pool = |pool: pb::PluginPool| {
            let (subnet, gateway) =
                (pool.subnet.parse().map_err(invalid)?, pool.gateway.parse().map_err(invalid)?);
            Ok::<_, ApiError>(PluginPool {
                id: pool.id,
                subnet,
                gateway,
                auxiliary: parsed(&pool.auxiliary)?,
            })
        };
        let pools = message.pools.into_iter().map(pool).collect::<Result<_, _>>()?;
        Ok(Self {
            network: message.network_id.parse().map_err(invalid)?,
            driver: name(message.driver),
            ipam: name(message.ipam_driver).map(|driver| (driver, pools)),
        })
    }
}

impl EndpointRecord {
    /// The endpoint's id in the plugins' protocol.
    pub fn id(&self) -> String {
        endpoint_id(&self.network, self.workload.as_str())
    }

    fn encode(&self) -> Vec<u8> {
        let route = |(net, via): &(IpNet, Option<IpAddr>)| pb::PluginRoute {
            destination: net.to_string(),
            via: via.map(|via| via.to_string()).unwrap_or_default(),
        };
        let mut message = pb::PluginEndpoint {
            workload: self.workload.to_string(),
            network_id: self.network.to_string(),
            driver: self.driver.clone(),
            ..pb::PluginEndpoint::default()
        };
        if let Some(PluginInterface { device, prefix, mac, addrs }) = &self.interface {
            message.device.clone_from(&device.name);
            message.prefix.clone_from(prefix);
            message.mac = mac.to_string();
            message.addrs = addrs.iter().map(ToString::to_string).collect();
            message.gateways = device.gateways.iter().map(ToString::to_string).collect();
            message.routes = device.routes.iter().map(route).collect();
            message.no_gateway_bridge = device.no_gateway_bridge;
        }
        message.encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> Result<Self, ApiError> {
        let message = pb::PluginEndpoint::decode(bytes).map_err(invalid)?;
        let route = |route: pb::PluginRoute| {
            let via = name(route.via).map(|via| via.parse()).transpose().map_err(invalid)?;
            Ok::<_, ApiError>((route.destination.parse().map_err(invalid)?, via))
        };
        let interface = match name(message.device) {
            None => None,
            Some(device) => Some(PluginInterface {
                device: PluginDevice {
                    name: device,
                    gateways: parsed(&message.gateways)?,
                    routes: message.routes.into_iter().map(route).collect::<Result<_, _>>()?,
                    no_gateway_bridge: message.no_gateway_bridge,
                },
                prefix: message.prefix,
                mac: message.mac.parse().map_err(invalid)?,
                addrs: parsed(&message.addrs)?,
            }),
        };
        Ok(Self {
            workload: message.workload.parse().map_err(invalid)?,
            network: message.network_id.parse().map_err(invalid)?,
            driver: message.driver,
            interface,
        })
    }
}

/// The directory with one file per network and per endpoint.
#[derive(Debug, Clone)]
pub(super) struct Records(PathBuf);

const NETWORK: &str = "network-";
const ENDPOINT: &str = "endpoint-";

impl Records {
    /// Opens the directory and loads its content.
    pub fn open(dir: PathBuf) -> io::Result<(Self, Vec<NetworkRecord>, Vec<EndpointRecord>)> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        durable::sweep(&dir)?;
        let (mut networks, mut endpoints) = (Vec::new(), Vec::new());
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            let file = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if path.extension().is_some() {
            } else if file.starts_with(NETWORK) {
                networks.extend(load(&path, NetworkRecord::decode)?);
            } else if file.starts_with(ENDPOINT) {
                endpoints.extend(load(&path, EndpointRecord::decode)?);
            }
        }
        Ok((Self(dir), networks, endpoints))
    }

    fn network(&self, network: &NetworkId) -> PathBuf {
        self.0.join(format!("{NETWORK}{network}"))
    }

    fn endpoint(&self, endpoint: &EndpointRecord) -> PathBuf {
        self.0.join(format!("{ENDPOINT}{}", endpoint.id()))
    }

    pub fn save_network(&self, record: &NetworkRecord) -> io::Result<()> {
        concurrency::blocking(|| {
            durable::save(&self.network(&record.network), &record.encode(), durable::PRIVATE)
        })
    }

    pub fn forget_network(&self, network: &NetworkId) -> io::Result<()> {
        concurrency::blocking(|| durable::remove(&self.network(network)))
    }

    pub fn save_endpoint(&self, record: &EndpointRecord) -> io::Result<()> {
        concurrency::blocking(|| durable::save(&self.endpoint(record), &record.encode(), durable::PRIVATE))
    }

    pub fn forget_endpoint(&self, record: &EndpointRecord) -> io::Result<()> {
        concurrency::blocking(|| durable::remove(&self.endpoint(record)))
    }
}

fn load<T>(path: &Path, parse: fn(&[u8]) -> Result<T, ApiError>) -> io::Result<Option<T>> {
    let kept = durable::load_or_set_aside(path, parse).map_err(io::Error::other)?;
    Ok(kept.or_tell(|aside| {
        tracing::error!("{aside}; a plugin may not be told to remove a network or an endpoint")
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::ContainerId;

    use super::*;

    #[test]
    fn frozen_records_are_read() {
        let network =
            b"\x0a\x01n\x1a\x01i\x22\x24\x0a\x01p\x12\x0b10.1.0.0/24\x1a\x0810.1.0.1\x22\x0810.1.0.2";
        let read = NetworkRecord::decode(network).unwrap();
        assert_eq!(read.ipam.as_ref().unwrap().1[0].auxiliary, ["10.1.0.2".parse::<IpAddr>().unwrap()]);
        assert_eq!(read.encode(), network);
        let endpoint = b"\x0a\x01w\x12\x01n\x1a\x01d\x22\x01v\x32\x1102:00:00:00:00:01\x52\x0b10.1.0.3/24";
        let read = EndpointRecord::decode(endpoint).unwrap();
        assert_eq!(read.interface.as_ref().unwrap().addrs, ["10.1.0.3/24".parse().unwrap()]);
        assert_eq!(read.encode(), endpoint);
    }

    #[test]
    fn what_was_made_is_known_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (records, ..) = Records::open(dir.path().join("x")).unwrap();
        let pool = PluginPool {
            id: "p".into(),
            subnet: "10.1.0.0/24".parse().unwrap(),
            gateway: "10.1.0.1".parse().unwrap(),
            auxiliary: vec!["10.1.0.2".parse().unwrap()],
        };
        let network = NetworkRecord {
            network: NetworkId::of_machine(),
            driver: Some("weave".into()),
            ipam: Some(("infoblox".into(), vec![pool])),
        };
        let device = PluginDevice {
            name: "veth1".into(),
            gateways: vec!["10.1.0.1".parse().unwrap()],
            routes: vec![
                ("10.2.0.0/16".parse().unwrap(), None),
                ("::/0".parse().unwrap(), Some("fd00::1".parse().unwrap())),
            ],
            no_gateway_bridge: true,
        };
        let mac = "02:00:00:00:00:01".parse().unwrap();
        let made = EndpointRecord {
            workload: WorkloadId::from(&ContainerId::random()),
            network: network.network.clone(),
            driver: "weave".into(),
            interface: Some(PluginInterface {
                device,
                prefix: "eth".into(),
                mac,
                addrs: vec!["10.1.0.3/24".parse().unwrap()],
            }),
        };
        let begun = EndpointRecord {
            workload: WorkloadId::from(&ContainerId::random()),
            interface: None,
            ..made.clone()
        };
        assert_ne!(made.id(), begun.id());
        records.save_network(&network).unwrap();
        [&made, &begun].iter().for_each(|e| records.save_endpoint(e).unwrap());
        let (records, networks, endpoints) = Records::open(dir.path().join("x")).unwrap();
        assert_eq!(networks, [network.clone()]);
        assert!(endpoints.len() == 2 && endpoints.contains(&made) && endpoints.contains(&begun));
        records.forget_network(&network.network).unwrap();
        endpoints.iter().for_each(|e| records.forget_endpoint(e).unwrap());
        let (_, networks, endpoints) = Records::open(dir.path().join("x")).unwrap();
        assert!(networks.is_empty() && endpoints.is_empty());
    }
}
