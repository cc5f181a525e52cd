//! The change of a rule that allows what was refused. `trace`, `doctor`, `flows` and dry runs all give this one.

use std::{fmt, net::IpAddr};

use network::{
    assigned::Assigned,
    flows::{Crossing, End, Remote, Transport},
};
use proto::model::{
    PUBLISH_LABEL, Port, PortOptions, PortSelector, Protocol,
    policy::{Clients, PortRange, Ports},
};
use serde::{Deserialize, Serialize};

use crate::{Subject, finding::is_plain};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuleKind {
    Caller,
    Destination,
    Client,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Remedy {
    /// Whose rules have to change.
    pub owner: Subject,
    pub kind: RuleKind,
    /// The value of the flag.
    pub rule: String,
}

pub fn subject(end: &End) -> Option<Subject> {
    match end {
        End::Service(name) => Some(Subject::Service(name.clone())),
        End::Container(name) => Some(Subject::Container(name.clone())),
        End::Network(_) | End::Outside | End::Loopback | End::Other => None,
    }
}

impl Remedy {
    pub fn for_caller(server: Subject, caller: &str, ports: Ports) -> Self {
        Self { owner: server, kind: RuleKind::Caller, rule: format!("{caller}{ports}") }
    }

    /// `host`: a name or an address. IPv6 is written without brackets, which a shell would take for a pattern.
    pub fn for_destination(caller: Subject, host: &str, ports: Ports) -> Self {
        let length = if host.contains(':') && ports != Ports::All { "/128" } else { "" };
        Self { owner: caller, kind: RuleKind::Destination, rule: format!("{host}{length}{ports}") }
    }

    /// A label replaces all options of its port, so the others are repeated. `allowed`: the clients so far.
    pub fn for_client(
        server: Subject,
        port: (Protocol, Port),
        allowed: &Clients,
        client: IpAddr,
        assigned: &Assigned,
    ) -> Self {
        let mut selector = PortSelector::Published(PortRange::one(port.0, port.1));
        let mut options = PortOptions {
            from: Some(allowed.subnets().chain([client.into()]).collect()),
            ..PortOptions::default()
        };
        let service =
            assigned.services.values().find(|service| server == Subject::Service(service.name.clone()));
        let pairs = service.into_iter().flat_map(|service| service.endpoint.ports.iter().zip(&service.ports));
        for (asked, _) in pairs.filter(|(_, given)| (given.protocol, given.published) == port) {
            selector = PortSelector::of(asked);
            options.addrs.extend(asked.host_ip);
            options.mesh.clone_from(&asked.mesh);
        }
        Self { owner: server, kind: RuleKind::Client, rule: format!("{PUBLISH_LABEL}{selector}={options}") }
    }

    /// None for a container as a caller, which no rule can name. `allowed`: the clients of a published port.
    pub fn for_crossing(
        crossing: &Crossing,
        allowed: impl FnOnce((Protocol, Port)) -> Option<Clients>,
        assigned: &Assigned,
    ) -> Option<Self> {
        let port = match crossing.transport {
            Transport::Packets { protocol, port } => {
                Protocol::of_number(protocol).map(|protocol| (protocol, port))
            }
            Transport::Lookup => None,
        };
        match (&crossing.from, &crossing.to, &crossing.remote) {
            (End::Outside, to, Some(Remote::Addr(client))) => {
                Some(Self::for_client(subject(to)?, port?, &allowed(port?)?, *client, assigned))
            }
            (from, End::Outside, Some(remote)) => {
                Some(Self::for_destination(subject(from)?, &remote.to_string(), Ports::of(port)))
            }
            (End::Service(caller), to, _) => Some(Self::for_caller(subject(to)?, caller, Ports::of(port))),
            _ => None,
        }
    }

    /// The command for a service. The words may come from another machine, so there is none if one of them would need quotes.
    pub fn command(&self) -> Option<String> {
        let Subject::Service(service) = &self.owner else { return None };
        let flag = match self.kind {
            RuleKind::Caller => "--allow-from-add",
            RuleKind::Destination => "--allow-to-add",
            RuleKind::Client => "--label-add",
        };
        let is_safe = [&self.rule, service].iter().all(|word| is_plain(word) && !word.starts_with('-'));
        is_safe.then(|| format!("rnctl service update {flag} {} {service}", self.rule))
    }
}

/// As advice.
impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(command) = self.command() {
            return write!(f, "allow it with: {command}");
        }
        let flag = match self.kind {
            RuleKind::Caller => "--allow-from",
            RuleKind::Destination => "--allow-to",
            RuleKind::Client => "--label",
        };
        write!(f, "allow it by creating {} again with: {flag} {}", self.owner, self.rule)
    }
}
