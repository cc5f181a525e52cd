//! A CNI plugin (specification 1.1 and earlier). Container runtimes run it to connect a container to a network of rn, or to
//! disconnect it.
//!
//! * [`environment`] and [`config`] parse the request; [`command`] executes it, by asking the daemon.
//! * [`version`]: versions of the specification, and the form of results in each. [`error`]: errors in the specification's
//!   form.
//! * [`daemon`]: a client for the daemon's socket.
//!
//! The plugin has no state of its own: the daemon knows what each container has.

mod command;
mod config;
mod daemon;
mod environment;
mod error;
mod version;

use std::{
    io::{Read, Write},
    process::ExitCode,
};

use error::{CniError, Code};
use version::Version;

/// Maximum size of a configuration, including the results of earlier plugins.
const LONGEST: u64 = 4 << 20;

fn run() -> Result<Option<serde_json::Value>, (Version, CniError)> {
    let newest = |error| (Version::NEWEST, error);
    let command = std::env::var("CNI_COMMAND").unwrap_or_default();
    if command.is_empty() {
        eprintln!(
            "rn-cni {}: a CNI plugin, which container runtimes start; it speaks {}. See docs/guides/cni.md",
            env!("CARGO_PKG_VERSION"),
            version::names().join(", ")
        );
        return Err(newest(CniError::new(Code::Environment, "CNI_COMMAND is not set")));
    }
    let mut input = Vec::new();
    let read = std::io::stdin().take(LONGEST).read_to_end(&mut input);
    read.map_err(|e| newest(CniError::new(Code::Io, format!("cannot read the network configuration: {e}"))))?;
    command::run(&command, &input, |name| std::env::var(name).ok())
}

fn main() -> ExitCode {
    let (text, code) = match run() {
        Ok(None) => return ExitCode::SUCCESS,
        Ok(Some(answer)) => (answer, ExitCode::SUCCESS),
        Err((version, error)) => (error.json(version), ExitCode::FAILURE),
    };
    // If this fails, there is nobody to tell.
    let _ = writeln!(std::io::stdout(), "{text:#}");
    code
}
