//! Changes a running container's `/etc/hosts` and `/etc/resolv.conf`.

use std::{fs, path::Path};

use crate::{
    HostsEdit, Result, RuntimeError,
    resolution::{Machine, PRISTINE, ResolverSettings, WITH_RESOLVER, hosts, resolv_conf, write_over},
};

/// Applies `edits` to the files in `dir`; with `resolver`, the container asks ours from now on. Blocks.
pub fn edit(dir: &Path, own_names: &str, edits: &[HostsEdit], resolver: bool) -> Result<()> {
    edit_hosts(&dir.join("hosts"), own_names, edits)?;
    if resolver { use_resolver(dir) } else { Ok(()) }
}

/// Makes `resolv.conf` in `dir` anew from the machine's, unless the user has edited it. Blocks.
pub fn follow_machine(dir: &Path, machine: &Machine, settings: &ResolverSettings) -> Result<()> {
    let read = |name: &str| fs::read_to_string(dir.join(name)).ok();
    let write = |name: &str, text| {
        write_over(&dir.join(name), text).map_err(RuntimeError::io("write", &dir.join(name)))
    };
    let (current, versions) = (read("resolv.conf"), resolv_conf::versions(machine, settings));
    for (copy, text) in &versions {
        let Some(old) = read(copy).filter(|old| old != text && !resolv_conf::lacks_servers(text)) else {
            continue;
        };
        // The copy comes last, so that the file counts as edited only until the next daemon has done this again.
        if current == Some(old) {
            write("resolv.conf", text)?;
        }
        write(copy, text)?;
    }
    Ok(())
}

fn edit_hosts(path: &Path, own_names: &str, edits: &[HostsEdit]) -> Result<()> {
    let text = fs::read_to_string(path).map_err(RuntimeError::io("read", path))?;
    let edited = hosts::edited(&text, own_names, edits);
    if edited == text {
        return Ok(());
    }
    write_over(path, &edited).map_err(RuntimeError::io("write", path))
}

/// Switches `resolv.conf` to our resolver, unless the user has edited the file. If the prepared file does not exist, the
/// container already uses the resolver.
fn use_resolver(dir: &Path) -> Result<()> {
    let read = |name: &str| fs::read_to_string(dir.join(name)).ok();
    let path = dir.join("resolv.conf");
    match (read(PRISTINE), read(WITH_RESOLVER)) {
        (Some(pristine), Some(wanted)) if read("resolv.conf").is_some_and(|now| now == pristine) => {
            write_over(&path, &wanted).map_err(RuntimeError::io("write", &path))
        }
        _ => Ok(()),
    }
}
