//! Hosts with both daemons. Only Docker has a swarm and the test image.

use std::{fs, path::PathBuf};

use anyhow::Result;
use nix::mount::{MntFlags, umount2};

use super::{DockerSwarm, IMAGE};
use crate::{Cluster, Host, bench::dockerd::Dockerd, image, lan, wait};

pub struct Lab {
    pub dockerds: Vec<Dockerd>,
    pub cluster: Cluster,
}

impl Lab {
    pub fn new(hosts: usize, init_flags: &str) -> Result<Self> {
        Self::with_settings(hosts, init_flags, "{}")
    }

    /// `settings` is the `daemon.json` of each dockerd.
    pub fn with_settings(hosts: usize, init_flags: &str, settings: &str) -> Result<Self> {
        let mut cluster = Cluster::of(hosts, Host::new)?;
        let mut dockerds = Vec::new();
        for host in &mut cluster.hosts {
            let (theirs, ours) = (host.dir().join("dockerd.json"), host.dir().join("rnd.json"));
            fs::write(&theirs, settings)?;
            fs::write(&ours, "")?;
            let dockerd = Dockerd::beside_with(host, &[&format!("--config-file={}", theirs.display())])?;
            // Without systemd, dockerd mounts its data root on itself, and nothing could be renamed out of it.
            let _ = umount2(&dockerd.dir().join("data"), MntFlags::MNT_DETACH);
            host.flags.push(format!("--config-file={}", ours.display()));
            host.flags.push(format!("--takeover-socket={}", socket(&dockerd).display()));
            dockerds.push(dockerd);
        }
        let manager = cluster.manager().v4();
        dockerds[0].run(&format!("swarm init --advertise-addr {manager} {init_flags}"))?;
        let token = dockerds[0].run("swarm join-token -q worker")?;
        for dockerd in &dockerds[1..] {
            dockerd.run(&format!("swarm join --token {token} {manager}:2377"))?;
        }
        let lab = Self { dockerds, cluster };
        image::build(&lab.archive(), true)?;
        for dockerd in &lab.dockerds {
            forward_in_ingress_sandbox(dockerd)?;
            dockerd.run(&format!("import {} {IMAGE}", lab.archive().display()))?;
        }
        let mut lab = lab;
        lab.cluster.hosts.iter_mut().try_for_each(Host::start)?;
        Ok(lab)
    }

    pub fn swarm(&self) -> DockerSwarm<'_> {
        DockerSwarm { cluster: &self.cluster, socket: socket(&self.dockerds[0]) }
    }

    /// The files of the test image.
    pub fn archive(&self) -> PathBuf {
        self.cluster.manager().dir().join("testweb.tar")
    }
}

pub fn socket(dockerd: &Dockerd) -> PathBuf {
    dockerd.dir().join("sock")
}

/// Docker counts on its mesh's namespace to inherit forwarding from the machine's first one, which a host of the lab is not.
fn forward_in_ingress_sandbox(dockerd: &Dockerd) -> Result<()> {
    let sandbox = dockerd.dir().join("exec/netns/ingress_sbox");
    wait::until("Docker has its ingress sandbox", wait::LONG, || {
        lan::run(lan::command(&sandbox, "sysctl").args(["-qw", "net.ipv4.ip_forward=1"])).map(drop)
    })
}
