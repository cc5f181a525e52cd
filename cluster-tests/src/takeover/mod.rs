//! A takeover of a Docker swarm and the way back, under traffic, on hosts of any kind.

mod lab;
mod ledger;
pub mod lived_in;

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};

pub use self::lab::Lab;
use self::ledger::Writer;
use crate::{
    Cluster, Host,
    host::success,
    http_load::{Clients, HttpLoad, describe},
    probe, wait,
};

/// Docker asks the registry at each start. Nothing listens there, which it learns at once.
pub const IMAGE: &str = "127.0.0.1:1/testweb:1";
pub const SECRET: &[u8] = b"\x00hush\xff\n";
pub const TAKEOVER: [&str; 5] = ["swarm", "takeover", "--yes", "--drain-timeout", "1s"];
/// The database's file, below either daemon's data root.
pub const LEDGER: &str = "volumes/shop_data/_data/ledger";

/// Docker's swarm on the hosts of a cluster, whose own daemons are in none.
pub struct DockerSwarm<'a> {
    pub cluster: &'a Cluster,
    /// Leads to the dockerd that gets the commands.
    pub socket: PathBuf,
}

impl DockerSwarm<'_> {
    /// Runs Docker's client, which must succeed.
    pub fn client(&self, args: &[&str]) -> Result<String> {
        let mut command = self.cluster.manager().docker_command(args);
        command.env("DOCKER_HOST", format!("unix://{}", self.socket.display()));
        success(command.output()?).with_context(|| format!("docker {}", args.join(" ")))
    }

    /// The same with arguments that are separated by spaces.
    pub fn docker(&self, line: &str) -> Result<String> {
        self.client(&Vec::from_iter(line.split_whitespace()))
    }

    /// Returns its path.
    pub fn file(&self, name: &str, content: impl AsRef<[u8]>) -> Result<String> {
        let path = self.cluster.manager().dir().join(name);
        fs::write(&path, content)?;
        Ok(path.display().to_string())
    }

    pub fn await_tasks(&self, replicas: &str) -> Result<()> {
        // On user-mode Linux, two dockerds take more than a minute.
        wait::until("Docker's tasks run", 3 * wait::LONG, || {
            let listed = self.docker("service ls --format {{.Replicas}}")?;
            ensure!(listed.replace('\n', " ") == replicas, "{listed}");
            Ok(())
        })
        .with_context(|| {
            let services = self.docker("service ls -q").unwrap_or_default();
            self.docker(&format!("service ps --no-trunc {services}")).unwrap_or_default()
        })
    }
}

/// Runs a command until it ends by itself, and kills it whenever it begins a step for the first time. Returns the kills.
fn kill_at_each_step(host: &Host, args: &[&str]) -> Result<usize> {
    let is_step = |line: &str| ["shop: ", "Formed", "Joined"].iter().any(|start| line.starts_with(start));
    let mut begun = BTreeSet::new();
    loop {
        let mut command = host.rnctl_command(args)?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut lines =
            BufReader::new(command.stdout.take().context("its output")?).lines().map_while(Result::ok);
        if lines.any(|line| is_step(&line) && begun.insert(line)) {
            command.kill()?;
            command.wait()?;
            continue;
        }
        let ended = command.wait_with_output()?;
        ensure!(
            ended.status.success() && ended.stderr.is_empty(),
            "after {begun:#?}: {}",
            String::from_utf8_lossy(&ended.stderr)
        );
        return Ok(begun.len());
    }
}

