//! Exit codes of containers whose program never started.

use crate::error::{ApiError, Reason};

/// The program exists but cannot be executed.
pub const CANNOT_RUN: i32 = 126;
/// The program does not exist.
pub const NOT_FOUND: i32 = 127;
/// The container failed to start for a reason other than its program. (For the same, the client exits with 125.)
pub const NOT_STARTED: i32 = 128;

/// The exit code of a container whose start has failed with this error.
pub fn of(error: &ApiError) -> i32 {
    match error.reason {
        Some(Reason::ProgramNotFound) => NOT_FOUND,
        Some(Reason::ProgramCannotRun) => CANNOT_RUN,
        _ => NOT_STARTED,
    }
}
