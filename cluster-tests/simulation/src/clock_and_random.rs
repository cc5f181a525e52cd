//! Replaces the clock and the random numbers for everything in this process.
//!
//! The standard library, tokio, openraft, ring and our own code all get them from three functions of the C library. This
//! program defines its own versions. Until [`begin`] they ask the kernel. After it, the time is what [`set_now`] set, each
//! host's wall clock is off by what [`set_skew`] set, and all random numbers, including hash seeds and keys, come from one
//! seeded generator. So a seed can be replayed exactly, with unmodified product code.

use std::{
    ffi::{c_int, c_long, c_uint, c_void},
    sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
};

/// 2070-01-01: the start of every simulation. Before the date of the build, certificates would last longer than the cluster
/// asks. The root is valid from that date, so digests of two builds agree only with the same `SOURCE_DATE_EPOCH`.
const EPOCH: i64 = 3_155_760_000;
/// The monotonic clock starts early, so that a wait measured against it is never long.
const BOOT: i64 = 1;

static BEGUN: AtomicBool = AtomicBool::new(false);
static STREAM: AtomicU64 = AtomicU64::new(0);
static NOW_US: AtomicU64 = AtomicU64::new(0);
static SKEW_MS: AtomicI64 = AtomicI64::new(0);

/// Stops the real clock and seeds the random numbers.
pub fn begin(seed: u64) {
    STREAM.store(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5851_f42d_4c95_7f2d, Relaxed);
    BEGUN.store(true, Relaxed);
}

/// Sets the time, in microseconds since the start.
pub fn set_now(us: u64) {
    NOW_US.store(us, Relaxed);
}

/// Sets by how many milliseconds the wall clock of the current host is off.
pub fn set_skew(ms: i64) {
    SKEW_MS.store(ms, Relaxed);
}

/// The generator Splitmix64.
fn number() -> u64 {
    let mut z = STREAM.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// # Safety
/// `buffer` must be valid for `len` bytes.
unsafe fn fill(buffer: *mut c_void, len: usize) {
    // SAFETY: guaranteed by the caller.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&number().to_ne_bytes()[..chunk.len()]);
    }
}

/// Replaces the C library's `getrandom`.
///
/// # Safety
/// `buffer` must be valid for `len` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    if BEGUN.load(Relaxed) {
        if len > 0 {
            // SAFETY: guaranteed by the caller.
            unsafe { fill(buffer, len) };
        }
        return isize::try_from(len).unwrap_or(isize::MAX);
    }
    // SAFETY: the same system call with the caller's arguments.
    unsafe { result(kernel(libc::SYS_getrandom, [buffer as usize, len, flags as usize, 0, 0, 0])) as isize }
}

/// Replaces the C library's `clock_gettime`.
///
/// # Safety
/// `time` must point to a `timespec`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut libc::timespec) -> c_int {
    if BEGUN.load(Relaxed) && !time.is_null() {
        let us = i64::try_from(NOW_US.load(Relaxed)).unwrap_or(i64::MAX);
        let us = match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
                EPOCH * 1_000_000 + us + SKEW_MS.load(Relaxed) * 1000
            }
            _ => BOOT * 1_000_000 + us,
        };
        // SAFETY: guaranteed by the caller.
        unsafe {
            (*time).tv_sec = us / 1_000_000;
            (*time).tv_nsec = us % 1_000_000 * 1000;
        }
        return 0;
    }
    // SAFETY: the same system call with the caller's arguments.
    unsafe { result(kernel(libc::SYS_clock_gettime, [clock as usize, time as usize, 0, 0, 0, 0])) as c_int }
}

/// Replaces the C library's `syscall`. An older version of the crate `getrandom`, used for openraft's election timeouts and
/// ring's keys, asks the kernel this way.
///
/// # Safety
/// As for the system call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    if number == libc::SYS_getrandom && BEGUN.load(Relaxed) {
        // SAFETY: guaranteed by the caller.
        return unsafe { getrandom(a as *mut c_void, b, 0) } as c_long;
    }
    // SAFETY: the same system call with the caller's arguments.
    unsafe { result(kernel(number, [a, b, c, d, e, f])) }
}

/// Reports errors as the C library does.
fn result(answer: isize) -> c_long {
    if (-4095..0).contains(&answer) {
        // SAFETY: always points to the errno of this thread.
        unsafe { *libc::__errno_location() = c_int::try_from(-answer).unwrap_or(libc::EIO) };
        return -1;
    }
    answer as c_long
}

/// A direct system call, without the C library.
///
/// # Safety
/// As for the system call.
#[cfg(target_arch = "x86_64")]
unsafe fn kernel(number: c_long, args: [usize; 6]) -> isize {
    let answer: isize;
    // SAFETY: follows the kernel's calling convention; the arguments are the caller's responsibility.
    unsafe {
        std::arch::asm!(
            "syscall",
            inlateout("rax") number as isize => answer,
            in("rdi") args[0], in("rsi") args[1], in("rdx") args[2],
            in("r10") args[3], in("r8") args[4], in("r9") args[5],
            lateout("rcx") _, lateout("r11") _,
            options(nostack)
        );
    }
    answer
}

/// A direct system call, without the C library.
///
/// # Safety
/// As for the system call.
#[cfg(target_arch = "aarch64")]
unsafe fn kernel(number: c_long, args: [usize; 6]) -> isize {
    let answer: isize;
    // SAFETY: follows the kernel's calling convention; the arguments are the caller's responsibility.
    unsafe {
        std::arch::asm!(
            "svc 0",
            in("x8") number,
            inlateout("x0") args[0] as isize => answer,
            in("x1") args[1], in("x2") args[2], in("x3") args[3], in("x4") args[4], in("x5") args[5],
            options(nostack)
        );
    }
    answer
}
