//! The resolver of containers on local networks.

use std::{fs, net::UdpSocket, path::Path, process::Stdio, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    image::IMAGE,
    lan::{self, run},
    wait,
};
use nix::sys::signal::Signal;

use super::{LIMIT, address, namespace};

/// Creates the networks `one` and `two`, the latter with IPv6. `c1` is on the first, `c2` on both, `c3` on the second.
fn three() -> Result<Cluster> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "one"])?;
    host.rnctl(&["network", "create", "--ipv6", "two"])?;
    for (name, networks) in
        [("c1", "--network one"), ("c2", "--network one --network two"), ("c3", "--network two")]
    {
        Client::Rnctl.run(host, &format!("run -d --name {name} {networks} {IMAGE} sleep 100000"))?;
    }
    Ok(cluster)
}

/// The output of `dig`, which asks once and waits for `wait` seconds.
fn dig(ns: &Path, wait: u32, words: &str) -> Result<String> {
    let mut command = lan::command(ns, "dig");
    command.args(["@127.0.0.11", "+tries=1", &format!("+time={wait}")]).args(words.split(' '));
    Ok(String::from_utf8_lossy(&run(&mut command)?.stdout).into_owned())
}

fn short(host: &Host, from: &str, words: &str) -> Result<String> {
    Ok(dig(&namespace(host, from)?, 3, &format!("+short {words}"))?.trim_end().to_owned())
}

#[test]
fn container_names_resolve_on_shared_networks() -> Result<()> {
    let cluster = three()?;
    let host = cluster.manager();
    let at = |container: &str, network: &str| address(Client::Rnctl, host, container, network);
    for (from, name, want) in [
        ("c1", "c2", at("c2", "one")?),
        ("c1", "C2.one", at("c2", "one")?),
        ("c3", "c2", at("c2", "two")?),
        ("c2", "c1", at("c1", "one")?),
        ("c2", "c3", at("c3", "two")?),
    ] {
        ensure!(short(host, from, name)? == want, "{from} asks for {name}: {}", short(host, from, name)?);
    }
    let six = "{{(index .NetworkSettings.Networks \"two\").GlobalIPv6Address}}";
    let six = host.rnctl(&["inspect", "--format", six, "c2"])?;
    ensure!(short(host, "c3", "-t AAAA c2")? == six && short(host, "c1", "-t AAAA c2")?.is_empty());
    for (addr, name) in [(at("c2", "two")?, "c2.two."), (six, "c2.two.")] {
        ensure!(
            short(host, "c3", &format!("-x {addr}"))? == name,
            "{addr}: {}",
            short(host, "c3", &format!("-x {addr}"))?
        );
    }
    // The machine's name servers cannot be reached here. Still, unknown names are answered immediately: `dig` gives up
    // earlier than the resolver would.
    for (from, name) in [("c1", "nosuch"), ("c1", "c3")] {
        let answer = dig(&namespace(host, from)?, 3, name)?;
        ensure!(answer.contains("status: NXDOMAIN"), "{answer}");
    }
    Ok(())
}

/// Waits until a query is in the resolver's socket, which nobody reads while the daemon is stopped.
fn wait_asked(ns: &Path) -> Result<()> {
    let sockets = ns.ancestors().nth(2).context("the folder of a process")?.join("net/udp");
    wait::until("the question is there", LIMIT, || {
        // The local address 127.0.0.11, and a non-empty receive queue, see proc(5).
        let text = fs::read_to_string(&sockets)?;
        let is_asked = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).any(|fields| {
            fields.get(1).is_some_and(|own| own.starts_with("0B00007F:"))
                && fields.get(4).is_some_and(|queues| !queues.ends_with(":00000000"))
        });
        ensure!(is_asked, "{text}");
        Ok(())
    })
}

/// Queries that are sent while the daemon restarts are answered afterwards.
#[test]
fn dns_query_waits_for_a_restarting_daemon() -> Result<()> {
    let mut cluster = three()?;
    let host = &mut cluster.hosts[0];
    let want = address(Client::Rnctl, host, "c2", "one")?;
    let ns = namespace(host, "c1")?;
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        host.stop(signal)?;
        let mut asking = lan::command(&ns, "dig");
        let asking = asking
            .args(["@127.0.0.11", "+tries=1", "+time=25", "+short", "c2"])
            .stdout(Stdio::piped())
            .spawn()?;
        wait_asked(&ns)?;
        host.start()?;
        let answer = String::from_utf8_lossy(&asking.wait_with_output()?.stdout).into_owned();
        ensure!(answer.trim_end() == want, "{answer}");
    }
    Ok(())
}

/// Answers one query with the address 192.0.2.77.
fn answer_once(socket: &UdpSocket) -> Result<()> {
    let mut question = [0; 512];
    let (length, asker) = socket.recv_from(&mut question)?;
    let name =
        question.get(12..length).and_then(|rest| rest.iter().position(|b| *b == 0)).context("no name")?;
    let mut answer = question[..12 + name + 5].to_vec();
    // Flags of a recursive response; one question and one answer.
    answer[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]);
    // Pointer to the question's name, type A, class IN, TTL 60 s, length 4.
    answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 77]);
    socket.send_to(&answer, asker)?;
    Ok(())
}

/// `--dns` may be the address of a container on the same network.
#[test]
fn a_server_in_a_container_is_asked_for_all_others() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "--subnet", "10.50.0.0/24", "--internal", "app"])?;
    host.rnctl(&[
        "run",
        "-d",
        "--name",
        "names",
        "--network",
        "app",
        "--ip",
        "10.50.0.53",
        IMAGE,
        "sleep",
        "100000",
    ])?;
    let socket = lan::enter(&namespace(host, "names")?, || UdpSocket::bind("0.0.0.0:53"))??;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    for client in Client::all() {
        client.run(
            host,
            &format!(
                "run -d --name asks --network app --dns 127.0.0.11 --dns 10.50.0.53 {IMAGE} sleep 100000"
            ),
        )?;
        let ns = namespace(host, "asks")?;
        let name = format!("{client:?}.example");
        let found = std::thread::scope(|scope| {
            let answers = scope.spawn(|| answer_once(&socket));
            let found = dig(&ns, 5, &format!("+short {name}"));
            answers.join().unwrap().and(found)
        })?;
        ensure!(found.trim_end() == "192.0.2.77", "{found}");
        ensure!(dig(&ns, 3, "+short names")?.trim_end() == "10.50.0.53", "its neighbours it knows itself");
        client.run(host, "rm -f asks")?;
    }
    Ok(())
}
