//! Mounts of services.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model,
    rules::mount::{self as rules, Recursion},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    json::{empty, means_something},
    swarm::Driver,
};

/// A mount.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Mount {
    /// `bind`, `volume` (also if empty) or `tmpfs`.
    #[serde(rename = "Type", skip_serializing_if = "empty")]
    pub kind: String,
    /// A path on the host, or the name of a volume.
    #[serde(skip_serializing_if = "empty")]
    pub source: String,
    /// Path in the container.
    #[serde(skip_serializing_if = "empty")]
    pub target: String,
    /// Whether it is read-only.
    #[serde(skip_serializing_if = "empty")]
    pub read_only: bool,
    /// For Docker Desktop; ignored.
    #[serde(skip_serializing_if = "empty")]
    pub consistency: String,
    /// Options for `bind`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_options: Option<BindOptions>,
    /// Options for `volume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_options: Option<VolumeOptions>,
    /// Options for `tmpfs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tmpfs_options: Option<TmpfsOptions>,
    /// Options for `image`. Not supported.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub image_options: Value,
    /// Options for `cluster`. Not supported.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub cluster_options: Value,
}

/// Options of a bind mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BindOptions {
    /// Mount propagation.
    #[serde(skip_serializing_if = "empty")]
    pub propagation: String,
    /// Do not include file systems mounted below the source.
    #[serde(skip_serializing_if = "empty")]
    pub non_recursive: bool,
    /// Create the source as a directory if it does not exist.
    #[serde(skip_serializing_if = "empty")]
    pub create_mountpoint: bool,
    /// Only the mount itself is read-only, not those below it.
    #[serde(skip_serializing_if = "empty")]
    pub read_only_non_recursive: bool,
    /// All mounts below it must be read-only too, or the mount fails.
    #[serde(skip_serializing_if = "empty")]
    pub read_only_force_recursive: bool,
}

/// Options of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VolumeOptions {
    /// Do not copy the image's content into a new volume.
    #[serde(skip_serializing_if = "empty")]
    pub no_copy: bool,
    /// Labels for a new volume.
    #[serde(skip_serializing_if = "empty")]
    pub labels: BTreeMap<String, String>,
    /// Its driver.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver_config: Option<Driver>,
    /// Use only a subdirectory or a file of it.
    #[serde(skip_serializing_if = "empty")]
    pub subpath: String,
}

/// Options of a tmpfs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TmpfsOptions {
    /// Its size in bytes.
    #[serde(skip_serializing_if = "empty")]
    pub size_bytes: i64,
    /// Permissions of its root directory.
    #[serde(skip_serializing_if = "empty")]
    pub mode: u32,
    /// Mount options: `["exec"]`, `["uid", "1000"]`, `["gid", "1000"]`.
    #[serde(skip_serializing_if = "empty")]
    pub options: Vec<Vec<String>>,
}

impl TryFrom<Mount> for model::Mount {
    type Error = ApiError;

    fn try_from(mount: Mount) -> Result<Self, ApiError> {
        let at = format!("mount at {:?}", mount.target);
        for (name, value) in
            [("ImageOptions", &mount.image_options), ("ClusterOptions", &mount.cluster_options)]
        {
            if means_something(value) {
                return Err(ApiError::unsupported(format!("{at}: {name} is not supported")));
            }
        }
        let kind = if mount.kind.is_empty() { Ok(model::MountKind::Volume) } else { mount.kind.parse() };
        let mut made = model::Mount {
            kind: kind.map_err(|e: ApiError| ApiError { message: format!("{at}: {}", e.message), ..e })?,
            source: mount.source,
            target: mount.target,
            read_only: mount.read_only,
            ..model::Mount::default()
        };
        let mut put = |key: &str, value: String| _ = made.options.insert(key.to_owned(), value);
        if !mount.consistency.is_empty() {
            put("consistency", mount.consistency);
        }
        if let Some(bind) = mount.bind_options {
            bind_options(&at, bind, &mut put)?;
        }
        if let Some(tmpfs) = mount.tmpfs_options {
            tmpfs_options(&at, tmpfs, &mut put)?;
        }
        if let Some(volume) = mount.volume_options {
            if volume.no_copy {
                put("volume-nocopy", "true".into());
            }
            if !volume.subpath.is_empty() {
                put("volume-subpath", volume.subpath);
            }
            made.labels = volume.labels;
            if let Some(driver) = volume.driver_config {
                made.driver = driver.name;
                made.driver_options = driver.options;
            }
        }
        Ok(made)
    }
}

/// `put` sets an option of the model, by its name in `--mount`.
fn bind_options(at: &str, bind: BindOptions, put: &mut impl FnMut(&str, String)) -> Result<(), ApiError> {
    if bind.create_mountpoint {
        put("bind-create-src", "true".into());
    }
    if !bind.propagation.is_empty() {
        put("bind-propagation", bind.propagation);
    }
    let recursive = [
        (bind.non_recursive, "disabled"),
        (bind.read_only_non_recursive, "writable"),
        (bind.read_only_force_recursive, "readonly"),
    ];
    let mut asked = recursive.iter().filter(|(asked, _)| *asked);
    if let Some((_, word)) = asked.next() {
        put("bind-recursive", (*word).to_owned());
    }
    if asked.next().is_some() {
        return Err(ApiError::invalid(format!(
            "{at}: only one of NonRecursive, ReadOnlyNonRecursive and ReadOnlyForceRecursive can be set"
        )));
    }
    Ok(())
}

