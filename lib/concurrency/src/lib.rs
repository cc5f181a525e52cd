//! Waiting without holding up other tasks: for the disk, and for the lock of one key.

mod blocking;
mod keyed_locks;

pub use blocking::blocking;
pub use keyed_locks::KeyedLocks;