/// A stack with a web server on each host and a database on the worker goes to rn and back, under traffic.
pub fn there_and_back(
    swarm: &DockerSwarm<'_>,
    publish_mode: &str,
    run: impl Fn(&Host, &[&str]) -> Result<()>,
    read_ledger: impl FnOnce() -> Result<String>,
) -> Result<()> {
    let (cluster, manager, worker) = (swarm.cluster, swarm.cluster.manager(), &swarm.cluster.hosts[1]);
    let (key, server, put) =
        (swarm.file("key", SECRET)?, swarm.file("server", ledger::SERVER)?, swarm.file("put", ledger::PUT)?);
    let stack = format!(
        "version: '3.8'
services:
  web:
    image: {IMAGE}
    command: /bin/rn-testd
    ports: [{{target: 80, published: 8080, mode: {publish_mode}}}]
    secrets: [key]
    deploy: {{mode: global}}
  db:
    image: {IMAGE}
    command: /server
    ports: [{{target: 80, published: 8081, mode: {publish_mode}}}]
    volumes: [data:/data]
    configs: [{{source: server, mode: 0755}}, {{source: put, target: /www/cgi-bin/put, mode: 0755}}]
    deploy: {{placement: {{constraints: [node.labels.disk==ssd]}}}}
volumes: {{data: }}
secrets: {{key: {{file: {key}}}}}
configs: {{server: {{file: {server}}}, put: {{file: {put}}}}}"
    );
    swarm.docker("node update --label-add disk=ssd host2")?;
    swarm
        .docker(&format!("stack deploy --resolve-image never -c {} shop", swarm.file("stack.yml", stack)?))?;
    swarm.await_tasks("1/1 2/2")?;
    let (client, targets) = (
        cluster.client.path(),
        Vec::from_iter(cluster.hosts.iter().map(|host| SocketAddr::new(host.v4(), 8080))),
    );
    let database = SocketAddr::new(worker.v4(), 8081);
    let await_answers = || {
        wait::until("all ports answer", wait::LONG, || {
            targets
                .iter()
                .try_for_each(|target| probe::tcp_many(&client, *target, 4)?.assert_clean("web"))?;
            probe::get_from(&client, database, "/cgi-bin/put?first")
        })
    };
    await_answers()?;

    let plan = wait::until("the worker's rnd can be reached", wait::SHORT, || {
        manager.rnctl(&["swarm", "takeover", "--dry-run"])
    })?;
    println!("{plan}");
    for line in ["node host2: worker, active, disk=ssd", "bring   secret shop_key", "move    shop"] {
        ensure!(plan.contains(line), "{line}");
    }
    let writer = Writer::start(client.clone(), database);
    // Emulated processors get less traffic.
    let think = Duration::from_millis(50) * wait::patience();
    let load = HttpLoad::start(vec![Clients {
        ns: client.clone(),
        targets: targets.clone(),
        keep_alive: 2,
        think,
        new_per_second: 40 / wait::patience(),
    }]);

    run(manager, &TAKEOVER)?;
    await_answers()?;
    swarm.await_tasks("0/0 0/0")?;
    let web = cluster.container(manager, "shop_web")?;
    ensure!(manager.try_rnctl(&["exec", &web, "cat", "/run/secrets/key"])?.stdout == SECRET);
    ensure!(manager.exec(&web, &["wget", "-qO-", "http://db/cgi-bin/put?inside"])? == "ok");
    ensure!(
        !manager.exec(&web, &["ip", "-6", "addr", "show", "eth0"])?.contains("global"),
        "the overlay has got IPv6"
    );

    run(manager, &[&TAKEOVER[..], &["--undo"]].concat())?;
    await_answers()?;
    swarm.await_tasks("1/1 2/2")?;
    let report = load.stop()?;
    ensure!(report.failures.is_empty(), "{}", describe(&report.failures));
    println!("{} requests", report.done());
    let writers = writer.check(read_ledger)?;
    ensure!(writers == 3, "{writers} containers have written");
    for host in &cluster.hosts {
        ensure!(host.rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])? == "inactive");
    }
    Ok(())
}

/// Runs a command of the takeover, which is killed at each of its steps.
pub fn killed(host: &Host, args: &[&str]) -> Result<()> {
    let kills = kill_at_each_step(host, args)?;
    ensure!(kills >= 7, "it was killed only {kills} times");
    Ok(())
}
