//! The daemon's allocators: mimalloc for Rust, glibc's for RocksDB.

use std::time::Duration;

/// States and tables are built on one thread and dropped on another, on which glibc's allocator spends a sixth of a manager's
/// CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long freed memory stays with the process.
const KEPT: Duration = Duration::from_secs(1);

/// Limits the number of glibc's heaps. It creates up to eight per core, and short-lived threads for work in other namespaces
/// would spread their memory over all of them, at several times the actual usage. To be called first.
pub fn two_heaps() {
    // SAFETY: sets a parameter of the allocator before other threads exist. Failure has no consequences.
    unsafe { nix::libc::mallopt(nix::libc::M_ARENA_MAX, 2) };
}

/// Returns freed memory to the kernel, for ever. By itself mimalloc only does so while it is busy, so an idle daemon would keep
/// the most that it has ever needed.
pub async fn give_back() {
    loop {
        tokio::time::sleep(KEPT).await;
        mimalloc::collect(true);
    }
}
