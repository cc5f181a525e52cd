//! Images that nodes copy from each other, by way of the managers.

pub use image::{Demand, Located, Part, PartStream, Peer, Peers, Platform, SharedImage};