/// `put` sets an option of the model, by its name in `--mount`.
fn tmpfs_options(at: &str, tmpfs: TmpfsOptions, put: &mut impl FnMut(&str, String)) -> Result<(), ApiError> {
    if tmpfs.size_bytes < 0 {
        return Err(ApiError::invalid(format!("{at}: TmpfsOptions.SizeBytes cannot be negative")));
    }
    if tmpfs.size_bytes != 0 {
        put("tmpfs-size", tmpfs.size_bytes.to_string());
    }
    if tmpfs.mode != 0 {
        put("tmpfs-mode", format!("{:o}", tmpfs.mode));
    }
    for option in tmpfs.options {
        match option.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            ["exec"] => put("tmpfs-exec", "true".into()),
            ["noexec"] => {}
            ["uid", id] => put("tmpfs-uid", (*id).to_owned()),
            ["gid", id] => put("tmpfs-gid", (*id).to_owned()),
            _ => {
                return Err(ApiError::unsupported(format!(
                    "{at}: TmpfsOptions.Options {option:?} is not supported"
                ))
                .help("the options are exec, noexec, uid and gid"));
            }
        }
    }
    Ok(())
}

impl From<&model::Mount> for Mount {
    fn from(mount: &model::Mount) -> Self {
        let option = |key: &str| mount.options.get(key).cloned().unwrap_or_default();
        let recursion = rules::recursion(mount).unwrap_or_default();
        let bind = BindOptions {
            propagation: option("bind-propagation"),
            non_recursive: recursion == Recursion::Disabled,
            create_mountpoint: rules::creates_source(mount),
            read_only_non_recursive: recursion == Recursion::Writable,
            read_only_force_recursive: recursion == Recursion::ReadOnly,
        };
        let driver = Driver { name: mount.driver.clone(), options: mount.driver_options.clone() };
        let volume = VolumeOptions {
            no_copy: rules::is_nocopy(mount),
            labels: mount.labels.clone(),
            driver_config: (driver != Driver::default()).then_some(driver),
            subpath: option("volume-subpath"),
        };
        let size = rules::tmpfs_size(mount).ok().flatten().unwrap_or_default();
        let exec = rules::is_executable(mount).then(|| vec!["exec".to_owned()]);
        let owner = ["uid", "gid"]
            .map(|key| mount.options.get(&format!("tmpfs-{key}")).map(|id| vec![key.to_owned(), id.clone()]));
        let tmpfs = TmpfsOptions {
            size_bytes: i64::try_from(size).unwrap_or(i64::MAX),
            mode: rules::tmpfs_mode(mount).ok().flatten().unwrap_or_default(),
            options: exec.into_iter().chain(owner.into_iter().flatten()).collect(),
        };
        Self {
            kind: mount.kind.to_string(),
            source: mount.source.clone(),
            target: mount.target.clone(),
            read_only: mount.read_only,
            consistency: option("consistency"),
            bind_options: (bind != BindOptions::default()).then_some(bind),
            volume_options: (volume != VolumeOptions::default()).then_some(volume),
            tmpfs_options: (tmpfs != TmpfsOptions::default()).then_some(tmpfs),
            image_options: Value::Null,
            cluster_options: Value::Null,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::json::read;

    fn mount(body: &str) -> Result<model::Mount, ApiError> {
        model::Mount::try_from(read::<Mount>(body.as_bytes())?)
    }

    #[test]
    fn mounts_survive_a_client() {
        for body in [
            r#"{"Source":"data","Target":"/d"}"#,
            r#"{"Type":"bind","Source":"/a","Target":"/b","ReadOnly":true,"BindOptions":{"Propagation":"rslave","CreateMountpoint":true,"ReadOnlyNonRecursive":true}}"#,
            r#"{"Type":"tmpfs","Target":"/t","TmpfsOptions":{"SizeBytes":1048576,"Mode":448,"Options":[["exec"],["uid","5"]]}}"#,
            r#"{"Type":"volume","Source":"v","Target":"/v","VolumeOptions":{"NoCopy":true,"Subpath":"a/b","Labels":{"a":"b"},
                "DriverConfig":{"Name":"local","Options":{"type":"nfs","device":":/x"}}}}"#,
        ] {
            let made = mount(body).unwrap();
            rules::one(&made).unwrap();
            let again = serde_json::to_string(&Mount::from(&made)).unwrap();
            assert_eq!(mount(&again).unwrap(), made, "{body}");
        }
        assert_eq!(
            mount(r#"{"Type":"tmpfs","Target":"/t","TmpfsOptions":{"Mode":448}}"#).unwrap().options["tmpfs-mode"],
            "700"
        );
    }

    #[test]
    fn what_is_not_there_is_refused_by_name() {
        for (body, words) in [
            (r#"{"Type":"nfs","Target":"/a"}"#, r#"mount at "/a": unknown type "nfs""#),
            (r#"{"Type":"npipe"}"#, r#"mount type "npipe" is not supported"#),
            (r#"{"ImageOptions":{"Subpath":"x"}}"#, "ImageOptions"),
            (r#"{"TmpfsOptions":{"SizeBytes":-1}}"#, "SizeBytes"),
            (r#"{"TmpfsOptions":{"Options":[["suid"]]}}"#, "TmpfsOptions.Options"),
            (
                r#"{"BindOptions":{"NonRecursive":true,"ReadOnlyForceRecursive":true}}"#,
                "only one of NonRecursive",
            ),
        ] {
            assert!(mount(body).unwrap_err().message.contains(words), "{body}");
        }
    }
}
