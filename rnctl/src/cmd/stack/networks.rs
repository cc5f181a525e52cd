//! Compares a stack's networks with those that exist: a deployment cannot change them.

use docker_api::network::{NetworkCreateRequest, NetworkInspect};

/// A warning if the file asks for settings that the existing network does not have.
pub(super) fn unapplied(wanted: &NetworkCreateRequest, there: &NetworkInspect) -> Option<String> {
    let has_subnet = |subnet: &str| subnet.is_empty() || there.ipam.config.iter().any(|c| c.subnet == subnet);
    let keys = [
        ("driver", wanted.driver == there.driver),
        ("internal", wanted.internal == there.internal),
        ("attachable", wanted.attachable == there.attachable),
        ("ipam", wanted.ipam.config.iter().all(|config| has_subnet(&config.subnet))),
        ("driver_opts", wanted.options.iter().all(|(key, value)| there.options.get(key) == Some(value))),
        ("labels", wanted.labels == there.labels),
    ];
    let changed: Vec<&str> = keys.iter().filter(|(_, same)| !same).map(|(key, _)| *key).collect();
    (!changed.is_empty()).then(|| {
        format!(
            "Warning: network {} exists and cannot be changed, so the file's new value is ignored for: {}. To apply it, \
             remove the stack and deploy it again, or give the network another name",
            there.name,
            changed.join(", ")
        )
    })
}
