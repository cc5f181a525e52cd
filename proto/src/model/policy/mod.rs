//! The rules of a service, or of a container that was started by hand: who may come in, where it may go, and from which address.
//! The kernel's tables, the resolver, `trace`, `flows` and suggestions all go by these types.
//!
//! ```text
//! label               value
//! rn.publish.5432     from=203.0.113.0/24,from=2001:db8::/32
//! rn.allow-from       api:5432,label=tier=front
//! rn.isolate          true
//! rn.allow-to         api.example.com:443,*.example.org,10.1.0.0/16
//! rn.egress-address   192.0.2.80
//! rn.policy           audit
//! ```
//!
//! Of a service, the first three are fields of its [`EndpointSpec`].

mod caller;
mod clients;
mod destination;
mod ports;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
    sync::Arc,
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

pub use self::{
    caller::Caller,
    clients::Clients,
    destination::{Destination, Destinations, Host},
    ports::{PortRange, Ports},
};
use super::{Cluster, EndpointSpec, PUBLISH_LABEL, PortConfig, PortOptions, PortSelector};
use crate::error::ApiError;

pub const ALLOW_FROM_LABEL: &str = "rn.allow-from";
pub const ISOLATE_LABEL: &str = "rn.isolate";
pub const ALLOW_TO_LABEL: &str = "rn.allow-to";
pub const EGRESS_ADDRESS_LABEL: &str = "rn.egress-address";
pub const POLICY_LABEL: &str = "rn.policy";
/// Label of the swarm, with the [`Clients`] of published ports that name none.
pub const PUBLISH_FROM_LABEL: &str = "rn.publish-from";

pub const ANY: &str = "any";
pub const NONE: &str = "none";

const EVERYWHERE: [IpNet; 2] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 0)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 0)),
];
/// Characters of a label's value that an error repeats.
const MAX_QUOTED: usize = 80;

type Labels = BTreeMap<String, String>;

/// What happens to packets that no rule allows.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum PolicyMode {
    #[default]
    Enforce,
    /// They pass, and are counted.
    Audit,
}

impl PolicyMode {
    pub const NAMES: [&str; 2] = ["enforce", "audit"];

    /// That of a service or container whose labels have been checked.
    pub fn of(labels: &Labels) -> Self {
        labels.get(POLICY_LABEL).and_then(|value| value.parse().ok()).unwrap_or_default()
    }
}

impl FromStr for PolicyMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "enforce" => Ok(Self::Enforce),
            "audit" => Ok(Self::Audit),
            _ => Err("write audit or enforce".into()),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// None = everybody on its overlays.
    pub callers: Option<Vec<Caller>>,
    /// None = anywhere.
    pub destinations: Option<Arc<Destinations>>,
    /// Floating addresses from which its connections to the outside come, at most one for each family.
    pub egress_addrs: Vec<IpAddr>,
    /// Those of a container's published ports. A service's ports have their own.
    pub clients: Vec<(PortSelector, Clients)>,
    pub mode: PolicyMode,
}

/// A label that is no rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidRule {
    key: String,
    value: String,
    why: String,
}

impl InvalidRule {
    fn new(key: &str, value: &str, why: impl Into<String>) -> Self {
        Self { key: key.to_owned(), value: value.to_owned(), why: why.into() }
    }

    /// The error for a user. `object` says whose label it is.
    pub fn of(self, object: &str) -> ApiError {
        ApiError::invalid(format!("{object}: {self}"))
    }
}

impl fmt::Display for InvalidRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, value, why } = self;
        if value.len() > MAX_QUOTED {
            write!(f, "label {key}: {why}")
        } else {
            write!(f, "label {key}={value}: {why}")
        }
    }
}

impl Policy {
    /// That of a service.
    ///
    /// # Errors
    /// A label is malformed.
    pub fn of_service(labels: &Labels, endpoint: &EndpointSpec) -> Result<Self, InvalidRule> {
        Ok(Self {
            callers: endpoint.callers.clone(),
            destinations: label(labels, ALLOW_TO_LABEL, str::parse)?.map(Arc::new),
            egress_addrs: label(labels, EGRESS_ADDRESS_LABEL, egress_addrs)?.unwrap_or_default(),
            clients: Vec::new(),
            mode: label(labels, POLICY_LABEL, str::parse)?.unwrap_or_default(),
        })
    }

    /// That of a container with these labels of its own. Those of its image must not count, or an image could open its ports.
    ///
    /// # Errors
    /// A label is malformed.
    pub fn of_container(labels: &Labels) -> Result<Self, InvalidRule> {
        let endpoint = EndpointSpec { callers: Self::callers(labels)?, ..EndpointSpec::default() };
        let mut policy = Self::of_service(labels, &endpoint)?;
        for (key, value) in labels {
            let Some(selector) = key.strip_prefix(PUBLISH_LABEL) else { continue };
            let invalid = |why: String| InvalidRule::new(key, value, why);
            let selector = selector.parse().map_err(invalid)?;
            let options: PortOptions = value.parse().map_err(invalid)?;
            policy.clients.extend(options.from.map(|clients| (selector, clients)));
        }
        Ok(policy)
    }

