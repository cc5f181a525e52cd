//! Names and numbers of the kernel objects that a daemon creates. They distinguish our objects from others, and allow
//! several daemons on one machine.

use kernel::step::HOST_TABLES;
use proto::model::{Mac, NetworkId, WorkloadId};

/// Names of a daemon's kernel objects. Interface names have at most 15 characters (IFNAMSIZ).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    /// The daemon's id, stored in its data root.
    pub daemon: String,
    /// The gateway bridge.
    pub gateway_bridge: String,
    /// The mesh's VXLAN device.
    pub mesh_device: String,
    /// Table of the gateway bridge: masquerading, isolation, host-mode ports.
    pub gateway_table: String,
    /// The bridge of the default network.
    pub default_bridge: String,
    /// Table of the local bridges: filtering, masquerading, published ports.
    pub bridge_table: String,
    /// Table that nobody else can flush, so that open connections stay translated.
    pub guard_table: String,
    /// Tables (`inet` and `netdev`) of the mesh.
    pub mesh_table: String,
    /// Table that restricts who may send VXLAN here.
    pub vxlan_table: String,
    /// Table that drops unencrypted frames of encrypted overlays.
    pub clear_table: String,
    /// Table that limits forwarding to containers.
    pub transit_table: String,
    /// Table that marks replies for the host's routing rules.
    pub policy_table: String,
    /// Tables (`inet` and `bridge`) with containers' rules for their way out.
    pub egress_table: String,
    /// Number of the mesh's routing table, selected only by mark.
    pub mesh_routes: u32,
    /// The table for tasks' replies to the node at which a request has entered.
    pub peer_routes: u32,
    /// The table for replies to clients whose addresses look like those on one of our bridges.
    pub client_routes: u32,
    /// Mark of frames to be encrypted, and `reqid` of their XFRM states. The low byte, which the mesh's marks use by default
    /// ([`Marks`]), is 0, as are bits 14 and 15, which kube-proxy uses.
    pub esp: u32,
}

impl Names {
    /// The well-known names, for the only (or first) daemon in a network namespace.
    pub fn well_known(daemon: &str) -> Self {
        let [mesh_routes, peer_routes, client_routes] = HOST_TABLES;
        Self {
            daemon: daemon.to_owned(),
            gateway_bridge: "rn_gwbridge".into(),
            mesh_device: "rn-ingress".into(),
            gateway_table: "rn-gateway".into(),
            default_bridge: "rn0".into(),
            bridge_table: "rn-bridge".into(),
            guard_table: "rn-guard".into(),
            mesh_table: "rn-mesh".into(),
            vxlan_table: "rn-vxlan".into(),
            clear_table: "rn-clear".into(),
            transit_table: "rn-transit".into(),
            policy_table: "rn-policy".into(),
            egress_table: "rn-egress".into(),
            mesh_routes,
            peer_routes,
            client_routes,
            esp: 0x726e_0500, // "rn", and 5
        }
    }

    /// Names for a daemon that shares its network namespace with another one.
    pub fn shared(daemon: &str) -> Self {
        let hash = u32::try_from(fnv1a(&[daemon]) >> 32).unwrap_or_default();
        let tag = format!("{hash:08x}");
        let [mesh_routes, peer_routes, client_routes] =
            HOST_TABLES.map(|table| (table << 16) | (hash & 0xffff));
        Self {
            daemon: daemon.to_owned(),
            gateway_bridge: format!("rngw-{tag}"),
            mesh_device: format!("rnin-{tag}"),
            gateway_table: format!("rn-gateway-{tag}"),
            default_bridge: format!("rn0-{tag}"),
            bridge_table: format!("rn-bridge-{tag}"),
            guard_table: format!("rn-guard-{tag}"),
            mesh_table: format!("rn-mesh-{tag}"),
            vxlan_table: format!("rn-vxlan-{tag}"),
            clear_table: format!("rn-clear-{tag}"),
            transit_table: format!("rn-transit-{tag}"),
            policy_table: format!("rn-policy-{tag}"),
            egress_table: format!("rn-egress-{tag}"),
            mesh_routes,
            peer_routes,
            client_routes,
            esp: 0x8000_0500 | ((hash & 0x7fff) << 16),
        }
    }

    /// Whether this is one of the mesh's routing tables.
    pub fn is_mesh_table(&self, table: u32) -> bool {
        [self.mesh_routes, self.peer_routes, self.client_routes].contains(&table)
    }

    /// Name of the host's end of a sandbox's interface on the gateway bridge.
    pub fn gateway_port(&self, workload: &WorkloadId) -> String {
        format!("rng{:012x}", fnv1a(&[&self.daemon, workload.as_str()]) >> 16)
    }

    /// Name of the host's end of a sandbox's interface on a local bridge.
    pub fn bridge_port(&self, network: &NetworkId, workload: &WorkloadId) -> String {
        let parts = [self.daemon.as_str(), network.as_str(), workload.as_str()];
        format!("rnb{:012x}", fnv1a(&parts) >> 16)
    }

    /// Name of the end in the overlay's namespace of a sandbox's interface on that overlay.
    pub fn overlay_port(&self, workload: &WorkloadId) -> String {
        format!("rno{:012x}", fnv1a(&[&self.daemon, workload.as_str()]) >> 16)
    }
}

