//! Stores some fields of a new container exactly as the client wrote them. The model keeps their meaning in another form,
//! but `inspect` must return the original text: some clients compare it with their own settings, or create the container
//! again from it.

use proto::model::{BRIDGE_NETWORK, OF_CONTAINER};
use serde_json::{Map, Value, json};

use crate::json::means_something;

/// Fields of `HostConfig`.
const HOST_CONFIG: [&str; 16] = [
    "SecurityOpt",
    "Binds",
    "Mounts",
    "Tmpfs",
    "VolumesFrom",
    "VolumeDriver",
    "Annotations",
    "Isolation",
    "ContainerIDFile",
    "ConsoleSize",
    "PublishAllPorts",
    "BlkioWeightDevice",
    "BlkioDeviceReadBps",
    "BlkioDeviceWriteBps",
    "BlkioDeviceReadIOps",
    "BlkioDeviceWriteIOps",
];

/// Fields of the body itself.
const CONFIG: [&str; 2] = ["ExposedPorts", "Volumes"];

fn chosen(fields: Option<&Value>, names: &[&str]) -> Map<String, Value> {
    let all = fields.and_then(Value::as_object).into_iter().flatten();
    // `{"80/tcp": {}}` counts, although its value is empty.
    let says = |value: &Value| means_something(value) || value.as_object().is_some_and(|o| !o.is_empty());
    all.filter(|(name, value)| names.contains(&name.as_str()) && says(value))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// The part of the body of `POST /containers/create` that is stored.
pub(crate) fn of(body: &Value) -> String {
    let mut kept = chosen(Some(body), &CONFIG);
    let mut host = chosen(body.get("HostConfig"), &HOST_CONFIG);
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
