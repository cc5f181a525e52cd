//! Placement constraints: `key==value` and `key!=value` (swarmkit `manager/constraint`).

use std::{fmt, net::IpAddr};

use ipnet::IpNet;
use proto::model::{Node, Role};

/// A parsed constraint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Constraint {
    key: Key,
    equal: bool,
    value: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Key {
    Id,
    Hostname,
    Ip,
    Role,
    Os,
    Arch,
    NodeLabel(String),
    EngineLabel(String),
    /// Never matches, with either operator. A newer client may know keys that this manager does not.
    Unknown(String),
}

impl Key {
    // Keys are compared regardless of case, including label names.
    fn parse(text: &str) -> Self {
        let label = |prefix: &str| {
            let (head, name) = text.split_at_checked(prefix.len())?;
            (head.eq_ignore_ascii_case(prefix) && !name.is_empty()).then(|| name.to_owned())
        };
        match text.to_ascii_lowercase().as_str() {
            "node.id" => Key::Id,
            "node.hostname" => Key::Hostname,
            "node.ip" => Key::Ip,
            "node.role" => Key::Role,
            "node.platform.os" => Key::Os,
            "node.platform.arch" => Key::Arch,
            _ => label("node.labels.")
                .map(Key::NodeLabel)
                .or_else(|| label("engine.labels.").map(Key::EngineLabel))
                .unwrap_or_else(|| Key::Unknown(text.to_owned())),
        }
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = if self.equal { "==" } else { "!=" };
        match &self.key {
            Key::Id => f.write_str("node.id"),
            Key::Hostname => f.write_str("node.hostname"),
            Key::Ip => f.write_str("node.ip"),
            Key::Role => f.write_str("node.role"),
            Key::Os => f.write_str("node.platform.os"),
            Key::Arch => f.write_str("node.platform.arch"),
            Key::NodeLabel(name) => write!(f, "node.labels.{name}"),
            Key::EngineLabel(name) => write!(f, "engine.labels.{name}"),
            Key::Unknown(key) => f.write_str(key),
        }?;
        write!(f, "{operator}{}", self.value)
    }
}

/// Parses a constraint.
///
/// # Errors
/// A sentence for the user if the operator is missing, or key or value contain an invalid character.
pub fn parse(text: &str) -> Result<Constraint, String> {
    let split = |operator: &str| text.split_once(operator);
    let (key, value, equal) = match (split("=="), split("!=")) {
        // The first operator counts; a later one is part of the value.
        (Some((key, value)), Some((other, _))) if key.len() < other.len() => (key, value, true),
        (_, Some((key, value))) => (key, value, false),
        (Some((key, value)), None) => (key, value, true),
        (None, None) => {
            return Err(format!("constraint {text:?} expected one operator from ==, !="));
        }
    };
    let (key, value) = (key.trim(), value.trim());
    let mut letters = key.chars();
    let starts = letters.next().is_some_and(|c| c.is_ascii_alphabetic() || c == '_');
    let goes_on = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !starts || key.len() < 2 || !letters.all(goes_on) {
        return Err(format!("constraint {text:?}: key {key:?} is invalid"));
    }
    let allowed =
        |c: char| c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || r":-_.*()?+[]\^$|/".contains(c);
    if value.is_empty() || !value.chars().all(allowed) {
        return Err(format!("constraint {text:?}: value {value:?} is invalid"));
    }
    Ok(Constraint { key: Key::parse(key), equal, value: value.to_owned() })
}

impl Constraint {
    /// Whether a node satisfies it. A missing label counts as empty.
    pub fn matches(&self, node: &Node) -> bool {
        let description = node.description.as_ref();
        let compare = |actual: &str| actual.eq_ignore_ascii_case(&self.value) == self.equal;
        match &self.key {
            Key::Id => compare(node.id.as_str()),
            Key::Hostname => compare(node.hostname()),
            Key::Ip => self.matches_ip(node),
            Key::Role => compare(node.role.as_str()),
            Key::Os => compare(description.map_or("", |d| &d.os)),
            Key::Arch => compare(description.map_or("", |d| &d.arch)),
            Key::NodeLabel(name) => compare(node.spec.labels.get(name).map_or("", String::as_str)),
            Key::EngineLabel(name) => {
                compare(description.and_then(|d| d.engine_labels.get(name)).map_or("", String::as_str))
            }
            Key::Unknown(_) => false,
        }
    }

