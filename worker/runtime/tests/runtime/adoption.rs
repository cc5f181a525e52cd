//! Containers survive their daemon.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Write},
    os::fd::OwnedFd,
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use proto::model::ContainerId;
use runtime::{ContainerState, LogLimits, LogOptions, Runtime, ShimRuntime};

use crate::{
    exec,
    lab::{self, Lab, skip},
    mount,
};

/// The daemon in the test `a_daemon_may_be_killed`. It runs containers until it is killed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by another test, in a process of its own"]
async fn daemon_role() {
    let Ok(config) = std::env::var("RN_TEST_CONFIG") else { return };
    let [data, exec, id, netns] = config.split('|').collect::<Vec<_>>().try_into().unwrap();
    let config = runtime::ShimConfig {
        cdi: Default::default(),
        data_root: data.into(),
        exec_root: exec.into(),
        daemon_id: id.to_owned(),
        shim: lab::shim(),
        log: LogLimits::default(),
        log_driver: Default::default(),
        registries: Default::default(),
        unpack_limit: Default::default(),
        needs_group: false,
        keeps_group: false,
    };
    let runtime = ShimRuntime::open(config).await.unwrap();
    for (name, script) in [
        ("goes-on", "n=0; while :; do echo tick $n; n=$((n+1)); sleep 0.02; done"),
        ("ends-meanwhile", "sleep 0.5; echo last words; exit 4"),
        ("loses-its-shim", "sleep 1000"),
    ] {
        let mut container = lab::config(netns.as_ref(), &["sh", "-c", script]);
        name.clone_into(&mut container.name);
        let id = container.id.clone();
        runtime.create(container).await.unwrap();
        runtime.start(&id).await.unwrap();
        if name == "goes-on" {
            let (mine, theirs) = std::os::unix::net::UnixStream::pair().unwrap();
            runtime.park(&id, "sockets", vec![OwnedFd::from(theirs)]).await.unwrap();
            (&mine).write_all(b"a question asked before the crash").unwrap();
        }
    }
    println!("READY");
    std::future::pending::<()>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_may_be_killed() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let settings = format!(
        "{}|{}|{}|{}",
        lab.config.data_root.display(),
        lab.config.exec_root.display(),
        lab.config.daemon_id,
        lab.netns().display()
    );
    let mut daemon = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "adoption::daemon_role", "--ignored", "--nocapture"])
        .env("RN_TEST_CONFIG", settings)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    let mut output = daemon.stdout.take().unwrap();
    while !said.contains("READY") {
        let mut chunk = [0; 256];
        let count = output.read(&mut chunk).unwrap();
        assert!(count > 0, "the daemon ended: {said}");
        said += &String::from_utf8_lossy(&chunk[..count]);
    }
    daemon.kill().unwrap();
    daemon.wait().unwrap();

    // While there is no daemon, one container ends, and the shim of another one is killed.
    let record = |name: &str| -> (ContainerId, String) {
        let mut found = None;
        for entry in fs::read_dir(lab.config.data_root.join("containers")).unwrap().flatten() {
            let text = String::from_utf8(durable::load(&entry.path().join("record.json")).unwrap().unwrap())
                .unwrap();
            if text.contains(&format!("\"{name}\"")) {
                found = Some((
                    entry.file_name().to_str().unwrap().parse().unwrap(),
                    entry.path().display().to_string(),
                ));
            }
        }
        found.unwrap()
    };
    let (ended, ended_dir) = record("ends-meanwhile");
    let deadline = Instant::now() + Duration::from_secs(10);
    while !std::path::Path::new(&ended_dir).join("exit.json").exists() {
        assert!(Instant::now() < deadline, "it should have ended");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let (lost, lost_dir) = record("loses-its-shim");
    kill(shim_of(&lost_dir), Signal::SIGKILL).unwrap();
    // A container whose creation was interrupted.
    fs::create_dir(lab.config.data_root.join("containers").join("half-made")).unwrap();

    let mut lab = lab;
    lab.runtime = Arc::new(ShimRuntime::open(lab.config.clone()).await.unwrap());
    let (running, _) = record_of(&lab, "goes-on");
    assert_eq!(lab.runtime.list().len(), 3);
    assert!(matches!(lab.runtime.watch(&running).unwrap().borrow().clone(), ContainerState::Running { .. }));
    let status = lab.runtime.wait(&ended).await.unwrap();
    assert_eq!((status.code, lab.log(&ended).await.as_str()), (4, "last words\n"));
    let status = lab.runtime.wait(&lost).await.unwrap();
    assert_eq!(status.code, 137);
    assert!(status.error.contains("shim"), "{status:?}");
    assert!(!lab.config.data_root.join("containers/half-made").exists());

    // The container's log is complete, and the container can still be controlled.
    let before = lab.lines(&running, LogOptions::default()).await.len();
    lab.until_logged(&running, &format!("tick {}", before + 10)).await;
    for (n, (_, text)) in lab.lines(&running, LogOptions::default()).await.iter().enumerate() {
        assert_eq!(text, &format!("tick {n}"));
    }
    let fds = lab.runtime.unpark(&running, "sockets").await.unwrap();
    let mut parked = std::os::unix::net::UnixStream::from(fds.into_iter().next().unwrap());
    let mut question = [0; 33];
    parked.read_exact(&mut question).unwrap();
    assert_eq!(&question, b"a question asked before the crash");
    assert!(lab.runtime.unpark(&running, "nothing").await.unwrap().is_empty());
    assert_eq!(lab.exec(&running, exec(&["echo", "still here"])).await.1, "still here\n");
    for container in lab.runtime.list() {
        lab.runtime.delete(&container.record.id, true).await.unwrap();
    }
    assert_eq!(lab.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_whose_shim_does_not_answer_is_left_alone() {
    if skip() {
        return;
    }
    let mut lab = Lab::new().await;
    let id = lab.run(lab.sh("sleep 1000")).await;
    let state = lab.runtime.watch(&id).unwrap().borrow().clone();
    let dir = lab.config.data_root.join("containers").join(id.as_str());
    let shim = shim_of(dir.to_str().unwrap());
    kill(shim, Signal::SIGSTOP).unwrap();
    lab.runtime = Arc::new(ShimRuntime::open(lab.config.clone()).await.unwrap());
    assert_eq!(lab.runtime.watch(&id).unwrap().borrow().clone(), state);
    kill(shim, Signal::SIGCONT).unwrap();
    assert_eq!(lab.exec(&id, exec(&["echo", "still here"])).await.1, "still here\n");
    lab.runtime.signal(&id, libc::SIGKILL).await.unwrap();
    assert_eq!(lab.runtime.wait(&id).await.unwrap().signal, Some(libc::SIGKILL));
    lab.runtime.delete(&id, false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_whose_shim_is_killed_before_its_start_ends() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let config = lab.sh("sleep 1000");
    let id = config.id.clone();
    let pid = lab.runtime.create(config).await.unwrap().state.pid().unwrap();
    // Not by its command line, which the container's process still shares.
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap().parse().unwrap();
    let sockets = |pid: i32| -> BTreeSet<String> {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
        let targets = files.filter_map(|file| Some(fs::read_link(file.path()).ok()?.display().to_string()));
        targets.filter(|target| target.starts_with("socket:")).collect()
    };
    // A daemon that connects after the shim's end would be neither refused nor answered.
    assert!(
        !sockets(shim).is_empty() && sockets(pid).is_disjoint(&sockets(shim)),
        "it keeps the shim's socket"
    );
    kill(Pid::from_raw(shim), Signal::SIGKILL).unwrap();
    assert_eq!(lab.runtime.wait(&id).await.unwrap().code, 137);
    lab.runtime.delete(&id, false).await.unwrap();
    assert_eq!(lab.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_that_is_killed_after_the_exit_status_leaves_nothing() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let id = lab.run(lab.sh("sleep 1000")).await;
    let dir = lab.config.data_root.join("containers").join(id.as_str());
    // With an exit status, nobody takes the shim for lost.
    let status = shim_wire::ExitStatus { code: 4, ..Default::default() };
    let text = serde_json::to_vec(&status).unwrap();
    durable::save(&dir.join(shim_wire::EXIT_FILE), &text, durable::PUBLIC).unwrap();
    kill(shim_of(dir.to_str().unwrap()), Signal::SIGKILL).unwrap();
    assert_eq!(lab.runtime.wait(&id).await.unwrap().code, 4);
    lab.runtime.delete(&id, false).await.unwrap();
    assert_eq!(lab.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_no_daemon_waits_for_is_not_created() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let volume = lab.config.data_root.join("volumes/slow/_data");
    fs::create_dir_all(&volume).unwrap();
    // Filling the volume waits for this lock.
    let lock = fs::File::open(&volume).unwrap();
    lock.lock().unwrap();
    let mut config = lab.sh("sleep 1000");
    config.spec.mounts = vec![mount("volume", "slow", "/data")];
    let run_dir = lab.config.exec_root.join("containers").join(config.id.as_str());
    let until = async |exists: bool| {
        let start = Instant::now();
        while run_dir.exists() != exists {
            assert!(start.elapsed() < Duration::from_secs(20), "the shim runs: {}", !exists);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let runtime = lab.runtime.clone();
    let creation = tokio::spawn(async move { runtime.create(config).await.map(drop) });
    until(true).await;
    creation.abort();
    until(false).await;
}

/// The process of the shim for the container in a directory.
fn shim_of(dir: &str) -> Pid {
    let shim = fs::read_dir("/proc").unwrap().flatten().find(|process| {
        fs::read_to_string(process.path().join("cmdline"))
            .unwrap_or_default()
            .replace('\0', " ")
            .trim()
            .ends_with(dir)
    });
    Pid::from_raw(shim.expect("the shim runs").file_name().to_str().unwrap().parse().unwrap())
}

fn record_of(lab: &Lab, name: &str) -> (ContainerId, ContainerState) {
    let found = lab.runtime.list().into_iter().find(|container| container.record.name == name).unwrap();
    (found.record.id, found.state)
}
