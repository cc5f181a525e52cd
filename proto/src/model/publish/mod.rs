//! Options beyond Docker's for a published port: where it answers, whom, and which task takes a connection ([`PortOptions`]).
//! Users write them as text, in flags of `rnctl` or in labels.

mod selector;

use std::{collections::BTreeMap, fmt, net::IpAddr, str::FromStr};

pub use selector::{PUBLISH_LABEL, PortSelector};

use super::{PortConfig, PublishMode, policy::Clients};
use crate::rules::interface::is_name;

/// A condition on a node's label, which decides whether that node answers on a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeLabel {
    /// Name of the label.
    pub name: String,
    /// Its value. As in constraints, case is ignored and a missing label counts as empty.
    pub value: String,
    /// True for `==`, false for `!=`.
    pub equal: bool,
}

impl NodeLabel {
    /// Prefix of the label's name, as in `--constraint`.
    const PREFIX: &str = "node.labels.";

    /// Whether a node with these labels matches.
    pub fn holds(&self, labels: &BTreeMap<String, String>) -> bool {
        let value = labels.get(&self.name).map_or("", String::as_str);
        value.eq_ignore_ascii_case(&self.value) == self.equal
    }

    /// Whether no node can match both.
    fn excludes(&self, other: &Self) -> bool {
        let same = self.value.eq_ignore_ascii_case(&other.value);
        self.name == other.name
            && match (self.equal, other.equal) {
                (true, true) => !same,
                (false, false) => false,
                _ => same,
            }
    }
}

impl fmt::Display for NodeLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = if self.equal { "==" } else { "!=" };
        write!(f, "{}{}{operator}{}", Self::PREFIX, self.name, self.value)
    }
}

impl FromStr for NodeLabel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("invalid constraint {text:?}: write node.labels.NAME==VALUE, or !=");
        let label = text.trim().strip_prefix(Self::PREFIX).ok_or_else(wrong)?;
        let (name, value) = label.split_once('=').ok_or_else(wrong)?;
        // The first `=` is the end of `!=` or the start of `==`.
        let (name, value, equal) = match (name.strip_suffix('!'), value.strip_prefix('=')) {
            (Some(name), _) => (name, value, false),
            (None, Some(value)) => (name, value, true),
            (None, None) => return Err(wrong()),
        };
        let (name, value) = (name.trim(), value.trim());
        if !is_word(name) || !is_word(value) {
            return Err(wrong());
        }
        Ok(Self { name: name.to_owned(), value: value.to_owned(), equal })
    }
}

/// Whether the text can stand in a list without being split.
pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control())
}

/// How the routing mesh answers a port. By default every node answers, at all addresses, and balances over all tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MeshOptions {
    /// Answer only at the addresses of this interface; empty = all.
    pub interface: String,
    /// Answer only on matching nodes.
    pub constraint: Option<NodeLabel>,
    /// Connections from one client address go to the same task, whichever node answers, as long as the task is ready.
    pub client_affinity: bool,
    /// Prefer ready tasks on the node that answers.
    pub prefer_local: bool,
    /// Share of new connections, for a port that several services publish, each with a weight. 0 = the port belongs to one
    /// service.
    pub weight: u16,
}

/// Options of a published port, beside its numbers: `host_ip=10.0.0.5,affinity=client-ip`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortOptions {
    /// The machine's addresses at which it is published; none = all.
    pub addrs: Vec<IpAddr>,
    /// Options of the routing mesh.
    pub mesh: MeshOptions,
    /// See [`PortConfig::from`].
    pub from: Option<Clients>,
}

impl PortOptions {
    /// All keys, for error messages.
    pub const KEYS: &str = "from, host_ip, interface, constraint, affinity, prefer, weight";

