//! The daemon's memory allocators: jemalloc for Rust, glibc's for RocksDB. A crate of its own, so that benchmarks allocate as the
//! daemon does.
//!
//! States and tables are built on one thread and dropped on another, on which glibc's allocator spends a sixth of a manager's CPU
//! time. And a daemon needs much memory for short moments, then is idle. jemalloc has a thread that returns free pages to the
//! kernel after a while. Allocators without one keep them, or return them at once and pay for that with page faults.

#[cfg(feature = "jemalloc")]
mod jemalloc;

/// Makes the process keep little more memory than is in use. To be called first in `main`.
pub fn configure() {
    // SAFETY: both only set a parameter, to plain numbers. Failure has no consequences.
    unsafe {
        // A huge page is resident as a whole, however little of it is in use.
        libc::prctl(libc::PR_SET_THP_DISABLE, 1_u64, 0_u64, 0_u64, 0_u64);
        // glibc creates up to eight heaps per core, and short-lived threads would spread their memory over all of them.
        libc::mallopt(libc::M_ARENA_MAX, 2);
    }
}
