//! Images that no registry has: other nodes' stores as their source. `send` is the side that has an image, `receive` the one
//! that wants it.
//!
//! An image travels in [`Part`]s. The first is its configuration, whose digest is its id and which has the digests of its
//! layers. So whoever knows the id need not trust the sender.

mod receive;
mod send;

use std::{fmt::Debug, io};

use futures::{future::BoxFuture, stream::BoxStream};
use proto::{
    error::ApiError,
    model::{NodeId, Timestamp},
    parse::Reference,
};
use serde::{Deserialize, Serialize};

/// A tag whose image other nodes may copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedImage {
    /// `name:tag`.
    pub tag: String,
    /// The image's id.
    pub id: String,
    /// See [`ImageDocument::content`](crate::ImageDocument::content).
    pub content: String,
    /// `amd64`, …; empty if the image does not say.
    pub architecture: String,
    /// When it got the tag.
    pub tagged_at: Timestamp,
    /// It came from another node.
    pub is_copy: bool,
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its id.
    pub id: NodeId,
    /// Its host name.
    pub name: String,
}

/// The image that a tag stands for among the nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    /// Its id.
    pub id: String,
    /// See [`ImageDocument::content`](crate::ImageDocument::content).
    pub content: String,
    /// When it got the tag, by this machine's clock.
    pub tagged_at: Timestamp,
    /// The node that says so.
    pub origin: Peer,
    /// Some of the other nodes that have it.
    pub holders: Vec<Peer>,
}

/// A piece of an image that is sent as one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The image's tag.
    pub name: Reference,
    /// Its id.
    pub id: String,
    /// The digest of a layer; none for the configuration.
    pub layer: Option<String>,
}

/// What the other nodes say about a name of an image that is here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// Somebody needs the image.
    Needed,
    /// Nobody does, and another node has the original.
    KeptElsewhere,
    /// Nobody needs or keeps it.
    Unknown,
}

/// The bytes of a [`Part`].
pub type PartStream = BoxStream<'static, io::Result<Vec<u8>>>;

/// The other nodes.
pub trait Peers: Debug + Send + Sync {
    /// Chooses among the images that nodes have under this tag, this node included.
    fn locate<'a>(&'a self, name: &'a Reference) -> BoxFuture<'a, Result<Located, ApiError>>;

    /// Has a node send a part. Waits while too many transfers are under way.
    fn fetch<'a>(&'a self, from: &'a Peer, part: Part) -> BoxFuture<'a, Result<PartStream, ApiError>>;

    /// An answer for each pair of name and image id. The name may be empty.
    fn demand<'a>(&'a self, names: &'a [(String, String)]) -> BoxFuture<'a, Result<Vec<Demand>, ApiError>>;
}

/// The first part of an image, as JSON. Layers are tars, compressed by zstd.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Description {
    Image { config: String, tar_sizes: Vec<u64> },
    Refused(String),
}

#[cfg(test)]
mod tests;
