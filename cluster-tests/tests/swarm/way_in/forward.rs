//! `rnctl forward`.

use std::{
    io::{ErrorKind, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    path::Path,
    thread,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, http, image::IMAGE, lan, wait};
use nix::sys::{
    signal::Signal,
    socket::{setsockopt, sockopt},
};

use super::{Background, Transport, many_bytes, swarm, words};

/// A running `forward` on the manager.
struct Forward<'a> {
    host: &'a Host,
    client: Background,
}

impl<'a> Forward<'a> {
    fn start(host: &'a Host, transport: Transport, line: &str) -> Result<Self> {
        Ok(Self { host, client: Background::start(&mut transport.rnctl(host, line)?)? })
    }

    /// The next address that it has printed.
    fn address(&mut self) -> Result<SocketAddr> {
        let line = self.client.line()?;
        line.split(' ').nth(2).and_then(|word| word.parse().ok()).context(line)
    }

    fn connect(&self, address: SocketAddr) -> Result<TcpStream> {
        let stream = self.host.ns.enter(|| TcpStream::connect(address))??;
        stream.set_read_timeout(Some(wait::LONG))?;
        Ok(stream)
    }

    fn get(&self, address: SocketAddr) -> Result<String> {
        let request = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        let mut stream = self.connect(address)?;
        stream.write_all(request)?;
        Ok(std::io::read_to_string(stream)?)
    }
}

/// Listens in the network of the task of `web`.
fn listen(cluster: &Cluster, address: IpAddr, port: u16) -> Result<TcpListener> {
    let namespace = inspect_task(cluster, "{{.NetworkSettings.SandboxKey}}")?;
    Ok(lan::enter(Path::new(&namespace), || TcpListener::bind((address, port)))??)
}

fn inspect_task(cluster: &Cluster, template: &str) -> Result<String> {
    let worker = cluster.host("host2")?;
    worker.rnctl(&["inspect", "-f", template, &cluster.container(worker, "web")?])
}

fn accept(listener: &TcpListener) -> Result<TcpStream> {
    listener.set_nonblocking(true)?;
    let (stream, _) = wait::until("a connection arrives", wait::SHORT, || Ok(listener.accept()?))?;
    stream.set_read_timeout(Some(wait::LONG))?;
    Ok(stream)
}

/// Sends much in one direction, and closes that.
fn transfer(mut from: &TcpStream, mut to: &TcpStream) -> Result<()> {
    let (sent, mut received) = (many_bytes(), Vec::new());
    thread::scope(|scope| {
        scope.spawn(|| from.write_all(&sent).and_then(|()| from.shutdown(Shutdown::Write)));
        to.read_to_end(&mut received)
    })?;
    ensure!(received == sent, "{} of {} bytes have arrived", received.len(), sent.len());
    Ok(())
}

fn is_reset(mut stream: TcpStream) -> bool {
    stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

#[test]
fn forward_carries_each_direction_to_its_end_over_all_transports() -> Result<()> {
    let cluster = swarm()?;
    let listener = listen(&cluster, Ipv4Addr::LOCALHOST.into(), 7000)?;
    for transport in Transport::ALL {
        println!("{transport:?}");
        let mut forward = Forward::start(cluster.manager(), transport, "forward web :7000")?;
        let [v4, v6] = [forward.address()?, forward.address()?];
        ensure!(v4.ip() == Ipv4Addr::LOCALHOST && v6 == (Ipv6Addr::LOCALHOST, v4.port()).into());

        let (client, server) = (forward.connect(v4)?, accept(&listener)?);
        transfer(&client, &server)?;
        transfer(&server, &client)?;
        let (client, server) = (forward.connect(v6)?, accept(&listener)?);
        transfer(&server, &client)?;
        transfer(&client, &server)?;

        let (client, server) = (forward.connect(v4)?, accept(&listener)?);
        setsockopt(&server, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 })?;
        drop(server);
        ensure!(is_reset(client));

        let (_client, mut server) = (forward.connect(v4)?, accept(&listener)?);
        forward.client.signal(Signal::SIGKILL)?;
        ensure!(server.read(&mut [0])? == 0);
    }
    Ok(())
}

#[test]
fn forward_finds_programs_and_tasks() -> Result<()> {
    let cluster = swarm()?;
    programs_are_reached_on_any_address(&cluster)?;
    errors_name_their_cause(&cluster)?;
    containers_are_reached(&cluster)?;
    later_connections_reach_the_next_task(&cluster)
}

