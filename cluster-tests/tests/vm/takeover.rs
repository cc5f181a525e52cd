//! A takeover from Debian's Docker as its package installs it: under systemd, at its own paths, with its mesh on IPVS.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use cluster_tests::{
    image, probe,
    takeover::{self, DockerSwarm, IMAGE, LEDGER, TAKEOVER},
    vm::{self, Machines},
    wait,
};

use crate::step;

/// Waits until the web server answers and the database keeps `mark`, through each machine.
fn shop_serves(machines: &Machines, mark: &str) -> Result<()> {
    for host in &machines.cluster.hosts {
        let get = |port, path: &str| {
            probe::get_from(&machines.cluster.client.path(), SocketAddr::new(host.v4(), port), path)
        };
        wait::until(&format!("the shop serves through {}", host.name), wait::LONG, || {
            get(8080, "/")?;
            get(8081, &format!("/cgi-bin/put?{mark}"))
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "boots machines: make test-vm"]
fn takeover_goes_there_and_back_and_survives_a_reboot_beside_docker() -> Result<()> {
    vm::scenario(2, |machines| {
        let (cluster, worker) = (&machines.cluster, &machines.all[1]);
        let manager = cluster.manager();
        let [swarm, at_worker] =
            [0, 1].map(|k| DockerSwarm { cluster, socket: cluster.hosts[k].dir().join("docker.sock") });
        let _sockets = [
            machines.all[0].channel.forward(&swarm.socket, "/run/docker.sock")?,
            worker.channel.forward(&at_worker.socket, "/run/docker.sock")?,
        ];
        step("Docker's swarm", || {
            machines.each(|machine| machine.sh("systemctl enable --now docker").map(drop))?;
            // An emulated machine that starts containers under traffic misses heartbeats, and Docker would stop its tasks.
            swarm
                .docker(&format!("swarm init --advertise-addr {} --dispatcher-heartbeat 2m", manager.v4()))?;
            let token = swarm.docker("swarm join-token -q worker")?;
            at_worker.docker(&format!("swarm join --token {token} {}", manager.manager_addr()))?;
            let archive = manager.dir().join("testweb.tar");
            image::build(&archive, true)?;
            let import = format!("import {} {IMAGE}", archive.display());
            swarm.docker(&import).and(at_worker.docker(&import))
        })?;
        step("there and back under traffic, killed at each step", || {
            takeover::there_and_back(&swarm, "ingress", takeover::killed, || {
                worker.sh(&format!("cat /var/lib/docker/{LEDGER}"))
            })
        })?;
        step("there again", || {
            manager.rnctl(&TAKEOVER)?;
            shop_serves(machines, "moved")
        })?;
        step("the worker reboots with both daemons", || {
            worker.reboot()?;
            shop_serves(machines, "rebooted")?;
            ensure!(at_worker.docker("ps -q")?.is_empty(), "Docker runs tasks again");
            Ok(())
        })?;
        step("finish, and remove Docker", || {
            manager.rnctl(&["swarm", "takeover", "--finish", "--yes"])?;
            machines.each(|machine| {
                machine
                    .sh("systemctl disable --now docker.socket docker containerd; rm -r /var/lib/docker")
                    .map(drop)
            })?;
            shop_serves(machines, "finished")?;
            let ledger = worker.sh(&format!("cat /var/lib/rn/{LEDGER}"))?;
            for mark in ["first", "moved", "rebooted", "finished"] {
                ensure!(ledger.contains(mark), "the ledger lacks {mark:?}");
            }
            Ok(())
        })
    })
}
