//! `--allow-from`: which containers may open connections to a service over its overlay.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, wait};

/// Sends a request from a container. A service's name resolves to its virtual IP, `tasks.NAME` to its tasks.
fn get(host: &Host, container: &str, target: &str) -> Result<String> {
    host.exec(container, &["rn-testd", "get", &format!("{target}:80")])
}

fn reaches(host: &Host, container: &str) -> Result<()> {
    wait::until(&format!("{container} reaches db"), wait::SHORT, || {
        get(host, container, "db").and(get(host, container, "tasks.db"))
    })
    .map(drop)
}

/// Waits until connections from the container are refused immediately, instead of timing out.
fn refused(host: &Host, container: &str) -> Result<()> {
    wait::until(&format!("{container} is refused"), wait::SHORT, || {
        for target in ["db", "tasks.db"] {
            let told = get(host, container, target).err().map(|told| format!("{told:#}")).unwrap_or_default();
            ensure!(told.contains("refused"), "{target}: {told:?}");
        }
        Ok(())
    })
}

#[test]
fn allow_from_admits_only_named_callers() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    manager.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    for name in ["api", "other"] {
        cluster.service(&["--name", name, "--network", "app", "--mode", "global"])?;
    }
    let db = ["--name", "db", "--network", "app", "--publish", "8080:80", "--replicas", "2"];
    cluster.service(&[&db[..], &["--allow-from", "api"]].concat())?;
    for name in ["api", "other", "db"] {
        cluster.wait_running(name, 2)?;
    }
    let callers = |name: &str| {
        let of = |host| Ok((host, cluster.container(host, name)?));
        cluster.hosts.iter().map(of).collect::<Result<Vec<(&Host, String)>>>()
    };
    let (api, other) = (callers("api")?, callers("other")?);
    api.iter().try_for_each(|(host, container)| reaches(host, container))?;
    other.iter().try_for_each(|(host, container)| refused(host, container))?;
    // The service's own tasks, and clients of its published port, are always allowed.
    callers("db")?.iter().try_for_each(|(host, container)| reaches(host, container))?;
    cluster.wait_answers(8080)?;
    manager.rnctl(&[
        "run",
        "-d",
        "--name",
        "hand",
        "--network",
        "app",
        cluster_tests::image::IMAGE,
        "rn-testd",
    ])?;
    refused(manager, "hand")?;

    // New tasks refuse others from the first packet.
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (host, container) = &other[0];
        let intruder = scope.spawn(|| {
            let mut tries = 0;
            while !done.load(Ordering::Relaxed) {
                tries += 1;
                if let Ok(answer) = get(host, container, "tasks.db") {
                    return Err(anyhow::anyhow!("try {tries} was answered: {answer}"));
                }
            }
            Ok(tries)
        });
        let updated = cluster.update(&["--force", "db"]);
        done.store(true, Ordering::Relaxed);
        let tries = intruder.join().expect("the intruder's thread")?;
        println!("{tries} tries while all tasks were replaced");
        updated.map(drop)
    })?;

    // Callers can be selected by label. This replaces no tasks.
    let before = cluster.running("db")?.0;
    cluster.update(&["--allow-from-add", "label=tier=front", "--allow-from-rm", "api", "db"])?;
    cluster.update(&["--label-add", "tier=front", "other"])?;
    other.iter().try_for_each(|(host, container)| reaches(host, container))?;
    api.iter().try_for_each(|(host, container)| refused(host, container))?;
    ensure!(cluster.running("db")?.0 == before, "no task was replaced");
    let label = cluster.inspect("db", "{{index .Spec.Labels \"rn.allow-from\"}}")?;
    ensure!(label == "label=tier=front", "{label}");

    cluster.update(&["--allow-from-rm", "label=tier=front", "--allow-from-add", "ghost", "db"])?;
    other.iter().try_for_each(|(host, container)| refused(host, container))?;
    let shown = manager.rnctl(&["service", "inspect", "db"])?;
    ensure!(shown.contains("allowed caller ghost has no effect: there is no such service"), "{shown}");
    cluster.update(&["--isolate=false", "db"])?;
    [api, other].concat().iter().try_for_each(|(host, container)| reaches(host, container))?;
    reaches(manager, "hand")
}
