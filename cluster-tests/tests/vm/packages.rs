//! The packages: installation, upgrade, removal and purge.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{
    Client,
    http_load::{Clients, HttpLoad},
    image::IMAGE,
    probe,
    vm::{self, Machines, disk},
    wait,
};

use crate::{REMOVE_DOCKER, answers, step};

/// A script that lists everything that a daemon could leave on a machine.
const INVENTORY: &str = "
    ip -br link | cut -d' ' -f1 | sed 's/@.*//;s/^/link /' | sort
    ip rule; ip -6 rule; ip route show table all proto 114; nft list tables
    find /sys/fs/cgroup -type d -name rn
    grep -E ' /(var/lib|run)/rn' /proc/mounts || true
    pgrep -a 'rn-|rnd' | grep -v rn-vm || true
    ls -d /var/lib/rn /run/rn /run/docker.sock /etc/rn/* /usr/bin/rn* /usr/lib*/cni/rn* /etc/systemd/system/*/rnd.service 2>/dev/null || true";

/// The scripts that handle a kind of package.
struct Format {
    /// The target of `make` that builds it.
    target: &'static str,
    install: &'static str,
    /// What takes long before an upgrade, and is no part of it.
    prepare_upgrade: &'static str,
    upgrade: &'static str,
    remove: &'static str,
    install_again: &'static str,
    purge: &'static str,
}

/// The upgrade is to the same package with a higher version.
const DEB: Format = Format {
    target: "deb",
    install: "dpkg -i /opt/rn/rn.deb",
    prepare_upgrade: "
        cd /root
        dpkg-deb -R /opt/rn/rn.deb next
        sed -i 's/^Version: .*/&+next/' next/DEBIAN/control
        dpkg-deb --root-owner-group -Znone -b next next.deb
        rm -r next",
    upgrade: "dpkg -i /root/next.deb && dpkg-query -W -f '${Version}' rn | grep '+next$'",
    remove: "dpkg -r rn",
    install_again: "dpkg -i /root/next.deb",
    purge: "dpkg -P rn",
};

/// The machines run Debian, whose rpm knows no installed packages. `--reinstall` runs the scripts as an upgrade does.
const RPM: Format = Format {
    target: "rpm",
    install: "rpm -i --nodeps /opt/rn/rn.rpm",
    prepare_upgrade: "true",
    upgrade: "rpm --reinstall --nodeps /opt/rn/rn.rpm",
    remove: "rpm -e rn",
    install_again: "rpm -i --nodeps /opt/rn/rn.rpm",
    purge: "systemctl stop rnd && /usr/libexec/rn/postrm purge && rpm -e rn && rm -f /etc/rn/daemon.json*",
};

/// A script that creates objects of somebody else, which must be kept.
const OTHERS: &str = "
    nft add table inet mine
    ip link add mine type bridge
    echo '{\"labels\": [\"colour=blue\"]}' >/etc/rn/daemon.json
    touch /etc/rn/note";

fn sh(machines: &Machines, line: &str) -> Result<String> {
    machines.all[0].sh(line)
}

/// Runs a script whose output is only of interest if it fails.
fn manage(machines: &Machines, script: &str) -> Result<()> {
    sh(machines, &format!("exec >&2; {script}")).map(drop)
}

/// The pids of the servers in the containers.
fn servers(machines: &Machines) -> Result<String> {
    sh(machines, "pgrep -x rn-testd | sort")
}

/// Upgrades the package while clients send requests. No request fails, the containers keep running, and the daemon is replaced.
fn upgrade(machines: &Machines, format: &Format) -> Result<()> {
    let cluster = &machines.cluster;
    let (before, daemon) = (servers(machines)?, sh(machines, "pgrep -x rnd")?);
    let load = HttpLoad::start(vec![Clients {
        ns: cluster.client.path(),
        targets: [8080, 8081].into_iter().flat_map(|port| cluster.everywhere(port)).collect(),
        keep_alive: 4,
        think: Duration::from_millis(200),
        new_per_second: 5,
    }]);
    load.wait_for(20);
    manage(machines, format.upgrade)?;
    machines.wait_daemon(0)?;
    load.wait_for(20);
    let report = load.stop()?;
    ensure!(report.failures.is_empty(), "{:?}", report.failures);
    ensure!(sh(machines, "pgrep -x rnd")? != daemon, "the old daemon is still there");
    ensure!(servers(machines)? == before, "containers were started anew");
    Ok(())
}

#[test]
#[ignore = "boots machines: make test-vm"]
fn deb_is_installed_upgraded_under_traffic_removed_and_purged() -> Result<()> {
    life_cycle(&DEB)
}

#[test]
#[ignore = "boots machines: make test-vm"]
fn rpm_is_installed_upgraded_under_traffic_removed_and_purged() -> Result<()> {
    life_cycle(&RPM)
}

fn life_cycle(format: &Format) -> Result<()> {
    let package = disk::package(format.target)?;
    vm::bare(1, &[skip::Need::Made { path: &package, target: format.target }], |machines| {
        sh(machines, REMOVE_DOCKER)?;
        let clean = sh(machines, INVENTORY)?;
        step("install", || {
            manage(machines, format.install)?;
            sh(machines, "systemctl is-enabled rnd")?;
            machines.wait_daemon(0)?;
            ensure!(sh(machines, "stat -Lc %G /var/run/docker.sock")? == "docker", "the socket's group");
            Ok(())
        })?;
        step("a container and a service, each with a published port", || {
            machines.cluster.import()?;
            let host = machines.cluster.manager();
            let plain = format!("run -d --name plain --restart always -p 8080:80 {IMAGE} rn-testd");
            Client::Rnctl.run(host, &plain)?;
            host.rnctl(&["swarm", "init", "--advertise-addr", &host.v4().to_string()])?;
            machines.cluster.service(&["--name", "web", "--publish", "8081:80"])?;
            answers(machines)
        })?;
        sh(machines, OTHERS)?;
        step("another version", || manage(machines, format.prepare_upgrade))?;
        step("upgrade", || upgrade(machines, format))?;
        let labels = machines.cluster.manager().rnctl(&["info", "--format", "{{json .Labels}}"])?;
        ensure!(labels.contains("colour=blue"), "the administrator's settings: {labels}");

        step("remove, and install again: containers go on", || {
            let before = servers(machines)?;
            manage(machines, format.remove)?;
            ensure!(sh(machines, "pgrep -x rnd || true")?.is_empty(), "the daemon runs without its package");
            let addr = (machines.cluster.hosts[0].v4(), 8080).into();
            probe::get_from(&machines.cluster.client.path(), addr, "/")?;
            manage(machines, format.install_again)?;
            machines.wait_daemon(0)?;
            answers(machines)?;
            ensure!(servers(machines)? == before, "containers were started anew");
            Ok(())
        })?;

        step("purge", || manage(machines, format.purge))?;
        wait::until("all of it is gone, and nothing else", wait::SHORT, || {
            let left = sh(machines, INVENTORY)?;
            let new: Vec<&str> = left.lines().filter(|line| !clean.lines().any(|was| was == *line)).collect();
            ensure!(new == ["link mine", "table inet mine", "/etc/rn/note"], "{new:?}");
            Ok(())
        })
    })
}
