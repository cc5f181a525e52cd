//! Tells the leader which images this node has for others, and sends the parts that it asks for.
//!
//! Nothing is read from these tunnels, so the node at the other end has no say in what happens here.

use std::{future::pending, io, time::Duration};

use certs::transport::tunnel::{PendingTunnel, Tunnel};
use futures::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use node::{
    images::Images,
    managers::images::{Part, SharedImage},
};
use proto::error::{ApiError, Reason};
use proto::{
    model::Timestamp,
    pb::{self, tunnel_frame::Kind, tunnels_client::TunnelsClient},
};
use tokio::{
    io::AsyncWriteExt,
    sync::oneshot,
    time::{sleep, timeout},
};
use tonic::{Status, transport::Channel};

use super::{BATCH, client};
use crate::agent::timeouts::CALL;

/// Delay before the list is offered again.
const RETRY: Duration = Duration::from_secs(1);
/// Parts that are sent at the same time: as many as the leader lets through.
const SENDING: usize = 16;
/// How long the other node may take nothing.
const STALL: Duration = Duration::from_secs(120);
/// Tags that are listed, the latest ones: as many as the leader keeps.
const LISTED: usize = 1000;

/// Shares images during a session. No failure here ends the session, which tasks depend on.
pub async fn serve(channel: Channel, images: Option<&Images>) -> ! {
    let Some(images) = images else { pending().await };
    loop {
        if let Err(status) = share(client(channel.clone()), images).await {
            tracing::debug!(%status, "cannot share images");
            // The manager's upgrade ends this session.
            if ApiError::from(status).is(Reason::TooOld) {
                pending::<!>().await;
            }
        }
        sleep(RETRY).await;
    }
}

async fn share(mut client: TunnelsClient<Channel>, images: &Images) -> Result<(), Status> {
    // The connection's own task sends the lists, and would go on after the session, in place of the next one.
    let (_in_session, ended) = oneshot::channel::<()>();
    let lists = images.shared().flat_map(|list| messages(&list)).take_until(ended);
    let offers = client.share_images(lists.boxed()).boxed().await?.into_inner();
    let accept = |offer: pb::ImageOffer| {
        let (client, images) = (client.clone(), images.clone());
        async move {
            let image = offer.part.as_ref().map(|part| part.tag.clone());
            if let Err(error) = send(client, &images, offer).await {
                tracing::warn!(image, %error, "cannot send an image to another node");
            }
            Ok(())
        }
    };
    offers.try_for_each_concurrent(SENDING, accept).await
}

fn messages(list: &[SharedImage]) -> impl Stream<Item = pb::ImageList> + use<> {
    let now = Timestamp::now();
    let listed = |image: &SharedImage| pb::ListedImage {
        tag: image.tag.clone(),
        id: image.id.clone(),
        content: image.content.clone(),
        // It is whatever the image's author has written.
        architecture: image.architecture.chars().take(16).collect(),
        age: now.0.saturating_sub(image.tagged_at.0),
        is_copy: image.is_copy,
    };
    let batches = list[..list.len().min(LISTED)].chunks(BATCH);
    let mut all: Vec<_> = batches
        .map(|batch| pb::ImageList { images: batch.iter().map(listed).collect(), last: false })
        .collect();
    all.push(pb::ImageList { images: Vec::new(), last: true });
    stream::iter(all)
}

async fn send(mut client: TunnelsClient<Channel>, images: &Images, offer: pb::ImageOffer) -> io::Result<()> {
    let pb::ImagePart { tag, id, layer } = offer.part.unwrap_or_default();
    let layer = Some(layer).filter(|layer| !layer.is_empty());
    let part = Part { name: tag.parse().map_err(io::Error::other)?, id, layer };
    if part.layer.is_none() {
        tracing::info!(image = tag, to = offer.hostname, "sending an image to another node");
    }
    let (pending, frames) = PendingTunnel::new(Kind::Offer(offer.id));
    let reply = timeout(CALL, client.accept(frames)).await?.map_err(io::Error::other)?;
    let Tunnel { mut stream, closed } = pending.start(reply.into_inner());
    let _close = closed.clone().drop_guard();
    let mut pieces = images.send(part).map_err(io::Error::other)?;
    while let Some(piece) = pieces.recv().await {
        timeout(STALL, stream.write_all(&piece?)).await??;
    }
    drop(stream);
    // The other node closes the tunnel when it has everything.
    Ok(timeout(STALL, closed.cancelled()).await?)
}
