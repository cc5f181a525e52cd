//! A tree as a tar, with all that a copy keeps except sockets and access times.
//!
//! The format is pax, with GNU's sparse files of version 1.0 and attributes as `SCHILY.xattr`. GNU tar, BSD
//! tar and Go read it.

mod pack;
mod unpack;

pub use pack::pack;
pub use unpack::unpack;
