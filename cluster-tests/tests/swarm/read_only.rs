//! The socket for clients that only look.

use std::{fs, os::unix::net::UnixStream};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, http, image::IMAGE, repository};

/// Sends a request to a host's read-only socket, for another node if one is named.
fn ask(host: &Host, node: Option<&str>, method: &str, path: &str) -> Result<http::Answer> {
    let node = node.map(|node| format!("Rn-Node: {node}\r\n")).unwrap_or_default();
    let request = format!("{method} {path} HTTP/1.0\r\nHost: x\r\n{node}Content-Length: 0\r\n\r\n");
    http::exchange(UnixStream::connect(host.exec_root().join("rn-ro.sock"))?, request.as_bytes())
}

#[test]
fn reader_sees_objects_and_logs_and_is_refused_everything_else() -> Result<()> {
    let cluster = Cluster::managed(2, 2)?;
    cluster.import()?;
    let host = cluster.manager();
    host.rnctl(&["swarm", "update", "--autolock"])?;
    host.rnctl(&[
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--mode",
        "global",
        IMAGE,
        "sh",
        "-c",
        "echo up; sleep 999",
    ])?;
    cluster.wait_running("web", 2)?;
    let socket = host.read_only_socket();
    let look = |line: &str| {
        let mut command = host.ns.command(cluster_tests::host::binary("rnctl")?);
        cluster_tests::lan::run(command.args(["-H", &socket]).args(line.split(' ')))
            .map(|o| String::from_utf8_lossy(&o.stdout).into_owned())
    };
    for (line, shown) in [
        ("service ls", "2/2"),
        ("service ps web", "host2"),
        ("service logs web", "up"),
        ("node ls", "Leader"),
        ("network inspect ingress", "overlay"),
        ("ps --all-nodes", "host2"),
        ("events --since 0 --until 0s", "create"),
        ("history testweb:1", "IMAGE"),
    ] {
        ensure!(look(line)?.contains(shown), "{line}: {}", look(line)?);
    }
    for node in [None, Some("host2")] {
        let swarm = ask(host, node, "GET", "/v1.41/swarm")?;
        ensure!(
            swarm.status == 200 && swarm.body.contains("TrustRoot") && !swarm.body.contains("SWM"),
            "{swarm:?}"
        );
    }

    // Every row of the daemon's table, with every method: what the guide does not list is refused, also for another node.
    let guide = fs::read_to_string(repository::path("docs/guides/read-only.md"))?;
    let table = fs::read_to_string(repository::path("rnd/src/api/routes.rs"))?;
    let routes = table.lines().filter(|line| line.ends_with(';')).filter_map(|line| line.split('"').nth(1));
    let routes: Vec<_> =
        routes.map(|route| route.replace("{*rest}", "{id}").replace("{*id}", "{id}")).collect();
    ensure!(routes.len() > 100, "{routes:?}");
    let tricks =
        ["/images/{id}/get", "/images/{id}/%67et", "//swarm//unlockkey/", "/v1.41/secrets", "/later"];
    for route in routes.iter().map(String::as_str).chain(tricks).filter(|route| route.starts_with('/')) {
        let path = route.replace("{id}", "web").replace("{alias}", "x");
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE"] {
            if ["GET", "HEAD"].contains(&method) && guide.contains(&format!("`{route}`")) {
                continue;
            }
            for node in [None, Some("host2")] {
                let answer = ask(host, node, method, &path)?;
                ensure!(answer.status == 403, "{method} {path} for {node:?}: {answer:?}");
            }
        }
    }
    ensure!(ask(host, None, "DELETE", "/services/web")?.message()?.contains("read-only"));
    cluster.wait_running("web", 2)
}
