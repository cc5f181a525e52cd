//! A chitchat instance.

use std::{collections::HashMap, net::SocketAddr, sync::Arc};

use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, Heartbeat, ListenerHandle,
    ProtocolVersion, Version, spawn_chitchat,
};
use futures::FutureExt;
use proto::model::{NetworkId, NodeId};
use tokio::sync::Notify;

use super::channels::Channels;
use crate::{GossipConfig, GossipError, sealed::Channel};

/// The highest counters that this node has had in any closed instance.
///
/// A node that returns to a network has the same id there as before, and its peers still hold its earlier state. If its counters
/// began anew, they would take that state for the newer one, and even hand it back to the node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Resume {
    version: Version,
    heartbeat: Heartbeat,
}

/// A chitchat instance, and how much of its data was read.
pub(super) struct ChitchatInstance {
    pub(super) handle: ChitchatHandle,
    /// Per node: version of the newest change and of the last deleted key that were read, and the last heartbeat.
    pub(super) read: HashMap<ChitchatId, (u64, u64, u64)>,
    /// Ends the subscription when dropped.
    _listener: ListenerHandle,
}

impl ChitchatInstance {
    /// Whether its task has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.handle.termination_watcher().now_or_never().is_some()
    }

    /// Ends its task, and notes where later instances have to continue.
    pub(super) async fn close(&self, resume: &mut Resume) {
        self.handle.abort();
        let counters =
            |chat: &mut Chitchat| (chat.self_node_state().max_version(), chat.self_node_state().heartbeat());
        let (version, heartbeat) = self.handle.with_chitchat(counters).await;
        *resume = Resume { version: resume.version.max(version), heartbeat: resume.heartbeat.max(heartbeat) };
    }

    /// Nodes with changes, considering only the latest start of each. Returns whether the heartbeat has changed, and the
    /// result of `read` if the state has.
    pub(super) async fn news<T>(
        &mut self,
        me: &NodeId,
        read: impl Fn(&chitchat::NodeState) -> T,
    ) -> Vec<(ChitchatId, bool, Option<T>)> {
        let seen = &mut self.read;
        self.handle
            .with_chitchat(|chat: &mut Chitchat| {
                let states = chat.node_states();
                seen.retain(|id, _| states.contains_key(id));
                let mut news = Vec::new();
                for (id, state) in states {
                    // Ids are ordered by node, then by generation.
                    let newest = states
                        .range(id..)
                        .take_while(|(other, _)| other.node_id == id.node_id)
                        .all(|(other, _)| other.generation_id <= id.generation_id);
                    if *id.node_id == *me.as_str() || !newest {
                        continue;
                    }
                    let now = (state.max_version(), state.last_gc_version(), u64::from(state.heartbeat()));
                    let before = seen.insert(id.clone(), now);
                    let beats = before.is_none_or(|b| b.2 < now.2);
                    let moved = before.is_none_or(|b| (b.0, b.1) != (now.0, now.1));
                    if beats || moved {
                        news.push((id.clone(), beats, moved.then(|| read(state))));
                    }
                }
                news
            })
            .await
    }
}

