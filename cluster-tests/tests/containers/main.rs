//! Containers, images and volumes of one machine.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod build;
mod cni;
mod commands;
mod flags;
mod foreground;
mod image_removal;
mod images;
mod log_drivers;
mod logs;
mod networking;
mod registries;
mod shared_images;
mod standalone;
mod storage;
mod volumes;
