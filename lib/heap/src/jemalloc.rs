//! Makes jemalloc the global allocator.

use std::ffi::CStr;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// See jemalloc(3). Free pages are returned within a second. The environment variable `_RJEM_MALLOC_CONF` overrides these.
const OPTIONS: &CStr = c"background_thread:true,max_background_threads:1,dirty_decay_ms:1000,narenas:2";

/// The `const char *` in which jemalloc looks for its options before the first allocation.
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: &u8 = &OPTIONS.to_bytes_with_nul()[0];
