//! A small process per container, which runs it and keeps its status and output while the daemon is away.
//!
//! * `run` is this process. It stays small because a child process creates the container and ends at once; what remains is a
//!   single thread with one `poll` loop.
//! * `reap` cleans up after a shim that was killed.
//! * `exec` enters a running container, runs a program there and returns its exit code.
//! * `hook` becomes one of a container's OCI hooks.
//!
//! The formats of all files and messages are in the crate `shim_wire`.

// Tests may write and damage files.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod attach;
mod bundle;
mod cgroup;
mod control;
mod create;
mod creator;
mod device_filter;
mod error_log;
mod etc;
mod exec;
mod files;
mod hook;
mod logfile;
mod monitor;
mod mounts;
mod pidfd;
mod program;
mod restrictions;
mod run;
mod seccomp;
mod subreaper;

use std::{ffi::OsString, path::Path, process::ExitCode};

use anyhow::{Result, bail};

const USAGE: &str = "usage: rn-shim run <container directory> | rn-shim reap <container directory> | rn-shim exec <request file> | rn-shim version";

fn main() -> ExitCode {
    // The daemon turns transparent huge pages off for its process, which containers would inherit.
    let _ = nix::sys::prctl::set_thp_disable(false);
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    match dispatch(&args) {
        Ok(code) => code,
        Err(error) => {
            // A single line: the daemon shows it to the user as the reason why a task was rejected.
            eprintln!("{error:#}");
            ExitCode::from(shim_wire::ProgramFault::CannotRun as u8)
        }
    }
}

fn dispatch(args: &[OsString]) -> Result<ExitCode> {
    match args {
        [verb, dir] if verb == "run" => run::run(Path::new(dir)).map(|()| ExitCode::SUCCESS),
        [verb, dir] if verb == "reap" => run::reap(Path::new(dir)).map(|()| ExitCode::SUCCESS),
        [verb, request] if verb == "exec" => exec::exec(Path::new(request)).map(ExitCode::from),
        [verb, output, program, name, args @ ..] if verb == "hook" => {
            hook::exec(Path::new(output), program, name, args).map(|()| ExitCode::SUCCESS)
        }
        [verb] if verb == "version" => {
            println!("{}", env!("CARGO_PKG_VERSION"));
            Ok(ExitCode::SUCCESS)
        }
        _ => bail!(USAGE),
    }
}
