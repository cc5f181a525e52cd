//! Writes elements of maps.

use std::{thread, time::Duration};

use aya::{
    Pod,
    maps::{HashMap, MapData, MapError},
};

/// Adds or replaces an element.
///
/// Since Linux 6.1, elements come from a small cache per CPU that is refilled by an interrupt (`kernel/bpf/memalloc.c`). A few
/// writes in a row can find it empty, however much memory is free. So they are repeated for a few timer ticks.
pub(crate) fn insert<K: Pod, V: Pod>(
    map: &mut HashMap<MapData, K, V>,
    key: &K,
    value: V,
) -> Result<(), MapError> {
    persistently(|| map.insert(key, &value, 0))
}

/// Makes a write to any kind of map, which is repeated as [`insert`] explains.
pub(crate) fn persistently(mut write: impl FnMut() -> Result<(), MapError>) -> Result<(), MapError> {
    for pause in [1, 4, 16, 32] {
        match write() {
            Err(error) if errno(&error) == Some(libc::ENOMEM) => thread::sleep(Duration::from_millis(pause)),
            done => return done,
        }
    }
    write()
}

/// The kernel's error number.
pub(crate) fn errno(error: &MapError) -> Option<i32> {
    match error {
        MapError::SyscallError(error) => error.io_error.raw_os_error(),
        _ => None,
    }
}
