//! Removing images to keep disks from filling: by a setting, and by a prune of all nodes.

use std::{
    fs::{self, File},
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, registry::Registry, wait};
use nix::{
    mount::{MsFlags, mount},
    sys::{signal::Signal, statvfs::statvfs},
};
use serde_json::json;

use crate::shared_images::{FLAGS, QUICK, build, configure, events, id_of, run};

/// Size of the disk, and of an image that takes more than one percent of it.
const DISK: u64 = 400 << 20;
const LARGE: usize = 5 << 20;

fn tags(host: &Host) -> Result<Vec<String>> {
    let list = run(host, "images --format {{.Repository}}")?;
    let mut tags: Vec<_> =
        list.lines().filter_map(|name| name.rsplit('/').next()).map(str::to_owned).collect();
    tags.sort();
    Ok(tags)
}

fn wait_tags(host: &Host, wanted: &str) -> Result<()> {
    wait::until(&format!("{} has {wanted}", host.name), wait::LONG, || {
        let tags = tags(host)?.join(" ");
        ensure!(tags == wanted, "it has {tags}");
        Ok(())
    })
}

/// As if the image had last been used that many hours ago.
fn age(host: &Host, image: &str, hours: u64) -> Result<()> {
    let file = format!("images/images/{}.json", id_of(host, image)?.trim_start_matches("sha256:"));
    let time = SystemTime::now() - Duration::from_secs(hours * 3600);
    Ok(File::open(host.data_root().join(file))?.set_modified(time)?)
}

/// Runs a service on the second host until that has its image.
fn bring(cluster: &Cluster, service: &str, image: &str) -> Result<()> {
    let flags = format!("--constraint node.hostname==host2 {QUICK}");
    run(cluster.manager(), &format!("service create -d --name {service} {flags} {image}"))?;
    cluster.wait_running(service, 1)
}

fn wait_no_containers(host: &Host) -> Result<()> {
    wait::until("no container is left", wait::LONG, || {
        ensure!(run(host, "ps -aq")?.is_empty());
        Ok(())
    })
}

