//! Whole managers in one process, which talk over loopback. One program for all, since each takes long to compile and link.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod admission;
mod control_plane;
mod divergence;
mod elections;
mod external_ca;
mod level;
mod support;
