//! Parses what users type. Pure, except that relative paths depend on the current directory. Messages name the problem; the
//! caller adds the flag.

use compose_file::load::absolute;
use proto::error::ApiError;

pub mod binding;
pub mod container;
pub mod csv;
pub mod endpoint;
pub mod external_ca;
pub mod file;
pub mod forward;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod image;
pub mod keyval;
pub mod mount;
pub mod network;
pub mod port;
pub mod shell;
pub mod time;
pub mod units;

/// The text of an error from a shared rule, to follow the flag's name.
pub fn refusal(error: ApiError) -> String {
    match error.help {
        Some(help) => format!("{}: {help}", error.message),
        None => error.message,
    }
}

/// Makes a path that starts with `.` absolute, because the daemon has another working directory. Anything else stays
/// unchanged.
fn from_here(text: &str) -> String {
    match std::env::current_dir() {
        Ok(here) if text.starts_with('.') => absolute(&here, text),
        _ => text.to_owned(),
    }
}
