//! SRV records (RFC 2782), by which programs find the ports of services: `_http._tcp.web`.
//!
//! The first label is the name of a published port, or any port number, published or not. `web` yields the service,
//! `tasks.web` each of its ready tasks; without a virtual IP, so does `web`.

use std::net::IpAddr;

use proto::model::{NetworkId, Port, Protocol, ServiceId};

use super::{
    of_network::ServiceEntry,
    table::{NetworkTable, ServiceTable},
};

/// A named port of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    /// Its name.
    pub name: Box<str>,
    /// Its transport.
    pub protocol: Protocol,
    /// The port on which its tasks listen.
    pub port: Port,
}

/// A target in an SRV answer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServedPort {
    /// The port.
    pub port: Port,
    /// Its full name, such as `web.app`.
    pub host: String,
}

impl ServiceTable {
    /// The targets for `name` (lower case, without a trailing dot), as seen from `networks`; none if it names no port of a
    /// service there.
    pub fn served(&self, networks: &[NetworkId], name: &str) -> Option<Vec<ServedPort>> {
        let (port, rest) = name.strip_prefix('_')?.split_once('.')?;
        let (protocol, host) = rest.strip_prefix('_')?.split_once('.')?;
        let protocol: Protocol = protocol.parse().ok()?;
        let (table, (id, service), by_task) = self.service(networks, host)?;
        let port =
            port.parse::<Port>().ok().filter(|port| *port != 0).or_else(|| service.port(port, protocol));
        // The service exists but has no such port.
        let Some(port) = port else { return Some(Vec::new()) };
        let full = |name: &str| ServedPort { port, host: format!("{name}.{}", table.name) };
        if !by_task && !service.vips.is_empty() {
            return Some(vec![full(&service.name)]);
        }
        let named = |addrs: &[IpAddr]| addrs.iter().find_map(|addr| table.reverse(*addr));
        let ready = table.backends.get(id).into_iter().flat_map(|tasks| tasks.all());
        let tasks = ready.filter_map(|task| named(&task.addrs));
        Some(tasks.map(|host| ServedPort { port, host }).collect())
    }

    /// Finds the service that a name refers to, and whether it refers to single tasks.
    fn service(
        &self,
        networks: &[NetworkId],
        name: &str,
    ) -> Option<(&NetworkTable, (&ServiceId, &ServiceEntry), bool)> {
        self.look_up(networks, name, |table, name| {
            let (name, by_task) = name.strip_prefix("tasks.").map_or((name, false), |name| (name, true));
            let service = table.services.all.iter().find(|(_, service)| service.is_called(name))?;
            Some((table, service, by_task))
        })
    }
}

impl ServiceEntry {
    fn is_called(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name) || self.aliases.iter().any(|alias| **alias == *name)
    }

    fn port(&self, name: &str, protocol: Protocol) -> Option<Port> {
        let is_it = |port: &&NamedPort| port.protocol == protocol && port.name.eq_ignore_ascii_case(name);
        self.ports.iter().find(is_it).map(|port| port.port)
    }
}
