//! Stores some fields of a new container exactly as the client wrote them. The model keeps their meaning in another form,
//! but `inspect` must return the original text: some clients compare it with their own settings, or create the container
//! again from it.

use std::path::Path;

use proto::model::{BRIDGE_NETWORK, OF_CONTAINER};
use serde_json::{Map, Value, json};

use crate::json::means_something;

/// Fields of `HostConfig` that are shown from the model: they change later, or Docker completes them too.
const DERIVED: [&str; 22] = [
    "NetworkMode",
    "Links",
    "PortBindings",
    "LogConfig",
    "RestartPolicy",
    "Memory",
    "MemoryReservation",
    "MemorySwap",
    "MemorySwappiness",
    "NanoCpus",
    "CpuShares",
    "CpuPeriod",
    "CpuQuota",
    "CpusetCpus",
    "CpusetMems",
    "PidsLimit",
    "BlkioWeight",
    "BlkioWeightDevice",
    "BlkioDeviceReadBps",
    "BlkioDeviceWriteBps",
    "BlkioDeviceReadIOps",
    "BlkioDeviceWriteIOps",
];

/// Fields of the body itself that the model does not have.
const CONFIG: [&str; 5] = ["ArgsEscaped", "MacAddress", "NetworkDisabled", "OnBuild", "Shell"];

/// Those to which the image adds.
const SETS: [&str; 2] = ["ExposedPorts", "Volumes"];

/// Those that are kept even if they are false, since that is not what is shown of older containers.
const STREAMS: [&str; 3] = ["AttachStdin", "AttachStdout", "AttachStderr"];

fn chosen(fields: &Value, is_kept: impl Fn(&str) -> bool) -> Map<String, Value> {
    // `{"80/tcp": {}}` counts, although its value is empty, and an empty list is not null.
    let says = |value: &Value| {
        means_something(value) || value.is_array() || value.as_object().is_some_and(|o| !o.is_empty())
    };
    let all = fields.as_object().into_iter().flatten();
    all.filter(|(name, value)| is_kept(name) && says(value))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// The part of the body of `POST /containers/create` that is stored.
pub(crate) fn of(body: &Value) -> String {
    let mut kept = chosen(body, |name| CONFIG.contains(&name) || SETS.contains(&name));
    kept.extend(STREAMS.map(|name| (name.to_owned(), (body[name] == true).into())));
    let mut host = chosen(&body["HostConfig"], |name| !DERIVED.contains(&name));
    host.retain(|_, value| value.as_str().is_none_or(|mode| !mode.starts_with(OF_CONTAINER)));
    // Docker shows the default network by its name, and another container by its id.
    match body["HostConfig"]["NetworkMode"].as_str() {
        None => {}
        Some(mode) if mode.starts_with(OF_CONTAINER) => {}
        Some("" | "default") => _ = host.insert("NetworkMode".into(), BRIDGE_NETWORK.into()),
        Some(mode) => _ = host.insert("NetworkMode".into(), mode.into()),
    }
    kept.insert("HostConfig".into(), host.into());
    Value::Object(kept).to_string()
}

/// The stored fields; they replace those derived from the model.
pub(crate) struct AsWritten(Option<Value>);

impl AsWritten {
    /// Parses the stored text. It is empty for services and for containers of earlier versions.
    pub(crate) fn read(text: &str) -> Self {
        Self(serde_json::from_str(text).ok())
    }

    /// Replaces the fields of `HostConfig`.
    pub(crate) fn host_config(&self, fields: &mut Map<String, Value>) {
        let Some(written) = &self.0 else { return };
        // `Binds` are among the model's mounts; do not show them twice.
        fields.insert("Mounts".into(), json!([]));
        fields.extend(written["HostConfig"].as_object().cloned().unwrap_or_default());
    }

    /// Replaces the fields of `Config`.
    pub(crate) fn config(&self, fields: &mut Map<String, Value>) {
        let written = self.0.iter().filter_map(Value::as_object).flatten();
        let own =
            written.filter(|(name, _)| CONFIG.contains(&name.as_str()) || STREAMS.contains(&name.as_str()));
        fields.extend(own.map(|(name, value)| (name.clone(), value.clone())));
    }

    /// The options of the entry in `Binds` with this target, such as `ro,z`.
    fn bind_mode(&self, target: &str) -> Option<&str> {
        let binds = self.0.as_ref()?["HostConfig"]["Binds"].as_array()?;
        binds.iter().find_map(|bind| match bind.as_str()?.split(':').collect::<Vec<_>>()[..] {
            [_, at, mode] if at == target => Some(mode),
            _ => None,
        })
    }

    /// The entry in `Mounts` with this target.
    fn mount(&self, target: &str) -> Option<&Value> {
        let mounts = self.0.as_ref()?["HostConfig"]["Mounts"].as_array()?;
        mounts.iter().find(|mount| mount["Target"].as_str().map(Path::new) == Some(Path::new(target)))
    }

    /// Docker shows the volumes of `Mounts` as labelled for sharing.
    pub(crate) fn mode(&self, target: &str) -> Option<&str> {
        self.bind_mode(target).or_else(|| (self.mount(target)?["Type"] == "volume").then_some("z"))
    }

    /// The model does not tell `shared` from `rshared`.
    pub(crate) fn propagation(&self, target: &str) -> Option<&str> {
        let is_propagation =
            |word: &&str| ["shared", "slave", "private"].iter().any(|end| word.ends_with(end));
        let options =
            self.bind_mode(target).or_else(|| self.mount(target)?["BindOptions"]["Propagation"].as_str());
        options?.split(',').find(is_propagation)
    }

    /// Few containers have any, so a list parses only their texts.
    pub(crate) fn annotations(text: &str) -> Option<Value> {
        Self::read(if text.contains("Annotations") { text } else { "" }).0?["HostConfig"]
            .get("Annotations")
            .cloned()
    }

    /// Whether a mount is one of `Tmpfs`, which Docker does not list among the others.
    pub(crate) fn is_tmpfs(&self, target: &str) -> bool {
        self.0.as_ref().is_some_and(|written| written["HostConfig"]["Tmpfs"].get(target).is_some())
    }

    /// The keys of `ExposedPorts` or `Volumes`.
    pub(crate) fn keys(&self, name: &str) -> Map<String, Value> {
        self.0.as_ref().and_then(|written| written[name].as_object().cloned()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_shown_again() {
        let body = json!({"Image": "x", "ExposedPorts": {"8080": {}}, "Volumes": {}, "HostConfig": {
            "Binds": ["/a:/b"], "Mounts": null, "Isolation": "default", "Memory": 5, "Tmpfs": {"/t": ""}}});
        let kept = AsWritten::read(&of(&body));
        let mut fields = Map::new();
        fields.insert("Mounts".into(), json!([{"Target": "/b"}]));
        fields.insert("Memory".into(), json!(7));
        kept.host_config(&mut fields);
        let expected = json!({"Binds": ["/a:/b"], "Mounts": [], "Isolation": "default", "Memory": 7, "Tmpfs": {"/t": ""}});
        assert_eq!(Value::Object(fields), expected);
        assert!(kept.keys("ExposedPorts").contains_key("8080") && kept.keys("Volumes").is_empty());
        assert!(AsWritten::read("").keys("ExposedPorts").is_empty());
    }
}
