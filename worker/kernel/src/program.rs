//! Runs a firewall's program for its output.

use std::{
    io::{self, Write},
    process::{Command, Stdio},
};

use super::{error::Cause, linux::Namespace};

/// Runs a program in a namespace with this input, and returns its output.
pub(super) fn run(ns: &Namespace, program: &str, args: &[&str], input: &str) -> Result<String, Cause> {
    let run = || {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // If it stops reading early, its standard error says why.
            let _ = stdin.write_all(input.as_bytes());
        }
        child.wait_with_output()
    };
    let output = ns.run("enter the namespace", run)?.map_err(|error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Cause::NoProgram(program.into()),
        _ => Cause::Program { program: program.into(), said: error.to_string() },
    })?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(Cause::Program { program: program.into(), said });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
