//! Creating and joining a swarm.

use ipnet::IpNet;
use proto::{
    error::ApiError,
    model::{AddressFlags, Availability, ClusterSpec, GivenRoot, Port},
    parse::address,
};
use serde::{Deserialize, Serialize};

use crate::{json::empty, node::availability, swarm::SwarmSpec};

/// Default address on which managers listen.
const LISTEN: &str = "0.0.0.0:2377";

/// Default prefix length of overlay subnets.
const SUBNET_SIZE: u8 = 24;

/// Parameters of a membership that Docker does not have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MemberOptions {
    /// For a daemon without the setting `gossip-port`.
    pub gossip_port: Option<std::num::NonZeroU16>,
}

/// The body of `POST /swarm/init`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct InitRequest {
    /// Address on which to listen.
    pub listen_addr: String,
    /// Address at which other nodes reach this one.
    pub advertise_addr: String,
    /// Address to which other nodes send VXLAN packets.
    pub data_path_addr: String,
    /// UDP port of VXLAN; 0 for 4789.
    pub data_path_port: u32,
    /// Start again with this node as the only manager.
    pub force_new_cluster: bool,
    /// Settings.
    pub spec: SwarmSpec,
    /// The same as `Spec.EncryptionConfig.AutoLockManagers`.
    pub auto_lock_managers: bool,
    /// Availability of this node: `active`, `pause`, `drain`.
    pub availability: String,
    /// Address pools for overlay subnets.
    pub default_addr_pool: Vec<String>,
    /// Prefix length of these subnets; 0 for 24.
    pub subnet_size: u32,
    #[serde(skip_serializing_if = "empty")]
    pub rn: MemberOptions,
}

/// A parsed [`InitRequest`].
#[derive(Debug, Clone, PartialEq)]
pub struct Init {
    pub addresses: AddressFlags,
    /// UDP port of VXLAN; `None` for the default.
    pub data_path_port: Option<Port>,
    /// Start again with this node as the only manager.
    pub force_new_cluster: bool,
    /// Settings.
    pub spec: ClusterSpec,
    /// Availability of this node.
    pub availability: Availability,
    /// Address pools for overlay subnets; empty for the default.
    pub default_addr_pools: Vec<IpNet>,
    /// Prefix length of these subnets.
    pub subnet_size: u8,
    /// The root CA to use; `None` for a new one.
    pub root: Option<GivenRoot>,
    pub gossip_port: Option<Port>,
}

impl TryFrom<InitRequest> for Init {
    type Error = ApiError;

    fn try_from(request: InitRequest) -> Result<Self, ApiError> {
        let mut spec = request.spec.onto(&ClusterSpec::default())?;
        spec.autolock |= request.auto_lock_managers;
        // A new swarm has a new root anyway, whatever its `ForceRotate` is.
        let given = request.spec.rotate_root(&spec);
        let given = given.map(|root| GivenRoot { cert_pem: root.cert_pem, key_pem: root.key_pem });
        if given.as_ref().is_some_and(|root| root.cert_pem.is_empty()) {
            return Err(ApiError::invalid("Spec.CAConfig: the certificate of the root CA is missing")
                .help("add it, or leave out the key to get a new root CA"));
        }
        // If all external CAs name a root, which cannot be the new swarm's own, use that root.
        let cas = &spec.external_cas;
        let named = cas.first().filter(|_| cas.iter().all(|ca| !ca.ca_cert.is_empty()));
        let named = named.map(|ca| GivenRoot { cert_pem: ca.ca_cert.clone(), key_pem: String::new() });
        let pool = |text: &String| {
            address::subnet(text)
                .map_err(|why| ApiError::invalid(format!("--default-addr-pool {text:?}: {why}")))
        };
        let port = request.data_path_port;
        let size = request.subnet_size;
        Ok(Self {
            addresses: AddressFlags {
                advertise: request.advertise_addr,
                listen: or(request.listen_addr, LISTEN),
                data_path: request.data_path_addr,
            },
            data_path_port: match Port::try_from(port) {
                Ok(0) => None,
                Ok(port) => Some(port),
                Err(_) => {
                    return Err(ApiError::invalid(format!("--data-path-port {port} is above 65535")));
                }
            },
            force_new_cluster: request.force_new_cluster,
            spec,
            availability: availability(&request.availability)?,
            default_addr_pools: request.default_addr_pool.iter().map(pool).collect::<Result<_, _>>()?,
            subnet_size: match u8::try_from(size) {
                Ok(0) => SUBNET_SIZE,
                Ok(size) => size,
                Err(_) => {
                    return Err(ApiError::invalid(format!(
                        "--default-addr-pool-mask-length {size}: at most 29"
                    )));
                }
            },
            root: given.or(named),
            gossip_port: request.rn.gossip_port.map(Port::from),
        })
    }
}

fn or(text: String, default: &str) -> String {
    if text.is_empty() { default.to_owned() } else { text }
}

