//! Asks the nodes whose packets do not arrive how they see this one.

use std::net::SocketAddr;

use diagnosis::facts::{Mapping, Paths, Verdict};
use futures::future::join_all;
use gossip::Gossip;
use kernel::facts::route_to;

/// How many are asked.
const PEERS: usize = 4;

/// Takes no time if all paths work, and a second at most.
pub async fn mappings(gossip: &Gossip, paths: &Paths) -> Vec<Mapping> {
    let ask = async |(peer, addr): (String, SocketAddr)| {
        let gossip::Mapping { source, is_reachable } = gossip.mapping(addr).await?;
        let local = route_to(addr.ip()).and_then(|route| route.src);
        Some(Mapping { peer, local, source, is_reachable })
    };
    join_all(unheard(gossip, paths).into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// The names and gossip addresses of nodes from which no probe is known to have arrived.
fn unheard(gossip: &Gossip, paths: &Paths) -> Vec<(String, SocketAddr)> {
    let view = gossip.view().borrow().clone();
    let failed = paths
        .inbound
        .iter()
        .filter(|p| matches!(p.verdict, Verdict::Unknown { .. } | Verdict::Blocked { .. }));
    let failed =
        failed.filter_map(|path| view.nodes.values().find(|n| n.vtep == path.addr && n.alive && n.probes));
    let failed = failed.map(|node| (node.hostname.clone(), node.gossip_addr));
    // A node that gossip has met and that does not even reply has nothing to say.
    let is_unmet = |addr| view.nodes.values().all(|node| node.gossip_addr != addr || node.generation == 0);
    let silent = paths.silences.iter().filter(|silence| silence.replies || is_unmet(silence.addr));
    let mut peers: Vec<_> = failed.chain(silent.map(|s| (s.name.clone(), s.addr))).take(PEERS).collect();
    peers.sort();
    peers.dedup();
    peers
}

#[cfg(test)]
mod tests {
    use diagnosis::facts::NodeFacts;

    #[test]
    fn facts_of_nat_and_clones_keep_their_form() {
        let frozen = r#"{"Membership":{"IsClone":true},
            "Mappings":[{"Peer":"h1","Local":"10.0.0.2","Source":"192.0.2.2","IsReachable":true}]}"#;
        let facts: NodeFacts = serde_json::from_str(frozen).unwrap();
        assert!(
            facts.membership.is_clone && facts.mappings[0].is_reachable && facts.mappings[0].local.is_some()
        );
    }
}
