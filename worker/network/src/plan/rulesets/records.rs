//! Sets in which rules note who has tried to reach what, for `flows`. They only count, so they are no part of a table's digest.

/// New connections that containers open through the machine.
pub const OUTGOING: &str = "outgoing";
/// What a rule of the border has refused, or has let pass for an audit.
pub const ATTEMPTS: &str = "attempts";

/// Packets that the daemon sends from a container's namespace have this hop limit. A socket's priority does not pass a veth.
pub(crate) const UNCOUNTED_HOP_LIMIT: libc::c_int = 222;

/// The names of the two sets, for IPv4 and IPv6.
pub fn sets(name: &str) -> [String; 2] {
    [4, 6].map(|family| format!("{name}{family}"))
}

/// The sets, and the chain `note_NAME` that fills them. Elements expire after several of the daemon's looks. Protocols other than
/// TCP, UDP and SCTP have port 0.
pub(crate) fn text(name: &str) -> String {
    let mut sets = String::new();
    let mut rules =
        format!(" ip ttl {UNCOUNTED_HOP_LIMIT} return; ip6 hoplimit {UNCOUNTED_HOP_LIMIT} return;");
    for (ip, set) in ["ip", "ip6"].into_iter().zip(self::sets(name)) {
        let key = format!("{ip} saddr . {ip} daddr . meta l4proto . th dport");
        sets += &format!(
            " set {set} {{ typeof {key}; flags dynamic, timeout; timeout 30s; size 8192; counter; }} # counts\n"
        );
        rules += &format!(" meta l4proto {{ 6, 17, 132 }} update @{set} {{ {key} }} return;");
        rules += &format!(" meta l4proto != {{ 6, 17, 132 }} update @{set} {{ {key} & 0 }} return;");
    }
    format!("{sets} chain note_{name} {{{rules} }} # counts\n")
}

/// The rule that notes packets which meet a condition.
pub(crate) fn rule(name: &str, condition: &str) -> String {
    format!("  {condition} jump note_{name} # counts\n")
}
