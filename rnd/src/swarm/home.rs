//! The machine on which the node has last run, so that a start elsewhere is noticed before anything runs.
//!
//! Host name and `/etc/machine-id` are part of a disk image. What a hypervisor gives each machine anew is not.

use std::{fs, path::PathBuf};

use durable::PRIVATE;
use kernel::facts::HostFacts;
use nix::ifaddrs::getifaddrs;
use proto::error::ApiError;
use serde::{Deserialize, Serialize};

use crate::paths::Paths;

/// The content of `swarm/home.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Home {
    /// The firmware's id of the machine.
    product_uuid: Option<String>,
    /// The address of a network card: of that with the advertised address, if there is one.
    mac: Option<[u8; 6]>,
    /// Why this machine may not run as the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ApiError>,
}

impl Home {
    /// This machine, which advertises an address of `device`.
    pub fn here(device: Option<&str>) -> Self {
        let (cards, facts) = (cards(), HostFacts::read().unwrap_or_default());
        let mut devices = device.into_iter().chain(facts.global().map(|(device, _)| device.name.as_str()));
        let mac = devices.find_map(|device| Some(cards.iter().find(|(name, _)| name == device)?.1));
        Self { product_uuid: product_uuid(), mac, refusal: None }
    }

    /// Whether it is this machine. Early in a boot, cards may have other names and no addresses yet.
    pub fn is_here(&self) -> bool {
        self.product_uuid == product_uuid()
            && self.mac.is_none_or(|mac| cards().iter().any(|card| card.1 == mac))
    }

    /// None if it was not recorded, as by earlier releases.
    pub fn load(paths: &Paths) -> Option<Self> {
        let parse = |text: &[u8]| serde_json::from_slice::<Self>(text);
        let kept = durable::load_or_set_aside(&Self::path(paths), parse);
        let kept = kept.inspect_err(|error| tracing::warn!("{error}; assuming this machine")).ok()?;
        kept.or_tell(|aside| tracing::warn!("{aside}; assuming this machine"))
    }

    /// Stores it if it can: a full disk must not keep the node out of its swarm.
    pub fn save(&self, paths: &Paths) {
        if Self::load(paths).as_ref() == Some(self) {
            return;
        }
        let (path, text) = (Self::path(paths), serde_json::to_vec_pretty(self).map_err(Into::into));
        if let Err(error) = text.and_then(|text| durable::save(&path, &text, PRIVATE)) {
            tracing::warn!(%error, "cannot write {}", path.display());
        }
    }

    pub fn path(paths: &Paths) -> PathBuf {
        paths.swarm().join("home.json")
    }
}

fn product_uuid() -> Option<String> {
    fs::read_to_string("/sys/class/dmi/id/product_uuid").ok().map(|text| text.trim().to_lowercase())
}

/// The devices that have a hardware address.
fn cards() -> Vec<(String, [u8; 6])> {
    let all = getifaddrs().into_iter().flatten();
    let cards = all.filter_map(|entry| Some((entry.interface_name, entry.address?.as_link_addr()?.addr()?)));
    cards.filter(|(_, mac)| *mac != [0; 6]).collect()
}

#[cfg(test)]
mod tests {
    use proto::error::Reason;

    use super::*;

    #[test]
    fn home_is_this_machine_only_with_its_card_and_firmware() {
        let here = Home::here(None);
        assert!(here.is_here());
        assert!(!Home { mac: Some([2, 1, 2, 3, 4, 5]), ..here.clone() }.is_here());
        assert!(!Home { product_uuid: Some("another".into()), ..here }.is_here());
    }

    #[test]
    fn home_keeps_its_stored_form() {
        let frozen = r#"{"product_uuid":"u","mac":[2,1,2,3,4,5],"refusal":{"kind":"precondition","message":"m","reason":"cloned"}}"#;
        let refusal = Some(ApiError::precondition("m").because(Reason::Cloned));
        let home = Home { product_uuid: Some("u".into()), mac: Some([2, 1, 2, 3, 4, 5]), refusal };
        assert_eq!(serde_json::to_string(&home).unwrap(), frozen);
        assert_eq!(serde_json::from_str::<Home>(frozen).unwrap(), home);
    }
}
