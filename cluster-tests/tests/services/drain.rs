//! Services are updated while clients send requests, and no request fails.

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster,
    bench::task::Task,
    http_load,
    lan::{command, enter, run},
    probe::{self, Answer, Http},
    updates::{SIZE, Updates, WEB},
    wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

fn replaced_under_load(order: &str) -> Result<()> {
    Updates::new(order)?.replaced_under_load(order)
}

#[test]
fn a_service_is_replaced_stop_first_without_a_failed_request() -> Result<()> {
    replaced_under_load("stop-first")
}

#[test]
fn a_service_is_replaced_start_first_without_a_failed_request() -> Result<()> {
    replaced_under_load("start-first")
}

/// The task's answer to a client's first packet is lost, and then the task is being stopped. It must still receive the
/// client's next packet.
#[test]
fn drain_serves_half_open_connections() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    cluster.service(&["--name", WEB, "--publish", "8080:80"])?;
    cluster.wait_running(WEB, 1)?;
    let (client, addr) = (cluster.client.path(), host.first_at(8080));
    let ask = || probe::get_from(&client, addr, "/");
    wait::until("it answers", wait::SHORT, || ask().map(drop))?;
    cluster.lan.deafen(&host.port, &cluster.client_port)?;
    thread::scope(|scope| {
        let asked = scope.spawn(ask);
        thread::sleep(Duration::from_millis(100));
        host.rnctl(&["service", "scale", "-d", &format!("{WEB}=0")])?;
        thread::sleep(Duration::from_millis(300));
        cluster.lan.hear()?;
        asked.join().unwrap().context("the client that was answered").map(drop)
    })
}

/// The task is too busy to accept, so the first packets of some clients are dropped. Then it is being stopped. It must still
/// receive their next ones.
#[test]
fn drain_serves_clients_that_found_the_queue_full() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    cluster.service(&["--name", WEB, "--publish", "8080:80", "--sysctl", "net.core.somaxconn=1"])?;
    cluster.wait_running(WEB, 1)?;
    let (client, addr) = (cluster.client.path(), host.first_at(8080));
    let ask = || probe::get_from(&client, addr, "/");
    wait::until("it answers", wait::SHORT, || ask().map(drop))?;
    let container = cluster.container(host, WEB)?;
    let pid = Pid::from_raw(host.rnctl(&["inspect", "--format", "{{.State.Pid}}", &container])?.parse()?);
    kill(pid, Signal::SIGSTOP)?;
    thread::scope(|scope| {
        // The queue holds two.
        let asked = [(); 3].map(|()| scope.spawn(ask));
        wait::until("a client is turned away", wait::SHORT, || {
            let text = std::fs::read_to_string(format!("/proc/{pid}/net/netstat"))?;
            let mut rows = text.lines().map(|row| row.split(' '));
            let mut counters = rows.next().zip(rows.next()).into_iter().flat_map(|(a, b)| a.zip(b));
            ensure!(counters.any(|(name, count)| name == "ListenOverflows" && count != "0"));
            Ok(())
        })?;
        kill(pid, Signal::SIGCONT)?;
        host.rnctl(&["service", "scale", "-d", &format!("{WEB}=0")])?;
        asked.into_iter().try_for_each(|asked| asked.join().unwrap().map(drop))
    })
}

/// A task that has ended without a drain has clients whose first packet it has not answered. So has one that ends while its
/// node is cut off, when the node returns. Their next packet goes to another task.
#[test]
fn half_open_connections_to_a_crashed_task_go_to_another() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let [first, second] = [0, 1].map(|k| &cluster.hosts[k]);
    first.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let web = format!("--name {WEB} --network app --mode global --restart-condition none --publish 8080:80");
    cluster.service(&web.split(' ').collect::<Vec<_>>())?;
    cluster.service(&["--name", "caller", "--network", "app", "--constraint", "node.hostname==host1"])?;
    cluster.wait_running(WEB, 2)?;
    cluster.wait_running("caller", 1)?;
    first.rnctl(&["wait", "--converged"])?;
    let (caller, lost) =
        (Task::of(&cluster, first, "caller", "app")?, Task::of(&cluster, second, WEB, "app")?);
    let ways = [
        (cluster.client.path(), first.first_at(8080)),
        (caller.netns.clone(), SocketAddr::new(caller.resolve(WEB, true)?, 80)),
    ];
    let nft = |line: &str| run(command(&lost.netns, "nft").arg(line));
    nft("table inet deaf { chain in { type filter hook input priority 0; tcp dport 80 counter drop; }; }")?;
    thread::scope(|scope| {
        let ask = |(ns, addr): &(PathBuf, SocketAddr)| {
            enter(ns, || Http::connect_within(*addr, wait::LONG)?.get("/", false).map(drop))?
        };
        let asked: Vec<_> = ways.iter().cycle().take(32).map(|way| scope.spawn(move || ask(way))).collect();
        wait::until("some first packets are lost", wait::SHORT, || {
            ensure!(!String::from_utf8(nft("list table inet deaf")?.stdout)?.contains("packets 0 "));
            Ok(())
        })?;
        kill(Pid::from_raw(lost.pid), Signal::SIGKILL)?;
        asked.into_iter().try_for_each(|asked| asked.join().unwrap())
    })
}

