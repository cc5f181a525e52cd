//! Containers that users start by hand: health checks, states, exit codes and stops follow the user's wishes, not the
//! rules for tasks.

use std::{fs, os::unix::fs::PermissionsExt, process::Stdio, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, bench::memory, image::IMAGE, wait};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const LIMIT: Duration = Duration::from_secs(60);
const ON_HOST: [&str; 2] = ["--network", "host"];

fn inspect(host: &Host, container: &str, template: &str) -> Result<String> {
    host.rnctl(&["container", "inspect", "--format", template, container])
}

fn status(host: &Host, container: &str) -> Result<String> {
    let filter = format!("name={container}");
    host.rnctl(&["ps", "-a", "--filter", &filter, "--format", "{{.Status}}"])
}

/// Waits until `ps` shows a status that contains `words`.
fn shows(host: &Host, container: &str, words: &str) -> Result<()> {
    wait::until(&format!("{container} is shown as {words}"), LIMIT, || {
        let now = status(host, container)?;
        ensure!(now.contains(words), "{now}");
        Ok(())
    })
}

/// The result of a health check is only shown. An unhealthy container keeps running, in contrast to a task.
#[test]
fn health_is_shown_and_nothing_more() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    cluster.import_as("sick:1", &["HEALTHCHECK --interval=100ms --retries=2 CMD echo so sick; exit 1"])?;
    cluster.import_as("slow:1", &["HEALTHCHECK --interval=1h CMD exit 1"])?;
    let host = cluster.manager();
    let run =
        |flags: &[&str], command: &[&str]| host.rnctl(&[&["run"], &ON_HOST[..], flags, command].concat());
    // `run` does not wait for the first health check, and its exit code is the container's.
    ensure!(run(&["--rm"], &["slow:1", "echo", "hi"])? == "hi");
    let (code, text) =
        host.rnctl_fails(&["run", "--rm", "--network", "host", "slow:1", "sh", "-c", "exit 5"])?;
    ensure!(code == 5 && text.is_empty(), "{code} {text:?}");
    run(&["-d", "--name", "slow"], &["slow:1", "sleep", "600"])?;
    ensure!(status(host, "slow")?.ends_with("(health: starting)"));
    ensure!(inspect(host, "slow", "{{.State.Health.Status}} {{len .State.Health.Log}}")? == "starting 0");

    run(&["-d", "--name", "sick"], &["sick:1", "sleep", "600"])?;
    let pid = inspect(host, "sick", "{{.State.Pid}}")?;
    shows(host, "sick", "(unhealthy)")?;
    wait::until("checks go on, and the last five are remembered", LIMIT, || {
        let streak: u32 = inspect(host, "sick", "{{.State.Health.FailingStreak}}")?.parse()?;
        ensure!(streak > 6, "{streak}");
        Ok(())
    })?;
    let log: serde_json::Value = serde_json::from_str(&inspect(host, "sick", "{{json .State.Health.Log}}")?)?;
    let log = log.as_array().unwrap();
    ensure!(
        log.len() == 5 && log.iter().all(|c| c["ExitCode"] == 1 && c["Output"] == "so sick\n"),
        "{log:?}"
    );
    ensure!(log.iter().all(|c| c["Start"].as_str() <= c["End"].as_str() && c["Start"].as_str() > Some("20")));
    ensure!(
        inspect(host, "sick", "{{.State.Pid}} {{.State.Status}}")? == format!("{pid} running"),
        "it is left alone"
    );

    let own = ["--health-cmd", "[ -e /ok ]", "--health-interval", "100ms", "--health-retries", "1000"];
    run(&[&["-d", "--name", "own"], &own[..]].concat(), &["sick:1", "sleep", "600"])?;
    host.exec("own", &["touch", "/ok"])?;
    shows(host, "own", "(healthy)")?;
    run(&["-d", "--name", "off", "--no-healthcheck"], &["sick:1", "sleep", "600"])?;
    ensure!(!status(host, "off")?.contains('('));
    ensure!(inspect(host, "off", "{{json .State}}")?.matches("Health").count() == 0);
    for (health, name) in [("starting", "slow"), ("unhealthy", "sick"), ("healthy", "own"), ("none", "off")] {
        let filter = format!("health={health}");
        ensure!(host.rnctl(&["ps", "--filter", &filter, "--format", "{{.Names}}"])? == name, "{health}");
    }
    // This container simulates one that a daemon was removing (`--rm`) when it was killed.
    host.rnctl(&["create", "--rm", "--name", "gone", "--network", "host", IMAGE, "true"])?;
    let mut cluster = cluster;
    // The next daemon checks the containers' health itself, and completes the removal.
    cluster.hosts[0].stop(nix::sys::signal::Signal::SIGKILL)?;
    cluster.hosts[0].start()?;
    let host = cluster.manager();
    shows(host, "sick", "(unhealthy)")?;
    ensure!(status(host, "gone")?.is_empty());
    ensure!(inspect(host, "sick", "{{.State.Pid}}")? == pid);
    host.rnctl(&["rm", "-f", "slow", "sick", "own", "off"]).map(drop)
}

