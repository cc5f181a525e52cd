//! Errors: their texts, exit codes and ways out; and daemons that are missing or do not answer.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use tempfile::TempDir;

use crate::{Bench, rnctl};

#[test]
fn errors_have_their_way_out_and_their_exit_codes() {
    let bench = Bench::new();
    let ran = bench.run(&["service", "create", "--name", "taken", "hello:1"]);
    assert_eq!(ran.code, Some(1));
    assert_eq!(
        ran.err,
        "Error response from daemon: name conflicts with an existing object: service taken already exists\nchoose another name\n"
    );

    let ran = bench.run(&["service", "create", "--nmae", "web", "hello:1"]);
    assert_eq!(ran.code, Some(125));
    assert!(
        ran.err.contains("--nmae") && ran.err.ends_with("See 'rnctl service create --help'.\n"),
        "{ran:?}"
    );

    // Wrong commands and arguments have another exit code than wrong options.
    for wrong in [
        &["frob"][..],
        &["service", "frob"],
        &["service", "create"],
        &["service", "scale", "web=x"],
        // So have options that exclude each other.
        &["node", "inspect", "--pretty", "--format", "json", "host1"],
        &["service", "create", "--mode", "global", "--replicas", "2", "hello:1"],
        &["run", "-d", "-a", "stdout", "hello:1"],
    ] {
        let ran = bench.run(wrong);
        assert_eq!(ran.code, Some(1), "{ran:?}");
        assert!(ran.err.contains("--help'."), "{ran:?}");
    }

    // Invalid arguments are reported even if no daemon is running.
    let ran = rnctl("unix:///nowhere.sock", &["service", "create", "--nmae", "web", "hello:1"], None);
    assert_eq!(ran.code, Some(125));

    let ran = bench.run(&["service", "create", "--isolation", "s", "hello:1"]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.err.contains("linux only supports 'default'"), "{ran:?}");

    let ran = bench.run(&["service", "create", "-p", "127.0.0.1:80:80", "hello:1"]);
    assert_eq!(ran.code, Some(125));
    assert!(ran.err.contains("host address"), "{ran:?}");

    let ran = bench.run(&["service", "ps", "none"]);
    assert_eq!(
        (ran.code, ran.err.as_str()),
        (Some(1), "Error response from daemon: service none not found\n")
    );
}

#[test]
fn no_daemon() {
    let dir = TempDir::new().unwrap();
    let host = format!("unix://{}/none.sock", dir.path().display());
    let ran = rnctl(&host, &["node", "ls"], None);
    assert_eq!(ran.code, Some(1));
    assert!(
        ran.err.starts_with(&format!("Cannot connect to the rn daemon at {host}. Is rnd running?\n")),
        "{ran:?}"
    );
    assert!(ran.err.contains("systemctl start rnd"), "{ran:?}");
    // The client's own version is printed anyway.
    let ran = rnctl(&host, &["version"], None);
    assert_eq!(ran.code, Some(1));
    assert!(ran.out.starts_with("Client:\n Version:"), "{ran:?}");
    let ran = rnctl("tcp://127.0.0.1:1", &["service", "ls"], None);
    assert!(ran.err.starts_with("Cannot connect to the rn daemon at tcp://127.0.0.1:1."), "{ran:?}");
}

#[test]
fn a_daemon_that_does_not_answer_has_a_log() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("rn.sock");
    // systemd holds it while the daemon starts.
    let socket = std::os::unix::net::UnixListener::bind(&path).unwrap();
    let mut child = Command::new(env!("CARGO_BIN_EXE_rnctl"))
        .arg("-H")
        .arg(&path)
        .args(["node", "ls"])
        .env("RN_CONFIG", "/nonexistent")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    let mut err = BufReader::new(child.stderr.take().unwrap());
    err.read_line(&mut said).unwrap();
    assert!(said.contains("journalctl -u rnd"), "{said}");
    // And closes it when the daemon is stopped.
    drop(socket);
    assert_eq!(child.wait().unwrap().code(), Some(1));
}

#[test]
fn daemon_without_dry_runs_changes_nothing() {
    let bench = Bench::new();
    let before = bench.run(&["service", "ls", "-q"]).out;
    let ran = bench.run(&["service", "create", "--dry-run", "--name", "web", "hello:1"]);
    assert!(ran.code == Some(1) && ran.err.contains("too old for --dry-run"), "{ran:?}");
    assert_eq!(bench.run(&["service", "ls", "-q"]).out, before);
}
