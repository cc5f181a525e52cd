//! Volumes.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{Mount, MountKind, Timestamp},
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

/// The data of a volume for clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeInfo {
    /// Its name.
    pub name: String,
    /// The directory with its files.
    pub mountpoint: String,
    /// When it was created, in ms since the epoch.
    pub created_at: u64,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its driver options; empty for a plain directory.
    pub options: BTreeMap<String, String>,
    /// Whether a container uses it.
    pub used: bool,
}

impl VolumeInfo {
    /// Its JSON.
    pub fn json(&self) -> Value {
        let or_null = |map: &BTreeMap<String, String>| if map.is_empty() { Value::Null } else { json!(map) };
        json!({
            "CreatedAt": time::rfc3339(Timestamp(self.created_at / 1000 * 1000)),
            "Driver": "local",
            "Labels": or_null(&self.labels),
            "Mountpoint": self.mountpoint,
            "Name": self.name,
            "Options": or_null(&self.options),
            "Scope": "local",
        })
    }

    /// Whether it matches the filters.
    ///
    /// # Errors
    /// `dangling` is not a boolean.
    pub fn matches(&self, filters: &Filters) -> Result<bool, ApiError> {
        Ok(filters.switch("dangling")?.is_none_or(|wanted| wanted != self.used)
            && filters.exact("driver", "local")
            && filters.labels("label", &self.labels)
            && filters.finds("name", &self.name))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn what_is_not_there_is_refused() {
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
        let volume = VolumeInfo { name: "data".into(), used: true, ..VolumeInfo::default() };
        for (filters, expected) in [
            (r#"{"dangling":["true"]}"#, false),
            (r#"{"dangling":["false"],"name":["at"],"driver":["local"]}"#, true),
            (r#"{"label":["a"]}"#, false),
            (r#"{"name":["^dat$"]}"#, false),
        ] {
            assert_eq!(volume.matches(&Filters::parse(filters).unwrap()).unwrap(), expected, "{filters}");
        }
    }
}
