//! What this node hears of others: from themselves, and from the managers.

use std::time::{Duration, Instant};

use super::Actor;
use crate::{
    Mapping, Roster,
    control::{Control, PROBES, UNNUMBERED},
    sealed::{Channel, OUTDATED},
    transport::{Incoming, Origin},
};

impl Actor {
    pub(super) async fn receive(&mut self, incoming: Incoming) {
        let origin = &incoming.origin;
        if self.state.peers.is_removed(&origin.node) {
            return self.protocol.answer_removed(&mut self.state, &incoming).await;
        }
        let is_direct = incoming.channel == Channel::DirectMessage;
        if is_direct && incoming.bytes == OUTDATED {
            return self.state.send(origin.addr, &Control::Outranked { generation: origin.generation }).await;
        }
        match is_direct.then(|| serde_json::from_slice(&incoming.bytes)) {
            None | Some(Err(_) | Ok(Control::Ack { id: 1..PROBES, .. })) => {
                self.protocol.receive(&mut self.state, &incoming).await;
            }
            Some(Ok(control)) => self.receive_control(origin, control).await,
        }
        // A sign of life does not count if the node has left the cluster, or if it is from before the node's last restart.
        let fact = self.state.peers.fact_of(&origin.node);
        if fact.is_some_and(|fact| fact.generation <= origin.generation && !fact.left) {
            self.state.peers.met(&origin.node);
            self.state.liveness.heard_directly(&origin.node, Instant::now());
        }
    }

    async fn receive_control(&mut self, origin: &Origin, control: Control) {
        if let Some(summary) = control.summary() {
            self.follow_peer(summary).await;
        }
        let node = &origin.node;
        match control {
            Control::Ping { id, .. } => {
                let summary = self.protocol.summary(&self.state, node);
                self.state.send(origin.addr, &Control::Ack { id, summary }).await;
                self.protocol.probed(&mut self.state, origin, &control).await;
            }
            Control::Ack { id, summary } => {
                if id != UNNUMBERED {
                    let sent = Duration::from_millis(id.saturating_sub(PROBES));
                    self.state.liveness.timed(node, self.started.elapsed().saturating_sub(sent));
                }
                // What a node has said before it fell silent must not count again: it may have given an address up since.
                let is_outdated = summary.is_some_and(|summary| self.protocol.lacks_fact(node, summary));
                if is_outdated && self.state.liveness.is_dead(node) {
                    self.state.liveness.expect_return(node, Instant::now());
                } else {
                    self.state.answered(node);
                }
                self.protocol.probed(&mut self.state, origin, &control).await;
            }
            Control::Suspects { nodes } => {
                nodes.iter().for_each(|node| self.state.liveness.suspected(node, Instant::now()));
            }
            Control::Returned { nodes } => {
                nodes.iter().for_each(|node| self.state.liveness.ask_again(node, Instant::now()));
            }
            Control::Outranked { generation } => self.state.note_own_start(generation),
            Control::Binding { id } => self.answer_binding(node, origin.addr, id).await,
            Control::Mapped { id, source, reply } => {
                self.note_mapping(id, Mapping { source, is_reachable: !reply });
            }
            Control::Probe { body } => {
                if let Some(prober) = &self.prober {
                    // If its queue is full, the sender asks again.
                    let _ = prober.try_send((node.clone(), body));
                }
            }
        }
    }

    pub(super) async fn set_roster(&mut self, roster: Option<Roster>) {
        let before = self.state.peers.roster().cloned().unwrap_or_default();
        let down = roster.as_ref().map(|roster| roster.down.clone()).unwrap_or_default();
        let epoch = roster.as_ref().map(|roster| roster.as_of.epoch);
        for node in self.state.peers.set_roster(roster) {
            tracing::info!(%node, "node was removed from the swarm");
            self.forget(&node).await;
        }
        if epoch != self.state.fact.epoch {
            self.change_fact(|fact| (fact.epoch, fact.superseded) = (epoch, false)).await;
            self.follow_managers().await;
        }
        // In case nobody has told of them. Nodes without endpoints get no traffic, and can wait for their turn.
        for node in down.difference(&before.down).filter(|node| self.state.peers.has_records(node)) {
            self.state.liveness.doubt(node, Instant::now());
        }
        self.protocol.roster_changed(&mut self.state, &before).await;
    }
}
