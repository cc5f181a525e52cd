//! Whether the routing mesh has its fast path on this node, by the settings and the kernel's features.

use std::{fmt, sync::Arc};

use network::{
    error::UnitError,
    reconciler::{MeshPrograms, load_fast_path},
};

/// The choice that was made when the daemon started.
#[derive(Debug, Clone)]
pub enum FastPathChoice {
    /// It is used.
    On(Arc<MeshPrograms>),
    /// The user has turned it off.
    Off,
    /// The kernel has refused it.
    Unsupported(UnitError),
}

impl FastPathChoice {
    /// Loads the programs if they are wanted. Blocks for some milliseconds.
    pub fn choose(wanted: bool) -> Self {
        if wanted { load_fast_path().map_or_else(Self::Unsupported, Self::On) } else { Self::Off }
    }

    /// The programs for the engine.
    pub fn programs(&self) -> Option<Arc<MeshPrograms>> {
        match self {
            Self::On(programs) => Some(Arc::clone(programs)),
            Self::Off | Self::Unsupported(_) => None,
        }
    }
}

impl fmt::Display for FastPathChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On(_) => f.write_str("on"),
            Self::Off => f.write_str("off"),
            Self::Unsupported(why) => write!(f, "off ({why})"),
        }
    }
}
