//! The second of two machines shuts down under traffic. For hosts of both kinds: namespaces and virtual machines.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::{
    Client, Cluster, Host,
    http_load::{self, Clients, HttpLoad},
    image::IMAGE,
    wait,
};

/// Serves until its stop signal. Then it needs 3 s, its volume, and a service on the other machine.
const FLUSHER: &str =
    "trap 'kill $!; sleep 3; rn-testd get store:80 >/data/$WHO; exit 0' USR1; rn-testd & wait";

fn run(host: &Host, line: &str) -> Result<String> {
    Client::Rnctl.run(host, line)
}

fn flusher(host: &Host, line: &str) -> Result<String> {
    let flags = ["--network", "app", "--stop-signal", "USR1", "--mount", "source=data,target=/data"];
    let program = [IMAGE, "sh", "-c", FLUSHER];
    host.rnctl(&line.split(' ').chain(flags).chain(program).collect::<Vec<_>>())
}

/// Starts a task on each machine, containers on the second, and traffic through the first.
pub fn begin(cluster: &Cluster) -> Result<HttpLoad> {
    let (first, second) = (&cluster.hosts[0], &cluster.hosts[1]);
    run(first, "network create -d overlay --attachable app")?;
    let web = "--name web -e WHO=task --replicas 2 -p 8080:80 --stop-grace-period 60s --restart-delay 0s";
    flusher(first, &format!("service create -d {web}"))?;
    cluster.wait_running("web", 2)?;
    cluster.container(second, "web")?;
    cluster.service(&["--name", "store", "--network", "app", "--constraint", "node.hostname==host1"])?;
    cluster.wait_running("store", 1)?;
    flusher(second, "run -d --name returns -e WHO=returns --stop-timeout 60 --restart unless-stopped")?;
    flusher(second, "run -d --name once -e WHO=once --stop-timeout 60")?;
    run(second, &format!("run -d --name deaf --network none --stop-timeout 1 {IMAGE} sleep 6000"))?;
    run(second, &format!("run -d --name parked --network none --restart unless-stopped {IMAGE} sleep 6000"))?;
    run(second, "stop -t 0 parked")?;
    ["returns", "once"].iter().try_for_each(|name| second.wait_served(name))?;
    cluster.wait_answers_all(8080)?;
    let load = HttpLoad::start(vec![Clients {
        ns: cluster.client.path(),
        targets: first.at(8080).to_vec(),
        keep_alive: 4,
        think: Duration::from_millis(50),
        new_per_second: 50 / wait::patience(),
    }]);
    load.wait_for(50);
    Ok(load)
}

/// The ids and first processes of a machine's running containers.
pub fn processes(host: &Host) -> Result<String> {
    run(host, &format!("inspect -f {{{{.Id}}}}:{{{{.State.Pid}}}} {}", run(host, "ps -q")?))
}

/// Checks the outcome once the second machine has booted again.
pub fn end(cluster: &Cluster, load: HttpLoad) -> Result<()> {
    let second = &cluster.hosts[1];
    cluster.wait_ready(2)?;
    cluster.wait_running("web", 2)?;
    load.wait_for(50);
    let report = load.stop()?;
    println!("{} requests, {} failed", report.done(), report.failures.len());
    ensure!(report.failures.is_empty(), "{}", http_load::describe(&report.failures));

    let flushed = run(second, &format!("run --rm --network none -v data:/data {IMAGE} grep -rl . /data"))?;
    let mut flushed: Vec<&str> = flushed.lines().collect();
    flushed.sort_unstable();
    ensure!(flushed == ["/data/once", "/data/returns", "/data/task"], "{flushed:?}");
    wait::until("restart policies are followed", wait::LONG, || {
        let states =
            run(second, "inspect -f {{.State.Status}}:{{.State.ExitCode}} returns once deaf parked")?;
        ensure!(states == "running:0\nexited:0\nexited:137\nexited:137", "{states}");
        Ok(())
    })
}
