//! The user namespace in which this process runs (`user_namespaces(7)`).
//!
//! In any but the machine's first, as in an unprivileged LXC container, root has its capabilities only over what the namespace owns.
//! It cannot create devices, load eBPF programs, set `trusted.*` attributes or raise its limits, and only some ids exist.

use std::{fs, ops::RangeInclusive, os::unix::fs::MetadataExt, sync::LazyLock};

/// The inode of the machine's first user namespace (`PROC_USER_INIT_INO`).
const INITIAL_INODE: u64 = 0xEFFF_FFFD;

/// A user namespace other than the machine's first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserNamespace {
    /// The users that exist.
    pub uids: IdMap,
    /// The groups that exist.
    pub gids: IdMap,
}

/// That of this process, which never changes. The first call has to see `/proc`.
pub fn current() -> Option<&'static UserNamespace> {
    static CURRENT: LazyLock<Option<UserNamespace>> = LazyLock::new(|| {
        // A kernel without user namespaces has no such file.
        let inode = fs::metadata("/proc/self/ns/user").ok()?.ino();
        let map = |path| IdMap::parse(&fs::read_to_string(path).unwrap_or_default());
        (inode != INITIAL_INODE)
            .then(|| UserNamespace { uids: map("/proc/self/uid_map"), gids: map("/proc/self/gid_map") })
    });
    CURRENT.as_ref()
}

/// The ids of users or of groups that exist in a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdMap(Vec<RangeInclusive<u32>>);

impl IdMap {
    /// Reads the text of `uid_map` or `gid_map`. Each line has the first id inside, the first outside, and their number.
    pub fn parse(text: &str) -> Self {
        let range = |line: &str| {
            let mut numbers = line.split_whitespace().map(str::parse::<u32>);
            let (first, count) = (numbers.next()?.ok()?, numbers.nth(1)?.ok()?);
            Some(first..=first.checked_add(count.checked_sub(1)?)?)
        };
        Self(text.lines().filter_map(range).collect())
    }

    /// Whether this id exists.
    pub fn contains(&self, id: u32) -> bool {
        self.0.iter().any(|range| range.contains(&id))
    }

    /// The ids that are consecutive with 0, inside and outside.
    pub fn range_of_root(&self) -> Option<&RangeInclusive<u32>> {
        self.0.iter().find(|range| range.contains(&0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_has_the_ids_of_all_its_lines() {
        // One user is passed through, as for a shared directory.
        let map = IdMap::parse("         0     100000       1000\n1000 1000 1\n1001 101001 64535\n");
        assert!([0, 999, 1000, 65535].into_iter().all(|id| map.contains(id)));
        assert!(!map.contains(65536));
        assert_eq!(map.range_of_root(), Some(&(0..=999)));
        assert_eq!(IdMap::parse("0 0 0\nx\n2 0 4294967295\n"), IdMap(Vec::new()));
    }
}
