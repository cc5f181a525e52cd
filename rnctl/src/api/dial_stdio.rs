//! `system dial-stdio`: connects standard input and output to the daemon's socket. Used by clients with `-H ssh://…`.

use tokio::io::{AsyncWriteExt, copy};

use super::transport::Transport;
use crate::{context::endpoint::Endpoint, exit::Failure};

/// Copies data in both directions until both sides have closed.
pub async fn run(endpoint: &Endpoint) -> Result<(), Failure> {
    if endpoint.node.is_some() {
        return Err(Failure::usage(
            "system dial-stdio",
            "--node cannot be used here: send the header Rn-Node instead",
        ));
    }
    let failed = |e: std::io::Error| {
        Failure::local(format!("cannot connect to the rn daemon at {}: {e}", endpoint.host))
    };
    let stream = Transport::of(endpoint)?.connect().await.map_err(failed)?;
    let (mut from, mut to) = tokio::io::split(stream);
    let (mut input, mut output) = (tokio::io::stdin(), tokio::io::stdout());
    let upstream = async {
        copy(&mut input, &mut to).await?;
        to.shutdown().await
    };
    let downstream = async {
        copy(&mut from, &mut output).await?;
        output.flush().await
    };
    tokio::pin!(upstream);
    tokio::pin!(downstream);
    // If the daemon closes first, there is nobody to read further input. If the client closes first, the daemon may still be
    // sending.
    let ended = tokio::select! {
        done = &mut downstream => return done.map_err(failed),
        done = &mut upstream => done,
    };
    ended.map_err(failed)?;
    downstream.await.map_err(failed)
}
