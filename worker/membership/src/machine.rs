//! The machine, and whether the node has last run on it.

use kernel::facts::HostFacts;
use proto::error::ApiError;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    pub hostname: String,
    pub network: HostFacts,
    pub has_ipv6: bool,
    /// The firmware's id of the machine.
    pub product_uuid: Option<String>,
    /// The devices that have a hardware address, by name.
    pub cards: Vec<(String, [u8; 6])>,
}

/// The content of `swarm/home.json`. Host name and `/etc/machine-id` are part of a disk image. What a hypervisor gives each
/// machine anew is not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Home {
    product_uuid: Option<String>,
    /// That of the card with the advertised address, if there is one.
    mac: Option<[u8; 6]>,
    /// Why this machine may not run as the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ApiError>,
}

impl Machine {
    /// The record of this machine, which advertises an address of `device`.
    pub(crate) fn home(&self, device: Option<&str>) -> Home {
        let mut devices =
            device.into_iter().chain(self.network.global().map(|(device, _)| device.name.as_str()));
        let mac = devices.find_map(|device| Some(self.cards.iter().find(|(name, _)| name == device)?.1));
        Home { product_uuid: self.product_uuid.clone(), mac, refusal: None }
    }

    /// Early in a boot, cards may have other names and no addresses yet.
    pub(crate) fn is(&self, home: &Home) -> bool {
        home.product_uuid == self.product_uuid
            && home.mac.is_none_or(|mac| self.cards.iter().any(|card| card.1 == mac))
    }
}

#[cfg(test)]
mod tests {
    use proto::error::Reason;

    use super::*;

    #[test]
    fn home_keeps_its_stored_form() {
        let frozen = r#"{"product_uuid":"u","mac":[2,1,2,3,4,5],"refusal":{"kind":"precondition","message":"m","reason":"cloned"}}"#;
        let refusal = Some(ApiError::precondition("m").because(Reason::Cloned));
        let home = Home { product_uuid: Some("u".into()), mac: Some([2, 1, 2, 3, 4, 5]), refusal };
        assert_eq!(serde_json::to_string(&home).unwrap(), frozen);
        assert_eq!(serde_json::from_str::<Home>(frozen).unwrap(), home);
    }
}
