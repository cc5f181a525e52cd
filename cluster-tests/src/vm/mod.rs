//! Hosts that are virtual machines. Each has its own kernel, disk, init system and cable. So it can boot, lose its
//! power, and show what a namespace cannot: a machine with only cgroup v2, with systemd and udev, and with other
//! firewalls.
//!
//! * [`machine`]: one machine. [`channel`]: the connection to it, for commands and for clients of its daemon.
//! * [`disk`]: what the machines boot (created by `cluster-tests/vm/image.sh`), and the disk with this build's programs.
//!
//! The machines are on a [`Lan`](crate::Lan) together with the client, and belong to a [`Cluster`] whose methods work
//! as with namespace hosts: `rnctl` and `docker` run here, only the daemon runs in the machine. The processor is
//! emulated and about twelve times slower than the real one. So these tests check behaviour, and at most ratios within
//! a run.

pub mod channel;
pub mod disk;
pub mod machine;

use std::thread;

use anyhow::{Context, Result, anyhow};

pub use machine::Machine;

use crate::{Cluster, Host, wait};

/// Factor for all time limits.
const PATIENCE: u32 = 4;

/// Booted machines, and the cluster of their daemons.
pub struct Machines {
    // Dropped first, so that the machines are switched off before the segment is deleted.
    /// The machines, in the order of the cluster's hosts.
    pub all: Vec<Machine>,
    /// The hosts as clients see them.
    pub cluster: Cluster,
}

impl Machines {
    /// Boots `n` machines, without daemons.
    pub fn boot(n: usize) -> Result<Self> {
        wait::be_patient(PATIENCE);
        let mut all = Vec::new();
        let cluster = Cluster::of(n, |lan, dir, name| {
            let programs = dir.join("programs.img");
            if !programs.exists() {
                disk::programs(&programs)?;
            }
            let port = lan.tap()?;
            let mut machine = Machine::new(lan, &port, &dir.join(name), name, &programs)?;
            machine.switch_on()?;
            all.push(machine);
            Host::elsewhere(port, dir.join(name), name)
        })?;
        let machines = Self { all, cluster };
        for machine in &machines.all {
            machine.wait_up()?;
        }
        Ok(machines)
    }

    /// Installs rn on all machines, as `deploy/vagrant` does, and waits until the daemons answer.
    pub fn install(&self) -> Result<()> {
        let script = "cp -r /opt/rn/libraries/. / && sh /opt/rn/deploy/vagrant/provision.sh /opt/rn";
        self.each(|machine| machine.sh(script).map(drop))
    }

    /// Calls `work` for all machines in parallel.
    pub fn each(&self, work: impl Fn(&Machine) -> Result<()> + Sync) -> Result<()> {
        thread::scope(|scope| {
            let work = &work;
            let all: Vec<_> = self.all.iter().map(|machine| scope.spawn(move || work(machine))).collect();
            all.into_iter().try_for_each(|one| one.join().map_err(|_| anyhow!("a thread panicked"))?)
        })
    }

    /// Waits until the daemon of a machine answers, for example after a boot.
    pub fn wait_daemon(&self, k: usize) -> Result<()> {
        let host = &self.cluster.hosts[k];
        wait::until(&format!("the daemon of {} answers", host.name), wait::LONG, || host.rnctl(&["version"]))
            .map(drop)
    }

    /// Runs a scenario. If it fails, the last lines of all machines' logs are printed.
    pub fn during(mut self, scenario: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let result = scenario(&mut self);
        if result.is_err() {
            for machine in &self.all {
                eprintln!("--- {}\n{}", machine.name, machine.last_words());
            }
        }
        result
    }
}

/// Boots `n` machines with rn and runs a scenario. Skips the test if that is not possible here.
pub fn scenario(n: usize, scenario: impl FnOnce(&mut Machines) -> Result<()>) -> Result<()> {
    bare(n, &[], |machines| {
        machines.install().context("install")?;
        scenario(machines)
    })
}

/// Like [`scenario`], on machines without rn, and with further needs.
pub fn bare(
    n: usize,
    needs: &[skip::Need<'_>],
    scenario: impl FnOnce(&mut Machines) -> Result<()>,
) -> Result<()> {
    let images = disk::images()?.join("version");
    let image = skip::Need::Made { path: &images, target: "test-vm" };
    let needs = [&[skip::Need::Root, skip::Need::Namespaces, disk::emulator(), image][..], needs].concat();
    if skip::unless(&needs) {
        return Ok(());
    }
    Machines::boot(n).context("boot")?.during(scenario)
}
