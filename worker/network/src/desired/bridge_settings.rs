//! Settings for all bridges on this machine.

/// Arrays are for IPv4 and IPv6.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeSettings {
    /// Create nftables rules for bridges: filtering, NAT, published ports (`iptables`, `ip6tables`). Without them all of
    /// that is up to the administrator.
    pub filtered: [bool; 2],
    /// Enable IP forwarding in the kernel (`ip-forward`). Also applies to the gateway bridge.
    pub forwarding: bool,
    /// Enable it for all packets, not only for those of containers (`ip-forward-no-drop`).
    pub forwards_all: bool,
    /// Published ports are also reachable at the containers' own addresses (`allow-direct-routing`).
    pub direct_routing: bool,
    /// Value and mask of a packet mark that may pass every bridge (`bridge-accept-fwmark`).
    pub accept_mark: Option<(u32, u32)>,
    /// An existing bridge for the default network, managed by the administrator (`bridge`).
    pub existing: Option<String>,
}

impl Default for BridgeSettings {
    /// The values without any settings.
    fn default() -> Self {
        Self {
            filtered: [true, true],
            forwarding: true,
            forwards_all: false,
            direct_routing: false,
            accept_mark: None,
            existing: None,
        }
    }
}

impl BridgeSettings {
    /// Whether we create rules for a family.
    pub const fn filters(&self, v4: bool) -> bool {
        let [four, six] = self.filtered;
        if v4 { four } else { six }
    }

    /// Whether we create rules at all.
    pub const fn has_rules(&self) -> bool {
        self.filters(true) || self.filters(false)
    }
}