    /// The callers that these labels allow.
    ///
    /// # Errors
    /// One is malformed, or they contradict each other.
    pub fn callers(labels: &Labels) -> Result<Option<Vec<Caller>>, InvalidRule> {
        let is_listed = labels.contains_key(ALLOW_FROM_LABEL);
        // Labels have always been split at commas alone, and a caller's label may have blanks in its value.
        let listed = |text: &str| {
            text.split(',').map(str::trim).filter(|caller| !caller.is_empty()).map(str::parse).collect()
        };
        let is_isolated = |text: &str| match text {
            "" | "true" => Ok(true),
            "false" if is_listed => Err(format!("{ALLOW_FROM_LABEL} says otherwise")),
            "false" => Ok(false),
            _ => Err("true or false".into()),
        };
        let callers: Option<Vec<Caller>> = label(labels, ALLOW_FROM_LABEL, listed)?;
        let is_isolated = label(labels, ISOLATE_LABEL, is_isolated)?.unwrap_or_default();
        Ok(callers.or_else(|| is_isolated.then(Vec::new)))
    }

    /// The clients of a container's port, which may have been given its number by now. All labels about it have to allow them.
    pub fn clients_of(&self, port: &PortConfig) -> Option<Clients> {
        let about_it = self.clients.iter().filter(|(selector, _)| selector.names_bound(port));
        about_it.map(|(_, clients)| clients.clone()).reduce(|all, clients| all.intersection(&clients))
    }

    /// The destinations, unless they are only audited.
    pub fn enforced_destinations(&self) -> Option<&Arc<Destinations>> {
        self.destinations.as_ref().filter(|_| self.mode == PolicyMode::Enforce)
    }

    /// The label of a rule about the way out, if it has one.
    pub fn egress_label(&self) -> Option<&'static str> {
        let has_addrs = !self.egress_addrs.is_empty();
        self.destinations.as_ref().map(|_| ALLOW_TO_LABEL).or(has_addrs.then_some(EGRESS_ADDRESS_LABEL))
    }
}

/// What the border of every node takes from the swarm as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SwarmPolicy {
    /// The clients of published ports that name none; none = everybody.
    pub default_clients: Option<Clients>,
    /// The floating addresses. Their holders send other nodes' connections from them.
    pub egress_addrs: BTreeSet<IpAddr>,
}

impl SwarmPolicy {
    pub fn of(cluster: &Cluster) -> Self {
        if cluster.level < super::Level::BORDER {
            return Self::default();
        }
        Self {
            // The managers have checked the label.
            default_clients: Self::default_clients(&cluster.spec.labels).unwrap_or_default(),
            egress_addrs: cluster.floating_addresses.keys().copied().collect(),
        }
    }

    /// By the swarm's labels.
    ///
    /// # Errors
    /// The label is malformed.
    pub fn default_clients(labels: &Labels) -> Result<Option<Clients>, InvalidRule> {
        let clients: Option<Clients> = label(labels, PUBLISH_FROM_LABEL, str::parse)?;
        Ok(clients.filter(|clients| !clients.is_everybody()))
    }
}

/// Whether a service has any rule.
pub fn has_rules(labels: &Labels, endpoint: &EndpointSpec) -> bool {
    endpoint.callers.is_some() || has_border(labels, endpoint)
}

/// Whether a service has a rule that needs [`Level::BORDER`](super::Level::BORDER).
pub fn has_border(labels: &Labels, endpoint: &EndpointSpec) -> bool {
    let has_ports = |caller: &Caller| matches!(caller, Caller::Service(_, Ports::Range(_)));
    [ALLOW_TO_LABEL, EGRESS_ADDRESS_LABEL, POLICY_LABEL].iter().any(|key| labels.contains_key(*key))
        || endpoint.ports.iter().any(|port| port.from.is_some())
        || endpoint.callers.iter().flatten().any(has_ports)
}

fn label<T>(
    labels: &Labels,
    key: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, InvalidRule> {
    let Some(value) = labels.get(key) else { return Ok(None) };
    parse(value).map(Some).map_err(|why| InvalidRule::new(key, value, why))
}

/// Parses the value of [`EGRESS_ADDRESS_LABEL`].
///
/// # Errors
/// What is wrong with it.
pub fn egress_addrs(text: &str) -> Result<Vec<IpAddr>, String> {
    let mut addrs: Vec<IpAddr> = Vec::new();
    if list(text).next().is_none() {
        return Err(format!("write a floating address, or {NONE}"));
    }
    for word in list(text).filter(|_| text.trim() != NONE) {
        let addr: IpAddr = unbracketed(word).parse().map_err(|_| format!("{word:?} is no IP address"))?;
        if let Some(other) = addrs.iter().find(|other| other.is_ipv4() == addr.is_ipv4()) {
            return Err(format!(
                "{other} and {addr} are of one family: name one address for IPv4 and one for IPv6"
            ));
        }
        addrs.push(addr);
    }
    Ok(addrs)
}

/// The words of a label. A long list may be folded over several lines of a stack file.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty())
}

fn unbracketed(text: &str) -> &str {
    text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text)
}

/// A subnet or a single address; none if the text is neither.
fn subnet(text: &str) -> Result<Option<IpNet>, String> {
    let text = unbracketed(text);
    if let Ok(addr) = text.parse::<IpAddr>() {
        return Ok(Some(addr.to_canonical().into()));
    }
    let Ok(subnet) = text.parse::<IpNet>() else { return Ok(None) };
    if subnet != subnet.trunc() {
        return Err(format!(
            "write {} for the subnet, or {} for the one address",
            subnet.trunc(),
            subnet.addr()
        ));
    }
    Ok(Some(subnet))
}

fn subnet_text(subnet: IpNet) -> String {
    if subnet.prefix_len() == subnet.max_prefix_len() {
        subnet.addr().to_string()
    } else {
        subnet.to_string()
    }
}

#[cfg(test)]
mod tests;
