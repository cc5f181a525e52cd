//! `swarm init`: the initial state of a cluster. Pure, except for randomness and the clock.

use std::{
    net::Ipv6Addr,
    time::{Duration, SystemTime},
};

use certs::{Identity, JoinToken, RootCa, Subject, new_csr, possession};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use proto::{
    error::ApiError,
    model::{
        self, Availability, Cluster, ClusterId, ClusterSpec, GivenRoot, Level, Meta, Network, NetworkId,
        NetworkSpec, Node, NodeDescription, NodeId, Port, Role,
    },
};
use rand::RngExt;

use crate::{
    api::validate::{self, cluster::Limits},
    ca::{self, rotation},
    keys,
    store::{command::Command, seal},
};

/// Options of `swarm init`.
#[derive(Debug, Clone)]
pub struct InitOptions {
    /// Settings that can be changed later.
    pub spec: ClusterSpec,
    /// Pools for the IPv4 subnets of overlays.
    pub default_addr_pools: Vec<IpNet>,
    /// Prefix length of those subnets.
    pub subnet_size: u8,
    /// UDP port of VXLAN.
    pub data_path_port: Port,
    /// Availability of the first node.
    pub availability: Availability,
    /// Limits for the settings.
    pub limits: Limits,
    /// The first node's description, so that the first networks avoid the subnets it has routes to.
    pub description: Option<NodeDescription>,
    /// The root CA to rotate to. The swarm starts with a generated one anyway, since an external CA has to authenticate the
    /// first manager by it.
    pub root: Option<GivenRoot>,
}

impl Default for InitOptions {
    fn default() -> Self {
        Self {
            spec: ClusterSpec::default(),
            // swarmkit: 10.0.0.0/8 cut into /24.
            default_addr_pools: vec![IpNet::V4(Ipv4Net::new_assert(std::net::Ipv4Addr::new(10, 0, 0, 0), 8))],
            subnet_size: 24,
            data_path_port: 4789,
            availability: Availability::Active,
            limits: Limits::default(),
            description: None,
            root: None,
        }
    }
}

/// The initial state of a new cluster.
#[derive(Debug)]
pub struct Bootstrap {
    /// The first manager's identity, not stored yet.
    pub identity: Identity,
    /// The cluster.
    pub cluster: Cluster,
    /// The first node, without its Raft id and address.
    pub node: Node,
    /// The ingress network.
    pub ingress: Network,
}

impl Bootstrap {
    /// Creates root CA, tokens, ids and the first manager's certificate.
    ///
    /// # Errors
    /// The options are invalid, or no random bytes are available.
    pub fn new(options: InitOptions) -> Result<Self, ApiError> {
        validate::cluster::spec(&options.spec, options.limits)?;
        validate::cluster::addressing(
            &options.default_addr_pools,
            options.subnet_size,
            options.data_path_port,
        )?;
        let now = SystemTime::now();
        let root = RootCa::create(now)?;
        let (cluster_id, node_id) = (ClusterId::random(), NodeId::random());
        let subject =
            Subject { node_id: node_id.clone(), role: Role::Manager, cluster_id: cluster_id.clone() };
        let (key_pem, csr_pem) = new_csr()?;
        let life = certs::clock::validity(Duration::from(options.spec.cert_expiry), now);
        let cert_pem = root.issue(&csr_pem, &subject, life, now)?;
        let identity = Identity::new(root.cert_pem(), &cert_pem, &key_pem)?;
        // Created at once, so that the first node can start gossip with its first session.
        let (network_keys, key_clock) =
            keys::initial(rand::rng().random(), &mut |bytes| rand::rng().fill(bytes));
        let unlock_key = if options.spec.autolock { seal::new_unlock_key()? } else { Default::default() };
        let level = if options.spec.holds_level() { Level::PREVIOUS } else { Level::NEWEST };
        let mut cluster = Cluster {
            id: cluster_id,
            meta: Meta::default(),
            spec: options.spec,
            root_ca: model::RootCa {
                cert_pem: root.cert_pem().to_owned(),
                key_pem: root.key_pem().to_owned(),
                worker_token: JoinToken::generate(root.digest())?.to_string(),
                manager_token: JoinToken::generate(root.digest())?.to_string(),
                rotation: None,
            },
            default_addr_pools: options.default_addr_pools,
            subnet_size: options.subnet_size,
            ula_prefix: random_ula(),
            data_path_port: options.data_path_port,
            network_keys,
            key_clock,
            removed_nodes: Vec::new(),
            floating_addresses: Default::default(),
            vpn: None,
            key_renewal: None,
            epoch: 0,
            unlock_key,
            level,
        };
        if let Some(root) = &options.root {
            cluster.root_ca.rotation = Some(Box::new(rotation::begin(&cluster, Some(root))?));
        }
        let node = Node {
            description: options.description,
            keys: vec![possession::requested_key(&csr_pem)?],
            ..ca::joined(&node_id, Role::Manager, options.availability)
        };
        Ok(Self { identity, cluster, node, ingress: ingress() })
    }

    /// Commands that create the cluster, its first node and the ingress network, for a single proposal.
    pub fn commands(&self) -> Vec<Command> {
        vec![
            Command::InitCluster(Box::new(self.cluster.clone())),
            Command::CreateNode(Box::new(self.node.clone())),
            Command::CreateNetwork(Box::new(self.ingress.clone())),
        ]
    }
}

fn ingress() -> Network {
    Network {
        id: NetworkId::random(),
        meta: Meta::default(),
        spec: NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() },
        allocation: None,
        conditions: Vec::new(),
    }
}

/// A unique local /48 with a random global id (RFC 4193, 3.2.1).
fn random_ula() -> Ipv6Net {
    let id: [u8; 5] = rand::rng().random();
    let mut octets = [0; 16];
    octets[0] = 0xfd;
    octets[1..6].copy_from_slice(&id);
    Ipv6Net::new_assert(Ipv6Addr::from(octets), 48)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn a_cluster_begins_with_all_that_it_needs() {
        let begun = Bootstrap::new(InitOptions::default()).unwrap();
        assert_eq!(begun.identity.node_id(), &begun.node.id);
        assert_eq!(begun.identity.role(), Role::Manager);
        assert_eq!(begun.identity.cluster_id(), &begun.cluster.id);
        let ca = &begun.cluster.root_ca;
        assert_eq!(certs::token::admitted_role(&ca.worker_token, ca), Ok(Role::Worker));
        assert_eq!(certs::token::admitted_role(&ca.manager_token, ca), Ok(Role::Manager));
        assert_eq!(begun.cluster.network_keys.len(), 2 * keys::RING);
        let ula = begun.cluster.ula_prefix;
        assert!(ula.prefix_len() == 48 && ula.addr().octets()[0] == 0xfd && ula == ula.trunc());
        assert_ne!(ula, Bootstrap::new(InitOptions::default()).unwrap().cluster.ula_prefix);
    }

    #[test]
    fn bad_options_are_refused_before_anything_is_made() {
        let options = InitOptions { subnet_size: 31, ..InitOptions::default() };
        assert!(Bootstrap::new(options).unwrap_err().message.contains("subnet size"));
    }
}
