//! Published ports of the routing mesh. They depend on services and on this node's labels, but not on tasks.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

pub use proto::model::policy::PortRange;
use proto::model::{
    Node, Port, PortConfig, Protocol, PublishMode, ServiceId, ServiceOutline,
    policy::{Clients, PolicyMode},
};

/// From this length on, consecutive ports are handled as one range. Shorter ones are cheaper as single ports, see
/// `plan/rulesets/ranges.rs`.
pub const LONG: usize = 16;

/// Merges consecutive ports for which `alike` is true. Yields the first and last port, and the value of the first.
pub fn runs<T>(ports: &[(Port, T)], alike: impl Fn(&(Port, T), &(Port, T)) -> bool) -> Vec<(Port, Port, &T)> {
    let follows = |a: &(Port, T), b: &(Port, T)| a.0.checked_add(1) == Some(b.0) && alike(a, b);
    let mut found = Vec::new();
    for run in ports.chunk_by(follows) {
        match run {
            [(first, said), .., (last, _)] if run.len() >= LONG => found.push((*first, *last, said)),
            run => found.extend(run.iter().map(|(port, said)| (*port, *port, said))),
        }
    }
    found
}

/// The node's addresses at which a port is published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PublishedAt {
    /// All addresses.
    Everywhere,
    /// This address; unspecified = all of that family.
    Addr(IpAddr),
    /// The addresses of this interface.
    Interface(String),
}

impl PublishedAt {
    fn of(port: &PortConfig) -> Self {
        match (port.host_ip, port.mesh.interface.as_str()) {
            (Some(addr), _) => Self::Addr(addr),
            (None, "") => Self::Everywhere,
            (None, interface) => Self::Interface(interface.to_owned()),
        }
    }
}

/// One service's share of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Share {
    /// The service.
    pub service: ServiceId,
    /// The service's name.
    pub service_name: String,
    /// Its weight; 0 = the port belongs to this service alone.
    pub weight: u16,
    /// The port on which its tasks listen; for a range, the first of the same ports.
    pub target: Port,
    /// See [`PortConfig::from`].
    pub from: Option<Clients>,
    pub mode: PolicyMode,
}

/// A port published through the routing mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedPort {
    /// Usually only one.
    pub shares: Vec<Share>,
    /// The client's address determines the backend.
    pub client_affinity: bool,
    /// Tasks on the node that answers are preferred.
    pub prefer_local: bool,
}

impl PublishedPort {
    /// Whether this port and the next can form a range: same ports at the tasks, same options.
    fn can_merge((port, this): &(Port, Self), (next, other): &(Port, Self)) -> bool {
        let share = |(a, b): (&Share, &Share)| {
            (a.target, b.target) == (*port, *next)
                && (&a.service, a.weight, &a.from) == (&b.service, b.weight, &b.from)
        };
        this.shares.len() == other.shares.len()
            && this.shares.iter().zip(&other.shares).all(share)
            && (this.client_affinity, this.prefer_local) == (other.client_affinity, other.prefer_local)
    }
}

/// Ports of the routing mesh, by number and address.
pub type Published = BTreeMap<(PortRange, PublishedAt), Arc<PublishedPort>>;

