//! Running rn: restarts, upgrades, damage, shortages, and what `deploy` sets up.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod changing_host;
mod chaos;
mod damage;
mod docker_paths;
mod gossip;
mod input_limits;
mod kind;
mod leaks;
mod level;
mod manual;
mod monitoring;
mod report;
mod restarts;
mod settings;
mod shared_host;
mod shortages;
mod shutdown;
mod start_up;
mod systemd;
mod ui;
mod unprivileged;
mod upgrade;
mod work;
