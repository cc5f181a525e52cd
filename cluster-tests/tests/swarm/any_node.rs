//! Requests that a manager passes to another node.

use std::{
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, http, image::IMAGE, pty::Terminal, wait};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A request with the header for `node`.
fn request(node: &str, method: &str, path: &str) -> String {
    http::request(method, path, None).replacen("\r\n", &format!("\r\nRn-Node: {node}\r\n"), 1)
}

/// Sends a request, and reads only the status.
fn begin(host: &Host, request: &str) -> Result<(String, UnixStream)> {
    let (mut stream, mut start) = (host.connect()?, [0; 12]);
    stream.write_all(request.as_bytes())?;
    stream.read_exact(&mut start)?;
    Ok((String::from_utf8_lossy(&start[9..]).into_owned(), stream))
}

#[test]
fn any_manager_reaches_any_node() -> Result<()> {
    let cluster = Cluster::managed(2, 3)?;
    cluster.import()?;
    let (follower, worker) = (&cluster.hosts[1 - cluster.leader()?], &cluster.hosts[2]);
    for manager in &cluster.hosts[..2] {
        for node in &cluster.hosts {
            ensure!(manager.rnctl(&["--node", &node.name, "info", "-f", "{{.Name}}"])? == node.name);
        }
    }
    worker.says(&words("--node host1 ps"), &["not a swarm manager"])?;
    follower.says(&words("--node nowhere ps"), &["nowhere", "not found"])?;
    ensure!(follower.raw(request("", "GET", "/info").as_bytes())?.status == 400);
    let id = worker.rnctl(&words("info -f {{.Swarm.NodeID}}"))?;
    let answer = follower.raw(request("host3", "GET", "/v1.41/containers/none/json").as_bytes())?;
    ensure!(answer.status == 404 && answer.head.contains(&format!("rn-node: {id}")), "{answer:?}");

    follower.rnctl(&["--node", &id, "run", "-d", "--name=far", IMAGE, "rn-testd"])?;
    ensure!(worker.rnctl(&words("ps --format {{.Names}}"))? == "far");
    streams_pass(follower)?;
    events_show_changes(follower, worker)?;
    unread_streams_hold_up_nothing(&cluster, follower)?;
    departed_clients_free_their_slots(follower)?;
    tasks_are_found(&cluster, follower)
}

fn streams_pass(manager: &Host) -> Result<()> {
    let bytes: Vec<u8> = (0..=250).cycle().take(8 << 20).collect();
    let [sent, back] = ["sent", "back"].map(|name| manager.dir().join(name).display().to_string());
    fs::write(&sent, &bytes)?;
    manager.rnctl(&["--node=host3", "cp", &sent, "far:/big"])?;
    manager.rnctl(&["--node=host3", "cp", "far:/big", &back])?;
    ensure!(fs::read(back)? == bytes);

    let mut echo = manager.rnctl_command(&[
        "--node=host3",
        "exec",
        "-i",
        "far",
        "sh",
        "-c",
        "cat; echo end >&2; exit 7",
    ])?;
    let echo = echo.stdin(fs::File::open(sent)?).output()?;
    ensure!(
        echo.status.code() == Some(7) && echo.stderr == b"end\n",
        "{}",
        String::from_utf8_lossy(&echo.stderr)
    );
    ensure!(echo.stdout == bytes);

    let mut terminal =
        Terminal::start(manager.rnctl_command(&words("--node=host3 exec -it far sh"))?, 31, 97)?;
    terminal.read_until("# ")?;
    terminal.send("busybox stty size; exit 3\n")?;
    terminal.read_until("31 97")?;
    ensure!(terminal.wait()?.code() == Some(3));
    Ok(())
}

fn events_show_changes(manager: &Host, node: &Host) -> Result<()> {
    for _ in 0..5 {
        manager.rnctl(&words("--node=host3 top far"))?;
    }
    for host in [manager, node] {
        let events = host.rnctl(&words("events --since 1h --until 0s --filter event=access"))?;
        let create = format!("manager={}, method=POST, name=host3, path=/containers/create", manager.name);
        ensure!(events.contains(&create) && events.matches("/top").count() <= 1, "{events}");
    }
    Ok(())
}

/// Together they have more data than the windows of the connections that carry the sessions.
fn unread_streams_hold_up_nothing(cluster: &Cluster, manager: &Host) -> Result<()> {
    let download = request("host3", "GET", "/containers/far/archive?path=/big");
    let unread = (0..30).map(|_| begin(manager, &download)).collect::<Result<Vec<_>>>()?;
    cluster.service(&words("--name web --replicas 3 --hostname slot{{.Task.Slot}}"))?;
    cluster.wait_running("web", 3)?;
    ensure!(manager.rnctl(&words("--node=host3 exec far echo here"))? == "here");
    for (status, mut stream) in unread.into_iter().take(2) {
        ensure!(status == "200" && stream.read_to_end(&mut Vec::new())? > 8 << 20);
    }
    Ok(())
}

