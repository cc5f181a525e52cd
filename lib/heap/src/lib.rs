//! The daemon's memory allocators: jemalloc for Rust, glibc's for RocksDB. A crate of its own, so that benchmarks allocate as the
//! daemon does.
//!
//! States and tables are built on one thread and dropped on another, on which glibc's allocator spends a sixth of a manager's CPU
//! time. And a daemon needs much memory for short moments, then is idle. jemalloc has a thread that returns free pages to the
//! kernel after a while. Allocators without one keep them, or return them at once and pay for that with page faults.

use std::ffi::CStr;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// See jemalloc(3). Free pages are returned within a second. The environment variable `_RJEM_MALLOC_CONF` overrides these.
const OPTIONS: &CStr = c"background_thread:true,max_background_threads:1,dirty_decay_ms:1000,narenas:2";

/// The `const char *` in which jemalloc looks for its options before the first allocation.
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: &u8 = &OPTIONS.to_bytes_with_nul()[0];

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
