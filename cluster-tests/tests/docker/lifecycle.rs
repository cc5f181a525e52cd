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
fn begin(host: &Host, path: &str) -> Result<impl Read> {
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
