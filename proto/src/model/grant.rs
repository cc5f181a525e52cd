//! What a node lets tasks have of its machine. The scheduler and the node itself judge by the same rule.

use std::{
    fmt,
    path::{Component, Path},
};

use super::{CdiName, MachineAccess};

/// The daemon's setting for [`Grants::privileged`].
pub const PRIVILEGED_SETTING: &str = "allow-privileged-services";
/// The daemon's setting for [`Grants::devices`].
pub const DEVICES_SETTING: &str = "allow-service-devices";

/// What a node's settings allow its tasks. By default nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grants {
    /// They may be privileged, which includes all devices.
    pub privileged: bool,
    /// They may have these devices, those below these directories, and those of these kinds: `nvidia.com/gpu`.
    pub devices: Vec<String>,
}

/// Something that a task asks for and a node does not allow.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Withheld {
    /// To be privileged.
    Privileges,
    /// The device at this path.
    Device(String),
}

impl fmt::Display for Withheld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Privileges => write!(f, "privileged mode not allowed by setting {PRIVILEGED_SETTING}"),
            Self::Device(path) => write!(f, "device {path} not allowed by setting {DEVICES_SETTING}"),
        }
    }
}

impl Grants {
    fn allows(&self, device: &str) -> bool {
        if let Some(CdiName { vendor, class, .. }) = CdiName::parse(device) {
            let is_its_kind = |allowed: &String| {
                allowed
                    .split_once('/')
                    .is_some_and(|(v, c)| c == class && [v, CdiName::ANY_VENDOR].contains(&vendor))
            };
            return self.privileged
                || self.devices.iter().any(|allowed| allowed == device || is_its_kind(allowed));
        }
        let path = Path::new(device);
        let is_plain = !path.components().any(|part| part == Component::ParentDir);
        self.privileged || is_plain && self.devices.iter().any(|allowed| path.starts_with(allowed))
    }

    /// What is not allowed of `wanted`.
    pub fn withheld<'a>(&'a self, wanted: &'a MachineAccess) -> impl Iterator<Item = Withheld> + 'a {
        let privileges = (wanted.privileged && !self.privileged).then_some(Withheld::Privileges);
        let devices = wanted.devices.iter().filter(|device| !self.allows(&device.path));
        privileges.into_iter().chain(devices.map(|device| Withheld::Device(device.path.clone())))
    }

    /// Takes that away.
    pub fn restrict(&self, wanted: &mut MachineAccess) {
        wanted.privileged &= self.privileged;
        wanted.devices.retain(|device| self.allows(&device.path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_of_a_directory_covers_only_what_is_below_it() {
        let grants = Grants { privileged: false, devices: vec!["/dev/dri/".into(), "/dev/tty1".into()] };
        for (path, is_allowed) in [
            ("/dev/dri", true),
            ("/dev/dri/card0", true),
            ("/dev//tty1", true),
            ("/dev/tty10", false),
            ("/dev", false),
            ("/dev/dri/../sda", false),
        ] {
            assert_eq!(grants.allows(path), is_allowed, "{path}");
            assert!(Grants { privileged: true, devices: Vec::new() }.allows(path));
        }
    }
}
