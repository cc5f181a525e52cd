//! `rnctl swarm takeover`, from a swarm of Debian's `dockerd` on the same hosts.

use std::{fs, net::SocketAddr};

use anyhow::{Result, ensure};
use cluster_tests::{
    Host,
    docker::CLIENT,
    probe,
    registry::{Registry, USER},
    takeover::{
        self, IMAGE, Lab, SECRET, TAKEOVER, killed,
        lived_in::{self, Scenario},
    },
    wait,
};
use skip::Need;

fn there_and_back(publish_mode: &str, run: impl Fn(&Host, &[&str]) -> Result<()>) -> Result<()> {
    let lab = Lab::new(2, "")?;
    let ledger = lab.dockerds[1].dir().join("data").join(takeover::LEDGER);
    takeover::there_and_back(&lab.swarm(), publish_mode, run, || Ok(fs::read_to_string(ledger)?))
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

fn lived_in_swarm(seed: u64) -> Result<()> {
    if skip::unless(&[CLIENT]) { Ok(()) } else { lived_in::run(&Scenario::new(seed), true) }
}

#[test]
fn takeover_keeps_the_rules_in_the_lived_in_swarm_of_seed_0() -> Result<()> {
    lived_in_swarm(0)
}

#[test]
fn takeover_keeps_the_rules_in_the_lived_in_swarm_of_seed_3() -> Result<()> {
    lived_in_swarm(3)
}

#[test]
fn takeover_keeps_the_rules_in_the_lived_in_swarm_of_seed_5() -> Result<()> {
    lived_in_swarm(5)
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
    let (swarm, cluster, host) = (lab.swarm(), &lab.cluster, lab.cluster.manager());
    let (key, flags) = (swarm.file("key", SECRET)?, host.dir().join("flags"));
    let picky = swarm.file("picky", "test -e /flags/broken || exec /bin/rn-testd")?;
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
            "service create -d --no-resolve-image --name picky --restart-delay 0s --update-order start-first -p mode=host,published=8083,target=80 \
             --mount type=bind,src={picky},dst=/picky,ro --mount type=bind,src={},dst=/flags,ro {IMAGE} sh /picky",
            flags.display()
        ),
    ] {
        swarm.docker(line)?;
    }
    swarm.await_tasks("1/1")?;
    let answers = |port| {
        wait::until("the port answers", wait::SHORT, || {
            probe::get_from(&cluster.client.path(), SocketAddr::new(host.v4(), port), "/")
        })
    };
    let in_docker = answers(8083)?;

    host.says(&["swarm", "takeover"], &["--yes"])?;
    host.says(&["swarm", "takeover", "--yes", "--stack", "shop"], &["no stack", "shop"])?;
    host.rnctl(&[&TAKEOVER[..], &["--stack", "pet"]].concat())?;
    ensure!(host.containers()? == ["pet"] && host.rnctl(&["service", "ls", "-q"])?.is_empty());
    fs::write(flags.join("broken"), "")?;
    host.says(&TAKEOVER, &["picky goes back to Docker", "still in Docker: picky"])?;
    swarm.await_tasks("1/1")?;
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
            && swarm.docker("info --format {{.Swarm.LocalNodeState}}")? == "inactive",
        "{said}"
    );

    ensure!(host.rnctl(&["swarm", "unlock-key", "-q"])?.starts_with("SWMKEY-"));
    host.rnctl(&[
        "service",
        "create",
        "-d",
        "--name",
        "later",
        "--secret",
        "unused",
        IMAGE,
        "/bin/rn-testd",
    ])?;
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
    let (swarm, cluster, manager) = (lab.swarm(), &lab.cluster, lab.cluster.manager());
    // Each host reaches the same files at its own loopback address, which needs no TLS.
    let (files, mut registries) = (manager.dir().join("registry"), Vec::new());
    for host in &cluster.hosts {
        host.ns.shell(&format!("mount -t tmpfs tmpfs {}", host.data_root().join("volumes").display()))?;
        registries.push(Registry::start(&host.ns, ([127, 0, 0, 1], 5000).into(), &files, true)?);
    }
    swarm.client(&["login", "-u", USER.0, "-p", USER.1, "127.0.0.1:5000"])?;
    for line in [
        &format!("tag {IMAGE} 127.0.0.1:5000/private"),
        "push 127.0.0.1:5000/private",
        "node promote host2 host3",
        "node update --availability drain host1",
        "service create -d --with-registry-auth --name kept --replicas 3 --mount src=slot{{.Task.Slot}},dst=/data \
         127.0.0.1:5000/private /bin/rn-testd",
    ] {
        swarm.docker(line)?;
    }
    swarm.await_tasks("3/3")?;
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
    let refusal = manager.try_rnctl(&undo)?;
    let plan = String::from_utf8(refusal.stdout)?;
    ensure!(!refusal.status.success(), "{plan}");
    ensure!(
        plan.contains("named after slots") && plan.contains("--follow-volumes --replicas 4 kept"),
        "{plan}"
    );
    for host in &cluster.hosts[1..] {
        manager.rnctl(&["node", "update", "--availability", "active", &host.name])?;
    }
    cluster.update(&["--follow-volumes", "--replicas", "4", "kept"])?;
    swarm.docker("node update --availability active host1")?;
    manager.rnctl(&undo)?;
    swarm.await_tasks("4/4")?;
    for dockerd in &lab.dockerds {
        for task in dockerd.run("ps --format {{.Names}}")?.lines() {
            ensure!(dockerd.run(&format!("exec {task} ls /data"))? == task[..6], "{task} lacks its data");
        }
    }
    Ok(())
}
