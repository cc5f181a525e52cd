//! The part of a container's OCI configuration that is left to libcontainer.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use nix::unistd::Pid;
use oci_spec::runtime::{Mount, Spec};
use shim_wire::{
    ShimSpec,
    cgroup::{Hierarchy, hierarchies},
};

use crate::{cgroup, etc, hook, restrictions::Restrictions};

const CONFIG_FILE: &str = "config.json";

/// Reads the configuration in a bundle.
pub fn load(bundle: &Path) -> Result<Spec> {
    let path = bundle.join(CONFIG_FILE);
    let read = || anyhow::Ok(serde_json::from_slice(&fs::read(&path)?)?);
    read().with_context(|| format!("read {}", path.display()))
}

/// Writes a bundle for libcontainer. Returns its directory, and the restrictions that it lacks, which are ours to apply.
pub fn split(shim: &ShimSpec) -> Result<(PathBuf, Restrictions)> {
    let mut spec = load(&shim.bundle)?;
    let uid = spec.process().as_ref().map(|process| process.user().uid()).unwrap_or_default();
    let restrictions = Restrictions::of(&spec, uid)?;
    if let Some(process) = spec.process_mut() {
        process.set_capabilities(None);
    }
    if let Some(linux) = spec.linux_mut() {
        linux.set_seccomp(None);
    }
    etc::skip_unplaceable(&mut spec);
    hook::capture_output(&mut spec, &shim.run_dir);
    let hierarchies = hierarchies();
    if hierarchies.iter().any(|hierarchy| !hierarchy.controllers.is_empty()) {
        // The container inherits these groups, also as the roots of a cgroup namespace. The shim checks that, and reports errors.
        let _ = cgroup::join_uncontrolled(&shim.cgroup, Pid::this());
        show_cgroups_v1(&mut spec, &hierarchies, &shim.cgroup);
    }
    let dir = shim.run_dir.join("bundle");
    let write = || {
        fs::create_dir_all(&dir)?;
        durable::save_unsynced(&dir.join(CONFIG_FILE), &serde_json::to_vec(&spec)?, durable::PRIVATE)
    };
    write().with_context(|| format!("write {}", dir.display()))?;
    Ok((dir, restrictions))
}

/// Replaces the mount of the type `cgroup` by the container's own group of each hierarchy. libcontainer would mount them
/// writable whatever the options say, and the container could lift its limits.
fn show_cgroups_v1(spec: &mut Spec, hierarchies: &[Hierarchy], cgroup: &str) {
    let expand = |mount: Mount| match mount.typ().as_deref() {
        Some("cgroup") => own_groups(&mount, hierarchies, cgroup),
        _ => vec![mount],
    };
    let mounts = spec.mounts_mut().take().into_iter().flatten().flat_map(expand).collect();
    spec.set_mounts(Some(mounts));
}

fn own_groups(all: &Mount, hierarchies: &[Hierarchy], cgroup: &str) -> Vec<Mount> {
    let mut tmpfs = all.clone();
    tmpfs.set_typ(Some("tmpfs".into())).set_source(Some("tmpfs".into()));
    tmpfs.set_options(Some(["nosuid", "noexec", "nodev", "mode=755"].map(str::to_owned).into()));
    let mut mounts = vec![tmpfs];
    for hierarchy in
        hierarchies.iter().filter(|hierarchy| hierarchy.mount.parent() == Some(all.destination()))
    {
        let group = hierarchy.group(cgroup);
        if fs::create_dir_all(&group).is_err() {
            continue;
        }
        // Programs look for `cpu` also where it is mounted as `cpu,cpuacct`.
        let aliases = hierarchy.controllers.iter().map(|name| all.destination().join(name));
        for target in [hierarchy.mount.clone()].into_iter().chain(aliases.filter(|at| *at != hierarchy.mount))
        {
            let mut bind = all.clone();
            bind.set_typ(Some("bind".into())).set_source(Some(group.clone())).set_destination(target);
            bind.set_options(Some(all.options().iter().flatten().cloned().chain(["bind".into()]).collect()));
            mounts.push(bind);
        }
    }
    mounts
}
