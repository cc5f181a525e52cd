//! Two daemons in one network namespace, each in its own swarm.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, image, image::IMAGE, probe, wait};
use nix::sys::signal::Signal;

fn publish(host: &Host, port: u16) -> Result<()> {
    let port = format!("{port}:80");
    host.rnctl(&["service", "create", "-d", "--name", "web", "--publish", &port, IMAGE, "/bin/rn-testd"])?;
    Ok(())
}

fn answers(cluster: &Cluster, port: u16) -> Result<()> {
    let addr = SocketAddr::new(cluster.hosts[0].v4(), port);
    wait::until(&format!("{addr} answers"), wait::LONG, || {
        probe::get_from(&cluster.client.path(), addr, "/").map(drop)
    })
}

/// With different ports and `--shared-namespace`, two daemons can share a machine.
#[test]
fn two_daemons_share_a_namespace_when_configured() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let first = &cluster.hosts[0];
    publish(first, 8080)?;
    answers(&cluster, 8080)?;

    // With default settings, the ports of both conflict. Each error names the port, the process that uses it and the
    // flag that changes it.
    let mut second = first.beside("beside")?;
    second.start()?;
    let addr = second.v4().to_string();
    let init = [
        "swarm",
        "init",
        "--advertise-addr",
        &addr,
        "--listen-addr",
        "0.0.0.0:2378",
        "--data-path-port",
        "4790",
    ];
    second.says(&init, &["7946/udp", "rnd (pid ", "in use by", "--gossip-port"])?;
    second.stop(Signal::SIGTERM)?;
    second.flags = ["--gossip-port", "7947", "--shared-namespace"].map(str::to_owned).to_vec();
    second.start()?;
    second.says(&init[..4], &["2377", "rnd (pid ", "in use by", "--listen-addr"])?;

    second.rnctl(&init)?;
    let archive = second.dir().join("image.tar");
    image::build(&archive, true)?;
    second.rnctl(&["import", &archive.display().to_string(), IMAGE])?;
    publish(&second, 8081)?;
    for port in [8081, 8080] {
        answers(&cluster, port)?;
    }
    let networks = second.rnctl(&["network", "ls", "--format", "{{.Name}}"])?;
    ensure!(networks.lines().any(|name| name == "rn_gwbridge"), "{networks}");

    // When one daemon leaves its swarm, it only removes its own objects.
    second.rnctl(&["swarm", "leave", "--force"])?;
    answers(&cluster, 8080)?;
    first.rnctl(&["service", "update", "--force", "web"])?;
    answers(&cluster, 8080)
}
