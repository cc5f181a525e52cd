//! `docker network connect` and `disconnect`, with Debian's unmodified client.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, docker::CLIENT, image::IMAGE, wait};

#[test]
fn a_container_is_put_on_networks_and_taken_off_them_at_rest_and_running() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(2)?;
    let (host, worker) = (&cluster.hosts[0], &cluster.hosts[1]);
    for (name, subnet) in [("front", "10.9.1.0/24"), ("back", "10.9.2.0/24")] {
        host.docker(&["network", "create", "-d", "overlay", "--attachable", "--subnet", subnet, name])?;
    }
    host.docker(&["network", "create", "-d", "overlay", "closed"])?;
    host.docker(&["create", "--name", "one", "--network", "front", IMAGE, "sleep", "1000"])?;

    // Like docker-compose: disconnect the container, and connect it again with an alias and an address.
    host.docker(&["network", "disconnect", "front", "one"])?;
    host.docker(&["network", "connect", "--alias", "db", "--ip", "10.9.1.77", "front", "one"])?;
    let back = host.docker(&["network", "inspect", "--format", "{{.Id}}", "back"])?;
    host.docker(&["network", "connect", &back, "one"])?;

    let error = "Error response from daemon";
    for (args, words) in [
        (["connect", "front", "nosuch"], "No such container: nosuch"),
        (["connect", "closed", "one"], "not manually attachable"),
        (["connect", "ingress", "one"], "routing mesh"),
        (["connect", "host", "one"], "connected to host network"),
        (["disconnect", "closed", "one"], "container one is not connected to the network closed"),
    ] {
        host.docker_says(&[&["network"][..], &args[..]].concat(), 1, &[error, words])?;
    }

    host.docker(&["start", "one"])?;
    let addresses = host.docker(&["exec", "one", "ip", "-4", "addr"])?;
    ensure!(addresses.contains("10.9.1.77/24") && addresses.contains("10.9.2."), "{addresses}");
    host.docker_says(&["network", "connect", "closed", "one"], 1, &[error])?;
    let words = "endpoint with name one already exists in network front";
    host.docker_says(&["network", "connect", "front", "one"], 1, &[words])?;
    worker.docker(&["run", "-d", "--name", "two", "--network", "front", IMAGE, "sleep", "1000"])?;
    // It takes a moment until a node knows the containers of another one.
    let finds = |container: &str, name: &str, addr: &str| {
        wait::until(&format!("{container} finds {name}"), wait::SHORT, || {
            let pinged = worker.docker(&["exec", container, "ping", "-4", "-c", "1", "-W", "2", name])?;
            ensure!(pinged.contains(addr), "{pinged}");
            Ok(())
        })
    };
    finds("two", "db", "10.9.1.77")?;

    // While the container runs, changes take effect immediately, and its other networks are not affected.
    host.docker(&["network", "disconnect", "back", "one"])?;
    let addresses = host.docker(&["exec", "one", "ip", "-4", "addr"])?;
    ensure!(addresses.contains("10.9.1.77/24") && !addresses.contains("10.9.2."), "{addresses}");
    host.docker(&["network", "connect", "--alias", "late", "--ip", "10.9.2.55", "back", "one"])?;
    worker.docker(&["run", "-d", "--name", "three", "--network", "back", IMAGE, "sleep", "1000"])?;
    finds("three", "late", "10.9.2.55")?;
    finds("two", "db", "10.9.1.77")?;
    // Connect a container on the machine's default bridge to an overlay, and disconnect it again.
    host.docker(&["run", "-d", "--name", "local", IMAGE, "sleep", "1000"])?;
    host.docker(&["network", "connect", "back", "local"])?;
    finds("three", "local", "10.9.2.")?;
    host.docker(&["network", "disconnect", "back", "local"])?;
    let addresses = host.docker(&["exec", "local", "ip", "-4", "addr"])?;
    ensure!(addresses.contains("172.17.0.") && !addresses.contains("10.9.2."), "{addresses}");
    worker.docker(&["rm", "-f", "three"])?;

    host.docker(&["stop", "-t", "1", "one"])?;
    host.docker(&["network", "disconnect", "back", "one"])?;
    host.docker(&["start", "one"])?;
    let addresses = host.docker(&["exec", "one", "ip", "-4", "addr"])?;
    ensure!(addresses.contains("10.9.1.77/24") && !addresses.contains("10.9.2."), "{addresses}");
    Ok(())
}

/// The program ends at once, so the changes meet starts and ends.
#[test]
fn networks_change_while_a_container_starts_and_ends() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "near"])?;
    host.rnctl(&["network", "create", "-d", "overlay", "--attachable", "far"])?;
    host.rnctl(&["create", "--name", "brief", IMAGE, "true"])?;
    std::thread::scope(|scope| {
        let starts =
            scope.spawn(|| (0..20).try_for_each(|_| host.rnctl(&["start", "-a", "brief"]).map(drop)));
        while !starts.is_finished() {
            for network in ["near", "far"] {
                host.rnctl(&["network", "connect", network, "brief"])?;
                host.rnctl(&["network", "disconnect", network, "brief"])?;
            }
        }
        starts.join().unwrap()
    })?;

    // When the swarm's networks are gone, it starts on those that it has left.
    host.rnctl(&["network", "connect", "far", "brief"])?;
    host.rnctl(&["swarm", "leave", "--force"])?;
    host.rnctl(&["start", "-a", "brief"]).map(drop)
}
