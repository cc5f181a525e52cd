//! Parses compose files as `docker stack deploy` does: versions 3.0 to 3.13, and files without a version. Pure: files that a
//! compose file refers to (`env_file`) are read by a function of the caller.
//!
//! Each file goes through these steps; several files are then merged:
//!
//! 1. [`yaml`]: parses the text, with limits. Options that are not allowed in stacks are refused ([`options`]).
//! 2. [`interpolate`]: replaces `$VARIABLE`.
//! 3. [`schema`] (with its [`tables`]): checks types, and whether the file's version has each field.
//! 4. [`document`] (with [`shorthand`]): converts short forms and produces typed sections.
//! 5. [`merge`]: merges the files. [`load`] runs all of these steps.
//!
//! All steps draw on one `budget`, so that a short file cannot take much memory or time.
//!
//! [`translate`] creates requests for the Engine API from the result, [`emit`] prints it as `docker stack config` does.

mod budget;
pub mod document;
pub mod emit;
pub mod env_file;
mod error;
pub mod interpolate;
pub mod load;
mod merge;
pub mod options;
mod port;
mod schema;
mod shorthand;
mod tables;
pub mod translate;
mod volume;
pub mod yaml;

#[cfg(any(test, fuzzing))]
pub mod fuzzing;

pub use error::{Cause, Error};
pub use load::{Loaded, Settings, load};
