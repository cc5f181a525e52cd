//! Commands for networks.

use ipnet::IpNet;
use proto::{
    model::{IpamConfig, Network, NetworkAllocation, NetworkDriver, NetworkId, Subnet, Vni},
    rules::network::overlap,
};

use super::{Applying, address::is_host, refuse};
use crate::store::{
    command::{Outcome, Rejected},
    index::{Owner, holds_resources},
};

impl Applying<'_> {
    pub(super) fn create_network(&mut self, network: &Network) -> Outcome {
        if self.state.networks.get(&network.id).is_some() {
            return refuse(format!("network {} exists already", network.id));
        }
        self.name_is_free::<Network>(&network.spec.name)?;
        if network.allocation.is_some() {
            return refuse("a new network cannot have subnets: the allocator assigns them");
        }
        if let Some(ingress) = self.state.ingress_network().filter(|_| network.spec.ingress) {
            return refuse(format!("ingress network {} is already present", ingress.spec.name));
        }
        self.create(network.clone());
        Ok(())
    }

    pub(super) fn remove_network(&mut self, id: &NetworkId) -> Outcome {
        let network = self.found::<Network>(id)?;
        if let Some(holder) = self.network_holder(&network) {
            return Err(Rejected::InUse { object: format!("network {}", network.spec.name), holder });
        }
        if network.spec.ingress {
            let nodes: Vec<_> =
                self.state.nodes.values().filter(|n| !n.ingress_addrs.is_empty()).cloned().collect();
            for node in nodes {
                self.update(node, |n| n.ingress_addrs.clear());
            }
        }
        self.forget(network);
        Ok(())
    }

    /// A service whose spec names the network, or else a task that still uses it.
    fn network_holder(&self, network: &Network) -> Option<String> {
        let ingress = network.spec.ingress;
        let attached = |networks: &[proto::model::NetworkAttachmentConfig]| {
            networks.iter().any(|a| a.target == network.id.as_str())
        };
        let service = self
            .state
            .services
            .values()
            .find(|s| attached(&s.spec.task.networks) || (ingress && s.spec.uses_ingress()));
        if let Some(service) = service {
            return Some(format!("service {}", service.spec.name));
        }
        let task = self.state.tasks.values().filter(|t| holds_resources(t)).find(|t| {
            let allocation = t.allocation.as_ref();
            attached(&t.spec.networks)
                || allocation.is_some_and(|a| a.attachments.iter().any(|a| a.network == network.id))
                || (ingress && allocation.is_some_and(|a| !a.ingress_addrs.is_empty()))
        })?;
        Some(task.described())
    }

    pub(super) fn allocate_network(&mut self, id: &NetworkId, allocation: &NetworkAllocation) -> Outcome {
        let network = self.found::<Network>(id)?;
        let name = &network.spec.name;
        if network.spec.swarm_scoped {
            return refuse(format!("the subnets of network {name} are assigned by its nodes"));
        }
        if let Some(current) = &network.allocation {
            // Everything on the network depends on these. Only the MTU may change, with that of the underlay.
            if (current.vni, &current.subnets) != (allocation.vni, &allocation.subnets) {
                return refuse(format!("network {name} has its subnets and VNI already"));
            }
        }
        self.segment_free(&network, allocation)?;
        self.update(network, |n| n.allocation = Some(allocation.clone()));
        Ok(())
    }

    pub(super) fn add_subnets(&mut self, id: &NetworkId, ipam: &[IpamConfig], subnets: &[Subnet]) -> Outcome {
        let network = self.found::<Network>(id)?;
        let name = &network.spec.name;
        let spans = matches!(network.spec.driver, NetworkDriver::Overlay(_))
            && (!network.spec.ingress || self.rules >= 6);
        let Some(current) = network.allocation.clone().filter(|_| spans) else {
            return refuse(format!("network {name} is not an overlay with subnets"));
        };
        let wider = NetworkAllocation { subnets: [current.subnets.as_slice(), subnets].concat(), ..current };
        self.segment_free(&network, &wider)?;
        self.update(network, |n| {
            n.spec.ipam.extend_from_slice(ipam);
            n.allocation = Some(wider);
        });
        Ok(())
    }

    pub(super) fn remove_subnet(&mut self, id: &NetworkId, subnet: IpNet) -> Outcome {
        let network = self.found::<Network>(id)?;
        let object = format!("subnet {subnet} of network {}", network.spec.name);
        if !network.allocation.iter().flat_map(|a| &a.subnets).skip(1).any(|s| s.subnet == subnet) {
            return refuse(format!("{object} was not added to it"));
        }
        if let Some(holder) = self.state.address_owners(id, subnet).find(|owner| **owner != Owner::Gateway) {
            return Err(Rejected::InUse { object, holder: holder.to_string() });
        }
        self.update(network, |n| {
            n.allocation.iter_mut().for_each(|a| a.subnets.retain(|s| s.subnet != subnet))
        });
        Ok(())
    }

    /// Refuses an invalid VNI or subnet, and those that another network has.
    fn segment_free(&self, network: &Network, allocation: &NetworkAllocation) -> Outcome {
        let name = &network.spec.name;
        if allocation.vni.0 == 0 || allocation.vni > Vni::LAST {
            return refuse(format!("{} is not a valid VNI", allocation.vni));
        }
        for (i, subnet) in allocation.subnets.iter().enumerate() {
            if !subnet.subnet.contains(&subnet.gateway) || !is_host(subnet.subnet, subnet.gateway) {
                return refuse(format!(
                    "gateway {} is not a host address in {}",
                    subnet.gateway, subnet.subnet
                ));
            }
            if allocation.subnets[..i].iter().any(|other| overlap(&other.subnet, &subnet.subnet)) {
                return refuse(format!("two subnets of network {name} overlap at {}", subnet.subnet));
            }
        }
        for other in self.state.networks.values().filter(|n| n.id != network.id) {
            let Some(theirs) = &other.allocation else { continue };
            let holder = format!("network {}", other.spec.name);
            if theirs.vni == allocation.vni {
                return Err(Rejected::Taken { what: format!("VNI {}", allocation.vni), holder });
            }
            let clash = allocation
                .subnets
                .iter()
                .find(|s| theirs.subnets.iter().any(|t| overlap(&s.subnet, &t.subnet)));
            if let Some(clash) = clash {
                return Err(Rejected::Taken { what: format!("subnet {}", clash.subnet), holder });
            }
        }
        Ok(())
    }
}
