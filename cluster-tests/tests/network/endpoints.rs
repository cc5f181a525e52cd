//! What has ended gets no traffic, whatever gossip remembers; and `wait --converged` returns only when that is so.

use std::{collections::BTreeSet, fs, num::NonZeroI32};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, probe, wait};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const WAIT: [&str; 4] = ["wait", "--converged", "--timeout", "60s"];

/// The addresses of `tasks.web`, as the caller on this host sees them.
fn resolved(cluster: &Cluster, host: &Host) -> Result<BTreeSet<String>> {
    let caller = cluster.container(host, "caller")?;
    let found = host.exec(&caller, &["sh", "-c", "nslookup -type=a tasks.web; true"])?;
    let addrs = found.lines().filter_map(|line| line.strip_prefix("Address: "));
    Ok(addrs.filter(|addr| addr.starts_with("10.0.")).map(str::to_owned).collect())
}

/// The addresses that the running tasks of `web` have on `app`, according to the managers.
fn running(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let format = r#"{{range .NetworksAttachments}}{{if eq .Network.Spec.Name "app"}}{{index .Addresses 0}}{{end}}{{end}}"#;
    let address = |(name, _): (String, String)| {
        let id = name.rsplit('.').next().unwrap_or_default();
        let addr = cluster.manager().rnctl(&["inspect", "--format", format, id])?;
        Ok(addr.split('/').next().unwrap_or_default().to_owned())
    };
    cluster.running("web")?.0.into_iter().map(address).collect()
}

/// Once the swarm has converged, the name has the running tasks and no others, and every connection to the VIP is answered.
fn agrees(cluster: &Cluster, host: &Host, when: &str) -> Result<()> {
    cluster.manager().rnctl(&WAIT)?;
    let (resolved, running) = (resolved(cluster, host)?, running(cluster)?);
    ensure!(resolved == running, "{when}: tasks.web is {resolved:?}, running are {running:?}");
    if !running.is_empty() {
        let calls = "for i in $(seq 12); do rn-testd get web:80 || exit; done";
        host.exec(&cluster.container(host, "caller")?, &["sh", "-c", calls])?;
    }
    Ok(())
}

/// A network `app` with a caller on the first host.
fn with_caller(hosts: usize) -> Result<Cluster> {
    let cluster = Cluster::with_image(hosts)?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "caller", "--network", "app", "--constraint", "node.hostname==host1"])?;
    Ok(cluster)
}

/// Each time, a node leaves the network with its last task and returns with the next.
#[test]
fn a_nodes_last_task_never_comes_back() -> Result<()> {
    let cluster = with_caller(3)?;
    let manager = cluster.manager();
    let on = |host: usize| format!("node.hostname==host{host}");
    cluster.service(&[
        "--name",
        "web",
        "--network",
        "app",
        "--restart-delay",
        "1s",
        "--constraint",
        &on(2),
    ])?;
    agrees(&cluster, manager, "at first")?;

    let (host, first) = (&cluster.hosts[1], cluster.running("web")?.0);
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", &cluster.container(host, "web")?])?;
    kill(Pid::from_raw(pid.parse::<NonZeroI32>()?.get()), Signal::SIGKILL)?;
    wait::until("the task is replaced", wait::LONG, || {
        let (now, said) = cluster.running("web")?;
        ensure!(now.len() == 1 && now != first, "{said}");
        Ok(())
    })?;
    manager.rnctl(&["service", "update", "-d", "--force", "web"])?;
    agrees(&cluster, manager, "after a crash and an update")?;

    for (from, to) in [(2, 3), (3, 2), (2, 3)] {
        manager.rnctl(&[
            "service",
            "update",
            "-d",
            "--constraint-rm",
            &on(from),
            "--constraint-add",
            &on(to),
            "web",
        ])?;
        agrees(&cluster, manager, "after a move")?;
    }
    for replicas in ["web=0", "web=1", "web=0", "web=2"] {
        manager.rnctl(&["service", "scale", "-d", replicas])?;
        agrees(&cluster, manager, replicas)?;
    }
    Ok(())
}

#[test]
fn a_removed_node_takes_its_endpoints_along() -> Result<()> {
    let mut cluster = with_caller(3)?;
    let web = ["--name", "web", "--network", "app", "--publish", "8080:80", "--replicas", "2"];
    cluster.service(&[&web[..], &["--constraint", "node.hostname==host3"]].concat())?;
    agrees(&cluster, cluster.manager(), "at first")?;

    cluster.lan.cut(&cluster.hosts[2].port)?;
    cluster.manager().rnctl(&["node", "rm", "--force", "host3"])?;
    cluster.manager().rnctl(&["service", "scale", "-d", "web=0"])?;
    agrees(&cluster, cluster.manager(), "without the node")?;

    // The second node still remembers what the third has said, and tells a daemon that starts afresh.
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    cluster.hosts[0].start()?;
    let elsewhere = ["--constraint-rm", "node.hostname==host3", "--replicas", "2"];
    cluster.manager().rnctl(&[&["service", "update", "-d"], &elsewhere[..], &["web"]].concat())?;
    agrees(&cluster, cluster.manager(), "with new tasks")?;
    for host in &cluster.hosts[..2] {
        probe::tcp_many(&cluster.client.path(), host.first_at(8080), 12)?.assert_clean(&host.name)?;
    }
    Ok(())
}

#[test]
fn convergence_waits_for_a_node_that_has_yet_to_find_the_new_leader() -> Result<()> {
    let mut cluster = Cluster::swarm(2)?;
    cluster.manager().rnctl(&WAIT)?;
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    let frozen = cluster.hosts[1].freeze()?;
    cluster.hosts[0].start()?;
    wait::until("the new leader waits for the worker", wait::LONG, || {
        let nodes = cluster.manager().rnctl(&["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
        ensure!(nodes.contains("host1 Ready") && nodes.contains("host2 Unknown"), "{nodes}");
        Ok(())
    })?;
    cluster.manager().says(&["wait", "--converged", "--timeout", "2s"], &["node host2: has no session"])?;
    drop(frozen);
    cluster.manager().rnctl(&WAIT).map(drop)
}

/// More than gRPC's usual limits, and than the 64 MiB that one message could have.
#[test]
fn assignments_of_seventy_megabytes_arrive() -> Result<()> {
    let mut cluster = Cluster::with_image(2)?;
    let file = cluster.manager().dir().join("config");
    fs::write(&file, vec![b'x'; 1_000_000])?;
    let mut args = ["--name", "web", "--constraint", "node.hostname==host2"].map(String::from).to_vec();
    for n in 0..70 {
        cluster.manager().rnctl(&["config", "create", &format!("c{n}"), &file.display().to_string()])?;
        args.extend(["--config".to_owned(), format!("c{n}")]);
    }
    cluster.service(&args.iter().map(String::as_str).collect::<Vec<_>>())?;
    cluster.wait_running("web", 1)?;

    cluster.hosts[1].stop(Signal::SIGTERM)?;
    cluster.hosts[1].start()?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    let before = cluster.container(worker, "web")?;
    manager.rnctl(&["service", "update", "-d", "--force", "web"])?;
    manager.rnctl(&WAIT)?;
    let after = cluster.container(worker, "web")?;
    ensure!(after != before && worker.exec(&after, &["stat", "-c", "%s", "/c69"])? == "1000000");
    Ok(())
}
