//! Volumes that the managers move between nodes.

use futures::future::BoxFuture;
use proto::{
    error::ApiError,
    model::{MoveSide, VolumeMove},
};
use tokio::io::DuplexStream;
use tokio_util::sync::DropGuard;

/// A stream to the other node of a move.
#[derive(Debug)]
pub struct Link {
    pub stream: DuplexStream,
    /// Ends the stream at both nodes when it is dropped.
    pub closer: DropGuard,
}

/// Opens links for one step of a move.
pub trait Connect: Send + Sync {
    /// Returns at once; bytes flow when the other node has connected too.
    fn connect(&self) -> BoxFuture<'_, Result<Link, ApiError>>;
}

/// Does a node's part in moves. Any call may be dropped or repeated. After an error of the kind `Unavailable`
/// it is made again; any other aborts the move.
pub trait Mover: Send + Sync + 'static {
    /// Does the work that the move's phase awaits from this side.
    fn fulfil<'a>(
        &'a self,
        moving: &'a VolumeMove,
        side: MoveSide,
        peer: &'a dyn Connect,
    ) -> BoxFuture<'a, Result<(), ApiError>>;

    /// As the source, answers the target over one link.
    fn send<'a>(
        &'a self,
        moving: &'a VolumeMove,
        peer: &'a dyn Connect,
    ) -> BoxFuture<'a, Result<(), ApiError>>;
}
