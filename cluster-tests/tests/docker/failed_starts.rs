//! Status, exit code and help of a failed start say whose fault it is.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, docker::CLIENT, host::binary, image::IMAGE};
use nix::sys::signal::Signal;
use serde_json::Value;

/// Starts a container, and returns the body of the expected error.
fn start_fails(host: &Host, name: &str, status: u16, reason: &str, code: &str) -> Result<Value> {
    let answer = host.http("POST", &format!("/containers/{name}/start"))?;
    let body: Value = serde_json::from_str(&answer.body)?;
    ensure!(answer.status == status && body["reason"] == reason, "{name}: {answer:?}");
    has_exit_code(host, name, code)?;
    Ok(body)
}

fn has_exit_code(host: &Host, name: &str, code: &str) -> Result<()> {
    let found = host.rnctl(&["inspect", "-f", "{{.State.ExitCode}}", name])?;
    ensure!(found == code, "{name}: {found}");
    Ok(())
}

#[test]
fn status_and_exit_code_follow_the_cause() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    host.rnctl(&["run", "-d", "-p", "8080:80", IMAGE, "/bin/rn-testd"])?;
    let cases = [
        ("missing", &[IMAGE, "/nothing"][..], 400, "program-not-found", "127"),
        ("data", &[IMAGE, "/etc/passwd"], 400, "program-cannot-run", "126"),
        // The message repeats this name, which must not decide anything.
        ("user", &["-u", "permission denied", IMAGE, "true"], 400, "start-failed", "128"),
        ("network", &["--network", "nowhere", IMAGE, "true"], 404, "start-failed", "128"),
        ("joins", &["--network", "container:data", IMAGE, "true"], 409, "start-failed", "128"),
        ("port", &["-p", "8080:80", IMAGE, "true"], 500, "start-failed", "128"),
    ];
    for (name, args, status, reason, code) in cases {
        host.rnctl(&[&["create", "--name", name], args].concat())?;
        start_fails(host, name, status, reason, code)?;
    }
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    cases.iter().try_for_each(|(name, .., code)| has_exit_code(host, name, code))
}

#[test]
fn exec_in_a_missing_directory_exits_126() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["run", "-d", "--name", "web", IMAGE, "/bin/rn-testd"])?;
    for terminal in [&[][..], &["-t"]] {
        let (code, text) =
            host.rnctl_fails(&[&["exec", "-w", "/nothing"], terminal, &["web", "true"]].concat())?;
        ensure!(code == 126 && text.contains("/nothing"), "{terminal:?}: {code} {text}");
    }
    Ok(())
}

#[test]
fn missing_nft_is_the_machines_fault() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let programs = tempfile::tempdir()?;
    let rnd = programs.path().join("rnd");
    fs::write(&rnd, format!("#!/bin/sh\nPATH=/nowhere exec '{}' \"$@\"\n", binary("rnd")?.display()))?;
    fs::set_permissions(&rnd, fs::Permissions::from_mode(0o755))?;
    symlink(binary("rnctl")?, programs.path().join("rnctl"))?;
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    host.release = Some(programs.path().into());
    host.start()?;

    let (code, text) = host.rnctl_fails(&["run", "--name", "web", IMAGE, "true"])?;
    ensure!(code == 125 && text.matches("install the package nftables").count() == 1, "{code} {text}");
    host.docker_says(&["run", IMAGE, "true"], 125, &["the program nft", "install the package nftables"])?;
    let error = start_fails(host, "web", 500, "start-failed", "128")?;
    ensure!(error["help"] == "install the package nftables", "{error}");
    Ok(())
}
