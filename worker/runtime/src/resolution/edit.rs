//! Changes a running container's `/etc/hosts` and `/etc/resolv.conf`.

use std::{fs, path::Path, sync::PoisonError};

use proto::model::ContainerId;
use tokio::task::spawn_blocking;

use super::{ShimRuntime, panicked};
use crate::{
    HostsEdit, Result, RuntimeError,
    resolution::{PRISTINE, WITH_RESOLVER, hosts, write_over},
};

impl ShimRuntime {
    /// See `Runtime::edit_resolution`. A container that shares another's network uses that one's files.
    pub(super) async fn edit_files(
        &self,
        id: &ContainerId,
        edits: Vec<HostsEdit>,
        resolver: bool,
    ) -> Result<()> {
        let (record, _) = self.record(id)?;
        if record.shares_with.is_some() || record.netns.is_none() {
            return Ok(());
        }
        let dir = self.config.dir(id.as_str());
        let own_names = hosts::own_names(&record.hostname, &record.domainname);
        let editing = self.editing.clone();
        let edited = spawn_blocking(move || {
            let _one_at_a_time = editing.lock().unwrap_or_else(PoisonError::into_inner);
            edit_hosts(&dir.join("hosts"), &own_names, &edits)?;
            if resolver { use_resolver(&dir) } else { Ok(()) }
        });
        edited.await.map_err(panicked)?
    }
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
