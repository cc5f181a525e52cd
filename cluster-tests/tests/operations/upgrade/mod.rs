//! A daemon takes over from another one.
//!
//! * [`restart`]: from one of the same version. [`frozen`]: from a released one, whose data root [`freeze`] has stored.
//! * [`swarm`]: a swarm goes from a released version to this build and back, under traffic. Like [`freeze`] it needs the
//!   released programs, so only `make test-upgrade` runs it.

mod border;
mod freeze;
mod frozen;
mod release;
mod restart;
mod shown;
mod stock;
mod swarm;
mod way_in;