/// The ports that `node` has to answer. If services conflict, which the managers prevent, the first one gets the port.
pub(super) fn compute<'a>(
    services: impl Iterator<Item = &'a ServiceOutline>,
    node: Option<&Node>,
) -> Published {
    let is_here = |port: &PortConfig| {
        port.mesh
            .constraint
            .as_ref()
            .is_none_or(|label| node.is_some_and(|node| label.holds(&node.spec.labels)))
    };
    let mut single: BTreeMap<(Protocol, PublishedAt), BTreeMap<Port, PublishedPort>> = BTreeMap::new();
    for service in services {
        let is_served = |p: &&PortConfig| p.mode == PublishMode::Ingress && p.published != 0 && is_here(p);
        for port in service.ports.iter().filter(is_served) {
            let share = Share {
                service: service.id.clone(),
                service_name: service.name.clone(),
                weight: port.mesh.weight,
                target: port.target,
                from: port.from.clone(),
                mode: PolicyMode::of(&service.labels),
            };
            let place = single.entry((port.protocol, PublishedAt::of(port))).or_default();
            let published = place.entry(port.published).or_insert_with(|| PublishedPort {
                shares: Vec::new(),
                client_affinity: port.mesh.client_affinity,
                prefer_local: port.mesh.prefer_local,
            });
            if published.shares.iter().all(|other| other.weight != 0 && share.weight != 0) {
                published.shares.push(share);
            }
        }
    }
    let mut all = Published::new();
    for ((protocol, at), ports) in single {
        let ports: Vec<(Port, PublishedPort)> = ports.into_iter().collect();
        for (first, last, published) in runs(&ports, PublishedPort::can_merge) {
            all.insert((PortRange { protocol, first, last }, at.clone()), Arc::new(published.clone()));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use gossip::EndpointState;
    use proto::model::PortOptions;

    use super::*;
    use crate::{fixture::World, services::ServiceTable};

    fn range(first: Port, last: Port) -> PortRange {
        PortRange { protocol: Protocol::Tcp, first, last }
    }

    /// A service with these ports (published, target) and these options.
    fn publish(w: &mut World, name: &str, ports: impl Iterator<Item = (Port, Port)>, options: &str) {
        w.service(name, &["10.0.1.9"], 1, &[]);
        w.task(name, 1, "b", 30, EndpointState::Ready);
        let service = w.service_mut(name);
        let options: PortOptions = options.parse().unwrap();
        let config = |(published, target)| PortConfig { published, target, ..PortConfig::default() };
        service.ports = ports.flat_map(|port| options.apply(&config(port)).unwrap()).collect();
    }

    fn published(w: &World) -> Published {
        Published::clone(&ServiceTable::compute(&w.assigned, &w.view, &w.member.me).published)
    }

    #[test]
    fn long_ranges_are_one_and_others_are_not() {
        let mut w = World::new();
        publish(&mut w, "long", (7000..=7999).map(|port| (port, port)), "");
        publish(&mut w, "short", (80..=90).map(|port| (port, port)), "");
        publish(&mut w, "moved", (9000..9100).map(|port| (port, port - 1000)), "");
        let all = published(&w);
        assert_eq!(all.len(), 1 + 11 + 100);
        assert!(all.contains_key(&(range(7000, 7999), PublishedAt::Everywhere)));
        assert_eq!(all[&(range(9001, 9001), PublishedAt::Everywhere)].shares[0].target, 8001);
    }

    #[test]
    fn a_range_bears_gaps() {
        let cut = |taken: &[Port]| {
            let left = range(10, 20).without(&taken.iter().copied().collect());
            left.into_iter().map(|r| (r.first, r.last)).collect::<Vec<_>>()
        };
        assert_eq!(cut(&[]), [(10, 20)]);
        assert_eq!(cut(&[9, 12, 13, 21]), [(10, 11), (14, 20)]);
        assert_eq!(cut(&[10, 20]), [(11, 19)]);
        assert_eq!(range(65_535, 65_535).without(&[65_535].into()), []);
    }

    #[test]
    fn nodes_answer_where_they_are_meant_and_weights_share() {
        let mut w = World::new();
        publish(&mut w, "edge", [(80, 80)].into_iter(), "constraint=node.labels.edge==yes");
        assert!(published(&w).is_empty());
        Arc::make_mut(w.assigned.node.as_mut().unwrap()).spec.labels.insert("edge".into(), "yes".into());
        assert_eq!(published(&w).len(), 1);
        publish(&mut w, "blue", [(81, 80)].into_iter(), "weight=9");
        publish(&mut w, "green", [(81, 8080)].into_iter(), "weight=1");
        let shares = published(&w)[&(range(81, 81), PublishedAt::Everywhere)].shares.clone();
        let shares: Vec<_> = shares.iter().map(|s| (s.service_name.as_str(), s.weight, s.target)).collect();
        assert_eq!(shares, [("blue", 9, 80), ("green", 1, 8080)]);
        publish(&mut w, "here", [(82, 80)].into_iter(), "host_ip=10.77.0.1,host_ip=fd77::1");
        assert!(published(&w).contains_key(&(range(82, 82), PublishedAt::Addr("fd77::1".parse().unwrap()))));
    }
}
