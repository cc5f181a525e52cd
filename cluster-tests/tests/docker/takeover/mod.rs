//! `rnctl swarm takeover`, from a swarm of Debian's `dockerd` on the same hosts.

mod ledger;

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::dockerd::Dockerd,
    docker::CLIENT,
    http_load::{Clients, HttpLoad, describe},
    image, lan, probe,
    registry::{Registry, USER},
    wait,
};
use nix::sys::signal::Signal;
use skip::Need;

use self::ledger::Writer;

/// Docker asks the registry at each start. Nothing listens there, which it learns at once.
const IMAGE: &str = "127.0.0.1:1/testweb:1";
const SECRET: &[u8] = b"\x00hush\xff\n";
const TAKEOVER: [&str; 5] = ["swarm", "takeover", "--yes", "--drain-timeout", "1s"];

/// Hosts with both daemons. Only Docker has a swarm and the test image.
struct Lab {
    dockerds: Vec<Dockerd>,
    cluster: Cluster,
}

impl Lab {
    fn new(hosts: usize, init_flags: &str) -> Result<Self> {
        let mut cluster = Cluster::daemons(hosts)?;
        let dockerds: Vec<_> = cluster.hosts.iter().map(Dockerd::beside).collect::<Result<_>>()?;
        let manager = cluster.manager().v4();
        dockerds[0].run(&format!("swarm init --advertise-addr {manager} {init_flags}"))?;
        let token = dockerds[0].run("swarm join-token -q worker")?;
        for dockerd in &dockerds[1..] {
            dockerd.run(&format!("swarm join --token {token} {manager}:2377"))?;
        }
        for (host, dockerd) in cluster.hosts.iter_mut().zip(&dockerds) {
            forward_in_ingress_sandbox(dockerd)?;
            dockerd.import()?;
            dockerd.run(&format!("tag {} {IMAGE}", image::IMAGE))?;
            host.stop(Signal::SIGTERM)?;
            host.flags.push(format!("--takeover-socket={}", dockerd.dir().join("sock").display()));
            host.start()?;
        }
        Ok(Self { dockerds, cluster })
    }

    fn docker(&self, line: &str) -> Result<String> {
        self.dockerds[0].run(line)
    }

    /// Returns its path.
    fn file(&self, name: &str, content: impl AsRef<[u8]>) -> Result<String> {
        let path = self.cluster.manager().dir().join(name);
        fs::write(&path, content)?;
        Ok(path.display().to_string())
    }

    fn await_dockers_tasks(&self, replicas: &str) -> Result<()> {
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

/// Docker counts on its mesh's namespace to inherit forwarding from the machine's first one, which a host of the lab is not.
fn forward_in_ingress_sandbox(dockerd: &Dockerd) -> Result<()> {
    let sandbox = dockerd.dir().join("exec/netns/ingress_sbox");
    wait::until("Docker has its ingress sandbox", wait::LONG, || {
        lan::run(lan::command(&sandbox, "sysctl").args(["-qw", "net.ipv4.ip_forward=1"])).map(drop)
    })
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
fn there_and_back(publish_mode: &str, run: impl Fn(&Host, &[&str]) -> Result<()>) -> Result<()> {
    let lab = Lab::new(2, "")?;
    let (cluster, manager, worker) = (&lab.cluster, lab.cluster.manager(), &lab.cluster.hosts[1]);
    let (key, server, put) =
        (lab.file("key", SECRET)?, lab.file("server", ledger::SERVER)?, lab.file("put", ledger::PUT)?);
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
    lab.docker("node update --label-add disk=ssd host2")?;
    lab.docker(&format!("stack deploy --resolve-image never -c {} shop", lab.file("stack.yml", stack)?))?;
    lab.await_dockers_tasks("1/1 2/2")?;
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
    let think = Duration::from_millis(50);
    let load = HttpLoad::start(vec![Clients {
        ns: client.clone(),
        targets: targets.clone(),
        keep_alive: 2,
        think,
        new_per_second: 40,
    }]);

    run(manager, &TAKEOVER)?;
    await_answers()?;
    lab.await_dockers_tasks("0/0 0/0")?;
    let web = cluster.container(manager, "shop_web")?;
    ensure!(manager.try_rnctl(&["exec", &web, "cat", "/run/secrets/key"])?.stdout == SECRET);
    ensure!(manager.exec(&web, &["wget", "-qO-", "http://db/cgi-bin/put?inside"])? == "ok");
    ensure!(
        !manager.exec(&web, &["ip", "-6", "addr", "show", "eth0"])?.contains("global"),
        "the overlay has got IPv6"
    );

    run(manager, &[&TAKEOVER[..], &["--undo"]].concat())?;
    await_answers()?;
    lab.await_dockers_tasks("1/1 2/2")?;
    let report = load.stop()?;
    ensure!(report.failures.is_empty(), "{}", describe(&report.failures));
    println!("{} requests", report.done());
    let writers = writer.check(|| {
        Ok(fs::read_to_string(lab.dockerds[1].dir().join("data/volumes/shop_data/_data/ledger"))?)
    })?;
    ensure!(writers == 3, "{writers} containers have written");
    for host in &cluster.hosts {
        ensure!(host.rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])? == "inactive");
    }
    Ok(())
}

fn killed(host: &Host, args: &[&str]) -> Result<()> {
    let kills = kill_at_each_step(host, args)?;
    ensure!(kills >= 7, "it was killed only {kills} times");
    Ok(())
}

#[test]
fn takeover_killed_at_each_step_loses_no_request_and_no_write_there_and_back() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    there_and_back("host", killed)
}

