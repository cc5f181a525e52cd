//! Options of services that exist in compose files but not in stacks.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::{
    Dialect,
    document::Compose,
    error::{Cause, Listed},
};

/// Options that stacks ignore, in Docker too.
const UNSUPPORTED: [&str; 14] = [
    "build",
    "cgroup_parent",
    "cgroupns_mode",
    "domainname",
    "external_links",
    "ipc",
    "links",
    "mac_address",
    "network_mode",
    "pid",
    "restart",
    "security_opt",
    "shm_size",
    "userns_mode",
];

/// Options that no longer have an effect, and why.
const DEPRECATED: [(&str, &str); 2] = [
    ("container_name", "Setting the container name is not supported."),
    (
        "expose",
        "Exposing ports is unnecessary - services on the same network can access each other's containers on any port.",
    ),
];

/// Options that would give a wrong result if they were ignored, and what to do instead.
const FORBIDDEN: [(&str, &str); 7] = [
    ("models", "Run the model's server as a service, and put its address into `environment`."),
    ("post_start", "Run the command from the entrypoint, or as a job that depends on this service."),
    ("pre_stop", "Run the command when the container gets its `stop_signal`."),
    ("provider", "Create what it provides before the deployment, and put its address into `environment`."),
    ("use_api_socket", "Mount the daemon's socket using `volumes`."),
    (
        "volume_driver",
        "Instead of setting the volume driver on the service, define a volume using the top-level `volumes` option and specify the driver there.",
    ),
    (
        "volumes_from",
        "To share a volume between services, define it using the top-level `volumes` option and reference it from each service that shares it using the service-level `volumes` option.",
    ),
];

/// The ignored options in the files' services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut {
    unsupported: BTreeSet<&'static str>,
    deprecated: BTreeSet<(&'static str, &'static str)>,
}

impl LeftOut {
    /// Adds those of another file, and those that were already taken out of it.
    pub(crate) fn add(
        &mut self,
        file: &Map<String, Value>,
        dialect: Dialect,
        ignored: BTreeSet<&'static str>,
    ) {
        let applies = |name: &str| dialect == Dialect::Compose && name == "restart";
        self.unsupported.extend(UNSUPPORTED.into_iter().filter(|name| has(file, name) && !applies(name)));
        self.unsupported.extend(ignored);
        self.deprecated.extend(DEPRECATED.into_iter().filter(|(name, _)| has(file, name)));
    }

    /// The warnings in Docker's words; each ends with an empty line.
    pub fn warnings(&self) -> Vec<String> {
        let mut said = Vec::new();
        if !self.unsupported.is_empty() {
            let names: Vec<&str> = self.unsupported.iter().copied().collect();
            said.push(format!("Ignoring unsupported options: {}\n", names.join(", ")));
        }
        if !self.deprecated.is_empty() {
            let listed: Vec<_> = self.deprecated.iter().copied().collect();
            said.push(format!("Ignoring deprecated options:\n\n{}\n", Listed(&listed)));
        }
        said
    }
}

/// Whether a service of the file has the option.
pub(crate) fn has(file: &Map<String, Value>, option: &str) -> bool {
    let services = file.get("services").and_then(Value::as_object);
    services.into_iter().flatten().any(|(_, service)| service.get(option).is_some())
}

/// Refuses options that are not allowed in stacks.
pub(crate) fn refuse_forbidden(compose: &Compose) -> Result<(), Cause> {
    let is_set = |name: &str| {
        let mut values = compose.services.values().filter_map(|service| service.extensions.get(name));
        values.any(|value| *value != false)
    };
    let found: Vec<_> = FORBIDDEN.into_iter().filter(|(name, _)| is_set(name)).collect();
    if found.is_empty() { Ok(()) } else { Err(Cause::Forbidden(found)) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn dockers_words() {
        let file = json!({"services": {"a": {"build": ".", "container_name": "x"}, "b": {"links": [], "build": {}}}});
        let mut left = LeftOut::default();
        left.add(file.as_object().unwrap(), Dialect::Docker, BTreeSet::new());
        assert_eq!(
            left.warnings(),
            [
                "Ignoring unsupported options: build, links\n",
                "Ignoring deprecated options:\n\ncontainer_name: Setting the container name is not supported.\n"
            ]
        );
        assert!(LeftOut::default().warnings().is_empty());
    }
}
