//! Conditions: why an object is not as requested.
//!
//! Only kind, message and time are stored. The rest follows from the [`ConditionCode`] when a condition is
//! shown, so a release can improve it while managers of different releases keep the same state.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Port, Protocol, Timestamp};

/// A reason why an object is not as requested. An object stores at most one of each kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// What is wrong.
    pub kind: ConditionKind,
    /// The evidence, for the user; names the holder if something is already taken.
    pub message: String,
    /// Since when it holds.
    pub since: Timestamp,
}

/// How much a condition matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// rn deals with it by itself.
    Info,
    /// It may be intended, or do no harm yet.
    Warning,
    /// Something does not work.
    Error,
}

impl Severity {
    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// The kinds of objects that have conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ObjectKind {
    Node,
    Network,
    Service,
    Task,
}

impl ObjectKind {
    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Network => "network",
            Self::Service => "service",
            Self::Task => "task",
        }
    }
}

macro_rules! codes {
    ($($code:ident: $name:literal, $stored:literal, $severity:ident, $help:literal;)*) => {
        /// What a condition is about. `docs/reference/conditions.md` describes each.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ConditionCode {
            $(#[doc = $name] $code,)*
        }

        impl ConditionCode {
            const ALL: &[Self] = &[$(Self::$code),*];

            /// Its name in the API.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$code => $name,)* }
            }

            const fn stored(self) -> &'static str {
                match self { $(Self::$code => $stored,)* }
            }

            /// How much it matters.
            pub const fn severity(self) -> Severity {
                match self { $(Self::$code => Severity::$severity,)* }
            }

            /// What the user can do.
            pub const fn help(self) -> &'static str {
                match self { $(Self::$code => $help,)* }
            }
        }
    };
}

// The name and the stored kind never change. A stored kind that ends in a space is followed by a subject.
codes! {
    NotAllocated: "not-allocated", "allocation", Error,
        "free or create what is missing, or ask for another address, subnet or port";
    NoSuitableNode: "no-suitable-node", "placement", Error,
        "change the service's placement or reservations, or make a node fit: rnctl node ls";
    IneffectiveOption: "ineffective-option", "reach", Warning,
        "correct the option, or add the node label or the service that it names";
    PortInUse: "port-in-use", "port ", Error,
        "stop the program that holds the port, or publish another one";
    FirewallDrops: "firewall-drops", "firewall", Warning,
        "allow rn's bridges and rn-ingress in that firewall, or set firewall-compat to true";
    NetworkFailed: "network-failed", "network", Error,
        "remove what the message names as the cause; rnctl info on that node lists missing kernel features";
    DiskPressure: "disk-pressure", "disk", Warning,
        "free space in the node's data root: rnctl system df, rnctl system prune";
    KeyWorn: "key-worn", "worn key", Info,
        "nothing to do: the managers replace the key";
    CertificateNotIssued: "certificate-not-issued", "certificate", Error,
        "check the external CA if there is one; a node that is refused needs an upgrade, or to join again";
    StateDiverged: "state-diverged", "diverged state", Error,
        "give the manager a new copy: rnctl node demote NODE, then rnctl node promote NODE";
    Unknown: "unknown", "", Warning,
        "a later release has set this condition; ask a manager that runs it";
}

impl ConditionCode {
    /// The conditions of related objects that can cause this one on `object`. Following them always ends.
    pub const fn explained_by(self, object: ObjectKind) -> &'static [(ObjectKind, Self)] {
        use ObjectKind::{Network, Node, Service, Task};
        match (object, self) {
            (Task, Self::NotAllocated) => &[(Service, Self::NotAllocated), (Network, Self::NotAllocated)],
            (Service, Self::NotAllocated) => &[(Network, Self::NotAllocated)],
            (Service, Self::PortInUse) => &[(Node, Self::PortInUse)],
            _ => &[],
        }
    }
}

/// A code, with a subject if an object can have it more than once: `port 8080/tcp`. Every text is a kind and
/// is written back as it came, so those of later releases survive.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct ConditionKind {
    code: ConditionCode,
    subject: String,
}

impl ConditionKind {
    /// [`ConditionCode::PortInUse`] for one port.
    pub fn port(port: Port, protocol: Protocol) -> Self {
        Self { code: ConditionCode::PortInUse, subject: format!("{port}/{protocol}") }
    }

    /// What to decide by.
    pub const fn code(&self) -> ConditionCode {
        self.code
    }
}

impl From<ConditionCode> for ConditionKind {
    fn from(code: ConditionCode) -> Self {
        Self { code, subject: String::new() }
    }
}

impl From<&str> for ConditionKind {
    fn from(text: &str) -> Self {
        let known = ConditionCode::ALL.iter().find_map(|code| {
            let subject = text.strip_prefix(code.stored())?;
            (subject.is_empty() || code.stored().ends_with(' ')).then_some((*code, subject))
        });
        let (code, subject) = known.unwrap_or((ConditionCode::Unknown, text));
        Self { code, subject: subject.to_owned() }
    }
}

impl From<String> for ConditionKind {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<ConditionKind> for String {
    fn from(kind: ConditionKind) -> Self {
        kind.to_string()
    }
}

impl fmt::Display for ConditionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.code.stored(), self.subject)
    }
}

#[cfg(test)]
mod tests {
    use super::{ConditionCode::*, ObjectKind::*, *};
    use crate::pb;

    #[test]
    fn stored_kinds_have_their_code_and_are_written_back_unchanged() {
        for (kind, code) in [
            ("allocation", NotAllocated),
            ("placement", NoSuitableNode),
            ("reach", IneffectiveOption),
            ("port 80/tcp", PortInUse),
            ("port 080/quic", PortInUse),
            ("firewall", FirewallDrops),
            ("network", NetworkFailed),
            ("disk", DiskPressure),
            ("worn key", KeyWorn),
            ("certificate", CertificateNotIssued),
            ("diverged state", StateDiverged),
            ("disk slow", Unknown),
            ("", Unknown),
        ] {
            let stored = pb::Condition { kind: kind.into(), message: "why".into(), since: 7 };
            let read = Condition::from(stored.clone());
            assert_eq!((read.kind.code(), pb::Condition::from(read)), (code, stored));
        }
    }

    #[test]
    fn reference_lists_exactly_the_codes_and_their_causes() {
        let (mut codes, mut causes) = (Vec::new(), Vec::new());
        for code in ConditionCode::ALL {
            let name = code.as_str();
            codes.push((format!("| `{name}` | {} |", code.severity().as_str()), code.help().to_owned()));
            for object in [Node, Network, Service, Task] {
                for (other, cause) in code.explained_by(object) {
                    let cause = format!("`{}` of a {}", cause.as_str(), other.as_str());
                    causes.push((format!("| `{name}` of a {} |", object.as_str()), cause));
                }
            }
        }
        let page = include_str!("../../../docs/reference/conditions.md");
        let mut rows = page.lines().filter(|line| line.starts_with("| `"));
        for (first, last) in codes.into_iter().chain(causes) {
            let row = rows.next().unwrap_or_default();
            assert!(
                row.starts_with(&first) && row.ends_with(&format!("| {last} |")),
                "{first} {last}\n{row}"
            );
        }
        assert_eq!(rows.next(), None);
    }
}
