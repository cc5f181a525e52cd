//! The states of a container between its runs, as clients that poll or wait see them.

use std::io::{BufRead, BufReader, Read, Write};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, http, image::IMAGE, wait};
use serde_json::Value;

fn inspect(host: &Host, name: &str) -> Result<Value> {
    let body = host.http("GET", &format!("/containers/{name}/json"))?.body;
    Ok(serde_json::from_str(&body)?)
}

/// The rest of an answer, once its head has come.
fn begin(host: &Host, path: &str) -> Result<impl BufRead> {
    let mut stream = host.connect()?;
    stream.write_all(http::request("POST", path, None).as_bytes())?;
    let mut answer = BufReader::new(stream);
    let head = (&mut answer).lines().find(|line| line.as_ref().map_or(true, String::is_empty));
    head.transpose()?;
    Ok(answer)
}

#[test]
fn end_of_a_run_is_seen_by_everybody_at_once() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();

    host.rnctl(&["run", "-d", "--name", "long", IMAGE, "sleep", "1000"])?;
    let waiting = begin(host, "/containers/long/wait")?;
    host.rnctl(&["restart", "-t", "0", "long"])?;
    ensure!(std::io::read_to_string(waiting)?.contains(r#"{"StatusCode":137}"#));
    host.says(&["exec", "-u", "nosuch", "long", "true"], &["unable to find user nosuch"])?;
    ensure!(inspect(host, "long")?["ExecIDs"].is_null(), "it is refused before it exists");

    host.rnctl(&["create", "--name", "short", IMAGE, "sh", "-c", "echo ran; exit 4"])?;
    for _ in 0..10 {
        let attached = begin(host, "/containers/short/attach?stream=1&stdout=1")?;
        ensure!(host.http("POST", "/containers/short/start")?.status == 204);
        ensure!(String::from_utf8_lossy(&attached.bytes().collect::<Result<Vec<_>, _>>()?).contains("ran"));
        let state = &inspect(host, "short")?["State"];
        ensure!(state["Status"] == "exited" && state["ExitCode"] == 4, "{state}");
    }
    ensure!(host.http("DELETE", "/containers//short/")?.status == 204, "whatever slashes a client adds");
    Ok(())
}

#[test]
fn container_is_restarting_between_automatic_starts() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["run", "-d", "--name", "flaky", "--restart", "always", IMAGE, "sh", "-c", "exit 1"])?;
    loop {
        let shown = inspect(host, "flaky")?;
        let status = &shown["State"]["Status"];
        ensure!(status == "running" || status == "restarting", "{shown}");
        if status == "restarting" && shown["RestartCount"].as_u64() >= Some(4) {
            break;
        }
    }
    host.rnctl(&["kill", "flaky"])?;
    wait::until("it is not started again", wait::LONG, || {
        ensure!(inspect(host, "flaky")?["State"]["Status"] == "exited");
        Ok(())
    })
}

#[test]
fn web_socket_carries_input_and_output() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["run", "-di", "--name", "parrot", IMAGE, "head", "-n1"])?;
    let mut stream = host.connect()?;
    // The key and its answer are the example in RFC 6455.
    stream.write_all(
        b"GET /containers/parrot/attach/ws?stream=1&stdin=1&stdout=1 HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\n\
          Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
    )?;
    let mut answer = BufReader::new(stream);
    let head: Vec<String> =
        (&mut answer).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    ensure!(head.iter().any(|line| line.ends_with("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")), "{head:?}");
    // A text with a mask of zeros; then the same as a binary message, and the close.
    answer.get_mut().write_all(b"\x81\x83\0\0\0\0hi\n")?;
    let frames = answer.bytes().collect::<Result<Vec<_>, _>>()?;
    ensure!(frames.starts_with(b"\x82\x03hi\n\x88"), "{frames:?}");
    Ok(())
}

