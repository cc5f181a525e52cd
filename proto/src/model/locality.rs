//! Which of a service's tasks a caller gets first.

use std::collections::BTreeMap;

/// Label of a service, with a [`Preference`].
pub const PREFER_LABEL: &str = "rn.prefer";
/// Label of a node. Nodes with the same value are near each other.
pub const ZONE_LABEL: &str = "rn.zone";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Preference {
    /// All tasks alike.
    #[default]
    Any,
    /// Those in the caller's zone.
    Zone,
    /// Those on the caller's node, then those in its zone.
    Nearest,
}

impl Preference {
    pub const NAMES: [&str; 3] = ["nearest", "zone", "any"];

    /// That of a service with these labels. The error is a value that is none of [`Self::NAMES`].
    pub fn of(labels: &BTreeMap<String, String>) -> Result<Self, &str> {
        match labels.get(PREFER_LABEL).map(String::as_str) {
            None | Some("any") => Ok(Self::Any),
            Some("zone") => Ok(Self::Zone),
            Some("nearest") => Ok(Self::Nearest),
            Some(other) => Err(other),
        }
    }
}