#[test]
fn states_times_and_exit_codes_are_dockers() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let fails = |args: &[&str]| host.rnctl_fails(&[&["run"], &ON_HOST[..], args].concat());
    for (code, args) in [
        (125, &["nosuchimage:1"][..]),
        (125, &["--rm", "--restart", "always", IMAGE]),
        (126, &["--rm", IMAGE, "/etc/passwd"]),
        (126, &["--rm", IMAGE, "/etc"]),
        (127, &["--rm", IMAGE, "nosuchprogram"]),
        (127, &["--rm", IMAGE, "/no/such/program"]),
        (7, &["--rm", IMAGE, "sh", "-c", "exit 7"]),
    ] {
        let (found, text) = fails(args)?;
        ensure!(found == code, "{args:?}: {found}, {text}");
    }
    host.rnctl(&["create", "--name", "made", "--network", "host", IMAGE, "sleep", "600"])?;
    ensure!(status(host, "made")? == "Created");
    let never = "0001-01-01T00:00:00Z";
    ensure!(
        inspect(host, "made", "{{.State.StartedAt}} {{.State.FinishedAt}}")? == format!("{never} {never}")
    );
    host.rnctl(&["start", "made"])?;
    ensure!(status(host, "made")?.starts_with("Up "));
    let started = inspect(host, "made", "{{.State.StartedAt}}")?;
    ensure!(started.as_str() > never);
    host.rnctl(&["kill", "made"])?;
    ensure!(host.rnctl(&["wait", "made"])? == "137");
    ensure!(status(host, "made")?.starts_with("Exited (137) "));
    let ended = inspect(host, "made", "{{.State.StartedAt}} {{.State.FinishedAt}} {{json .State.Error}}")?;
    ensure!(ended.starts_with(&started) && ended.ends_with(" \"\"") && !ended.contains("0001-"), "{ended}");

    host.rnctl(&[
        "run",
        "-d",
        "--name",
        "again",
        "--restart",
        "always",
        "--network",
        "host",
        IMAGE,
        "false",
    ])?;
    shows(host, "again", "Restarting (1) ")?;
    wait::until("it is found by that", LIMIT, || {
        let found = host.rnctl(&["ps", "--filter", "status=restarting", "--format", "{{.Names}}"])?;
        ensure!(found == "again", "{found:?}");
        Ok(())
    })?;
    wait::until("restarts are counted", LIMIT, || {
        let count: u32 = inspect(host, "again", "{{.RestartCount}}")?.parse()?;
        ensure!(count >= 2, "{count}");
        Ok(())
    })?;
    host.rnctl(&["stop", "again"])?;
    // It may just have been restarting.
    shows(host, "again", "Exited (")?;
    host.rnctl(&["rm", "made", "again"]).map(drop)
}