fn departed_clients_free_their_slots(manager: &Host) -> Result<()> {
    let follow = request("host3", "GET", "/events?filters=%7B%22type%22:%5B%22volume%22%5D%7D");
    let attach = "POST /containers/far/attach?stream=1&stdout=1 HTTP/1.1\r\nRn-Node: host3\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";
    let admitted = |request: &str| {
        wait::until("a slot is free", wait::SHORT, || {
            let (status, stream) = begin(manager, request)?;
            ensure!(status == "200" || status == "101", "{status}");
            Ok(stream)
        })
    };
    for attached in [8, 0] {
        let open = (0..256).map(|n| admitted(if n < attached { attach } else { &follow }));
        let _open = open.collect::<Result<Vec<_>>>()?;
        manager.says(&words("--node=host3 ps"), &["host3", "256 requests"])?;
    }
    admitted(&follow).map(drop)
}

fn tasks_are_found(cluster: &Cluster, manager: &Host) -> Result<()> {
    let all = manager.rnctl(&words("ps --all-nodes --format {{.Node}}:{{.Names}}"))?;
    let stats =
        manager.rnctl(&words("service stats --no-stream --format {{.Node}}:{{.Name}}:{{.CPUPerc}} web"))?;
    ensure!(all.lines().count() == 4 && stats.matches('%').count() == 3, "{all}\n{stats}");
    for (task, node) in cluster.running("web")?.0 {
        let slot = task.split('.').nth(1).context("a slot")?;
        for list in [&all, &stats] {
            ensure!(list.contains(&format!("{node}:web.{slot}")), "{list}");
        }
        ensure!(
            manager.rnctl(&["service", "exec", "--slot", slot, "web", "hostname"])? == format!("slot{slot}")
        );
        ensure!(
            manager.rnctl(&["--node", &node, "service", "exec", "web", "hostname"])? == format!("slot{slot}")
        );
    }
    ensure!(
        manager.rnctl(&words("service exec -e A=b web awk END{print(ENVIRON[\"A\"])} /dev/null"))? == "b"
    );
    manager.says(&words("service exec --slot 4 web true"), &["no running task in slot 4"])?;

    let mut live = Terminal::start(manager.rnctl_command(&words("service stats"))?, 24, 200)?;
    live.read_until("web.3")?;
    manager.rnctl(&words("service scale -d web=4"))?;
    live.read_until("web.4")?;
    live.send("\x03")?;
    ensure!(live.wait()?.success());
    Ok(())
}

#[test]
fn silent_or_refusing_node_is_named() -> Result<()> {
    let mut cluster = Cluster::without_swarm(3)?;
    let settings = cluster.hosts[2].dir().join("access.json");
    fs::write(&settings, r#"{"manager-access": false}"#)?;
    cluster.hosts[2].stop(Signal::SIGTERM)?;
    cluster.hosts[2].flags.push(format!("--config-file={}", settings.display()));
    cluster.hosts[2].start()?;
    cluster.form(1)?;
    let manager = cluster.manager();
    cluster.service(&words("--name agent --mode global"))?;
    cluster.wait_running("agent", 3)?;
    manager.says(&words("--node=host3 service exec agent true"), &["host3 refuses", "manager-access"])?;
    manager.says(&words("service exec --slot 1 agent true"), &["no slots", "--node"])?;
    fs::write(&settings, "{}")?;
    kill(Pid::from_raw(cluster.hosts[2].pid().context("a daemon")?), Signal::SIGHUP)?;
    wait::until("host3 answers", wait::SHORT, || manager.rnctl(&words("--node=host3 ps")))?;

    let frozen = cluster.hosts[1].freeze()?;
    let ps = manager.try_rnctl(&words("ps --all-nodes --format {{.Node}}"))?;
    let mut nodes: Vec<_> = str::from_utf8(&ps.stdout)?.lines().collect();
    nodes.sort_unstable();
    let error = String::from_utf8_lossy(&ps.stderr);
    ensure!(nodes == ["host1", "host3"], "{nodes:?}");
    ensure!(ps.status.code() == Some(1) && error.contains("node host2"), "{error}");
    drop(frozen);
    wait::until("all answer again", wait::LONG, || manager.rnctl(&words("ps --all-nodes")))?;

    // The answer outlives the session.
    manager.rnctl(&words("--node=host2 swarm leave"))?;
    wait::until("host2 is down", wait::LONG, || {
        manager.says(&words("--node=host2 ps"), &["node host2 is down"])
    })
}