#[test]
fn takeover_of_dockers_mesh_loses_no_request_and_no_write_there_and_back() -> Result<()> {
    if skip::unless(&[CLIENT, Need::Ipvs]) {
        return Ok(());
    }
    there_and_back("ingress", killed)
}

#[test]
#[ignore = "prints the outage of an undisturbed takeover"]
fn takeover_undisturbed() -> Result<()> {
    there_and_back("host", |host, args| host.rnctl(args).map(|said| println!("{said}")))
}

#[test]
fn takeover_brings_locked_secrets_and_containers_turns_a_failing_group_back_and_finishes() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let lab = Lab::new(1, "--autolock")?;
    let (cluster, host) = (&lab.cluster, lab.cluster.manager());
    let (key, flags) = (lab.file("key", SECRET)?, host.dir().join("flags"));
    let picky = lab.file("picky", "test -e /flags/broken || exec /bin/rn-testd")?;
    fs::create_dir(&flags)?;
    for line in [
        &format!("secret create unused {key}"),
        "swarm update --snapshot-interval 5",
        "network create home",
        &format!(
            "run -d --name pet --network home --restart always --stop-timeout 0 -v notes:/notes -p 8082:80 {IMAGE} /bin/rn-testd"
        ),
        "exec pet touch /notes/kept",
        &format!("create --name idle {IMAGE} true"),
        &format!(
            "service create -d --no-resolve-image --name picky --restart-delay 0s -p mode=host,published=8083,target=80 \
             --mount type=bind,src={picky},dst=/picky,ro --mount type=bind,src={},dst=/flags,ro {IMAGE} sh /picky",
            flags.display()
        ),
    ] {
        lab.docker(line)?;
    }
    lab.await_dockers_tasks("1/1")?;
    let answers = |port| {
        wait::until("the port answers", wait::SHORT, || {
            probe::get_from(&cluster.client.path(), SocketAddr::new(host.v4(), port), "/")
        })
    };
    let in_docker = answers(8083)?;

    host.says(&["swarm", "takeover"], &["--yes"])?;
    fs::write(flags.join("broken"), "")?;
    host.says(&TAKEOVER, &["picky goes back to Docker", "still in Docker: picky"])?;
    lab.await_dockers_tasks("1/1")?;
    ensure!(answers(8083)? == in_docker, "Docker's task was not left alone");
    host.says(&["swarm", "takeover", "--finish", "--yes"], &["still has picky"])?;
    answers(8082)?;
    host.exec("pet", &["ls", "/notes/kept"])?;
    ensure!(
        host.rnctl(&[
            "inspect",
            "-f",
            "{{.HostConfig.RestartPolicy.Name}} {{.HostConfig.NetworkMode}}",
            "pet"
        ])? == "always home"
    );

    fs::remove_file(flags.join("broken"))?;
    let said = host.rnctl(&TAKEOVER)?;
    ensure!(said.contains("stays   container idle") && answers(8083)? != in_docker, "{said}");
    let said = host.rnctl(&["swarm", "takeover", "--finish", "--yes"])?;
    ensure!(
        said.contains("container idle")
            && lab.docker("info --format {{.Swarm.LocalNodeState}}")? == "inactive",
        "{said}"
    );

    ensure!(host.rnctl(&["swarm", "unlock-key", "-q"])?.starts_with("SWMKEY-"));
    cluster.service(&["--name", "later", "--secret", "unused"])?;
    cluster.wait_running("later", 1)?;
    ensure!(
        host.try_rnctl(&["exec", &cluster.container(host, "later")?, "cat", "/run/secrets/unused"])?.stdout
            == SECRET
    );
    Ok(())
}

