//! firewalld and ufw, which drop unknown traffic by default.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use cluster_tests::{
    Client,
    bench::running::Running,
    image::IMAGE,
    probe,
    vm::{self, Machines},
    wait,
};

use crate::{answers, step};

/// Checks that the firewall still protects the machine: a program that listens there is not reachable from outside.
fn keeps_out(machines: &Machines) -> Result<()> {
    let machine = &machines.all[0];
    machine.sh(
        "systemctl is-active --quiet other || systemd-run --quiet --unit=other /opt/rn/bin/rn-testd 9999",
    )?;
    wait::until("it answers on the machine itself", wait::SHORT, || {
        machine.run(&["/opt/rn/bin/rn-testd", "get", "127.0.0.1:9999"])
    })?;
    let addr = (machines.cluster.hosts[0].v4(), 9999).into();
    ensure!(probe::get_from(&machines.cluster.client.path(), addr, "/").is_err(), "the firewall is off");
    Ok(())
}

/// Checks both directions: published ports answer, and the container and the task reach a server outside.
fn passes(machines: &Machines) -> Result<()> {
    answers(machines)?;
    let (cluster, host) = (&machines.cluster, machines.cluster.manager());
    for container in ["plain".to_owned(), cluster.container(host, "web")?] {
        for addr in [IpAddr::from(cluster.client_port.v4), cluster.client_port.v6.into()] {
            let to = SocketAddr::new(addr, 80).to_string();
            wait::until(&format!("{container} reaches {to}"), wait::SHORT, || {
                host.exec(&container, &["timeout", "5", "rn-testd", "get", &to])
            })?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "boots machines: make test-vm"]
fn containers_work_behind_firewalld_and_ufw() -> Result<()> {
    vm::scenario(1, |machines| {
        let machine = |machines: &Machines, line: &str| machines.all[0].sh(line).map(drop);
        let outside = SocketAddr::new(machines.cluster.client_port.v4.into(), 80);
        let _outside = Running::web(&machines.cluster.client.path(), outside)?;
        step("a container and a service, each with a published port", || {
            machines.cluster.import()?;
            let host = machines.cluster.manager();
            Client::Rnctl
                .run(host, &format!("run -d --name plain --restart always -p 8080:80 {IMAGE} rn-testd"))?;
            host.rnctl(&["swarm", "init", "--advertise-addr", &host.v4().to_string()])?;
            machines.cluster.service(&["--name", "web", "--publish", "8081:80"])?;
            ensure!(keeps_out(machines).is_err(), "there is no firewall yet");
            passes(machines)
        })?;
        step("the neighbour tables, which only a machine's first namespace can size, have grown", || {
            let limits = machines.all[0].sh("cat /proc/sys/net/ipv[46]/neigh/default/gc_thresh3")?;
            ensure!(limits.lines().eq(["65536"; 2]), "{limits}");
            Ok(())
        })?;
        step("firewalld starts", || {
            machine(machines, "systemctl enable --now firewalld")?;
            wait::until("it has its rules", wait::SHORT, || keeps_out(machines))?;
            passes(machines)
        })?;
        step("firewalld reloads", || {
            machine(machines, "firewall-cmd --reload")?;
            passes(machines)
        })?;
        step("reboot with firewalld", || {
            machines.all[0].reboot()?;
            passes(machines)?;
            machine(machines, "systemctl is-active firewalld")
        })?;
        step("ufw in its place", || {
            machine(machines, "systemctl disable --now firewalld; ufw --force enable; systemctl enable ufw")?;
            wait::until("it has its rules", wait::SHORT, || keeps_out(machines))?;
            passes(machines)
        })?;
        step("reboot with ufw", || {
            machines.all[0].reboot()?;
            passes(machines)?;
            machine(machines, "ufw status | grep -q active")
        })
    })
}