fn programs_are_reached_on_any_address(cluster: &Cluster) -> Result<()> {
    let own = inspect_task(cluster, "{{.NetworkSettings.Networks.app.IPAddress}}")?;
    let addresses = [own.as_str(), "127.0.0.1", "127.0.0.2", "0.0.0.0", "::1"];
    let listeners = (7001..).zip(addresses).map(|(port, address)| listen(cluster, address.parse()?, port));
    let listeners = listeners.collect::<Result<Vec<_>>>()?;
    let line = "forward --address 127.0.0.9 web 7001 8002:7002 0:7003 :7004 :7005";
    let mut forward = Forward::start(cluster.manager(), Transport::Unix, line)?;
    let mut ports = Vec::new();
    for listener in &listeners {
        let address = forward.address()?;
        ensure!(address.ip() == Ipv4Addr::new(127, 0, 0, 9));
        ports.push(address.port());
        forward.connect(address)?.write_all(b"hello")?;
        ensure!(std::io::read_to_string(accept(listener)?)? == "hello");
    }
    ensure!(ports.starts_with(&[7001, 8002]), "{ports:?}");

    drop(listeners);
    ensure!(is_reset(forward.connect(([127, 0, 0, 9], 7001).into())?));
    forward.client.signal(Signal::SIGINT)?;
    let (code, errors) = forward.client.end()?;
    ensure!(code == Some(0) && errors.contains("nothing listens on TCP port 7001"), "{code:?}: {errors}");
    Ok(())
}

fn errors_name_their_cause(cluster: &Cluster) -> Result<()> {
    let (manager, worker) = (cluster.manager(), cluster.host("host2")?);
    cluster.service(&words("--name nowhere --constraint node.hostname==none"))?;
    let _taken = manager.ns.enter(|| TcpListener::bind("[::1]:8080"))??;
    for (line, said) in [
        ("forward nothing 80", &["no such service or container: nothing"][..]),
        ("forward nowhere 80", &["service nowhere has no ready task", "service ps nowhere"]),
        ("forward web.7 80", &["no ready task in slot 7"]),
        ("--node host1 forward web 80", &["no ready task on node host1"]),
        ("--node host9 forward plain 80", &["host9", "not found"]),
        ("forward web 81", &["nothing listens on TCP port 81", "it listens on 80"]),
        ("forward web 8080:80", &["cannot listen on [::1]:8080", "in use", ":80"]),
        ("forward web 53/udp", &["only TCP"]),
    ] {
        manager.says(&words(line), said)?;
    }
    worker.says(&words("forward web 80"), &["ask a manager"])?;
    manager.says(&["-H", &manager.read_only_socket(), "forward", "web", "80"], &["read-only"])?;
    let path = format!("/rn/containers/{}/forward?port=80", cluster.container(worker, "web")?);
    ensure!(
        worker.raw(http::request("POST", &path, None).as_bytes())?.message()?.contains("both directions")
    );
    Ok(())
}

fn containers_are_reached(cluster: &Cluster) -> Result<()> {
    let (manager, worker) = (cluster.manager(), cluster.host("host2")?);
    worker.rnctl(&words(&format!("run -d --name plain --hostname plain --network none {IMAGE} rn-testd")))?;
    worker.rnctl(&words(&format!("run -d --name guest --network container:plain {IMAGE} sleep 999")))?;
    worker.wait_served("plain")?;
    for (host, line) in [(worker, "forward plain :80"), (manager, "--node host2 forward guest :80")] {
        let mut forward = Forward::start(host, Transport::Unix, line)?;
        let address = forward.address()?;
        ensure!(forward.get(address)?.contains("plain"));
    }
    cluster.service(&words("--name bare --mode global --network host"))?;
    cluster.wait_running("bare", 2)?;
    worker.wait_served(&cluster.container(worker, "bare")?)?;
    let mut forward = Forward::start(manager, Transport::Unix, "--node host2 forward bare :80")?;
    let address = forward.address()?;
    ensure!(forward.get(address)?.contains("200 OK"));

    worker.rnctl(&words("kill plain"))?;
    worker.says(&words("forward plain :80"), &["container plain is not running"])
}

fn later_connections_reach_the_next_task(cluster: &Cluster) -> Result<()> {
    let (manager, worker) = (cluster.manager(), cluster.host("host2")?);
    let mut forward = Forward::start(manager, Transport::Ssh, "forward web :80")?;
    let address = forward.address()?;
    ensure!(forward.get(address)?.contains("slot1"));

    // More than are opened at a time.
    thread::scope(|scope| {
        let clients: Vec<_> = (0..20).map(|_| scope.spawn(|| forward.get(address))).collect();
        clients.into_iter().try_for_each(|client| {
            ensure!(client.join().unwrap()?.contains("slot1"));
            Ok(())
        })
    })?;

    // The test's own socket stays open when the task ends, like one whose last packet was lost.
    let listener = listen(cluster, Ipv4Addr::LOCALHOST.into(), 7000)?;
    let mut silent = Forward::start(manager, Transport::Unix, "forward web :7000")?;
    let silent_address = silent.address()?;
    let (mut client, _server) = (silent.connect(silent_address)?, accept(&listener)?);
    cluster.update(&words("--hostname next{{.Task.Slot}} --replicas 2 web"))?;
    ensure!(client.read(&mut [0])? == 0);
    cluster.wait_running("web", 2)?;
    ensure!(forward.get(address)?.contains("next1"));

    let mut second = Forward::start(manager, Transport::Unix, "forward web.2 :80")?;
    let second_address = second.address()?;
    ensure!(second.get(second_address)?.contains("next2"));

    // Once the first task has failed, connections stay with the second.
    cluster.update(&words("--restart-condition none web"))?;
    cluster.wait_running("web", 2)?;
    worker.rnctl(&["kill", &cluster.container(worker, "web.1")?])?;
    ensure!(forward.get(address)?.contains("next2"));
    Ok(())
}
