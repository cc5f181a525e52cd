//! Records of format 1, which list neither a container's variables nor its mounts. Without the mounts its volumes would count
//! as unused, so both are taken from its OCI configuration.

use std::{fs, path::Path};

use proto::model::{MountKind, MountPoint};
use serde::Deserialize;
use serde_json::Value;

use crate::ContainerRecord;

/// A mount in the OCI configuration.
#[derive(Deserialize)]
struct Mount {
    #[serde(rename = "type")]
    kind: String,
    source: String,
    destination: String,
    options: Vec<String>,
}

/// Parses the record of the container in `dir`, of any format. Blocks.
pub(super) fn record(text: &[u8], dir: &Path) -> serde_json::Result<ContainerRecord> {
    let written: Value = serde_json::from_slice(text)?;
    let mut record = ContainerRecord::deserialize(&written)?;
    if written.get("mounts").is_none() {
        let read = |name: &str| -> Value {
            serde_json::from_slice(&fs::read(dir.join(name)).unwrap_or_default()).unwrap_or_default()
        };
        let (config, spec) = (read("bundle/config.json"), read(shim_wire::SPEC_FILE));
        record.env = Vec::deserialize(&config["process"]["env"]).unwrap_or_default();
        let mounts = Vec::<Mount>::deserialize(&config["mounts"]).unwrap_or_default();
        // `<data root>/containers/<id>/bundle`, as it was called then.
        let data_root = spec["bundle"].as_str().and_then(|bundle| Path::new(bundle).ancestors().nth(3));
        let volumes = data_root.unwrap_or(dir).join("volumes");
        record.mounts = mounts.into_iter().filter_map(|mount| mount.point(&volumes)).collect();
    }
    Ok(record)
}

impl Mount {
    /// None for the mounts that every container has. Only the others begin with `ro` or `rw`.
    fn point(self, volumes: &Path) -> Option<MountPoint> {
        let has = |names: [&str; 2]| self.options.iter().any(|option| names.contains(&option.as_str()));
        let read_only = match self.options.first()?.as_str() {
            "ro" => true,
            "rw" => false,
            _ => return None,
        };
        let source = Path::new(&self.source);
        let volume = source.parent().filter(|dir| source.ends_with("_data") && dir.parent() == Some(volumes));
        let (kind, volume, source) = match (self.kind.as_str(), volume) {
            ("bind", Some(dir)) => (MountKind::Volume, dir.file_name()?.to_str()?, source),
            ("bind", None) => (MountKind::Bind, "", source),
            ("tmpfs", _) => (MountKind::Tmpfs, "", Path::new("")),
            _ => return None,
        };
        Some(MountPoint {
            kind,
            volume: volume.to_owned(),
            source: source.to_owned(),
            target: self.destination.clone(),
            read_only,
            sees_later_mounts: has(["slave", "rslave"]),
            is_shared: has(["shared", "rshared"]),
        })
    }
}
