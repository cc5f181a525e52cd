//! Nodes and managers: membership, elections and certificates.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod any_node;
mod backup;
mod clocks;
mod clones;
mod external_ca;
mod identity;
mod interrupted;
mod intruders;
mod leadership;
mod lost_keys;
mod managers;
mod membership;
mod nodes;
mod read_only;
mod terms;
mod thin_lines;
mod way_in;
mod wrong_clocks;