/// If a container's program cannot be started, its state has Docker's exit code (126, 127 or 128) and the reason.
#[test]
fn failed_start_has_dockers_exit_code_and_a_reason() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let dir = tempfile::tempdir()?;
    let program = dir.path().join("program");
    let volume = format!("{}:/v", dir.path().display());
    let state = |name: &str| inspect(host, name, "{{.State.ExitCode}} {{.State.Error}}");
    for (name, shell, code, args) in [
        ("cannot", 126, 126, &[IMAGE, "/etc/passwd"][..]),
        ("lacks", 127, 127, &["-v", &volume, IMAGE, "/v/program"]),
        ("user", 125, 128, &["-u", "nobody-knows", IMAGE, "true"]),
    ] {
        let (found, text) = host.rnctl_fails(&[&["run", "--name", name], &ON_HOST[..], args].concat())?;
        ensure!(found == shell, "{name}: {found} {text}");
        let shown = state(name)?;
        ensure!(shown.starts_with(&format!("{code} ")) && shown.len() > 4, "{name}: {shown}");
        ensure!(status(host, name)? == "Created", "{name}");
        ensure!(host.rnctl(&["wait", name])? == code.to_string(), "{name}");
    }
    // Once it starts, the exit code is the program's own, and the earlier error is gone.
    fs::write(&program, "#!/bin/sh\nexit 5\n")?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    host.rnctl(&["start", "lacks"])?;
    ensure!(host.rnctl(&["wait", "lacks"])? == "5");
    ensure!(state("lacks")?.trim() == "5");
    // A failed start is recorded again.
    fs::remove_file(&program)?;
    let (code, text) = host.rnctl_fails(&["start", "lacks"])?;
    ensure!(code == 1 && text.contains("no such file"), "{code} {text}");
    let shown = state("lacks")?;
    ensure!(shown.starts_with("127 ") && shown.contains("no such file"), "{shown}");

    // This also applies to automatic restarts.
    let flags = ["run", "-d", "--name", "sawn", "--restart", "always"];
    host.rnctl(&[&flags[..], &ON_HOST, &[IMAGE, "sh", "-c", "busybox rm /bin/sh"]].concat())?;
    wait::until("its failing restart is shown", LIMIT, || {
        let shown = state("sawn")?;
        ensure!(shown.starts_with("127 ") && shown.contains("executable file not found"), "{shown}");
        Ok(())
    })?;
    host.rnctl(&["rm", "-f", "cannot", "lacks", "user", "sawn"]).map(drop)
}

/// If a container's shim is killed, the container ends, and its state still contains when it was started.
#[test]
fn a_container_whose_shim_was_killed_tells_when_it_ran() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["run", "-d", "--name", "lost", "--network", "host", IMAGE, "sleep", "600"])?;
    let started = inspect(host, "lost", "{{.State.StartedAt}}")?;
    let pid: i32 = inspect(host, "lost", "{{.State.Pid}}")?.parse()?;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let parent: i32 = stat.rsplit(')').next().unwrap().split_whitespace().nth(1).unwrap().parse()?;
    kill(Pid::from_raw(parent), Signal::SIGKILL)?;
    shows(host, "lost", "Exited (137) ")?;
    let state = inspect(host, "lost", "{{.State.StartedAt}} {{.State.Error}}")?;
    ensure!(state.starts_with(&started) && state.contains("shim"), "{state}");
    host.rnctl(&["rm", "lost"]).map(drop)
}

/// While a container is being created: the shim's child that creates it, and the process `cloned` that it has made.
fn creator_and_clone(host: &Host, cloned: &str) -> Option<[Pid; 2]> {
    let field = |pid: i32, name: &str| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
    };
    let family = memory::processes("rn-shim", host.dir()).ok()?;
    let named = |name: &str, pid: &i32| field(*pid, "Name:").is_some_and(|its| its == name);
    let clone = *family.iter().find(|pid| named(cloned, pid))?;
    let is_sibling = |pid: &i32| field(*pid, "PPid:") == field(clone, "PPid:");
    let creator = *family.iter().find(|pid| named("rn-shim", pid) && is_sibling(pid))?;
    Some([creator, clone].map(Pid::from_raw))
}

