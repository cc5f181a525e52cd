//! Joining and leaving networks, and keeping their chitchat instances running.

use proto::model::NetworkId;

use super::{
    super::{
        instance::open_instance,
        record::{self, FACT_KEY, SEQ_KEY, endpoint_key},
    },
    Engine,
};

impl Engine {
    pub(super) async fn join(&mut self, network: NetworkId) {
        if self.networks.contains_key(&network) {
            return;
        }
        self.peers.join(&network);
        self.open(&network).await;
        self.fact.networks.insert(network);
        self.publish_fact().await;
    }

    /// Leaves a network once it is not wanted and this node's last endpoint there is withdrawn.
    pub(super) async fn release(&mut self, network: &NetworkId) {
        if self.wanted.contains(network) || !self.peers.own(network).is_empty() {
            return;
        }
        let Some(chat) = self.networks.remove(network) else { return };
        chat.close(&mut self.resume).await;
        self.peers.leave(network);
        for (node, id) in self.inbox.left(network) {
            self.answer(&node, id, None).await;
        }
        self.fact.networks.remove(network);
        self.publish_fact().await;
    }

    /// Starts a network's instance with this node's complete state there.
    async fn open(&mut self, network: &NetworkId) {
        let members = self.peers.others().filter(|fact| fact.networks.contains(network));
        let seeds = members.map(|fact| fact.gossip_addr).collect();
        let own = self.peers.own(network);
        let own = own.iter().map(|record| (endpoint_key(&record.task), record::encode(&**record)));
        let state = own.chain([(SEQ_KEY.to_owned(), self.seq.to_string())]).collect();
        let (config, changed) = (&self.config, &self.record_changed);
        match open_instance(config, &self.mux, changed, Some(network), seeds, state, self.resume).await {
            Ok(chat) => drop(self.networks.insert(network.clone(), chat)),
            Err(error) => tracing::error!(%network, %error, "no gossip on this network"),
        }
    }

    /// Replaces instances whose task has ended. chitchat asserts things about its peers' messages, so a peer can make it panic.
    pub(super) async fn revive_instances(&mut self) {
        let ended: Vec<_> = self.networks.extract_if(.., |_, chat| chat.has_ended()).collect();
        for (network, chat) in ended {
            tracing::error!(%network, "background gossip has failed; starting it again");
            chat.close(&mut self.resume).await;
            self.open(&network).await;
        }
        if self.cluster.has_ended() {
            tracing::error!("background gossip has failed; starting it again");
            self.cluster.close(&mut self.resume).await;
            let known = self.peers.others().map(|fact| fact.gossip_addr);
            let seeds = self.seeds.iter().copied().chain(known).collect();
            let state = vec![(FACT_KEY.to_owned(), record::encode(&self.fact))];
            let (config, changed) = (&self.config, &self.record_changed);
            // If that fails, the next tick tries again.
            if let Ok(chat) = open_instance(config, &self.mux, changed, None, seeds, state, self.resume).await
            {
                self.cluster = chat;
            }
        }
    }
}
