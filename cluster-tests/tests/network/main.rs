//! Packets and names: bridges, overlays, the routing mesh, virtual IPs, DNS and firewalls.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod attachable;
mod bridge;
mod bridge_options;
mod callers;
mod config_from;
mod encrypted;
mod endpoints;
mod fast_path;
mod firewall;
mod flows;
mod flowtable;
mod gateway_bridge;
mod host_ports;
mod hosts;
mod ipvlan;
mod kernel_repair;
mod loopback;
mod lossy_links;
mod macvlan;
mod mesh;
mod one_way;
mod overlays;
mod plugins;
mod publishing;
mod resolver;
mod sctp;
mod service_names;
mod settings;
mod source_address;
mod strays;
mod subnets;
mod transparency;
mod virtual_addresses;
mod vxlan;
