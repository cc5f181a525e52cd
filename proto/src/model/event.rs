//! Events, for `rnctl events`.

use std::{
    collections::BTreeMap,
    fmt::Display,
    time::{SystemTime, UNIX_EPOCH},
};

/// The kind of object that an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Container,
    Image,
    Volume,
    Network,
    Daemon,
    Node,
    Service,
    Secret,
    Config,
    Plugin,
    /// A floating address.
    Address,
}

impl EventKind {
    /// Its name in Docker's API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Image => "image",
            Self::Volume => "volume",
            Self::Network => "network",
            Self::Plugin => "plugin",
            Self::Address => "address",
            Self::Daemon => "daemon",
            Self::Node => "node",
            Self::Service => "service",
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}

/// An event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Time in ns since the epoch.
    pub at_nanos: u64,
    /// What it is about.
    pub kind: EventKind,
    /// `create`, `start`, …
    pub action: String,
    /// The object's id; for images, a name if there is one.
    pub id: String,
    /// More details.
    pub attributes: BTreeMap<String, String>,
    /// Whether it concerns the whole swarm.
    pub swarm: bool,
}

impl Event {
    /// An event of this node, now.
    pub fn local(kind: EventKind, action: &str, id: &str) -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            at_nanos: u64::try_from(since.as_nanos()).unwrap_or(u64::MAX),
            kind,
            action: action.to_owned(),
            id: id.to_owned(),
            attributes: BTreeMap::new(),
            swarm: false,
        }
    }

    /// An event of the swarm, now.
    pub fn swarm(kind: EventKind, action: &str, id: &str) -> Self {
        Self { swarm: true, ..Self::local(kind, action, id) }
    }

    /// Adds a detail.
    pub fn with(mut self, name: &str, value: impl Display) -> Self {
        self.attributes.insert(name.to_owned(), value.to_string());
        self
    }
}
