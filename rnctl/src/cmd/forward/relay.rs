//! Copies between a local connection and the daemon's. Each direction ends by itself.

use docker_api::container::frames::Output;
use tokio::{
    io::{AsyncRead, AsyncWriteExt, copy},
    net::{TcpStream, tcp::WriteHalf},
};

use crate::{
    api::{Pieces, Upgraded},
    exit::Failure,
};

/// Returns when the daemon has ended the stream, which it does only after it has passed on all input.
pub async fn carry(local: &mut TcpStream, remote: Upgraded) -> Result<(), Failure> {
    let (mut from_local, to_local) = local.split();
    let (pieces, mut to_remote) = remote.split(false);
    let input = async {
        // Whichever side has failed, the output shows it.
        let _ = copy(&mut from_local, &mut to_remote).await;
        let _ = to_remote.shutdown().await;
        std::future::pending().await
    };
    tokio::select! {
        ended = deliver(pieces.whole(), to_local) => ended,
        never = input => never,
    }
}

async fn deliver(
    mut pieces: Pieces<impl AsyncRead + Unpin>,
    mut local: WriteHalf<'_>,
) -> Result<(), Failure> {
    let mut is_complete = false;
    while let Some((output, data)) = pieces.next().await? {
        let delivered = match output {
            Output::Stdout => local.write_all(&data).await,
            Output::Stderr => {
                is_complete = true;
                // If the local program is gone, the task must still get what it has sent.
                let _ = local.shutdown().await;
                Ok(())
            }
            Output::Failure => return Err(Failure::local(String::from_utf8_lossy(&data))),
        };
        if delivered.is_err() {
            // The local program wants no more.
            return Ok(());
        }
    }
    if !is_complete {
        return Err(Failure::local("a daemon on the way to the task has stopped, or cannot be reached"));
    }
    Ok(())
}
