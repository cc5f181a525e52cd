//! Netlink: messages and attributes ([`wire`]), blocking sockets ([`socket`]) and constants ([`abi`]).
//!
//! Links, addresses, routes, rules, neighbours and filters use `rtnetlink`'s types, but not its connection,
//! which drops a whole object over one attribute that it cannot parse (`docs/internals/network.md`).

pub(super) mod abi;
pub(super) mod socket;
pub(super) mod wire;
