//! Both ends of the test in [`crate::reachability`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use proto::model::NodeId;
use tokio::sync::mpsc;

use super::Actor;
use crate::{Mapping, control::Control, record, sealed::Channel};

impl Actor {
    pub(super) async fn request_binding(&mut self, peer: SocketAddr, answers: mpsc::Sender<Mapping>) {
        let id = rand::random();
        self.bindings.retain(|_, answers| !answers.is_closed());
        self.bindings.insert(id, answers);
        self.state.send(peer, &Control::Binding { id }).await;
    }

    /// Sends both answers or none, since a reply alone means that the other was kept out.
    pub(super) async fn answer_binding(&self, node: &NodeId, from: SocketAddr, id: u32) {
        let Some(advertised) = self.state.peers.fact_of(node).map(|fact| fact.gossip_addr) else { return };
        let any = if advertised.is_ipv4() {
            IpAddr::from(Ipv4Addr::UNSPECIFIED)
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let Ok(socket) = UdpSocket::bind((any, 0)) else { return };
        let mapped = |reply| Control::Mapped { id, source: from.ip(), reply };
        for datagram in
            self.state.mux.seal(&Channel::DirectMessage, record::encode(&mapped(false)).as_bytes())
        {
            // If there is no route to that address, nothing else gets there either.
            let _ = socket.send_to(&datagram, advertised);
        }
        self.state.send(from, &mapped(true)).await;
    }

    pub(super) fn note_mapping(&self, id: u32, mapping: Mapping) {
        if let Some(answers) = self.bindings.get(&id) {
            // Fails if an earlier answer was enough.
            let _ = answers.try_send(mapping);
        }
    }
}
