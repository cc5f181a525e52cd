//! Images between nodes, by way of the leader. `ask`: this node's questions, and what it fetches. `share`: what it has for
//! others.
//!
//! Times travel as ages, so the clocks of two machines are never compared.

mod ask;
mod share;

use certs::transport::tunnel::MAX_FRAME;
use proto::pb::tunnels_client::TunnelsClient;
use tonic::transport::Channel;

pub(super) use ask::ImageLink;
pub(super) use share::serve;

/// Names of images in one message, which has to be smaller than a frame of a tunnel.
const BATCH: usize = 40;

fn client(channel: Channel) -> TunnelsClient<Channel> {
    TunnelsClient::new(channel).max_decoding_message_size(MAX_FRAME)
}
