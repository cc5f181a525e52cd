//! Why packets are dropped.

use std::fmt;

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        /// What is wrong with a packet that a rule or a program of ours drops or rejects. The names are labels of metrics.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum DropReason {
            $($(#[$doc])* $variant,)*
        }

        impl DropReason {
            /// All of them.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Its name.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

reasons! {
    /// For a virtual IP or a port of the mesh whose service has no ready task.
    NoTask "no-task",
    /// From a container that `--allow-from` or `--isolate` excludes.
    CallerNotAllowed "caller-not-allowed",
    /// To a service that restricts its callers, from an address that this node does not know yet.
    CallerUnknown "caller-unknown",
    /// To a published port, from a client that its `from` or the swarm's default excludes.
    ClientNotAllowed "client-not-allowed",
    /// From a container to where its `--allow-to` does not let it go.
    DestinationNotAllowed "destination-not-allowed",
    /// A broadcast or multicast from a container with rules for its way out, or a packet from its link-local address.
    ConfinedBroadcast "confined-broadcast",
    /// From a container with rules for its way out, but not from its own address.
    ForgedSource "forged-source",
    /// To the outside, without an egress address of its family that a node holds.
    NoEgressAddress "no-egress-address",
    /// To a container's own address on a bridge, instead of a published port.
    NotPublished "not-published",
    /// Through a host that forwards only for containers, and neither from one nor to one.
    NotForwarding "not-forwarding",
    /// Between containers on a bridge with `icc` off.
    IccDisabled "icc-disabled",
    /// Into or out of a bridge with `--internal`.
    InternalNetwork "internal-network",
    /// From a container or the mesh to the node's 127.0.0.0/8.
    HostLoopback "host-loopback",
    /// Of no connection that conntrack knows, or far outside of its window.
    InvalidState "invalid-state",
    /// A redirect that would lead a container past the translation.
    IcmpRedirect "icmp-redirect",
    /// Through the mesh, from a node that this one does not know.
    MeshUnknownNode "mesh-unknown-node",
    /// Through the mesh, for a task that is not on this node.
    MeshUnknownTask "mesh-unknown-task",
    /// From a task's entry address, but no reply that the fast path can pass.
    MeshInvalidReply "mesh-invalid-reply",
    /// On the fast path, and the kernel could not rewrite it.
    MeshRewriteFailed "mesh-rewrite-failed",
    /// VXLAN from an address that is no member's data-path address.
    VxlanFromStranger "vxlan-from-stranger",
    /// VXLAN that a container has sent to a node.
    VxlanFromContainer "vxlan-from-container",
    /// Of an encrypted network, and has arrived in the clear.
    UnencryptedIn "unencrypted-in",
    /// Of an encrypted network, and would have left in the clear.
    UnencryptedOut "unencrypted-out",
    /// With an address of the swarm's WireGuard, from or to where those must not be.
    WireguardBoundary "wireguard-boundary",
    /// From a container to a host's own program, at an address of the swarm's WireGuard.
    HostPortClosed "host-port-closed",
    /// To the manager's port, at another address than that of `--listen-addr`.
    NotListenAddr "not-listen-addr",
}

impl DropReason {
    /// The reason with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
