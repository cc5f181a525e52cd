//! Settings of the kernel that all namespaces share, and that many hosts on one machine outgrow.

use std::fs;

use anyhow::Result;

/// A setting that is raised until this is dropped.
pub struct Raised {
    path: String,
    before: String,
}

impl Raised {
    fn to(name: &str, value: usize) -> Result<Self> {
        let path = format!("/proc/sys/net/{name}");
        let before = fs::read_to_string(&path)?;
        fs::write(&path, value.max(before.trim().parse()?).to_string())?;
        Ok(Self { path, before })
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        let _ = fs::write(&self.path, &self.before);
    }
}

/// One neighbour table and one queue of packets serve all hosts.
pub fn make_room_for(hosts: usize) -> Result<Vec<Raised>> {
    let tables =
        ["ipv4", "ipv6"].map(|family| [1, 2, 3].map(|n| format!("{family}/neigh/default/gc_thresh{n}")));
    let names = tables.as_flattened().iter().map(String::as_str).chain(["core/netdev_max_backlog"]);
    names.map(|name| Raised::to(name, 4 * hosts * hosts)).collect()
}
