//! The services of each network as far as they do not depend on tasks: names, aliases, ports and virtual IPs. They change
//! only when a user changes a service, so tables share them while tasks come and go. With thousands of services, they are
//! nearly all of a table.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use proto::model::{EndpointMode, Network, NetworkId, ServiceId, ServiceOutline};

use super::{
    names::{Addresses, NameIndex},
    ports::NamedPort,
    ready::Backends,
};
use crate::assigned::Assigned;

/// With more services on a network, its bridge answers only for IPv4. Each IPv6 address of a device has a multicast group, and
/// adding one makes the kernel walk through all of them (`ipv6_mc_up`): with 10,000, nodes were busy for minutes.
const MOST_ANSWERED_V6: usize = 1000;

/// A service on one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceEntry {
    /// Its name.
    pub name: String,
    /// Its aliases on this network, in lower case.
    pub aliases: Vec<Box<str>>,
    /// Its published ports that have names.
    pub ports: Vec<NamedPort>,
    /// Its virtual IPs on this network; empty for dnsrr.
    pub vips: Vec<IpAddr>,
}

impl ServiceEntry {
    /// Its name and its aliases.
    pub(super) fn called(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.name.as_str()).chain(self.aliases.iter().map(|alias| &**alias))
    }
}

/// What a name of services stands for. Several may share it, as an alias.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceName {
    vips: Addresses,
    /// The owners of those for IPv6.
    ipv6_owners: Vec<(ServiceId, Ipv6Addr)>,
    /// The services for whose tasks it stands.
    tasks_of: Vec<ServiceId>,
}

impl ServiceName {
    /// Its addresses while these tasks are ready.
    pub(super) fn addresses<'a>(&'a self, backends: &'a Backends) -> Cow<'a, Addresses> {
        let mut found = Cow::Borrowed(&self.vips);
        for tasks in self.tasks_of.iter().filter_map(|service| backends.get(service)) {
            found = if found.is_empty() {
                Cow::Borrowed(&tasks.addresses)
            } else {
                Cow::Owned(found.iter().chain(tasks.addresses.iter()).collect())
            };
        }
        for (service, vip) in &self.ipv6_owners {
            if backends.get(service).is_some_and(|tasks| !tasks.has_ipv6) {
                found.to_mut().v6.retain(|addr| addr != vip);
            }
        }
        found
    }

    fn add(&mut self, service: &ServiceId, vips: &[IpAddr]) {
        if vips.is_empty() {
            self.tasks_of.push(service.clone());
        }
        self.vips.add(vips);
        for vip in vips {
            if let IpAddr::V6(vip) = vip {
                self.ipv6_owners.push((service.clone(), *vip));
            }
        }
    }
}

/// The name of a service's tasks; none for a wildcard.
pub(super) fn name_of_tasks(called: &str) -> Option<String> {
    (!called.starts_with('*')).then(|| ["tasks.", called].concat())
}

/// The services of one network without their tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkServices {
    /// The services.
    pub all: BTreeMap<ServiceId, ServiceEntry>,
    /// The virtual IPs of all of them.
    pub vips: Arc<BTreeSet<IpAddr>>,
    /// Those for which the network's bridge answers pings, and refuses connections that nobody has translated.
    pub answered: Arc<BTreeSet<IpAddr>>,
    /// Their names.
    pub names: NameIndex<ServiceName>,
}

/// The services of each network.
pub type ServicesByNetwork = BTreeMap<NetworkId, Arc<NetworkServices>>;

/// Groups the services by network. `ingress` has no names.
pub fn services_by_network(assigned: &Assigned) -> ServicesByNetwork {
    let mut by_network: HashMap<&str, Vec<&ServiceOutline>> = HashMap::new();
    for service in assigned.services.values() {
        for attachment in &service.networks {
            by_network.entry(&attachment.target).or_default().push(service);
        }
    }
    let named = assigned.networks.iter().filter(|(_, network)| !network.spec.ingress);
    let services = named.map(|(id, network)| {
        let here = by_network.remove(id.as_str()).unwrap_or_default();
        (id.clone(), Arc::new(services_of(network, &here)))
    });
    services.collect()
}

/// Whether both have the same services and networks, which is the case if only tasks have changed.
pub fn has_same_services(old: &Assigned, new: &Assigned) -> bool {
    let mut networks = old.networks.values().zip(new.networks.values());
    Arc::ptr_eq(&old.services, &new.services)
        && old.networks.len() == new.networks.len()
        && networks.all(|(old, new)| Arc::ptr_eq(old, new))
}

fn services_of(network: &Network, services: &[&ServiceOutline]) -> NetworkServices {
    let (mut all, mut names) = (BTreeMap::new(), NameIndex::<ServiceName>::default());
    for service in services {
        let entry = entry(network, service);
        for called in entry.called() {
            if let Some(name) = name_of_tasks(called) {
                names.entry(&name).add(&service.id, &[]);
            }
            names.entry(called).add(&service.id, &entry.vips);
        }
        all.insert(service.id.clone(), entry);
    }
    for entry in all.values() {
        let full: Box<str> = format!("{}.{}", entry.name, network.spec.name).into();
        names.reverse.extend(entry.vips.iter().map(|vip| (*vip, full.clone())));
    }
    let vips: BTreeSet<IpAddr> = all.values().flat_map(|entry| entry.vips.iter().copied()).collect();
    let vips = Arc::new(vips);
    let answered = match all.len() > MOST_ANSWERED_V6 {
        true => Arc::new(vips.iter().copied().filter(IpAddr::is_ipv4).collect()),
        false => Arc::clone(&vips),
    };
    NetworkServices { all, vips, answered, names }
}

fn entry(network: &Network, service: &ServiceOutline) -> ServiceEntry {
    let allocated = service.vips.iter().filter(|v| v.network == network.id);
    let attachments = service.networks.iter().filter(|a| a.target == network.id.as_str());
    let named = service.endpoint.ports.iter().filter(|port| !port.name.is_empty());
    ServiceEntry {
        name: service.name.clone(),
        aliases: attachments.flat_map(|a| &a.aliases).map(|a| a.to_ascii_lowercase().into()).collect(),
        ports: named
            .map(|port| NamedPort {
                name: port.name.as_str().into(),
                protocol: port.protocol,
                port: port.target,
            })
            .collect(),
        vips: match service.endpoint.mode {
            EndpointMode::Vip => {
                allocated.flat_map(|v| v.addrs.iter().copied()).filter(|vip| network.carries(*vip)).collect()
            }
            EndpointMode::DnsRr => Vec::new(),
        },
    }
}
