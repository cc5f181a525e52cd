//! Warnings for commands that cut off the nodes behind NAT. They are no refusals, since a router may forward ports to
//! another node.

use proto::model::{NodeId, OuterAddrs};

/// A node of a swarm inside WireGuard, as the outside sees it.
#[derive(Debug, Clone)]
pub struct OuterNode {
    pub id: NodeId,
    pub hostname: String,
    pub outer: OuterAddrs,
    pub is_manager: bool,
    pub is_alive: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disruption {
    Demotion(NodeId),
    /// By `node rm` or `swarm leave`.
    Removal(NodeId),
    Autolock,
}

/// `nodes` has the oldest first. `is_dependent` says whether the asking node needs a relay or a NAT's mapping to reach any.
pub fn warning(nodes: &[OuterNode], is_dependent: bool, disruption: &Disruption) -> Option<String> {
    let mut public: Vec<_> = nodes.iter().filter(|node| !node.outer.is_translated).collect();
    // A cloud's machine has NAT too, but one that lets others in. They have joined at the oldest.
    if public.is_empty() && is_dependent {
        public.extend(nodes.first());
    }
    if public.len() == nodes.len() {
        return None;
    }
    public.retain(|node| node.is_alive);
    let managers: Vec<_> = public.iter().filter(|node| node.is_manager).collect();
    match (disruption, &public[..], &managers[..]) {
        (Disruption::Removal(id), [only], _) if only.id == *id => Some(format!(
            "{} is the only node that those behind NAT can reach: without it, they may lose each other, and none can join",
            only.hostname
        )),
        (Disruption::Demotion(id) | Disruption::Removal(id), _, [only]) if only.id == *id => Some(format!(
            "{} is the only manager with a public address: without it, no node can join from another LAN; \
             promote another node that has one",
            only.hostname
        )),
        (Disruption::Autolock, [only], [_]) => Some(format!(
            "{} is the only node that those behind NAT can reach: after a reboot it relays nothing until it is \
             unlocked, so they may lose each other and their leader",
            only.hostname
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(is_translated: bool, is_alive: bool) -> OuterNode {
        let advertise: std::net::SocketAddr = ([192, 0, 2, 1], 2377).into();
        let outer = OuterAddrs { advertise, data_path: advertise.ip(), endpoints: Vec::new(), is_translated };
        OuterNode { id: NodeId::random(), hostname: "a".into(), outer, is_manager: true, is_alive }
    }

    fn warns_of_first(nodes: &[OuterNode], is_dependent: bool) -> bool {
        warning(nodes, is_dependent, &Disruption::Removal(nodes[0].id.clone())).is_some()
    }

    #[test]
    fn second_public_node_counts_only_while_it_lives() {
        for is_alive in [true, false] {
            let nodes = [node(false, true), node(false, is_alive), node(true, true)];
            assert_eq!(warns_of_first(&nodes, true), !is_alive);
        }
    }

    #[test]
    fn oldest_node_behind_a_clouds_nat_is_public_if_others_depend_on_one() {
        let nodes = [node(true, true), node(true, true), node(true, true)];
        assert!(warns_of_first(&nodes, true));
        assert!(!warns_of_first(&nodes, false));
    }
}