/// Like docker-py, which throws away what it has read together with the head.
#[test]
fn output_of_an_exec_does_not_arrive_with_the_head() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["run", "-d", "--name", "long", IMAGE, "sleep", "1000"])?;
    let wanted = r#"{"Cmd": ["sh", "-c", "echo first; touch /done"], "AttachStdout": true}"#;
    let exec: Value = serde_json::from_str(&host.http_json("POST", "/containers/long/exec", wanted)?.body)?;
    let mut stream = host.connect()?;
    write!(
        stream,
        "POST /exec/{}/start HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
         Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{{}}",
        exec["Id"].as_str().unwrap_or_default()
    )?;
    wait::until("it has written", wait::SHORT, || host.exec("long", &["ls", "/done"]))?;
    let mut head = [0; 8192];
    let length = stream.read(&mut head)?;
    ensure!(head[..length].ends_with(b"\r\n\r\n"), "{}", String::from_utf8_lossy(&head[..length]));
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest)?;
    ensure!(rest.ends_with(b"first\n"), "{rest:?}");
    Ok(())
}

#[test]
fn events_tell_of_a_creation_and_of_a_child_that_is_out_of_memory() -> Result<()> {
    let cluster = cluster_tests::Cluster::without_swarm(1)?;
    let (host, image) = (cluster.manager(), cluster_tests::image::IMAGE);
    let actions = |name: &str| {
        host.rnctl(&[
            "events",
            "--since=0",
            "--until=0s",
            &format!("--filter=container={name}"),
            "--format={{.Action}}",
        ])
    };
    host.rnctl(&["create", "--name=idle", image, "true"])?;
    host.rnctl(&["rm", "idle"])?;
    ensure!(actions("idle")? == "create\ndestroy");

    host.rnctl(&[
        "run",
        "-d",
        "--name=parent",
        "--network=none",
        "-m=16m",
        "--memory-swap=16m",
        image,
        "sleep",
        "1000",
    ])?;
    ensure!(host.exec("parent", &["awk", "BEGIN { s = 1; while (1) s = s s }"]).is_err());
    cluster_tests::wait::until("the kill is reported", cluster_tests::wait::SHORT, || {
        ensure!(actions("parent")?.lines().any(|action| action == "oom"));
        ensure!(
            host.rnctl(&["inspect", "-f", "{{.State.Running}} {{.State.OOMKilled}}", "parent"])?
                == "true true"
        );
        Ok(())
    })
}

#[test]
fn container_has_labels_files_and_events_before_its_first_start() -> Result<()> {
    if skip::unless(&[cluster_tests::docker::CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let docker = |line: &str| host.docker(&Vec::from_iter(line.split(' ')));
    let context = host.dir().join("context");
    std::fs::create_dir(&context)?;
    std::fs::write(context.join("Dockerfile"), format!("FROM {IMAGE}\nLABEL team=shop"))?;
    docker(&format!("build -t app {}", context.display()))?;
    docker("create --name draft --network none -w /work app ls")?;
    docker("rename draft job")?;
    docker(&format!("cp {}/Dockerfile job:/work", context.display()))?;
    ensure!(
        docker(&format!("ps -a --format {{{{.Names}}}} -f label=team=shop -f ancestor={IMAGE}"))? == "job"
    );
    ensure!(docker("start -a job")? == "Dockerfile");

    let id = docker("images -q --no-trunc app")?;
    docker("rm job")?;
    docker("rmi app")?;
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs_f64();
    let events =
        |filter: &str| docker(&format!("events --until {now:.9} --format {{{{.Action}}}} -f {filter}"));
    let of_team = events("label=team=shop")?;
    ensure!(of_team.contains("tag\ncreate\nrename\nextract-to-dir\nattach\nstart\n"), "{of_team}");
    ensure!(events(&format!("image={id}"))?.ends_with("untag\ndelete"));
    Ok(())
}

#[test]
fn inherited_volume_is_filled_only_if_its_container_has_not_run() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let rnctl = |line: String| cluster.manager().rnctl(&Vec::from_iter(line.split(' ')));
    rnctl(format!("create --name unstarted -v /etc {IMAGE} true"))?;
    rnctl(format!("run --name ended --mount dst=/etc,volume-nocopy {IMAGE} true"))?;
    for (other, is_filled) in [("unstarted", true), ("ended", false)] {
        let files = rnctl(format!("run --rm --volumes-from {other} {IMAGE} ls /etc"))?;
        ensure!(files.contains("passwd") == is_filled, "{other}: {files}");
    }
    Ok(())
}
