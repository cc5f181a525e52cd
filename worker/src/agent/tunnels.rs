//! Accepts the tunnels by which managers reach this node's Engine API, and hands them to the daemon.

use std::{future::pending, time::Duration};

use certs::transport::tunnel::{MAX_FRAME, PendingTunnel, Tunnel};
use futures::TryStreamExt;
use proto::error::{ApiError, Reason};
use proto::pb::{self, tunnel_frame::Kind, tunnels_client::TunnelsClient};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::{Status, transport::Channel};

use super::timeouts::CALL;

/// Delay before listening again.
const RETRY: Duration = Duration::from_secs(1);
/// Offers that are being accepted at the same time. If they all time out, their resets must not make HTTP/2 close the session's
/// connection, which it does at 20.
const ACCEPTING: usize = 16;

/// A connection to this node's Engine API.
#[derive(Debug)]
pub struct InboundTunnel {
    /// This node's end. It outlives the session.
    pub tunnel: Tunnel,
    /// The host name of the manager at the other end; none if that is this daemon itself.
    pub manager: Option<String>,
}

/// Accepts tunnels during a session. No failure here ends the session, which tasks depend on.
pub(super) async fn serve(channel: Channel, api: Option<&mpsc::Sender<InboundTunnel>>) -> ! {
    let Some(api) = api else { pending().await };
    let client = TunnelsClient::new(channel).max_decoding_message_size(MAX_FRAME);
    loop {
        if let Err(status) = listen(client.clone(), api).await {
            tracing::debug!(%status, "cannot listen for tunnels");
            // The manager's upgrade ends this session.
            if ApiError::from(status).is(Reason::TooOld) {
                pending::<!>().await;
            }
        }
        sleep(RETRY).await;
    }
}

async fn listen(mut client: TunnelsClient<Channel>, api: &mpsc::Sender<InboundTunnel>) -> Result<(), Status> {
    let offers = client.listen(pb::ListenTunnelsRequest {}).await?.into_inner();
    let accept = |offer: pb::TunnelOffer| {
        let mut client = client.clone();
        async move {
            let (pending, frames) = PendingTunnel::new(Kind::Offer(offer.id));
            // Failures are for the manager to report.
            if let Ok(Ok(reply)) = timeout(CALL, client.accept(frames)).await {
                let tunnel = pending.start(reply.into_inner());
                let _ = api.send(InboundTunnel { tunnel, manager: Some(offer.manager) }).await;
            }
            Ok(())
        }
    };
    offers.try_for_each_concurrent(ACCEPTING, accept).await
}