    fn matches_ip(&self, node: &Node) -> bool {
        let Some(addr) = node.status.addr.or_else(|| node.description.as_ref()?.advertise_addr) else {
            return false;
        };
        let within = match self.value.parse::<IpAddr>() {
            Ok(wanted) => wanted == addr,
            Err(_) => match self.value.parse::<IpNet>() {
                Ok(net) => net.contains(&addr),
                Err(_) => return false,
            },
        };
        within == self.equal
    }
}

/// The first constraint that a node does not satisfy. An invalid one is never satisfied; the API refuses those.
pub fn unmet<'a>(constraints: &'a [String], node: &Node) -> Option<&'a str> {
    constraints.iter().find(|text| !parse(text).is_ok_and(|c| c.matches(node))).map(String::as_str)
}

/// Whether a node satisfies all of them.
pub fn all_match(constraints: &[String], node: &Node) -> bool {
    unmet(constraints, node).is_none()
}

/// The supported keys.
const KEYS: &str = "node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, node.labels.NAME and \
                    engine.labels.NAME";

/// A warning for a valid constraint that no node could satisfy, or that all would. Docker accepts those, but a typing error
/// should not look like a full cluster.
pub fn warning(text: &str) -> Option<String> {
    let Constraint { key, value, .. } = parse(text).ok()?;
    let is_role = [Role::Manager, Role::Worker].iter().any(|role| role.as_str().eq_ignore_ascii_case(&value));
    let why = match key {
        Key::Unknown(key) => format!("unknown key {key}, so no node matches; the keys are {KEYS}"),
        Key::Ip if value.parse::<IpAddr>().is_err() && value.parse::<IpNet>().is_err() => {
            format!("{value} is neither an address nor a subnet, so no node matches")
        }
        Key::Role if !is_role => format!("unknown role {value}; the roles are manager and worker"),
        _ => return None,
    };
    Some(format!("constraint {text:?}: {why}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;
    use crate::tests::fixture;

    fn holds(text: &str, node: &Node) -> bool {
        parse(text).unwrap().matches(node)
    }

    #[test]
    fn syntax() {
        assert_eq!(parse(" node.role == manager ").unwrap().to_string(), "node.role==manager");
        assert_eq!(parse("node.labels.a!=b").unwrap().to_string(), "node.labels.a!=b");
        for bad in
            ["", "node.role", "node.role=manager", "==x", "1key==v", "a b==v", "node.id==", "k==a=b", "k==ü"]
        {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
        assert!(parse("node.role=manager").unwrap_err().contains("expected one operator from ==, !="));
    }

    #[test]
    fn what_no_node_could_satisfy_gets_a_warning() {
        for good in [
            "node.ID==a",
            "NODE.ROLE!=Worker",
            "node.ip==10.0.0.0/8",
            "engine.labels.x==y",
            "node.labels.X!=y",
        ] {
            assert_eq!(warning(good), None, "{good}");
        }
        let warned = |text: &str| warning(text).unwrap();
        for bad in ["node.foo==x", "node.labels==x", "node.labels.==x", "labels.zone==x", "hostname!=a"] {
            assert!(warned(bad).contains("unknown key") && warned(bad).contains("node.labels.NAME"), "{bad}");
        }
        assert!(warned("node.role==boss").contains("manager and worker"));
        assert!(warned("node.ip==here").contains("neither an address nor a subnet"));
    }

    #[test]
    fn values_without_case_labels_with_it() {
        let mut node = fixture::node("n1");
        node.spec.labels = [("Zone".to_owned(), "East".to_owned())].into();
        node.role = Role::Manager;
        assert!(holds("node.role==MANAGER", &node));
        assert!(holds("NODE.Hostname==N1", &node));
        assert!(holds("node.labels.Zone==east", &node));
        assert!(!holds("node.labels.zone==east", &node), "another label");
        assert!(holds("node.labels.zone!=east", &node), "a missing label differs from every value");
        assert!(!holds("node.platform.arch==amd64", &node), "architecture names are not translated here");
        assert!(holds("node.platform.arch==x86_64", &node));
        assert!(
            !holds("node.colour==red", &node) && !holds("node.colour!=red", &node),
            "unknown keys never match"
        );
    }

    #[test]
    fn addresses_and_networks() {
        let mut node = fixture::node("n1");
        node.status.addr = Some("fd00::7".parse().unwrap());
        assert!(holds("node.ip==fd00::7", &node));
        assert!(holds("node.ip==fd00::/64", &node));
        assert!(!holds("node.ip==10.0.0.0/8", &node));
        assert!(holds("node.ip!=10.0.0.0/8", &node));
        assert!(!holds("node.ip==here", &node) && !holds("node.ip!=here", &node));
    }
}
