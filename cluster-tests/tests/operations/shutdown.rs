//! A machine that shuts down stops its containers in order. Hosts in namespaces have no systemd, so their daemons are told by
//! SIGPWR; `vm/shutdown.rs` has the real thing.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, shutdown, wait};
use nix::sys::signal::Signal;

#[test]
fn a_shutdown_loses_no_request_and_nothing_that_is_being_flushed() -> Result<()> {
    let mut cluster = Cluster::with_image(2)?;
    let load = shutdown::begin(&cluster)?;

    let second = &mut cluster.hosts[1];
    let before = shutdown::processes(second)?;
    second.stop(Signal::SIGTERM)?;
    second.start()?;
    ensure!(shutdown::processes(second)? == before, "a restart of the daemon touches nothing");
    cluster.manager().rnctl(&["wait", "--converged"])?;

    cluster.hosts[1].stop(Signal::SIGPWR)?;
    // The daemon waits only two seconds for their answer. Missed heartbeats would leave another message.
    wait::until("the managers were told", wait::LONG, || {
        let node = cluster.manager().rnctl(&[
            "node",
            "inspect",
            "-f",
            "{{.Status.State}} {{.Status.Message}}",
            "host2",
        ])?;
        ensure!(node.starts_with("down") && node.contains("shut down"), "{node}");
        Ok(())
    })?;
    cluster.wait_running("web", 2)?;
    cluster.hosts[1].reboot()?;
    shutdown::end(&cluster, load)
}

/// Exit code 0 after a stop signal does not mean that the work is done.
#[test]
fn tasks_of_a_single_machine_run_again_after_its_boot() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let polite = "trap 'exit 0' TERM; rn-testd & wait";
    let services = [("job", "--mode=replicated-job"), ("web", "--restart-condition=none")];
    let mut before = Vec::new();
    for (name, flag) in services {
        let host = cluster.manager();
        host.rnctl(&["service", "create", "-d", "--name", name, flag, IMAGE, "sh", "-c", polite])?;
        let container = wait::until("it runs", wait::LONG, || cluster.container(host, name))?;
        host.wait_served(&container)?;
        before.push(container);
    }
    cluster.hosts[0].stop(Signal::SIGPWR)?;
    let exits = std::fs::read_dir(cluster.hosts[0].data_root().join("containers"))?;
    ensure!(exits.flatten().all(|dir| dir.path().join("exit.json").exists()), "a container still runs");
    cluster.hosts[0].reboot()?;
    before.iter().try_for_each(|container| cluster.manager().wait_served(container))
}