/// The OOM killer may choose that process. libcontainer's processes outlive it, and keep its pipes open.
#[test]
fn start_fails_at_once_if_the_creating_process_is_killed() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let (helper, init) = ("youki:[1:INTER]", "youki:[2:INIT]");
    for (cloned, terminal) in [(helper, "--tty=false"), (init, "--tty=false"), (init, "--tty")] {
        // Both exist for some milliseconds only, so it may take several starts to catch them.
        let said = wait::until("a start is caught", wait::LONG, || {
            let args = ["run", "--rm", terminal, "--network", "none", IMAGE, "true"];
            let mut run = host.rnctl_command(&args)?.stderr(Stdio::piped()).spawn()?;
            while run.try_wait()?.is_none() {
                if let Some([creator, clone]) = creator_and_clone(host, cloned) {
                    // Either may have ended meanwhile.
                    let _ = kill(clone, Signal::SIGSTOP);
                    let _ = kill(creator, Signal::SIGKILL);
                    let _ = kill(clone, Signal::SIGCONT);
                    break;
                }
            }
            let output = run.wait_with_output()?;
            ensure!(!output.status.success(), "it was too quick");
            Ok(String::from_utf8(output.stderr)?)
        })?;
        ensure!(said.contains("the process that makes the container died"), "{cloned} {terminal}: {said}");
        wait::until("its processes are gone", wait::SHORT, || {
            let left = memory::processes("rn-shim", host.dir())?;
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// The timeout and the signal of `stop` have priority over the container's own.
#[test]
fn a_stop_waits_as_long_as_its_user_says() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let run = |name: &str, timeout: &str, asked: &str| {
        let script = format!("trap '{asked}' TERM; >/up; while :; do sleep 0.1; done");
        let flags = ["run", "-d", "--name", name, "--stop-timeout", timeout];
        host.rnctl(&[&flags[..], &ON_HOST, &[IMAGE, "sh", "-c", &script]].concat())?;
        there(host, name, "/up")
    };
    // The container needs more time than its own stop timeout. Either `stop -t -1` or the container's own setting waits
    // without a limit.
    let slow = ">/asked; until [ -e /go ]; do sleep 0.1; done; exit 3";
    for (name, own, flags) in [("order", "0", &["-t", "-1"][..]), ("own", "-1", &[])] {
        run(name, own, slow)?;
        let mut stop = host.rnctl_command(&[&["stop"], flags, &[name]].concat())?.spawn()?;
        there(host, name, "/asked")?;
        ensure!(stop.try_wait()?.is_none(), "it has not ended yet");
        host.exec(name, &["touch", "/go"])?;
        ensure!(stop.wait()?.success() && inspect(host, name, "{{.State.ExitCode}}")? == "3", "{name}");
    }
    // A second `stop` with a shorter timeout does not wait for the first.
    run("deaf", "0", ">/asked")?;
    let mut stop = host.rnctl_command(&["stop", "-t", "-1", "deaf"])?.spawn()?;
    there(host, "deaf", "/asked")?;
    ensure!(stop.try_wait()?.is_none());
    host.rnctl(&["stop", "-t", "0", "deaf"])?;
    ensure!(stop.wait()?.success() && inspect(host, "deaf", "{{.State.ExitCode}}")? == "137");
    // `stop` can send another signal than the container's own.
    let script = "trap 'exit 5' USR1; trap : TERM; >/up; while :; do sleep 0.1; done";
    host.rnctl(&[&["run", "-d", "--name", "other"][..], &ON_HOST, &[IMAGE, "sh", "-c", script]].concat())?;
    there(host, "other", "/up")?;
    host.rnctl(&["stop", "-s", "USR1", "other"])?;
    ensure!(inspect(host, "other", "{{.State.ExitCode}}")? == "5");
    host.rnctl(&["rm", "order", "own", "deaf", "other"]).map(drop)
}

/// Waits until the container has created this file.
fn there(host: &Host, container: &str, path: &str) -> Result<()> {
    wait::until(&format!("{container} writes {path}"), LIMIT, || {
        host.exec(container, &["cat", path]).map(drop)
    })
}
