//! Swarms whose nodes are containers of one machine, created by `deploy/kind` and `deploy/compose`. So daemons run
//! inside of a daemon.

use std::{
    net::SocketAddr,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host, docker::CLIENT, host::binary, image::IMAGE, lan::run, probe, repository, wait,
};

/// Prints a node's log and the state of its network, which are gone when the test has failed.
fn show_state(host: &Host, node: &str) {
    let log = host.try_rnctl(&["logs", "--tail", "100", node]);
    let log = log.map(|log| String::from_utf8_lossy(&[log.stdout, log.stderr].concat()).into_owned());
    eprintln!("--- {node}: log\n{}", log.unwrap_or_else(|e| format!("{e:#}")));
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", node]).unwrap_or_default();
    for line in ["ip address", "ip route show table all", "ip neigh", "bridge fdb", "nft list ruleset"] {
        let mut command = Command::new("nsenter");
        let said = run(command.arg(format!("--net=/proc/{pid}/ns/net")).args(line.split(' ')));
        let said =
            said.map_or_else(|e| format!("{e:#}"), |said| String::from_utf8_lossy(&said.stdout).into_owned());
        eprintln!("--- {node}: {line}\n{said}");
    }
}

#[test]
fn a_swarm_in_containers_serves_on_each_of_them() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let client = binary("rnctl")?;
    let programs = client.parent().context("a program has a folder")?;
    let script = |words: &[&str]| -> Result<String> {
        let path = repository::path("deploy/kind/cluster.sh");
        let mut command = host.ns.command(path);
        command.env("RN_HOST", host.socket()).env("RN", &client).env("BIN", programs).args(words);
        Ok(String::from_utf8(run(&mut command)?.stdout)?)
    };
    let up = script(&["up", "3"])?;
    let nodes: Vec<(&str, &str)> = up.lines().take(3).filter_map(|line| line.split_once(' ')).collect();
    ensure!(nodes.len() == 3, "{up}");
    script(&["load", IMAGE])?;

    let first = |words: &str| host.exec("rn-kind-1", &words.split(' ').collect::<Vec<_>>());
    first("rnctl network create -d overlay app")?;
    first(&format!(
        "rnctl service create --name web --network app --replicas 3 --publish 8080:80 {IMAGE} rn-testd"
    ))?;
    for (node, address) in &nodes {
        let addr = SocketAddr::new(address.parse()?, 8080);
        wait::until(&format!("{node} answers"), wait::LONG, || {
            let tally = probe::tcp_many(&host.ns.path(), addr, 30)?;
            tally.assert_clean(node)?;
            ensure!(tally.by_task().len() == 3, "{:?}", tally.by_task());
            Ok(())
        })
        .inspect_err(|_| nodes.iter().for_each(|(node, _)| show_state(host, node)))?;
    }

    // After a restart of a node's container, its tasks run again.
    host.rnctl(&["restart", "rn-kind-2"])?;
    wait::until("three tasks run again", wait::LONG, || {
        let list = first("rnctl service ls --format {{.Replicas}}")?;
        let ready = first("rnctl node ls --format {{.Status}}")?;
        ensure!(list == "3/3" && ready.matches("Ready").count() == 3, "{list} {ready}");
        Ok(())
    })?;

    script(&["down"])?;
    let left = [host.rnctl(&["ps", "-aq"])?, host.rnctl(&["volume", "ls", "-q"])?];
    ensure!(left.concat().is_empty(), "something is left: {left:?}");
    let networks = host.rnctl(&["network", "ls", "--format", "{{.Name}}"])?;
    ensure!(!networks.contains("rn-kind"), "{networks}");
    Ok(())
}

#[test]
fn a_swarm_by_compose() -> Result<()> {
    if skip::unless(&[CLIENT, skip::Need::Tool { program: "docker-compose", package: "docker-compose" }]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let deploy = repository::path("deploy");
    let root = host.dir().join("node.tar").display().to_string();
    let programs = binary("rnctl")?;
    let programs = programs.parent().context("a program has a folder")?;
    run(Command::new("sh")
        .args(["-ec", "\"$1\"/kind/image.sh \"$2\" >\"$3\"", "sh"])
        .arg(&deploy)
        .arg(programs)
        .arg(&root))?;
    let entrypoint = "ENTRYPOINT [\"/entrypoint.sh\"]";
    host.rnctl(&["import", "-c", entrypoint, "-c", "VOLUME /var/lib/rn", &root, "rn-node"])?;

    let compose = |words: &str| -> Result<String> {
        let mut command = host.ns.command("docker-compose");
        command.env("DOCKER_HOST", host.socket()).env("HOME", host.dir()).stdin(Stdio::null());
        command.args(["--ansi", "never", "-p", "nodes", "-f"]).arg(deploy.join("compose/compose.yml"));
        Ok(String::from_utf8(run(command.args(words.split(' ')))?.stdout)?)
    };
    compose("up -d --scale worker=2")?;
    wait::until("three nodes are a swarm", wait::LONG, || {
        let nodes = compose("exec -T manager rnctl node ls --format {{.Status}}")?;
        ensure!(nodes.matches("Ready").count() == 3, "{nodes}");
        Ok(())
    })?;
    run(Command::new("sh")
        .args([
            "-ec",
            "\"$1\" -H \"$2\" save \"$3\" | \"$1\" -H \"$2\" exec -i nodes_manager_1 rnctl load",
            "sh",
        ])
        .arg(binary("rnctl")?)
        .args([host.socket().as_str(), IMAGE]))?;
    let service = "service create -d --name web --constraint node.role==manager --publish 8080:80";
    compose(&format!("exec -T manager rnctl {service} {IMAGE} rn-testd"))?;
    let addr = (host.v4(), 8080).into();
    wait::until("it answers at the machine's port", wait::LONG, || {
        probe::get_from(&cluster.client.path(), addr, "/")
    })?;
    compose("down -v")?;
    let left = [host.rnctl(&["ps", "-aq"])?, host.rnctl(&["volume", "ls", "-q"])?];
    ensure!(left.concat().is_empty(), "something is left: {left:?}");
    Ok(())
}
