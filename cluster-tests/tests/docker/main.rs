//! Docker's API, judged by Docker's own client and daemon, and by other tools.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod build;
mod buildx;
mod connect;
mod containers;
mod failed_starts;
mod files;
mod hostile;
mod http;
mod images;
mod lifecycle;
mod live;
mod overlays;
mod plugins;
mod rnctl_at_dockerd;
mod secrets;
mod stack;
mod stack_import;
mod stack_releases;
mod swarm;
mod takeover;
mod task_containers;
mod tls;
mod tools;
