//! The main scenario on three virtual machines, with reboots, power failures and bad lines.

use std::{fs, os::unix::fs::PermissionsExt, process::Command, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    host::binary,
    lan::run,
    probe, repository,
    vm::{self, Machines},
    wait,
};

use crate::step;

const MACHINES: [&str; 3] = ["host1", "host2", "host3"];

/// Forms a swarm of the machines with the script from `deploy/vagrant`.
fn form(machines: &Machines) -> Result<()> {
    let lan = machines.cluster.lan.name();
    let mut on = String::from("#!/bin/sh\ncase $1 in\n");
    for machine in &machines.all {
        on.push_str(&format!("{}) agent={} ;;\n", machine.name, machine.channel.agent));
    }
    on.push_str(&format!("esac\nexec {} run {lan} $agent sh -c \"$3\"\n", binary("rn-vm")?.display()));
    let dir = tempfile::tempdir()?;
    let program = dir.path().join("on");
    fs::write(&program, on)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let script = repository::path("deploy/vagrant/swarm.sh");
    let output = run(Command::new(script).args(MACHINES).env("INTERFACE", "eth0").env("ON", &program))?;
    print!("{}", String::from_utf8_lossy(&output.stdout));
    machines.cluster.wait_ready(3)
}

/// Checks that `web` has three tasks, that every node answers over IPv4 and IPv6 and uses all tasks, and that tasks see
/// the client's address.
fn serves(cluster: &Cluster) -> Result<()> {
    cluster.wait_running("web", 3)?;
    cluster.wait_answers(8080)?;
    for addr in cluster.everywhere(8080) {
        wait::until(&format!("{addr} spreads over all tasks"), wait::SHORT, || {
            let tally = probe::tcp_many(&cluster.client.path(), addr, 12)?;
            tally.assert_clean(&addr.to_string())?;
            ensure!(tally.by_task().len() == 3, "{:?}", tally.by_task());
            let clients: Vec<_> = tally.clients().into_keys().collect();
            ensure!(clients == [cluster.client_addr(addr.ip())], "tasks saw {clients:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Creates a service and waits until all machines have applied it, to measure how long that takes.
fn converges(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.service(&["--name", name, "--network", "app", "--replicas", "3"])?;
    cluster.manager().rnctl(&["wait", "--converged", "--timeout", "300s"])?;
    cluster.manager().rnctl(&["service", "rm", name]).map(drop)
}

#[test]
#[ignore = "boots machines: make test-vm"]
fn three_machines_serve_and_come_back() -> Result<()> {
    vm::scenario(3, |machines| {
        step("a swarm by deploy/vagrant/swarm.sh", || form(machines))?;
        step("an image on each machine", || machines.cluster.import())?;
        step("a service with a published port: every machine answers, tasks see the client", || {
            machines.cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
            let web = ["--name", "web", "--network", "app", "--replicas", "3", "--publish", "8080:80"];
            machines.cluster.service(&web)?;
            serves(&machines.cluster)
        })?;
        step("tasks find each other by name", || {
            for host in &machines.cluster.hosts {
                let container = machines.cluster.container(host, "web")?;
                for name in ["web:80", "tasks.web:80"] {
                    wait::until(name, wait::SHORT, || host.exec(&container, &["rn-testd", "get", name]))?;
                }
            }
            Ok(())
        })?;

        step("a worker reboots", || {
            machines.all[1].reboot()?;
            machines.cluster.wait_ready(3)?;
            serves(&machines.cluster)
        })?;
        step("the manager loses its power; the others answer meanwhile", || {
            machines.all[0].cut_power()?;
            for host in &machines.cluster.hosts[1..] {
                let addr = (host.v4(), 8080).into();
                wait::until(&format!("{addr} answers"), wait::SHORT, || {
                    probe::get_from(&machines.cluster.client.path(), addr, "/")
                })?;
            }
            machines.all[0].switch_on()?;
            machines.all[0].wait_up()?;
            machines.cluster.wait_ready(3)?;
            serves(&machines.cluster)
        })?;
        step("all lose their power at once", || {
            for machine in &mut machines.all {
                machine.cut_power()?;
            }
            for machine in &mut machines.all {
                machine.switch_on()?;
            }
            machines.cluster.wait_ready(3)?;
            serves(&machines.cluster)
        })?;

        step("a worker's cable is pulled and put back", || {
            let port = &machines.all[2].port;
            machines.cluster.lan.cut(port)?;
            wait::until("it is down", wait::LONG, || {
                let list = machines.cluster.manager().rnctl(&[
                    "node",
                    "ls",
                    "--format",
                    "{{.Hostname}} {{.Status}}",
                ])?;
                ensure!(list.contains("host3 Down"), "{list}");
                Ok(())
            })?;
            machines.cluster.wait_running("web", 3)?;
            machines.cluster.lan.heal(port)?;
            machines.cluster.wait_ready(3)
        })?;
        for (delay, loss) in [(0, 0), (50, 0), (50, 5), (200, 10)] {
            for machine in &machines.all {
                machine.impair(Duration::from_millis(delay), loss)?;
            }
            let name = format!("three new tasks have converged with {delay} ms and {loss}% loss each way");
            step(&name, || converges(&machines.cluster, "late"))?;
        }
        for machine in &machines.all {
            machine.repair()?;
        }
        step("and all is as before", || {
            machines.cluster.manager().rnctl(&["service", "update", "--force", "web"])?;
            serves(&machines.cluster)
        })
    })
}
