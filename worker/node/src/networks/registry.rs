//! The local networks, and the addresses that workloads have on them. Pure.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::Arc,
};

use ipam::NetworkSpace;
use proto::{
    error::{ApiError, Reason},
    model::{Network, NetworkId, NetworkSpec, Routing, Subnet, SubnetAddr, WorkloadId},
};

use super::{Networks, endpoint};

/// Addresses by workload.
pub type AddressesByWorkload = BTreeMap<WorkloadId, Vec<SubnetAddr>>;

#[derive(Default)]
pub(super) struct Registry {
    networks: Networks,
    addresses: BTreeMap<NetworkId, AddressesByWorkload>,
    /// The last assigned addresses, after which the next search starts, so that a released address is not reused at once.
    last: HashMap<NetworkId, Vec<IpAddr>>,
}

impl Registry {
    pub(super) fn new(networks: Networks) -> Self {
        Self { networks, ..Self::default() }
    }

    pub(super) fn networks(&self) -> &Networks {
        &self.networks
    }

    pub(super) fn set(&mut self, networks: Networks) {
        self.addresses.retain(|id, _| networks.contains_key(id));
        self.last.retain(|id, _| networks.contains_key(id));
        self.networks = networks;
    }

    /// Local networks without this node's parts of swarm-scoped ones.
    pub(super) fn own(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.values().filter(|n| !n.spec.swarm_scoped)
    }

    /// Finds a network by id, name or unique id prefix.
    pub(super) fn find(&self, key: &str) -> Option<Arc<Network>> {
        let all = || self.own();
        let exact = all().find(|n| n.id.as_str() == key).or_else(|| all().find(|n| n.spec.name == key));
        exact.cloned().or_else(|| {
            let mut begins = all().filter(|n| !key.is_empty() && n.id.as_str().starts_with(key));
            begins.next().filter(|_| begins.next().is_none()).cloned()
        })
    }

    pub(super) fn addresses(&self, id: &NetworkId) -> AddressesByWorkload {
        self.addresses.get(id).cloned().unwrap_or_default()
    }

    /// A workload's addresses on a network, if it is on it.
    pub(super) fn addresses_of(&self, id: &NetworkId, workload: &WorkloadId) -> Option<&Vec<SubnetAddr>> {
        self.addresses.get(id)?.get(workload)
    }

    pub(super) fn remove(&mut self, id: &NetworkId) -> Result<(), ApiError> {
        if let Some((workload, _)) = self.addresses.get(id).and_then(BTreeMap::first_key_value) {
            let short = workload.short();
            let name = self.networks.get(id).map_or(id.as_str(), |n| n.spec.name.as_str());
            let error = format!(
                "error while removing network: network {name} has active endpoints (container {short})"
            );
            return Err(ApiError::denied(error).because(Reason::InUse).help(format!(
                "disconnect or stop the container first: rnctl network disconnect {name} {short}"
            )));
        }
        self.networks.remove(id);
        self.last.remove(id);
        Ok(())
    }

    pub(super) fn hold(&mut self, id: &NetworkId, workload: &WorkloadId, addrs: &[SubnetAddr]) {
        self.addresses.entry(id.clone()).or_default().insert(workload.clone(), addrs.to_vec());
    }

    /// Releases and returns the workload's addresses.
    pub(super) fn leave(&mut self, id: &NetworkId, workload: &WorkloadId) -> Vec<SubnetAddr> {
        let Some(there) = self.addresses.get_mut(id) else { return Vec::new() };
        let had = there.remove(workload).unwrap_or_default();
        if there.is_empty() {
            self.addresses.remove(id);
        }
        had
    }

    /// Records addresses that a plugin has assigned.
    pub(super) fn join_with(
        &mut self,
        id: &NetworkId,
        workload: &WorkloadId,
        addrs: &[SubnetAddr],
    ) -> Result<(), ApiError> {
        let network =
            self.networks.get(id).ok_or_else(|| ApiError::not_found(format!("network {id} not found")))?;
        let mut others = self.addresses.get(id).into_iter().flatten().filter(|(who, _)| *who != workload);
        if let Some((holder, _)) = others.find(|(_, theirs)| theirs.iter().any(|addr| addrs.contains(addr))) {
            let NetworkSpec { name, ipam_driver, .. } = &network.spec;
            let given: Vec<String> = addrs.iter().map(ToString::to_string).collect();
            return Err(ApiError::conflict(format!(
                "network {name}: plugin {ipam_driver} assigned {}, which container {} already has",
                given.join(", "),
                holder.short()
            )));
        }
        self.hold(id, workload, addrs);
        Ok(())
    }

