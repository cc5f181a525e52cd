//! Images: their store, registries, archives, copies between nodes, and the files in their layers. Nothing here runs anything.

// Tests may write and damage files.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod archive;
mod changes;
mod config;
mod context;
mod derive;
mod digest;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod idle;
mod implied;
mod import;
mod index;
mod kind;
mod layers;
mod manifest;
mod mode_change;
mod origin;
mod overlay;
mod peers;
mod registry;
mod remove;
mod rootdir;
mod save;
mod space;
mod store;
mod stream;
mod tar_entry;
mod tar_record;
pub mod tree;
mod unpack;
mod users;
mod xattr;

pub use archive::Loaded;
pub use changes::ConfigEditor;
pub use config::{DEFAULT_PATH, ImageConfig, ImageContainer, ImageDocument, ImageHealthcheck};
pub use context::BuildContext;
pub use digest::digest_of;
pub use error::{ImageError, Result};
pub use idle::IdleImage;
pub use import::ImportOptions;
pub use layers::{ImagePin, UnusedLayers};
pub use mode_change::ModeChange;
pub use origin::Origin;
pub use peers::{Demand, Located, Part, PartStream, Peer, Peers, SharedImage};
pub use registry::{
    Credentials, Download, Mirror, Platform, Progress, Proxies, Pulled, Pushed, Registries, RegistryConfig,
    Resolved, SearchResult,
};
pub use remove::{PruneFilter, RemoveOptions, Removed, Users};
pub use save::{Selection, is_repository};
pub use space::UnpackLimit;
pub use store::{Image, ImageStore};
pub use stream::{Chunks, PieceWriter, Pieces, decompressed_tar, streamed};
pub use users::{Owner, User};
