//! `rnctl stack import`: moves services, networks, secrets and configs from a swarm of Debian's `dockerd` to one of rn.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, bench::dockerd::Dockerd, docker::CLIENT, image::IMAGE, wait};

#[test]
fn import_recreates_a_docker_swarm() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    fs::write(path("key"), "hush")?;
    fs::write(path("conf"), "answer = 42")?;

    // This dockerd has no images, so its tasks fail, which does not matter here.
    let dockerd = Dockerd::start()?;
    let node = dockerd.docker(&["info", "--format", "{{.Name}}"])?;
    for line in [
        "swarm init --advertise-addr 127.0.0.1",
        &format!("node update --label-add rack=a {node}"),
        "network create -d overlay --attachable --label colour=blue app",
        &format!("secret create key {}", path("key")),
        &format!("config create conf {}", path("conf")),
        &format!(
            "service create -d --no-resolve-image --name web --network app --replicas 2 --publish 8080:80 --secret key \
             --config source=conf,target=/conf --env A=b --limit-memory 64m {IMAGE} /bin/rn-testd"
        ),
    ] {
        dockerd.docker(&line.split_whitespace().collect::<Vec<_>>())?;
    }

    let from = format!("unix://{}", dockerd.dir().join("sock").display());
    let import = |more: &[&'static str]| [&["stack", "import", "--from", &from][..], more].concat();
    let plan = host.rnctl(&import(&["--dry-run"]))?;
    for line in ["import  network app", "cannot  secret key", "import  config conf", "cannot  service web"] {
        ensure!(plan.contains(line), "{line}\n{plan}");
    }
    ensure!(plan.contains(&format!("node {node} has not joined yet")), "{plan}");
    host.says(&import(&[]), &["nothing was imported", "--partial"])?;
    ensure!(host.rnctl(&["config", "ls", "-q"])?.is_empty(), "something was made");

    let secret = format!("--secret=key={}", path("key"));
    let said = host.rnctl(&["stack", "import", "--from", &from, &secret])?;
    ensure!(said.contains("Imported service web"), "{said}");
    cluster.wait_running("web", 2)?;
    cluster.wait_answers(8080)?;
    let task = cluster.container(host, "web")?;
    ensure!(host.exec(&task, &["cat", "/run/secrets/key", "/conf"])? == "hushanswer = 42");
    let network = host.rnctl(&["network", "inspect", "-f", "{{.Attachable}} {{.Labels.colour}}", "app"])?;
    ensure!(network == "true blue", "{network}");

    // Importing again changes nothing, and replaces no tasks.
    let before = cluster.running("web")?.0;
    let said = host.rnctl(&["stack", "import", "--from", &from])?;
    ensure!(!said.contains("Imported") && said.contains("exists  service web"), "{said}");
    wait::until("the same tasks run", wait::SHORT, || {
        ensure!(cluster.running("web")?.0 == before);
        Ok(())
    })?;
    ensure!(
        dockerd.docker(&["service", "ls", "--format", "{{.Name}}"])? == "web",
        "Docker's stays as it was"
    );
    Ok(())
}
