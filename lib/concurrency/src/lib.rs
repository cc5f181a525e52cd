//! Waiting without holding up other tasks: for the disk, and for the lock of one key. And threads that others do not hold up.

mod blocking;
mod keyed_locks;
pub mod priority;

pub use blocking::blocking;
pub use keyed_locks::KeyedLocks;