pub(super) async fn open_instance(
    config: &GossipConfig,
    channels: &Arc<Channels>,
    record_changed: &Arc<Notify>,
    network: Option<&NetworkId>,
    seeds: Vec<SocketAddr>,
    first: Vec<(String, String)>,
    resume: Resume,
) -> Result<ChitchatInstance, GossipError> {
    let (cluster_id, channel) = match network {
        None => (config.cluster.to_string(), Channel::Cluster),
        Some(network) => (network.to_string(), Channel::Network(network.to_string())),
    };
    let chitchat = ChitchatConfig {
        chitchat_id: ChitchatId::new(config.node.as_str(), config.generation, config.advertise),
        cluster_id,
        gossip_interval: config.timing.round,
        listen_addr: config.bind,
        seed_nodes: seeds.iter().filter(|s| **s != config.advertise).map(SocketAddr::to_string).collect(),
        // Only determines with whom chitchat gossips. `liveness` decides which nodes are dead.
        failure_detector_config: FailureDetectorConfig {
            initial_interval: config.timing.round,
            // Heartbeats come ten times as fast while something changes.
            phi_threshold: 100.0,
            max_interval: config.timing.round * 10,
            dead_node_grace_period: config.timing.forget_after,
            ..FailureDetectorConfig::default()
        },
        marked_for_deletion_grace_period: config.timing.forget_after,
        catchup_callback: None,
        extra_liveness_predicate: None,
        // Compresses digests.
        protocol_version: ProtocolVersion::V1,
    };
    let handle = spawn_chitchat(chitchat, Vec::new(), &channels.transport(channel))
        .await
        .map_err(|e| GossipError::Start(format!("{e:#}")))?;
    let record_changed = record_changed.clone();
    // Deletions are not announced, but the sequence number written after them is.
    let listener = handle
        .with_chitchat(|c| {
            if resume.version > 0 {
                // As if all earlier keys had been deleted long ago, which makes peers drop what they hold.
                let (me, version) = (c.self_chitchat_id().clone(), resume.version + 1);
                c.reset_node_state_if_update(&me, std::iter::empty(), version, version);
                c.self_node_state().try_set_heartbeat(resume.heartbeat);
            }
            first.iter().for_each(|(key, value)| c.self_node_state().set(key, value));
            c.subscribe_event("", {
                let record_changed = record_changed.clone();
                move |_| record_changed.notify_one()
            })
        })
        .await;
    Ok(ChitchatInstance { handle, read: HashMap::new(), _listener: listener })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use tokio::{sync::watch, time::timeout};

    use super::*;
    use crate::{
        tests::{TIMEOUT, config, free_addr, keys, quick},
        transport::Mux,
        wire::Udp,
    };

    struct Member(GossipConfig, Arc<Channels>);

    impl Member {
        fn new(name: &str) -> Self {
            let config = config(name, free_addr(), 1, &[], quick());
            let (udp, keys) = (Arc::new(Udp::bind(config.bind).unwrap()), watch::channel(keys(&[(1, 1)])).1);
            let (mux, mut incoming) = Mux::start(udp, config.node.clone(), 1, keys);
            let channels = Channels::new(mux);
            let member = Self(config, channels.clone());
            tokio::spawn(async move {
                while let Some(incoming) = incoming.recv().await {
                    channels.deliver(&incoming).await;
                }
            });
            member
        }

        async fn open(&self, seed: &Self, keys: &[&str], resume: Resume) -> ChitchatInstance {
            let state = keys.iter().map(|key| ((*key).to_owned(), String::new())).collect();
            let seeds = vec![seed.0.advertise];
            open_instance(&self.0, &self.1, &Arc::default(), None, seeds, state, resume).await.unwrap()
        }
    }

    /// Waits until the instance has exactly these keys of the other node.
    async fn holds(chat: &mut ChitchatInstance, me: &Member, keys: &[&str]) {
        let read =
            |state: &chitchat::NodeState| state.key_values().map(|(key, _)| key).eq(keys.iter().copied());
        let wait = async {
            while !chat.news(&me.0.node, read).await.iter().any(|(.., same)| *same == Some(true)) {
                tokio::time::sleep(quick().round / 10).await;
            }
        };
        timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("never had {keys:?}"));
    }

    #[tokio::test]
    async fn a_reopened_instance_replaces_its_earlier_state_at_its_peers() {
        let (a, b, mut resume) = (Member::new("a"), Member::new("b"), Resume::default());
        let mut peer = b.open(&a, &[], resume).await;
        let first = a.open(&b, &["old1", "old2", "old3"], resume).await;
        holds(&mut peer, &b, &["old1", "old2", "old3"]).await;
        first.close(&mut resume).await;
        let second = a.open(&b, &["new"], resume).await;
        holds(&mut peer, &b, &["new"]).await;
        assert!(!second.has_ended());
        second.handle.initiate_shutdown().unwrap();
        second.handle.termination_watcher().await.unwrap();
        assert!(second.has_ended());
    }
}