/// FNV-1a, 64 bits, over the parts with separators.
pub(crate) fn fnv1a(parts: &[&str]) -> u64 {
    fnv1a_of(parts.iter().flat_map(|p| p.bytes().chain(std::iter::once(0xff))))
}

/// FNV-1a, 64 bits.
pub(crate) fn fnv1a_of(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3))
}

/// The mesh's marks for packets and connections. Only the bits in `mask` identify a mark as ours, so other programs' marks
/// are left alone. On connections from another node, the remaining bits identify that node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marks {
    mask: u32,
    value: u32,
}

impl Default for Marks {
    /// `0x52` in the low byte.
    fn default() -> Self {
        Self { mask: 0xff, value: 0x52 }
    }
}

impl Marks {
    /// Marks with `value` in the bits of `mask`. The mask's lowest bit is reserved for the direction, and 24 bits must
    /// remain for the node. None if `mask` has fewer than 2 or more than 8 bits, or `value` has bits outside of it.
    pub fn new(mask: u32, value: u32) -> Option<Self> {
        let marks = Self { mask, value };
        let fits = (2..=8).contains(&mask.count_ones()) && value & !mask == 0;
        (fits && value != 0 && value & marks.direction() == 0).then_some(marks)
    }

    /// Marks for a daemon that shares its network namespace with another one, whose marks it must ignore.
    pub fn shared(daemon: &str) -> Self {
        // Even, since the lowest bit is the direction, and neither 0 nor the default.
        let value = 2 * (1 + u32::try_from(fnv1a(&[daemon]) % 126).unwrap_or_default());
        Self { mask: 0xff, value: if value == Self::default().value { 0xfe } else { value } }
    }

    fn direction(self) -> u32 {
        self.mask & self.mask.wrapping_neg()
    }

    /// The bits that identify our marks and their direction.
    pub fn mask(self) -> u32 {
        self.mask
    }

    /// Mark of a flow that has entered the mesh on this node.
    pub fn entered(self) -> u32 {
        self.value
    }

    /// The bit beside [`Self::entered`] on a flow from outside whose client has an address of one of our bridges: the lowest
    /// outside of the mask.
    pub fn hidden_client(self) -> u32 {
        1 << self.mask.trailing_ones()
    }

    /// Mark of a flow from another node, without the bits that identify the node.
    pub fn came(self) -> u32 {
        self.value | self.direction()
    }

    /// Mark of a flow from the node with this MAC on `ingress`, whose low 24 bits it contains.
    pub fn from_node(self, mac: Mac) -> u32 {
        let [.., a, b, c] = mac.0;
        let mut number = u32::from_be_bytes([0, a, b, c]);
        let mut mark = self.came();
        for bit in (0..32).map(|n| 1u32 << n).filter(|bit| self.mask & bit == 0) {
            if number & 1 == 1 {
                mark |= bit;
            }
            number >>= 1;
        }
        mark
    }

    /// Conntrack zone for flows from the node with this MAC on `ingress`: the MAC's low 16 bits, which are unique in an
    /// ingress subnet of up to 65,536 addresses.
    pub fn zone(mac: Mac) -> u16 {
        let [.., a, b] = mac.0;
        u16::from_be_bytes([a, b])
    }

    /// Value and mask for a routing rule that matches both directions.
    pub fn rule(self) -> (u32, u32) {
        (self.value, self.mask & !self.direction())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use proto::model::ContainerId;

    use super::*;

    #[test]
    fn interface_names_fit() {
        let id = WorkloadId::Container(ContainerId::random());
        for names in [Names::well_known("d1"), Names::shared("d1")] {
            for name in [
                &names.gateway_bridge,
                &names.mesh_device,
                &names.gateway_port(&id),
                &names.overlay_port(&id),
                &names.default_bridge,
                &names.bridge_port(&NetworkId::of_machine(), &id),
            ] {
                assert!(name.len() <= 15, "{name}");
            }
        }
        assert_ne!(Names::shared("d1").gateway_bridge, Names::shared("d2").gateway_bridge);
    }

    #[test]
    fn marks_keep_to_their_bits() {
        let marks = Marks::default();
        assert_eq!(marks.entered(), 0x52);
        assert_eq!(marks.came(), 0x53);
        assert_eq!(marks.from_node("02:42:0a:00:01:02".parse().unwrap()), 0x0001_0253);
        assert_eq!(Marks::zone("02:42:0a:00:01:02".parse().unwrap()), 0x0102);
        assert_eq!(marks.rule(), (0x52, 0xfe));
        let high = Marks::new(0xff00_0000, 0x5200_0000).unwrap();
        assert_eq!(high.from_node("02:42:0a:00:01:02".parse().unwrap()), 0x5300_0102);
        assert_eq!(Marks::new(0xff, 0x53), None);
        assert_eq!(Marks::new(0xffff, 0x52), None);
        for daemon in 0..1000 {
            let shared = Marks::shared(&daemon.to_string());
            assert_eq!(Marks::new(shared.mask, shared.value), Some(shared));
            assert_ne!(shared, marks);
            // The mark for packets to be encrypted must not match the mesh mark of any daemon.
            let names = Names::shared(&daemon.to_string());
            assert!(names.esp & 0xff == 0 && names.esp != Names::well_known("d").esp);
            let (value, mask) = shared.rule();
            assert_ne!(names.esp & mask, value);
        }
    }
}
