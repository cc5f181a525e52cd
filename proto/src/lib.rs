//! Wire protocol and shared data model of rn. No I/O.
//!
//! * [`pb`]: what tonic and prost generate from `rn/v1/*.proto`, nothing else.
//! * [`model`]: the same objects in typed form: typed ids, `IpAddr`, ordered states.
//! * [`convert`]: conversion between `pb` and `model`. No other code parses strings from the wire.
//! * [`parse`]: parsers for what users type: durations, sizes, signals, image names.
//! * [`rules`]: validation of container specs, shared by services and containers started by hand.
//! * [`template`]: templates in specs, such as `{{.Node.Hostname}}`.
//! * [`error`]: [`error::ApiError`], the one error type that users see.
//! * [`exit_code`]: exit codes of containers that did not start.

#[cfg(feature = "rpc")]
pub mod codec;
pub mod convert;
pub mod error;
pub mod exit_code;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod model;
pub mod parse;
pub mod pb;
pub mod rules;
#[cfg(feature = "rpc")]
mod status;
pub mod template;
