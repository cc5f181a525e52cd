//! A packet that connection tracking rejects does not end the connection that it belongs to. If it is not translated, the
//! machine itself receives it, and would answer with a reset.

use std::{
    io::{BufRead, BufReader, Write},
    net::{Shutdown, SocketAddr, TcpListener},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{Client, Cluster, Host, lan::enter, probe::Http, stray, wait};

/// Time for a reset to arrive.
const RESET: Duration = Duration::from_millis(200);

#[test]
fn published_ports_keep_their_connections() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let ports = ["--publish", "8080:80", "--publish", "mode=host,published=8081,target=80"];
    let on = ["--constraint", "node.hostname==host2"];
    cluster.service(&[&["--name", "web"], &ports[..], &on].concat())?;
    Client::Rnctl.serve(cluster.manager(), "plain", "-p 8082:80")?;
    cluster.wait_answers(8080)?;
    let of_task = cluster.hosts[1].in_mesh(8081);
    let of_bridge = cluster.manager().in_mesh(8082);
    enter(&cluster.client.path(), || {
        for addr in cluster.everywhere(8080).into_iter().chain(of_task).chain(of_bridge) {
            let mut connection = Http::connect(addr)?;
            connection.get("/", true)?;
            connection.send_stray()?;
            thread::sleep(RESET);
            connection.get("/", true).with_context(|| format!("{addr}: another request"))?;
        }
        Ok(())
    })?
}

/// A server outside sends half of an answer, a stray packet, and the rest.
fn downloads(cluster: &Cluster, host: &Host, container: &str) -> Result<()> {
    let outside = cluster.client.path();
    let any = SocketAddr::new(cluster.client_port.v4.into(), 0);
    let listener = enter(&outside, || TcpListener::bind(any))??;
    listener.set_nonblocking(true)?;
    let server = listener.local_addr()?.to_string();
    thread::scope(|scope| {
        let fetches = scope.spawn(|| host.exec(container, &["rn-testd", "get", &server]));
        let connected = wait::until("the container connects", wait::SHORT, || Ok(listener.accept()?));
        let Ok((mut connection, _)) = connected else { bail!("{container}: {:?}", fetches.join().unwrap()) };
        connection.set_nonblocking(false)?;
        let mut request = BufReader::new(connection.try_clone()?).lines();
        while !request.next().context("no request")??.is_empty() {}
        connection.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 13\r\n\r\nhalf")?;
        thread::sleep(RESET);
        enter(&outside, || stray::send(&connection))??;
        thread::sleep(RESET);
        let sent = connection.write_all(b" and rest").and_then(|()| connection.shutdown(Shutdown::Write));
        let fetched = fetches.join().unwrap()?;
        ensure!(fetched == "half and rest", "{container}: {fetched}");
        sent.context("the rest")
    })
}

#[test]
fn containers_keep_their_connections_to_the_outside() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    cluster.service(&["--name", "web", "--publish", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    Client::Rnctl.serve(host, "plain", "")?;
    downloads(&cluster, host, &cluster.container(host, "web")?)?;
    downloads(&cluster, host, "plain")
}
