//! Input that is endless or multiplies itself is refused in little memory, and large input of real use is read.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod registries;
mod stack_files;
