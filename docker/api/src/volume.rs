//! Volumes.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{Mount, MountKind, Timestamp, Volume},
    rules::mount,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{json::means_something, request::filters::Filters, time};

/// Filters of `GET /volumes`.
pub const FILTERS: [&str; 4] = ["dangling", "driver", "label", "name"];

/// Filters of `POST /volumes/prune`.
pub const PRUNE_FILTERS: [&str; 3] = ["all", "label", "label!"];

/// The body of `POST /volumes/create`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VolumeCreate {
    /// Its name; generated if empty.
    pub name: String,
    /// `local` or empty.
    pub driver: String,
    /// The file system to mount: `type`, `o` and `device`, as for `mount(8)`.
    pub driver_opts: BTreeMap<String, String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// For `cluster` volumes. Not supported.
    pub cluster_volume_spec: Value,
}

impl VolumeCreate {
    /// Checks that the request is supported.
    ///
    /// # Errors
    /// The driver is not `local`, an option is unknown, or it is a cluster volume.
    pub fn check(&self) -> Result<(), ApiError> {
        if !matches!(self.driver.as_str(), "" | "local") {
            return Err(ApiError::not_found(format!(
                "error looking up volume plugin {0}: plugin {0:?} not found",
                self.driver
            ))
            .help("use the driver local"));
        }
        if means_something(&self.cluster_volume_spec) {
            return Err(ApiError::unsupported("ClusterVolumeSpec is not supported by rn; leave it out"));
        }
        // The same rules as for a mount.
        mount::one(&Mount {
            kind: MountKind::Volume,
            target: "/volume".into(),
            driver_options: self.driver_opts.clone(),
            ..Mount::default()
        })
    }
}

/// A volume in the form that clients read.
pub fn volume(volume: &Volume) -> Value {
    let or_null = |map: &BTreeMap<String, String>| if map.is_empty() { Value::Null } else { json!(map) };
    json!({
        "CreatedAt": time::rfc3339(Timestamp(volume.created_at / 1000 * 1000)),
        "Driver": "local",
        "Labels": or_null(&volume.labels),
        "Mountpoint": volume.path.display().to_string(),
        "Name": volume.name,
        "Options": or_null(&volume.options),
        "Scope": "local",
    })
}

/// Whether it matches the filters.
///
/// # Errors
/// `dangling` is not a boolean.
pub fn matches(volume: &Volume, filters: &Filters) -> Result<bool, ApiError> {
    Ok(filters.switch("dangling")?.is_none_or(|wanted| wanted == volume.users.is_empty())
        && filters.exact("driver", "local")
        && filters.labels("label", &volume.labels)
        && filters.finds("name", &volume.name))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn unsupported_drivers_and_options_are_refused() {
        let read = |body: &str| crate::json::read::<VolumeCreate>(body.as_bytes()).unwrap().check();
        assert!(read(r#"{"Driver":"local","Name":"v","DriverOpts":{},"Labels":null}"#).is_ok());
        let nfs = r#"{"Name":"v","DriverOpts":{"type":"nfs","o":"addr=10.0.0.1,rw","device":":/srv"}}"#;
        assert!(read(nfs).is_ok());
        for (body, words) in [
            (r#"{"Driver":"nfs"}"#, "plugin \"nfs\" not found"),
            (r#"{"DriverOpts":{"type":"nfs"}}"#, "missing required option: volume-opt=device"),
            (r#"{"DriverOpts":{"size":"1g"}}"#, "\"size\" is not supported"),
            (r#"{"ClusterVolumeSpec":{"Group":"a"}}"#, "ClusterVolumeSpec"),
        ] {
            assert!(read(body).unwrap_err().message.contains(words), "{body}");
        }
    }

    #[test]
    fn filters_choose() {
        let volume = Volume {
            name: "data".into(),
            users: [proto::model::ContainerId::random()].into(),
            ..Volume::default()
        };
        for (filters, expected) in [
            (r#"{"dangling":["true"]}"#, false),
            (r#"{"dangling":["false"],"name":["at"],"driver":["local"]}"#, true),
            (r#"{"label":["a"]}"#, false),
            (r#"{"name":["^dat$"]}"#, false),
        ] {
            assert_eq!(matches(&volume, &Filters::parse(filters).unwrap()).unwrap(), expected, "{filters}");
        }
    }
}
