//! The daemon's allocators: mimalloc for Rust, glibc's for RocksDB.

/// States and tables are built on one thread and dropped on another, on which glibc's allocator spends a sixth of a manager's
/// CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Makes both keep little more than is in use. To be called before other threads exist.
pub fn configure() {
    // Return free pages to the kernel at once. With a delay that only happens while mimalloc is busy, so an idle daemon would
    // keep the most that it has ever needed: four times as much.
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    // glibc creates up to eight heaps per core, and short-lived threads for work in other namespaces would spread their memory
    // over all of them.
    // SAFETY: sets a parameter of the allocator. Failure has no consequences.
    unsafe { nix::libc::mallopt(nix::libc::M_ARENA_MAX, 2) };
}