/// The body of `POST /swarm/join`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct JoinRequest {
    /// Address on which to listen.
    pub listen_addr: String,
    /// Address at which other nodes reach this one.
    pub advertise_addr: String,
    /// Address to which other nodes send VXLAN packets.
    pub data_path_addr: String,
    /// Addresses of managers.
    pub remote_addrs: Vec<String>,
    /// The join token; it also determines the node's role.
    pub join_token: String,
    /// Availability of this node.
    pub availability: String,
    #[serde(skip_serializing_if = "empty")]
    pub rn: MemberOptions,
}

impl std::fmt::Debug for JoinRequest {
    // The token must not get into logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinRequest").field("remote_addrs", &self.remote_addrs).finish_non_exhaustive()
    }
}

/// A parsed [`JoinRequest`].
#[derive(Clone, PartialEq, Eq)]
pub struct Join {
    pub addresses: AddressFlags,
    /// Addresses of managers, at least one.
    pub remote_addrs: Vec<String>,
    /// The join token; it also determines the node's role.
    pub token: String,
    /// Availability of this node.
    pub availability: Availability,
    pub gossip_port: Option<Port>,
}

impl TryFrom<JoinRequest> for Join {
    type Error = ApiError;

    fn try_from(request: JoinRequest) -> Result<Self, ApiError> {
        if request.remote_addrs.is_empty() {
            return Err(ApiError::invalid("at least 1 RemoteAddr is required to join"));
        }
        Ok(Self {
            addresses: AddressFlags {
                advertise: request.advertise_addr,
                listen: or(request.listen_addr, LISTEN),
                data_path: request.data_path_addr,
            },
            remote_addrs: request.remote_addrs,
            token: request.join_token,
            gossip_port: request.rn.gossip_port.map(Port::from),
            availability: availability(&request.availability)?,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::json::read;

    fn init(body: &[u8]) -> Result<Init, ApiError> {
        Init::try_from(read::<InitRequest>(body).unwrap())
    }

    #[test]
    fn what_the_client_sends_for_init_is_the_default() {
        // Sent by `docker swarm init --advertise-addr 127.0.0.1`.
        let body = br#"{"ListenAddr":"0.0.0.0:2377","AdvertiseAddr":"127.0.0.1","DataPathAddr":"","DataPathPort":0,"DefaultAddrPool":null,
            "ForceNewCluster":false,"AutoLockManagers":false,"Availability":"","SubnetSize":24,"Spec":{"Labels":null,"Orchestration":{},
            "Raft":{"ElectionTick":0,"HeartbeatTick":0},"Dispatcher":{},"CAConfig":{},"TaskDefaults":{},
            "EncryptionConfig":{"AutoLockManagers":false}}}"#;
        let wanted = init(body).unwrap();
        assert_eq!(wanted.spec, ClusterSpec::default());
        assert_eq!((wanted.subnet_size, wanted.availability), (24, Availability::Active));
        assert_eq!((wanted.data_path_port, wanted.default_addr_pools), (None, Vec::new()));
    }

    #[test]
    fn what_is_not_there_is_refused_by_name() {
        for (body, words) in [
            (r#"{"Spec":{"Name":"other"}}"#, "named \"default\""),
            (r#"{"Spec":{"CAConfig":{"ExternalCAs":[{"Protocol":"acme"}]}}}"#, "acme"),
            (r#"{"Spec":{"CAConfig":{"SigningCAKey":"k"}}}"#, "CAConfig"),
            (r#"{"Spec":{"Dispatcher":{"HeartbeatPeriod":-1}}}"#, "HeartbeatPeriod"),
            (r#"{"Availability":"sometimes"}"#, "sometimes"),
            (r#"{"DefaultAddrPool":["10.0.0.0/33"]}"#, "from 0 to 32"),
            (r#"{"DataPathPort":65536}"#, "65536"),
            (r#"{"SubnetSize":256}"#, "256"),
        ] {
            let error = init(body.as_bytes()).unwrap_err();
            assert!(error.message.contains(words), "{error}");
        }
        assert!(Join::try_from(JoinRequest::default()).is_err());
    }

    #[test]
    fn a_swarm_may_begin_with_an_external_ca_and_its_root() {
        let root = |ca_config: &str| {
            let body = format!(r#"{{"Spec":{{"CAConfig":{{{ca_config}}}}}}}"#);
            init(body.as_bytes()).unwrap().root.map(|root| (root.cert_pem, root.key_pem))
        };
        let (one, other) = (r#"{"URL":"https://a/sign","CACert":"a"}"#, r#"{"URL":"https://b/sign"}"#);
        let only = |cert: &str| Some((cert.to_owned(), String::new()));
        assert_eq!(root(&format!(r#""ExternalCAs":[{one}]"#)), only("a"));
        assert_eq!(root(&format!(r#""SigningCACert":"c","ExternalCAs":[{one}]"#)), only("c"));
        assert_eq!(
            root(&format!(r#""ExternalCAs":[{other},{one}]"#)),
            None,
            "one of them has the swarm's own"
        );
        assert_eq!(root(""), None);
    }
}
