//! What events are about.

/// The kind of object that an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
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
}

impl EventKind {
    /// Its name in Docker's API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Image => "image",
            Self::Volume => "volume",
            Self::Network => "network",
            Self::Daemon => "daemon",
            Self::Node => "node",
            Self::Service => "service",
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}
