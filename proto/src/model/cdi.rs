//! Names of devices by the Container Device Interface: `nvidia.com/gpu=0`.

use std::fmt;

/// What a container asks for. It is kept as a device whose path is this name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CdiName<'a> {
    /// Or [`Self::ANY_VENDOR`], or [`Self::GENERIC_RESOURCE`].
    pub vendor: &'a str,
    pub class: &'a str,
    pub name: &'a str,
}

impl<'a> CdiName<'a> {
    /// For `--gpus`, which names none.
    pub const ANY_VENDOR: &'static str = "any";
    /// For a task's generic resource, whose kind is the class. It need not be a device at all.
    pub const GENERIC_RESOURCE: &'static str = "generic-resource";

    pub fn parse(text: &'a str) -> Option<Self> {
        let (kind, name) = text.split_once('=')?;
        let (vendor, class) = kind.split_once('/')?;
        let is_word = |word: &str| {
            word.starts_with(|c: char| c.is_ascii_alphanumeric())
                && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-.:".contains(c))
        };
        [vendor, class, name].into_iter().all(is_word).then_some(Self { vendor, class, name })
    }
}

/// What NVIDIA's runtime gives a container: the cards that its variable of this name lists.
pub const NVIDIA_VISIBLE_DEVICES: CdiName<'static> =
    CdiName { vendor: "nvidia.com", class: "gpu", name: "NVIDIA_VISIBLE_DEVICES" };

impl fmt::Display for CdiName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}={}", self.vendor, self.class, self.name)
    }
}
