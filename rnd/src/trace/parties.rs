//! Services and containers with their networks, and who of them has a name or an address. Pure.

use std::net::IpAddr;

use proto::model::{BRIDGE_NETWORK, Network, NetworkScope, ServiceOutline};

use super::facts::{Membership, Party};

impl Membership {
    /// `network` is none for `host` and `none`.
    pub fn of(name: &str, network: Option<&Network>) -> Self {
        let Some(Network { spec, .. }) = network.filter(|network| network.spec.name != BRIDGE_NETWORK) else {
            return Self { name: name.to_owned(), ..Self::default() };
        };
        let takes_services = spec.scope() == NetworkScope::Swarm;
        Self { name: spec.name.clone(), takes_services, takes_containers: spec.attachable || !takes_services }
    }
}

impl Party {
    /// The service, if `host` is one of its names or virtual IPs. `network` finds one by its id.
    pub fn of_service<'a>(
        service: &ServiceOutline,
        host: &str,
        network: impl Fn(&str) -> Option<&'a Network>,
    ) -> Option<Self> {
        let networks =
            service.networks.iter().map(|n| Membership::of(&n.target, network(&n.target))).collect();
        let party = Self { name: service.name.clone(), is_service: true, is_stopped: false, networks };
        let aliases = service.networks.iter().flat_map(|n| &n.aliases);
        let vips = service.vips.iter().flat_map(|vip| vip.addrs.iter().copied());
        party.if_meant(host.strip_prefix("tasks.").unwrap_or(host), aliases, vips)
    }

    /// Itself, if `host` is its name, an alias, either with a network's name after it, or one of the addresses.
    pub fn if_meant<'a>(
        self,
        host: &str,
        mut aliases: impl Iterator<Item = &'a String>,
        mut addrs: impl Iterator<Item = IpAddr>,
    ) -> Option<Self> {
        let host = host.trim_end_matches('.');
        let short = self.networks.iter().find_map(|n| host.strip_suffix(&n.name)?.strip_suffix('.'));
        let is_it =
            |name: &String| [host, short.unwrap_or(host)].iter().any(|h| h.eq_ignore_ascii_case(name));
        let is_meant = match host.parse::<IpAddr>() {
            Ok(addr) => addrs.any(|own| own == addr),
            Err(_) => is_it(&self.name) || aliases.any(is_it),
        };
        is_meant.then_some(self)
    }

    /// A network of both on which names resolve.
    pub fn meets(&self, other: &Self) -> Option<&str> {
        let mut named = self.networks.iter().filter(|n| n.takes_services || n.takes_containers);
        named.find(|n| other.networks.contains(n)).map(|n| n.name.as_str())
    }

    /// The commands that put both on one network.
    pub fn way_to(&self, other: &Self) -> String {
        let join = |party: &Self, network: &str| match party.is_service {
            true => format!("rnctl service update --network-add {network} {}", party.name),
            false => format!("rnctl network connect {network} {}", party.name),
        };
        let visit = |guest: &Self, host: &Self| {
            let is_open =
                |n: &&Membership| if guest.is_service { n.takes_services } else { n.takes_containers };
            host.networks.iter().find(is_open).map(|n| join(guest, &n.name))
        };
        visit(self, other).or_else(|| visit(other, self)).unwrap_or_else(|| {
            let options = if self.is_service || other.is_service { "-d overlay --attachable " } else { "" };
            let new = format!("{}-net", other.name);
            format!("rnctl network create {options}{new} && {} && {}", join(self, &new), join(other, &new))
        })
    }
}