#[test]
#[ignore = "three dockerds are too many beside other tests"]
fn takeover_keeps_roles_credentials_and_the_data_of_slots_on_another_file_system() -> Result<()> {
    let lab = Lab::new(3, "")?;
    let (cluster, manager) = (&lab.cluster, lab.cluster.manager());
    // Each host reaches the same files at its own loopback address, which needs no TLS.
    let (files, mut registries) = (manager.dir().join("registry"), Vec::new());
    for host in &cluster.hosts {
        host.ns.shell(&format!("mount -t tmpfs tmpfs {}", host.data_root().join("volumes").display()))?;
        registries.push(Registry::start(&host.ns, ([127, 0, 0, 1], 5000).into(), &files, true)?);
    }
    lab.dockerds[0].docker(&["login", "-u", USER.0, "-p", USER.1, "127.0.0.1:5000"])?;
    for line in [
        &format!("tag {IMAGE} 127.0.0.1:5000/private"),
        "push 127.0.0.1:5000/private",
        "node promote host2 host3",
        "node update --availability drain host1",
        "service create -d --with-registry-auth --name kept --replicas 3 --mount src=slot{{.Task.Slot}},dst=/data \
         127.0.0.1:5000/private /bin/rn-testd",
    ] {
        lab.docker(line)?;
    }
    lab.await_dockers_tasks("3/3")?;
    for dockerd in &lab.dockerds {
        for task in dockerd.run("ps --format {{.Names}}")?.lines() {
            dockerd.run(&format!("exec {task} touch /data/{}", &task[..6]))?;
        }
    }
    wait::until("all daemons can be reached", wait::SHORT, || {
        manager.rnctl(&["swarm", "takeover", "--dry-run"])
    })?;
    println!("{}", manager.rnctl(&TAKEOVER)?);
    cluster.wait_managers(3)?;
    ensure!(manager.rnctl(&["node", "inspect", "-f", "{{.Spec.Availability}}", "host1"])? == "drain");
    let (tasks, listed) = cluster.running("kept")?;
    ensure!(tasks.len() == 3, "{listed}");
    for (task, node) in tasks {
        let found = cluster.host(&node)?.exec(&task, &["ls", "/data"])?;
        ensure!(found == task[..6], "{task} has {found:?}:\n{listed}");
    }

    manager.rnctl(&["node", "update", "--availability", "active", "host1"])?;
    for host in &cluster.hosts[1..] {
        manager.rnctl(&["node", "update", "--availability", "pause", &host.name])?;
    }
    manager.rnctl(&["image", "prune", "-af"])?;
    // Without the service's credentials, this node would copy the image from another.
    manager.rnctl(&["service", "scale", "kept=4"])?;
    ensure!(
        manager.rnctl(&["events", "--since=0", "--until=0s", "--filter=event=pull"])?.contains("private")
    );
    manager.exec(&cluster.container(manager, "kept")?, &["touch", "/data/kept.4"])?;

    // This takes a task from the node that has two, and leaves a gap among the slots.
    manager.rnctl(&["service", "scale", "kept=3"])?;
    let undo = [&TAKEOVER[..], &["--undo"]].concat();
    manager.says(&undo, &["named after slots", "--follow-volumes --replicas 4 kept"])?;
    for host in &cluster.hosts[1..] {
        manager.rnctl(&["node", "update", "--availability", "active", &host.name])?;
    }
    cluster.update(&["--follow-volumes", "--replicas", "4", "kept"])?;
    lab.docker("node update --availability active host1")?;
    manager.rnctl(&undo)?;
    lab.await_dockers_tasks("4/4")?;
    for dockerd in &lab.dockerds {
        for task in dockerd.run("ps --format {{.Names}}")?.lines() {
            ensure!(dockerd.run(&format!("exec {task} ls /data"))? == task[..6], "{task} lacks its data");
        }
    }
    Ok(())
}
