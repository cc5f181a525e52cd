//! Waiting without holding up other tasks: for the disk, for the lock of one key, for the next attempt or pass. And threads
//! that others do not hold up.

mod backoff;
mod blocking;
mod keyed_locks;
mod pacer;
pub mod priority;
mod ticks;

pub use backoff::Backoff;
pub use blocking::blocking;
pub use keyed_locks::KeyedLocks;
pub use pacer::{Pacer, ScaledPause};
pub use ticks::{aligned_interval, next_tick};