    /// Without `wanted` addresses, the workload gets its `earlier` ones if they are free.
    pub(super) fn join(
        &mut self,
        id: &NetworkId,
        workload: &WorkloadId,
        wanted: &[IpAddr],
        earlier: &[IpAddr],
    ) -> Result<Vec<SubnetAddr>, ApiError> {
        let network = self.networks.get(id).and_then(|n| Some((n, n.allocation.as_ref()?)));
        let (network, allocation) =
            network.ok_or_else(|| ApiError::not_found(format!("network {id} not found")))?;
        let mut space = NetworkSpace::new(&network.spec.name, &allocation.subnets);
        if network.spec.driver.routing() != Routing::Segment {
            // The host has no address there, and the first one often belongs to a router, even if no gateway was given.
            let unnamed = |s: &&Subnet| network.spec.chosen_gateway(&s.subnet).is_none();
            for subnet in allocation.subnets.iter().filter(unnamed) {
                space.leave_for_last(subnet.gateway);
            }
        }
        for addr in network.spec.ipam.iter().flat_map(|config| config.aux_addresses.values()) {
            space.hold(*addr);
        }
        let others = self.addresses.get(id).into_iter().flatten().filter(|(who, _)| *who != workload);
        for addr in others.flat_map(|(_, addrs)| addrs) {
            space.hold(addr.addr);
        }
        for addr in self.last.get(id).into_iter().flatten() {
            space.start_after(*addr);
        }
        let taken = if wanted.is_empty() { space.take_preferring(earlier) } else { space.take_with(wanted) };
        let addrs = taken.map_err(|e| match wanted.is_empty() {
            true => ApiError::precondition(e.to_string()),
            false => endpoint::refusal(network, &e, |addr| {
                let there = self.addresses.get(id).into_iter().flatten();
                let mut holders = there.filter(|(_, addrs)| addrs.iter().any(|held| held.addr == *addr));
                holders.next().map(|(holder, _)| holder.clone())
            }),
        })?;
        if wanted.is_empty() && !addrs.iter().any(|given| earlier.contains(&given.addr)) {
            self.last.insert(id.clone(), addrs.iter().map(|a| a.addr).collect());
        }
        self.hold(id, workload, &addrs);
        Ok(addrs)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{ContainerId, Meta, NetworkAllocation, Subnet, Vni};

    use super::*;

    fn registry() -> (Registry, NetworkId) {
        let subnet = |text: &str, gateway: &str| Subnet {
            subnet: text.parse().unwrap(),
            gateway: gateway.parse().unwrap(),
            ip_range: None,
        };
        let subnets = vec![subnet("172.18.0.0/29", "172.18.0.1"), subnet("fd00::/64", "fd00::1")];
        let network = Network {
            id: NetworkId::of_machine(),
            meta: Meta::default(),
            spec: NetworkSpec { name: "app".into(), ..NetworkSpec::default() },
            allocation: Some(NetworkAllocation {
                vni: Vni(0),
                mtu: 1500,
                subnets,
                driver_options: BTreeMap::new(),
            }),
            conditions: Vec::new(),
        };
        let id = network.id.clone();
        (Registry::new([(id.clone(), Arc::new(network))].into()), id)
    }

    #[test]
    fn addresses_are_held_by_one_and_rest_before_they_are_used_again() {
        let (mut registry, id) = registry();
        let containers: Vec<WorkloadId> =
            (0..6).map(|_| WorkloadId::Container(ContainerId::random())).collect();
        let first = |addrs: Vec<SubnetAddr>| addrs[0].addr.to_string();
        for (n, container) in containers.iter().take(5).enumerate() {
            let addrs = registry.join(&id, container, &[], &[]).unwrap();
            assert_eq!(first(addrs), format!("172.18.0.{}", n + 2));
        }
        let full = registry.join(&id, &containers[5], &[], &[]).unwrap_err();
        assert!(full.message.contains("172.18.0.0/29"), "{full}");
        registry.leave(&id, &containers[1]);
        registry.leave(&id, &containers[3]);
        let taken = registry.join(&id, &containers[5], &["172.18.0.2".parse().unwrap()], &[]).unwrap_err();
        assert!(taken.message.starts_with("Address already in use: 172.18.0.2"), "{taken}");
        assert!(taken.message.contains(&containers[0].as_str()[..12]), "{taken}");
        let gateway = registry.join(&id, &containers[5], &["172.18.0.1".parse().unwrap()], &[]).unwrap_err();
        assert!(gateway.message.contains("gateway"), "{gateway}");
        let elsewhere = ["10.0.0.2".parse().unwrap()];
        assert!(registry.join(&id, &containers[5], &elsewhere, &[]).is_err());
        let outside = endpoint::check(&registry.networks()[&id], &elsewhere).unwrap_err();
        assert!(outside.message.contains("no configured subnet contains IP address 10.0.0.2"), "{outside}");
        let wanted = registry.join(&id, &containers[5], &["172.18.0.5".parse().unwrap()], &[]).unwrap();
        assert_eq!((first(wanted.clone()), wanted.len()), ("172.18.0.5".into(), 2), "and one of IPv6");
        assert!(registry.remove(&id).is_err(), "somebody is there");
        containers.iter().for_each(|c| _ = registry.leave(&id, c));
        registry.remove(&id).unwrap();
        assert!(registry.join(&id, &containers[0], &[], &[]).is_err());
    }

    #[test]
    fn a_network_is_found_by_id_name_and_begin() {
        let (registry, id) = registry();
        for key in [id.as_str(), "app", id.short()] {
            assert_eq!(registry.find(key).map(|n| n.id.clone()), Some(id.clone()), "{key}");
        }
        assert!(registry.find("").is_none() && registry.find("ap").is_none());
    }
}
