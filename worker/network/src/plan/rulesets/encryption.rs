//! Tables for ESP-encrypted overlays: one marks their frames, another drops unencrypted ones.

use kernel::{Family, Ruleset};
use proto::model::Port;

use crate::{
    flows::DropReason::{UnencryptedIn, UnencryptedOut},
    plan::names::Names,
};

/// The table in the namespace of an encrypted overlay.
pub const OVERLAY_TABLE: &str = "rn";
/// Takes its place where the kernel has no egress hook. In the family `bridge`, the load balancer has the other name.
pub const MARKING_TABLE: &str = "rn-marking";

/// Drops unencrypted frames of encrypted overlays in both directions (see `plan/encryption.rs`).
///
/// `outgoing` runs after all chains that could reroute a packet, and checks for an XFRM state instead of marks. After
/// `output_raw` nobody changes the destination any more. `incoming`: ours is the second transformation if another IPsec
/// tunnel carries the packet.
pub fn clear_text(names: &Names, vxlan: Port) -> Ruleset {
    let esp = names.esp;
    let body = format!(
        " set segments {{ typeof @th,96,24; }}
 chain output_raw {{
  type filter hook output priority -300
  udp dport {vxlan} @th,96,24 @segments notrack
 }}
 chain output {{
  type filter hook output priority 300
  udp dport {vxlan} @th,96,24 @segments jump outgoing
 }}
 chain outgoing {{
  ipsec out reqid {esp} return
  counter drop # {UnencryptedOut}
 }}
 chain input {{
  type filter hook input priority -10
  udp dport {vxlan} @th,96,24 @segments jump incoming
 }}
 chain incoming {{
  ipsec in reqid {esp} return
  ipsec in spnum 1 reqid {esp} return
  counter drop # {UnencryptedIn}
 }}
"
    );
    Ruleset { family: Family::Inet, table: names.clear_table.clone(), body, elements: Vec::new() }
}

/// Marks frames that enter an encrypted overlay's VXLAN device. The device uses that mark to route the outer packet.
pub fn marking(device: &str, mark: u32) -> Ruleset {
    let body = format!(
        " chain egress {{
  type filter hook egress device \"{device}\" priority 0
  meta mark set {mark:#010x}
 }}
"
    );
    Ruleset { family: Family::Netdev, table: OVERLAY_TABLE.into(), body, elements: Vec::new() }
}

/// The same for a kernel without that hook: the frames are marked as they leave the overlay's bridge.
pub fn marking_on_bridge(device: &str, mark: u32) -> Ruleset {
    let body = format!(
        " chain postrouting {{
  type filter hook postrouting priority 0
  oifname \"{device}\" meta mark set {mark:#010x}
 }}
"
    );
    Ruleset { family: Family::Bridge, table: MARKING_TABLE.into(), body, elements: Vec::new() }
}