/// A node is cut off during an update. Only requests that its tasks were handling fail, and connections that clients
/// keep to them. All others are answered, and nothing fails when the node returns.
#[test]
fn a_node_is_cut_off_in_mid_update_and_only_what_was_under_way_to_it_fails() -> Result<()> {
    let updates = Updates::new("stop-first")?;
    let cluster = &updates.cluster;
    let (manager, lost) = (cluster.manager(), &cluster.hosts[2]);
    let storm = updates.storm(&[0, 1], SIZE)?;
    storm.wait_for(500);
    let before = cluster.running(WEB)?.0;
    manager.rnctl(&["service", "update", "-d", "--force", WEB])?;
    wait::until("one task is replaced", wait::SHORT, || {
        let now = cluster.running(WEB)?.0;
        ensure!(now.iter().any(|t| !before.contains(t)));
        Ok(())
    })?;
    cluster.lan.cut(&lost.port)?;
    let cut = storm.elapsed();
    println!("at the cut:\n{}", cluster.running(WEB)?.1);
    // The isolated node keeps running its tasks. A task's host name is the short id of its container.
    let ids = lost.rnctl(&["ps", "-a", "--format", "{{.ID}} {{.Names}}"])?;
    let ids: Vec<&str> =
        ids.lines().filter(|l| l.contains(&format!(" {WEB}."))).filter_map(|l| l.split(' ').next()).collect();
    wait::until("the update is done without that node", 2 * wait::LONG, || {
        let (now, list) = cluster.running(WEB)?;
        let here =
            now.iter().filter(|(name, node)| node != "host3" && !before.iter().any(|(b, _)| b == name));
        ensure!(here.count() == 3, "{list}");
        Ok(())
    })?;
    storm.wait_for(500);
    let healed = storm.elapsed();
    cluster.lan.heal(&lost.port)?;
    wait::until("the node is back, and what it ran too long is gone", wait::LONG, || {
        let left = lost.containers()?;
        ensure!(!left.iter().any(|n| n.starts_with(&format!("{WEB}."))), "{left:?}");
        Ok(())
    })?;
    storm.wait_for(500);
    let report = storm.stop()?;
    let under_way = Duration::from_millis(200);
    let (theirs, others): (Vec<_>, Vec<_>) = report.failures.iter().cloned().partition(|f| match &f.task {
        Some(task) => f.began < healed && ids.contains(&task.as_str()),
        None => f.began <= cut + under_way && f.began + http_load::PATIENCE >= cut,
    });
    println!(
        "{} requests; cut off from {cut:?} to {healed:?}: {} failed that were under way to that node, {} others; slowest {:?}",
        report.done(),
        theirs.len(),
        others.len(),
        report.slowest
    );
    ensure!(others.is_empty(), "{}", http_load::describe(&others));
    // Each kept connection fails once. The number of new connections that fail depends on the load of the machine, so
    // it is not checked.
    let kept = theirs.iter().filter(|f| f.keep_alive).count();
    ensure!(kept <= SIZE.keep_alive, "{}", http_load::describe(&theirs));
    Ok(())
}

/// A client that sends datagrams without a pause from one socket keeps its entry in conntrack alive. That leads to the old
/// task, or to the node itself if there was no service yet.
#[test]
fn udp_flow_follows_a_ports_new_owner() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    let on = |host: usize| format!("node.hostname=={}", cluster.hosts[host].name);
    let sockets = enter(&cluster.client.path(), || {
        cluster.everywhere(8080).into_iter().map(|addr| probe::udp_from(0, addr)).collect::<Result<Vec<_>>>()
    })??;
    let nobody_answers = || -> Result<()> {
        for socket in &sockets {
            socket.set_read_timeout(Some(Duration::from_millis(100)))?;
            ensure!(probe::ask(socket).is_err(), "{:?} answers", socket.peer_addr());
        }
        Ok(())
    };
    let mut earlier = BTreeSet::new();
    let mut another_answers = |where_from: &str| -> Result<()> {
        let mut answers = BTreeSet::new();
        for socket in &sockets {
            let what = format!("{:?} answers {where_from}", socket.peer_addr());
            answers.insert(wait::until(&what, wait::SHORT, || {
                let task = Answer::parse(&probe::ask(socket)?)?.task;
                ensure!(!earlier.contains(&task), "the old task");
                Ok(task)
            })?);
        }
        ensure!(answers.len() == 1, "{answers:?}");
        earlier.append(&mut answers);
        Ok(())
    };
    let create = || cluster.service(&["--name", "web", "--publish", "8080:80/udp", "--constraint", &on(0)]);

    nobody_answers()?;
    create()?;
    another_answers("from the first node")?;
    for (from, to) in [(0, 1), (1, 0)] {
        let update = ["service", "update", "--constraint-rm", &on(from), "--constraint-add", &on(to), "web"];
        manager.rnctl(&update)?;
        another_answers("from the other node")?;
    }
    manager.rnctl(&["service", "rm", "web"])?;
    wait::until("the port is closed", wait::SHORT, nobody_answers)?;
    create()?;
    another_answers("for another service")
}