#[test]
fn a_filling_disk_loses_the_images_that_can_be_had_again() -> Result<()> {
    let mut cluster = Cluster::daemons_with(2, &FLAGS)?;
    let host = &mut cluster.hosts[1];
    host.stop(Signal::SIGTERM)?;
    let (root, size) = (host.data_root(), format!("size={DISK},mode=700"));
    mount(Some("tmpfs"), &root, Some("tmpfs"), MsFlags::empty(), Some(size.as_str()))?;
    configure(host, "{}")?;
    cluster.form(1)?;
    let (manager, host) = (cluster.manager(), &cluster.hosts[1]);

    let dir = tempfile::tempdir()?;
    let addr = SocketAddr::new(cluster.client_port.v4.into(), 5000);
    let registry = Registry::start(&cluster.client, addr, dir.path(), false)?;
    let pulled = ["rollback", "current", "created", "oldest", "older", "fresh"];
    for name in pulled {
        let (mut layer, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
        header.set_size(LARGE.try_into()?);
        header.set_mode(0o644);
        layer.append_data(&mut header, name, vec![1; LARGE].as_slice())?;
        registry.push(name, "latest", &[layer.into_inner()?], &json!({"Cmd": ["none"]}))?;
        run(host, &format!("pull {}:latest", registry.name(name)))?;
    }
    for name in ["copied", "last"] {
        build(manager, name, name)?;
        bring(&cluster, name, name)?;
    }
    run(manager, "service rm copied last")?;
    wait_no_containers(host)?;
    run(manager, "rmi last")?;
    build(host, "own", "own")?;
    run(manager, &format!("service create -d --name web --replicas 0 {}", registry.name("rollback")))?;
    run(manager, &format!("service update -d --image {} web", registry.name("current")))?;
    run(host, &format!("create {}", registry.name("created")))?;
    for (name, hours) in pulled[..5].iter().zip((5..10).rev()) {
        age(host, &registry.name(name), hours)?;
    }
    for (name, hours) in [("own", 20), ("base:1", 20), ("last", 20), ("copied", 1)] {
        age(host, name, hours)?;
    }

    // Only until the disk is below the threshold.
    let space = statvfs(&root)?;
    let used = (space.blocks() - space.blocks_available()) * space.fragment_size();
    let threshold = (used - (512 << 10)) * 100 / DISK;
    configure(&mut cluster.hosts[1], &format!(r#"{{"image-gc-threshold": "{threshold}%"}}"#))?;
    let before = "base copied created current fresh last older own rollback";
    wait_tags(&cluster.hosts[1], before)?;

    // Nothing without the managers.
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    configure(&mut cluster.hosts[1], r#"{"image-gc-threshold": "1%"}"#)?;
    let wait_logged = |host: &Host, words: &str| {
        wait::until(&format!("the log says {words:?}"), wait::LONG, || {
            ensure!(fs::read_to_string(host.log())?.contains(words));
            Ok(())
        })
    };
    wait_logged(&cluster.hosts[1], "cannot ask the managers which images are needed")?;
    wait_tags(&cluster.hosts[1], before)?;

    cluster.hosts[0].start()?;
    wait::until("all that can go has gone", wait::LONG, || {
        // A reload ends the pause after a failure.
        configure(&mut cluster.hosts[1], r#"{"image-gc-threshold": "1%"}"#)?;
        let tags = tags(&cluster.hosts[1])?.join(" ");
        ensure!(tags == "base created current fresh last own rollback", "it has {tags}");
        Ok(())
    })?;
    wait_logged(&cluster.hosts[1], "the other images are needed")?;
    let told = events(&cluster.hosts[1], "collect")?;
    ensure!(told.lines().count() == 3 && told.contains("copied:latest"), "{told}");
    Ok(())
}

#[test]
fn a_prune_of_all_nodes_spares_rollbacks_and_names_missing_nodes() -> Result<()> {
    let mut cluster = Cluster::managed_with(1, 3, &FLAGS)?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    for (host, name) in [(manager, "spare"), (worker, "spare"), (worker, "old"), (worker, "new")] {
        build(host, name, name)?;
    }
    run(manager, &format!("service create -d --name web --replicas 0 {QUICK} old"))?;
    run(manager, "service update -d --no-resolve-image --image new web")?;
    run(worker, "create --name left spare")?;
    let prune = ["system", "prune", "--all-nodes", "-a"];
    worker.says(&prune, &["not a swarm manager"])?;
    let asked = String::from_utf8(manager.answered(&prune, "n")?.stdout)?;
    ensure!(asked.matches("on all nodes").count() == 1 && tags(worker)?.len() == 4, "{asked}");
    ensure!(run(manager, "image prune --all-nodes -f")?.matches("reclaimed 0B").count() == 3);

    cluster.hosts[2].stop(Signal::SIGKILL)?;
    let output = cluster.manager().answered(&prune, "y")?;
    let (out, err) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    println!("{out}{err}");
    ensure!(output.status.code() == Some(1) && err.contains("node host3"));
    ensure!(
        ["Node host1:", "Node host2:", "Deleted Containers:", "Total"].iter().all(|word| out.contains(word))
    );
    wait_tags(cluster.manager(), "")?;
    wait_tags(&cluster.hosts[1], "new old")
}

#[test]
fn container_holds_its_image_volumes_and_networks_from_its_creation() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    cluster.import_as("app:1", &["ENV RELEASE=1"])?;
    let run = |host: &Host, line: &str| host.rnctl(&line.split(' ').collect::<Vec<_>>());
    run(cluster.manager(), "network create own")?;
    run(cluster.manager(), "create --name job --network own -v data:/data app:1 env")?;
    // The name moves on, and the image has none left.
    cluster.import_as("app:1", &["ENV RELEASE=2"])?;
    let host = &mut cluster.hosts[0];
    host.stop(nix::sys::signal::Signal::SIGTERM)?;
    host.start()?;
    for _ in 0..2 {
        for prune in ["image prune -af", "volume prune -af", "network prune -f"] {
            run(host, prune)?;
        }
        run(host, "volume inspect data")?;
        let environment = run(host, "start -a job")?;
        ensure!(environment.contains("RELEASE=1"), "{environment}");
    }
    run(host, "system prune -af")?;
    ensure!(run(host, "images -q")?.is_empty() && !run(host, "network ls")?.contains("own"));
    Ok(())
}
