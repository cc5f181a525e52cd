//! Where a container may go beyond its own networks: `--allow-to`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    str::FromStr,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{ANY, EVERYWHERE, NONE, Ports, list, subnet, subnet_text};
use crate::{
    model::{Port, Protocol},
    rules::is_dns_label,
};

/// Characters of a name in the DNS (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// Every address and every name.
    Any,
    Subnet(IpNet),
    /// In lower case and without a trailing dot, as is the next.
    Name(String),
    /// All names below this one, at any depth.
    Below(String),
}

/// One rule: `api.example.com:443`, `*.example.com`, `10.1.0.0/16:5432`, `[2001:db8::1]:53/udp`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    pub host: Host,
    pub ports: Ports,
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ports = self.ports;
        match &self.host {
            Host::Any => write!(f, "{ANY}{ports}"),
            Host::Subnet(subnet @ IpNet::V6(_)) if ports != Ports::All => {
                write!(f, "[{}]{ports}", subnet_text(*subnet))
            }
            Host::Subnet(subnet) => write!(f, "{}{ports}", subnet_text(*subnet)),
            Host::Name(name) => write!(f, "{name}{ports}"),
            Host::Below(name) => write!(f, "*.{name}{ports}"),
        }
    }
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).map_err(|why| format!("invalid destination {text:?}: {why}"))
    }
}

fn parse(text: &str) -> Result<Destination, String> {
    if text.contains("://") {
        return Err("write a name and a port instead of a URL, such as api.example.com:443".into());
    }
    // The last group of an IPv6 address is no port.
    if let Ok(Some(subnet)) = subnet(text) {
        return Ok(Destination { host: Host::Subnet(subnet), ports: Ports::All });
    }
    let is_bare_subnet = text.parse::<IpNet>().is_ok() || text.ends_with(']');
    let (host, ports) = if is_bare_subnet { (text, Ports::All) } else { Ports::split(text)? };
    Ok(Destination { host: parse_host(host)?, ports })
}

fn parse_host(text: &str) -> Result<Host, String> {
    if let Some(subnet) = subnet(text)? {
        return Ok(Host::Subnet(subnet));
    }
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    match name.strip_prefix("*.") {
        None if name == ANY => Ok(Host::Any),
        None if name == NONE => Err(format!("{NONE} stands alone, without ports or other destinations")),
        None if is_name(&name) => Ok(Host::Name(name)),
        Some(parent) if is_name(parent) => Ok(Host::Below(parent.to_owned())),
        _ if !name.is_ascii() => Err("write the name as the DNS has it, with xn--".into()),
        _ => Err(format!(
            "write a subnet, an address, a name, *.name or {ANY}, each with or without :PORT, and IPv6 as [2001:db8::1]:443"
        )),
    }
}

/// A mistyped address is no name. Labels of SRV records begin with an underscore.
fn is_name(text: &str) -> bool {
    let is_label = |label: &str| is_dns_label(label.strip_prefix('_').unwrap_or(label));
    let ends_in_word =
        text.rsplit('.').next().is_some_and(|last| last.bytes().any(|b| b.is_ascii_alphabetic()));
    text.len() <= MAX_NAME && text.split('.').all(is_label) && ends_in_word
}

/// All rules of a container. Whatever they do not allow is refused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Destinations(BTreeMap<Host, BTreeSet<Ports>>);

impl Destinations {
    pub fn rules(&self) -> impl Iterator<Item = Destination> {
        let of_host = |(host, ports): (&Host, &BTreeSet<Ports>)| {
            Vec::from_iter(ports.iter().map(|ports| Destination { host: host.clone(), ports: *ports }))
        };
        self.0.iter().flat_map(of_host)
    }

    /// What is allowed without a name.
    pub fn subnets(&self) -> impl Iterator<Item = (IpNet, Ports)> {
        self.0.iter().flat_map(|(host, ports)| {
            let subnets = match host {
                Host::Any => EVERYWHERE.as_slice(),
                Host::Subnet(subnet) => std::slice::from_ref(subnet),
                Host::Name(_) | Host::Below(_) => &[],
            };
            subnets.iter().flat_map(|subnet| ports.iter().map(|ports| (*subnet, *ports)))
        })
    }

    /// The ports of all rules with a name.
    pub fn ports_of_names(&self) -> BTreeSet<Ports> {
        let named = self.0.iter().filter(|(host, _)| matches!(host, Host::Name(_) | Host::Below(_)));
        named.flat_map(|(_, ports)| ports).copied().collect()
    }

    /// What is allowed at the addresses of a name, which is in lower case and has no trailing dot.
    pub fn ports_of(&self, name: &str) -> BTreeSet<Ports> {
        let parents = name.match_indices('.').map(|(dot, _)| Host::Below(name[dot + 1..].to_owned()));
        let hosts = parents.chain([Host::Name(name.to_owned())]);
        hosts.filter_map(|host| self.0.get(&host)).flatten().copied().collect()
    }

    /// Whether name servers may be asked for a name.
    pub fn allows_name(&self, name: &str) -> bool {
        self.0.contains_key(&Host::Any) || !self.ports_of(name).is_empty()
    }

    /// Whether a packet may go to an address that the container has got for these names.
    pub fn allows(&self, addr: IpAddr, names: &[impl AsRef<str>], port: Option<(Protocol, Port)>) -> bool {
        let by_subnet = self.subnets().filter(|(subnet, _)| subnet.contains(&addr)).map(|(_, ports)| ports);
        let by_name = names.iter().flat_map(|name| self.ports_of(name.as_ref()));
        by_subnet.chain(by_name).any(|ports| ports.includes(port))
    }
}

impl Extend<Destination> for Destinations {
    fn extend<I: IntoIterator<Item = Destination>>(&mut self, rules: I) {
        for Destination { host, ports } in rules {
            self.0.entry(host).or_default().insert(ports);
        }
    }
}

impl FromIterator<Destination> for Destinations {
    fn from_iter<I: IntoIterator<Item = Destination>>(rules: I) -> Self {
        let mut all = Self::default();
        all.extend(rules);
        all
    }
}

impl fmt::Display for Destinations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = Vec::from_iter(self.rules().map(|rule| rule.to_string()));
        if rules.is_empty() { f.write_str(NONE) } else { f.write_str(&rules.join(",")) }
    }
}

impl FromStr for Destinations {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Vec::from_iter(list(text)).as_slice() {
            // An unset variable in a stack file must not decide about the rules.
            [] => Err(format!("it names no destination: write {NONE} to allow nothing")),
            [NONE] => Ok(Self::default()),
            rules => rules.iter().map(|rule| rule.parse::<Destination>()).collect(),
        }
    }
}

impl From<Destinations> for String {
    fn from(destinations: Destinations) -> Self {
        destinations.to_string()
    }
}

impl TryFrom<String> for Destinations {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}
