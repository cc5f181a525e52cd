//! Volumes.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{Mount, MountKind, Timestamp, Volume},
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    json::means_something,
    request::{filters::Filters, version::ApiVersion},
    time,
};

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
    /// `local` or a plugin; empty for the driver that has the volume, else `local`.
    pub driver: String,
    /// Options for the driver. For `local`, the file system to mount: `type`, `o` and `device`, as for `mount(8)`.
    pub driver_opts: BTreeMap<String, String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// For `cluster` volumes. Not supported.
    pub cluster_volume_spec: Value,
}

impl VolumeCreate {
    /// The volume, as a mount would describe it.
    ///
    /// # Errors
    /// It is a cluster volume, or its name is too short.
    pub fn wanted(self) -> Result<Mount, ApiError> {
        if means_something(&self.cluster_volume_spec) {
            return Err(ApiError::unsupported("ClusterVolumeSpec is not supported by rn; leave it out"));
        }
        let Self { name: source, driver, driver_opts: driver_options, labels, .. } = self;
        let wanted =
            Mount { kind: MountKind::Volume, source, driver, driver_options, labels, ..Mount::default() };
        if wanted.source.len() == 1 && wanted.plugin().is_none() {
            return Err(ApiError::invalid(format!(
                "create {}: volume name is too short, names should be at least two alphanumeric characters",
                wanted.source
            )));
        }
        Ok(wanted)
    }
}

/// A volume in the form that clients read.
pub fn volume(volume: &Volume) -> Value {
    let or_null = |map: &BTreeMap<String, String>| if map.is_empty() { Value::Null } else { json!(map) };
    let mut shown = json!({
        "CreatedAt": time::rfc3339(Timestamp(volume.created_at / 1000 * 1000)),
        "Driver": volume.driver(),
        "Labels": or_null(&volume.labels),
        "Mountpoint": volume.path.display().to_string(),
        "Name": volume.name,
        "Options": or_null(&volume.options),
        "Scope": if volume.is_global { "global" } else { "local" },
    });
    if !volume.status.is_empty() {
        shown["Status"] = volume.status.clone().into();
    }
    shown
}

/// Whether `POST /volumes/prune` is for named volumes too, as it always was before version 1.42.
///
/// # Errors
/// `all` is not a boolean.
pub fn prunes_all(filters: &Filters, version: ApiVersion) -> Result<bool, ApiError> {
    Ok(filters.switch("all")?.unwrap_or(false) || version < ApiVersion::minor(42))
}

/// Whether it matches the filters.
///
/// # Errors
/// `dangling` is not a boolean.
pub fn matches(volume: &Volume, filters: &Filters) -> Result<bool, ApiError> {
    Ok(filters.switch("dangling")?.is_none_or(|wanted| wanted == volume.users.is_empty())
        && filters.exact("driver", volume.driver())
        && filters.labels("label", &volume.labels)
        && filters.finds("name", &volume.name))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn cluster_volumes_and_short_names_are_refused() {
        let read = |body: &str| crate::json::read::<VolumeCreate>(body.as_bytes()).unwrap().wanted();
        assert!(read(r#"{"Driver":"local","Name":"v1","DriverOpts":{},"Labels":null}"#).is_ok());
        assert_eq!(read(r#"{"Driver":"nfs","Name":"v"}"#).unwrap().plugin(), Some("nfs"));
        for (body, words) in [
            (r#"{"Name":"v"}"#, "too short"),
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
