//! A byte stream inside a gRPC call.
//!
//! Tunnels share their connections with heartbeats. Data that nobody reads would use up HTTP/2's window of the whole connection, at
//! each hop. So the two ends have a window of their own, and every hop can always take what arrives.

use std::time::Duration;

use proto::pb::{
    TunnelFrame,
    tunnel_frame::{Ack, Kind},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Bytes of data in a frame.
const CHUNK: usize = 32 << 10;
/// Frames of data that an end sends before one is acknowledged.
const WINDOW: u32 = 8;
/// The largest encoded frame.
pub const MAX_FRAME: usize = CHUNK + 16;
/// The most frames on their way in one direction: the first, data, and acknowledgements.
pub const IN_FLIGHT: usize = 1 + 2 * WINDOW as usize;
/// How long an end that is done waits for the other one.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// One end of a tunnel.
#[derive(Debug)]
pub struct Tunnel {
    /// Its bytes. As with a socket, each direction can be shut down by itself.
    pub stream: DuplexStream,
    /// Cancelled when the tunnel is over. Cancelling it ends the tunnel at both ends.
    pub closed: CancellationToken,
}

/// An end whose call has not been answered yet.
#[derive(Debug)]
pub struct PendingTunnel(mpsc::Sender<TunnelFrame>);

impl Tunnel {
    /// Both ends of a tunnel within this process.
    pub fn pair() -> (Self, Self) {
        let ((one, other), closed) = (tokio::io::duplex(CHUNK), CancellationToken::new());
        (Self { stream: one, closed: closed.clone() }, Self { stream: other, closed })
    }
}

impl PendingTunnel {
    /// Also returns the request of the call, which begins with `first`.
    pub fn new(first: Kind) -> (Self, impl Stream<Item = TunnelFrame> + Send + Unpin + 'static) {
        let (outgoing, frames) = mpsc::channel(IN_FLIGHT);
        (Self(outgoing), tokio_stream::once(frame(first)).chain(ReceiverStream::new(frames)))
    }

    /// Starts the tunnel with the reply of the call.
    pub fn start(
        self,
        mut incoming: impl Stream<Item = Result<TunnelFrame, Status>> + Send + Unpin + 'static,
    ) -> Tunnel {
        let (Tunnel { stream, closed }, users) = Tunnel::pair();
        tokio::spawn(async move {
            closed.run_until_cancelled(carry(stream, self.0, &mut incoming)).await;
            closed.cancel();
            // Dropping the call would reset it, and HTTP/2 closes a connection that has seen too many resets.
            let _ = timeout(CLOSE_TIMEOUT, async { while let Some(Ok(_)) = incoming.next().await {} }).await;
        });
        users
    }
}

fn frame(kind: Kind) -> TunnelFrame {
    TunnelFrame { kind: Some(kind) }
}

/// Returns when both directions have been delivered to their ends, or the peer is gone or breaks the protocol.
async fn carry(
    stream: DuplexStream,
    outgoing: mpsc::Sender<TunnelFrame>,
    incoming: &mut (impl Stream<Item = Result<TunnelFrame, Status>> + Unpin),
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let window = Semaphore::new(WINDOW as usize);
    let (arrived, mut undelivered) = mpsc::channel(WINDOW as usize);
    let receive = async {
        loop {
            match incoming.next().await?.ok()?.kind? {
                Kind::Data(data) => arrived.try_send(data).ok()?,
                Kind::Ack(_) if window.available_permits() < WINDOW as usize => window.add_permits(1),
                Kind::Ack(_) | Kind::NodeId(_) | Kind::Offer(_) => return None::<()>,
            }
        }
    };
    let send = async {
        loop {
            window.acquire().await.ok()?.forget();
            let mut data = Vec::with_capacity(CHUNK);
            let length = reader.read_buf(&mut data).await.ok()?;
            outgoing.send(frame(Kind::Data(data))).await.ok()?;
            if length == 0 {
                return window.acquire_many(WINDOW).await.ok().map(drop);
            }
        }
    };
    let deliver = async {
        loop {
            let data = undelivered.recv().await?;
            // A server that has stopped reading may still have an answer on its way.
            let _ = if data.is_empty() { writer.shutdown().await } else { writer.write_all(&data).await };
            outgoing.send(frame(Kind::Ack(Ack {}))).await.ok()?;
            if data.is_empty() {
                return Some(());
            }
        }
    };
    tokio::select! {
        _ = receive => {}
        _ = async { tokio::join!(send, deliver) } => {}
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn connected() -> (Tunnel, Tunnel) {
        let (one, from_one) = PendingTunnel::new(Kind::Offer(0));
        let (other, from_other) = PendingTunnel::new(Kind::Offer(0));
        (one.start(from_other.skip(1).map(Ok)), other.start(from_one.skip(1).map(Ok)))
    }

    #[tokio::test(start_paused = true)]
    async fn tunnel_answers_after_a_half_close() -> io::Result<()> {
        let (mut client, mut server) = connected();
        let sent: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
        tokio::spawn(async move {
            let mut all = Vec::new();
            server.stream.read_to_end(&mut all).await?;
            server.stream.write_all(&all).await
        });
        client.stream.write_all(&sent).await?;
        client.stream.shutdown().await?;
        let mut echoed = Vec::new();
        client.stream.read_to_end(&mut echoed).await?;
        assert!(echoed == sent);
        client.closed.cancelled().await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn tunnel_that_is_not_read_stops_only_that_direction() -> io::Result<()> {
        let (mut client, mut server) = connected();
        assert!(timeout(CLOSE_TIMEOUT, client.stream.write_all(&vec![0; 1 << 20])).await.is_err());
        server.stream.write_u8(7).await?;
        assert_eq!(client.stream.read_u8().await?, 7);
        client.closed.cancel();
        server.closed.cancelled().await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn tunnel_ends_if_the_peer_ignores_the_window() {
        for kind in [Kind::Data(vec![0; CHUNK]), Kind::Ack(Ack {})] {
            let (end, _sent) = PendingTunnel::new(Kind::Offer(0));
            let flood = tokio_stream::iter(vec![frame(kind); IN_FLIGHT]).chain(tokio_stream::pending());
            let tunnel = end.start(flood.map(Ok));
            assert!(timeout(CLOSE_TIMEOUT, tunnel.closed.cancelled()).await.is_ok());
        }
    }
}
