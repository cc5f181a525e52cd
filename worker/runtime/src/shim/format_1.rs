//! Records of format 1, which list neither a container's variables nor its mounts. Without the mounts its volumes would count
//! as unused, so both are taken from its OCI configuration.

use std::{fs, path::Path};

use oci_spec::runtime::Mount;
use proto::model::{MountKind, MountPoint};
use serde::Deserialize;
use serde_json::Value;
use shim_wire::{SPEC_FILE, ShimSpec};

use crate::{ContainerRecord, prepare};

/// Parses the record of the container in `dir`, of any format. Blocks.
pub(super) fn record(text: &[u8], dir: &Path) -> serde_json::Result<ContainerRecord> {
    let written: Value = serde_json::from_slice(text)?;
    let mut record = ContainerRecord::deserialize(&written)?;
    if written.get("mounts").is_none() {
        let Ok(Some(oci)) = prepare::load_oci(dir) else { return Ok(record) };
        record.env = oci.process().as_ref().and_then(|process| process.env().clone()).unwrap_or_default();
        let spec = serde_json::from_slice::<ShimSpec>(&fs::read(dir.join(SPEC_FILE)).unwrap_or_default());
        // `<data root>/containers/<id>/bundle`, as it was called then.
        let data_root = spec.as_ref().ok().and_then(|spec| spec.bundle.ancestors().nth(3));
        let volumes = data_root.unwrap_or(dir).join("volumes");
        record.mounts = oci.mounts().iter().flatten().filter_map(|mount| point(mount, &volumes)).collect();
    }
    Ok(record)
}

/// None for the mounts that every container has. Only the others begin with `ro` or `rw`.
fn point(mount: &Mount, volumes: &Path) -> Option<MountPoint> {
    let options = mount.options().as_deref()?;
    let has = |names: [&str; 2]| options.iter().any(|option| names.contains(&option.as_str()));
    let read_only = match options.first()?.as_str() {
        "ro" => true,
        "rw" => false,
        _ => return None,
    };
    let source = mount.source().as_deref()?;
    let volume = source.parent().filter(|dir| source.ends_with("_data") && dir.parent() == Some(volumes));
    let (kind, volume, source) = match (mount.typ().as_deref()?, volume) {
        ("bind", Some(dir)) => (MountKind::Volume, dir.file_name()?.to_str()?, source),
        ("bind", None) => (MountKind::Bind, "", source),
        ("tmpfs", _) => (MountKind::Tmpfs, "", Path::new("")),
        _ => return None,
    };
    Some(MountPoint {
        kind,
        volume: volume.to_owned(),
        source: source.to_owned(),
        target: mount.destination().display().to_string(),
        read_only,
        sees_later_mounts: has(["slave", "rslave"]),
        is_shared: has(["shared", "rshared"]),
        ..MountPoint::default()
    })
}