    /// Sets one option from `key=value`; returns false if there is no such key.
    ///
    /// # Errors
    /// The value is invalid; the error lists the valid ones.
    pub fn set(&mut self, key: &str, value: &str) -> Result<bool, String> {
        let invalid = |hint: &str| format!("invalid {key} {value:?}: {hint}");
        match key {
            "host_ip" => {
                let addr = value.trim_start_matches('[').trim_end_matches(']');
                let addr = addr.parse().map_err(|_| invalid("an IP address of the nodes"))?;
                if !self.addrs.contains(&addr) {
                    self.addrs.push(addr);
                }
            }
            "from" => {
                let more: Clients = value.parse().map_err(|why: String| invalid(&why))?;
                self.from = Some(self.from.take().unwrap_or_default().union(&more));
            }
            "interface" if is_name(value) => value.clone_into(&mut self.mesh.interface),
            "interface" => return Err(invalid("the name of a network interface")),
            "constraint" => self.mesh.constraint = Some(value.parse()?),
            "affinity" => {
                self.mesh.client_affinity = match value.to_ascii_lowercase().as_str() {
                    "client-ip" => true,
                    "none" => false,
                    _ => return Err(invalid("client-ip or none")),
                }
            }
            "prefer" => {
                self.mesh.prefer_local = match value.to_ascii_lowercase().as_str() {
                    "local" => true,
                    "none" => false,
                    _ => return Err(invalid("local or none")),
                }
            }
            "weight" => {
                let weight = value.parse::<u16>().ok().filter(|weight| (1..=1000).contains(weight));
                self.mesh.weight = weight.ok_or_else(|| invalid("1 to 1000"))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// The port with these options: one copy for each address.
    ///
    /// # Errors
    /// Several addresses, but no fixed port: each would get a different one.
    pub fn apply(&self, port: &PortConfig) -> Result<Vec<PortConfig>, String> {
        if self.addrs.len() > 1 && port.published == 0 {
            return Err(format!(
                "port {}: to publish it at several addresses, specify its published port",
                port.target
            ));
        }
        let Self { mesh, from, .. } = self;
        let at = |host_ip| PortConfig { host_ip, mesh: mesh.clone(), from: from.clone(), ..port.clone() };
        match self.addrs.as_slice() {
            [] => Ok(vec![at(port.host_ip)]),
            addrs => Ok(addrs.iter().map(|addr| at(Some(*addr))).collect()),
        }
    }
}

impl fmt::Display for PortOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MeshOptions { interface, constraint, client_affinity, prefer_local, weight } = &self.mesh;
        let mut words: Vec<String> = self.addrs.iter().map(|addr| format!("host_ip={addr}")).collect();
        words.extend(self.from.iter().flat_map(Clients::words).map(|clients| format!("from={clients}")));
        words.extend((!interface.is_empty()).then(|| format!("interface={interface}")));
        words.extend(constraint.iter().map(|constraint| format!("constraint={constraint}")));
        words.extend(client_affinity.then(|| "affinity=client-ip".to_owned()));
        words.extend(prefer_local.then(|| "prefer=local".to_owned()));
        words.extend((*weight != 0).then(|| format!("weight={weight}")));
        f.write_str(&words.join(","))
    }
}

impl FromStr for PortOptions {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut options = Self::default();
        for field in text.split(',').map(str::trim).filter(|field| !field.is_empty()) {
            let (key, value) = field.split_once('=').ok_or_else(|| {
                format!("{field:?}: write key=value, and repeat the key for several values")
            })?;
            if !options.set(key.trim(), value.trim())? {
                return Err(format!("unknown port option {:?}: use {}", key.trim(), Self::KEYS));
            }
        }
        Ok(options)
    }
}

impl PortConfig {
    /// Whether both have the same number and protocol. A port that is still to be chosen has no number.
    fn has_number_of(&self, other: &Self) -> bool {
        self.published != 0 && (self.protocol, self.published) == (other.protocol, other.published)
    }

    /// Whether both could be published at the same address of a node.
    pub fn overlaps(&self, other: &Self) -> bool {
        let apart = match (self.host_ip, other.host_ip) {
            (Some(a), Some(b)) if a.is_ipv4() != b.is_ipv4() => true,
            (Some(a), Some(b)) => a != b && !a.is_unspecified() && !b.is_unspecified(),
            _ => false,
        };
        let (a, b) = (&self.mesh, &other.mesh);
        let by_interface = !a.interface.is_empty() && !b.interface.is_empty() && a.interface != b.interface;
        let by_node = a.constraint.as_ref().zip(b.constraint.as_ref()).is_some_and(|(a, b)| a.excludes(b));
        self.has_number_of(other) && !apart && !by_interface && !by_node
    }

    /// Whether two services cannot both have these ports. For host-mode ports the scheduler puts the tasks on different
    /// nodes instead. Mesh ports with a weight can be shared if all other options are equal.
    pub fn excludes(&self, other: &Self) -> bool {
        let shared = |port: &Self| {
            (port.mode == PublishMode::Ingress && port.mesh.weight != 0).then(|| {
                let mesh = MeshOptions { weight: 0, ..port.mesh.clone() };
                (port.host_ip, mesh)
            })
        };
        let is_shared = shared(self).is_some_and(|own| Some(own) == shared(other));
        let by_mesh = self.mode == PublishMode::Ingress || other.mode == PublishMode::Ingress;
        by_mesh && self.overlaps(other) && !is_shared
    }
}

#[cfg(test)]
mod tests;
