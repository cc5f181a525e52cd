//! firewalld and ufw, which drop unknown traffic by default.

use anyhow::{Result, ensure};
use cluster_tests::{
    Client,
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

#[test]
#[ignore = "boots machines: make test-vm"]
fn published_ports_answer_behind_firewalld_and_ufw() -> Result<()> {
    vm::scenario(1, |machines| {
        let machine = |machines: &Machines, line: &str| machines.all[0].sh(line).map(drop);
        step("a container and a service, each with a published port", || {
            machines.cluster.import()?;
            let host = machines.cluster.manager();
            Client::Rnctl
                .run(host, &format!("run -d --name plain --restart always -p 8080:80 {IMAGE} rn-testd"))?;
            host.rnctl(&["swarm", "init", "--advertise-addr", &host.v4().to_string()])?;
            machines.cluster.service(&["--name", "web", "--publish", "8081:80"])?;
            ensure!(keeps_out(machines).is_err(), "there is no firewall yet");
            answers(machines)
        })?;
        step("firewalld starts", || {
            machine(machines, "systemctl enable --now firewalld")?;
            wait::until("it has its rules", wait::SHORT, || keeps_out(machines))?;
            answers(machines)
        })?;
        step("firewalld reloads", || {
            machine(machines, "firewall-cmd --reload")?;
            answers(machines)
        })?;
        step("reboot with firewalld", || {
            machines.all[0].reboot()?;
            answers(machines)?;
            machine(machines, "systemctl is-active firewalld")
        })?;
        step("ufw in its place", || {
            machine(machines, "systemctl disable --now firewalld; ufw --force enable; systemctl enable ufw")?;
            wait::until("it has its rules", wait::SHORT, || keeps_out(machines))?;
            answers(machines)
        })?;
        step("reboot with ufw", || {
            machines.all[0].reboot()?;
            answers(machines)?;
            machine(machines, "ufw status | grep -q active")
        })
    })
}
