//! Frames of ARP and neighbour discovery, and packets from raw sockets.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| kernel::fuzzing::neighbour_frame(bytes));
