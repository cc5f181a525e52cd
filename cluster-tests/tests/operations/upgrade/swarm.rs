//! A swarm goes from a released version to this build, node by node under traffic, then through a reboot, and back.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    host::binary,
    http_load::{self, Clients, HttpLoad},
    lan::run,
    probe, wait,
};
use nix::sys::signal::Signal;

use super::{
    release::Release,
    shown::{self, Shown},
    stock::{BRIDGED_PORT, BY_HAND, MOVING, Released, rnctl},
};

/// The order in which hosts change their version: a manager, the worker, the other managers.
const ORDER: [usize; 4] = [0, 3, 1, 2];
const MANAGERS: usize = 3;
/// Under a new leader, this build gossips as it does beyond 32 nodes.
const LARGE_CLUSTER: &str = "--gossip-threshold=2";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    Released,
    ThisBuild,
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn a_swarm_goes_up_and_down_under_an_old_leader() -> Result<()> {
    Release::chosen().try_for_each(|release| up_and_down(release, Version::Released).context(release.commit))
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn a_swarm_goes_up_and_down_under_a_new_leader() -> Result<()> {
    Release::chosen().try_for_each(|release| up_and_down(release, Version::ThisBuild).context(release.commit))
}

fn up_and_down(release: Release, leader: Version) -> Result<()> {
    let mut journey = Journey::begin(release, leader)?;
    let travelled = (|| {
        journey.roll(Version::ThisBuild).context("up")?;
        journey.connect().context("connect")?;
        journey.reboot().context("reboot")?;
        let down = if release.format == 1 { journey.revert() } else { journey.roll(Version::Released) };
        down.context("down")
    })();
    journey.faults.extend(travelled.err().map(|error| format!("{error:#}")));
    if !journey.faults.is_empty() {
        journey.print_warnings();
    }
    ensure!(journey.faults.is_empty(), "{}", journey.faults.join("\n"));
    Ok(())
}

struct Journey {
    swarm: Released,
    /// Which version leads, as long as a manager has it.
    leader: Version,
    stored: [Shown; 2],
    contents: BTreeMap<String, String>,
    /// What went wrong without stopping the journey.
    faults: Vec<String>,
}

impl Journey {
    fn begin(release: Release, leader: Version) -> Result<Self> {
        let swarm = Released::stocked(release)?;
        swarm.settle()?;
        let (stored, contents) = (swarm.stored()?, swarm.contents()?);
        Ok(Self { swarm, leader, stored, contents, faults: Vec::new() })
    }

    /// Takes one host after the other to this version. After each, a service is updated.
    fn roll(&mut self, to: Version) -> Result<()> {
        let targets = self.wait_answers()?;
        let (running, asked) = (self.swarm.running()?, self.swarm.asked_inside()?);
        let (ns, think) = (self.swarm.cluster.client.path(), Duration::from_millis(200));
        let load = HttpLoad::start(vec![Clients {
            ns,
            keep_alive: targets.len(),
            targets,
            think,
            new_per_second: 40,
        }]);
        let rolled = ORDER.into_iter().try_for_each(|k| {
            println!("{:.1?}: host{} goes to {to:?}", load.elapsed(), k + 1);
            self.replace(k, to)?;
            self.elect()?;
            self.swarm.settle()?;
            std::thread::sleep(self.swarm.release.stale_backends_time());
            println!("{:.1?}: {MOVING} is updated", load.elapsed());
            self.update()
        });
        let mut report = load.stop()?;
        if self.deletes_bridge_table(to) {
            // The bridges' ports are closed until the daemon has written the table again. `settle` has seen it do so.
            report.failures.retain(|failure| failure.target.port() != BRIDGED_PORT);
        }
        if !report.failures.is_empty() {
            self.faults.push(format!("to {to:?}: {}", http_load::describe(&report.failures)));
        }
        rolled?;

        let mut inside = 0;
        for (client, log) in self.swarm.asked_inside()? {
            let news = log.strip_prefix(asked.get(&client).map_or("", String::as_str)).unwrap_or(&log);
            let (answered, failed): (Vec<_>, Vec<_>) =
                news.trim().lines().partition(|line| *line == "answered");
            if answered.is_empty() || !failed.is_empty() {
                let first = &failed[..failed.len().min(3)];
                self.faults.push(format!(
                    "to {to:?}: {client}: {} answered, {} failed: {first:?}",
                    answered.len(),
                    failed.len()
                ));
            }
            inside += answered.len();
        }
        println!(
            "{} to {to:?}, leader {:?}: {} requests from outside and {inside} from containers were answered",
            self.swarm.release.commit,
            self.leader,
            report.done()
        );
        self.compare(&running, &self.swarm.running()?);
        self.check_stored()
    }

    fn replace(&mut self, k: usize, to: Version) -> Result<()> {
        let programs = self.swarm.release.programs()?;
        let deletes_table = self.deletes_bridge_table(to) && BY_HAND.contains(&k);
        let host = &mut self.swarm.cluster.hosts[k];
        host.stop(Signal::SIGTERM)?;
        host.release = (to == Version::Released).then_some(programs);
        host.flags.retain(|flag| flag != LARGE_CLUSTER);
        if to == Version::ThisBuild && self.leader == Version::ThisBuild {
            host.flags.push(LARGE_CLUSTER.into());
        }
        if deletes_table {
            run(host.ns.command("nft").args(["delete", "table", "inet", "rn-bridge"]))?;
        }
        host.start()?;
        if k < MANAGERS {
            self.swarm.cluster.ask(k);
        }
        self.swarm.settle()
    }

    fn deletes_bridge_table(&self, to: Version) -> bool {
        to == Version::Released && !self.swarm.release.replaces_bridge_table()
    }

    fn version(&self, k: usize) -> Version {
        if self.swarm.cluster.hosts[k].release.is_some() { Version::Released } else { Version::ThisBuild }
    }

    /// Lets a manager of the wanted version lead, if there is one. The leader stops when the third manager lacks the last
    /// entry, and so cannot be elected.
    fn elect(&mut self) -> Result<()> {
        let Some(wanted) = (0..MANAGERS).find(|k| self.version(*k) == self.leader) else { return Ok(()) };
        // On a busy machine, there may be other elections meanwhile.
        for attempt in 0..5 {
            let leader = self.swarm.cluster.leader()?;
            if self.version(leader) == self.leader {
                return Ok(());
            }
            let third = (0..MANAGERS).find(|k| ![wanted, leader].contains(k)).context("no third")?;
            let cluster = &mut self.swarm.cluster;
            cluster.ask(wanted);
            cluster.hosts[third].stop(Signal::SIGTERM)?;
            let write = format!("node update --label-add election={wanted}.{attempt} host3");
            wait::until("two managers agree", wait::LONG, || rnctl(cluster.manager(), &write))?;
            cluster.hosts[leader].stop(Signal::SIGTERM)?;
            cluster.hosts[third].start()?;
            wait::until("another manager leads", wait::LONG, || {
                ensure!(cluster.leader()? != leader);
                Ok(())
            })?;
            cluster.hosts[leader].start()?;
            self.swarm.settle()?;
        }
        anyhow::bail!("no manager of {:?} is elected", self.leader)
    }

    /// Moves a task to the next host, so that each version starts and ends tasks, and tells the other of it.
    fn update(&self) -> Result<()> {
        let cluster = &self.swarm.cluster;
        let (before, _) = cluster.running(MOVING)?;
        let on = cluster.hosts.iter().position(|host| before.iter().any(|(_, node)| *node == host.name));
        let next = &cluster.hosts[on.map_or(0, |k| (k + 1) % cluster.hosts.len())].name;
        let constraints = cluster.inspect(MOVING, "{{json .Spec.TaskTemplate}}")?;
        let earlier = cluster.hosts.iter().map(|host| format!("node.hostname=={}", host.name));
        let earlier: String =
            earlier.filter(|c| constraints.contains(c)).map(|c| format!("--constraint-rm {c} ")).collect();
        rnctl(
            cluster.manager(),
            &format!("service update -d {earlier} --constraint-add node.hostname=={next} {MOVING}"),
        )?;
        wait::until(&format!("{MOVING} runs on {next}"), wait::LONG, || {
            let (now, list) = cluster.running(MOVING)?;
            ensure!(matches!(&now[..], [(_, node)] if node == next), "{list}");
            Ok(())
        })?;
        self.swarm.settle()
    }

    /// A container that the released version has started gets another network and loses it again, and keeps its first.
    fn connect(&self) -> Result<()> {
        let cluster = &self.swarm.cluster;
        let (host, name) = (&cluster.hosts[3], "overlaid-host4");
        let first =
            || host.exec(name, &["sh", "-c", "ip -o addr | awk '$2 == \"eth0\" {print $1, $4}' | sort"]);
        let before = first()?;
        // Managers of format 1 cannot change an attachment.
        match self.swarm.release.format {
            1 => rnctl(host, "network create --subnet 10.7.0.0/24 more")?,
            _ => {
                rnctl(cluster.manager(), "network create -d overlay --attachable --subnet 10.7.0.0/24 more")?
            }
        };
        rnctl(host, &format!("network connect more {name}"))?;
        ensure!(host.exec(name, &["ip", "addr"])?.contains("inet 10.7.0."));
        rnctl(host, &format!("network disconnect more {name}"))?;
        ensure!(rnctl(host, &format!("port {name}"))?.contains("9080"));
        let now = first()?;
        ensure!(now == before && now.contains("10.6.0.205"), "eth0 was {before}, is {now}");
        self.wait_answers().map(drop)
    }

    /// The way back to format 1, which takes a reboot. No client asks meanwhile.
    fn revert(&mut self) -> Result<()> {
        for k in [3, 0, 1, 2] {
            println!("host{} goes to format 1", k + 1);
            let programs = self.swarm.release.programs()?;
            let host = &mut self.swarm.cluster.hosts[k];
            host.stop(Signal::SIGTERM)?;
            let mut rnd = host.ns.command(binary("rnd")?);
            rnd.arg("--data-root").arg(host.data_root()).arg("--exec-root").arg(host.exec_root());
            run(rnd.arg("--revert-to-format-1"))?;
            host.release = Some(programs);
            host.flags.retain(|flag| flag != LARGE_CLUSTER);
            host.reboot()?;
            self.swarm.settle()?;
            self.update()?;
            self.wait_answers()?;
        }
        self.check_stored()
    }

    /// Each host loses its power in turn. No client asks meanwhile.
    fn reboot(&mut self) -> Result<()> {
        for k in ORDER {
            self.swarm.cluster.hosts[k].reboot()?;
            self.swarm.settle()?;
        }
        self.wait_answers()?;
        self.swarm.settle()?;
        self.check_stored()
    }

    /// Waits until every published port answers, and returns the addresses.
    fn wait_answers(&self) -> Result<Vec<SocketAddr>> {
        let cluster = &self.swarm.cluster;
        let mut all: Vec<_> =
            self.swarm.mesh_ports().iter().flat_map(|port| cluster.everywhere(*port)).collect();
        for host in BY_HAND.map(|k| &cluster.hosts[k]) {
            all.extend(self.swarm.host_ports().iter().map(|port| SocketAddr::new(host.v4(), *port)));
        }
        for addr in &all {
            wait::until(&format!("{addr} answers"), wait::LONG, || {
                (0..8).try_for_each(|_| probe::get_from(&cluster.client.path(), *addr, "/").map(drop))
            })?;
        }
        Ok(all)
    }

    fn check_stored(&mut self) -> Result<()> {
        for (k, before) in BY_HAND.into_iter().zip(&self.stored) {
            self.faults.extend(shown::lost(before, &self.swarm.cluster.hosts[k])?);
        }
        self.compare(&self.contents.clone(), &self.swarm.contents()?);
        Ok(())
    }

    fn compare(&mut self, before: &BTreeMap<String, String>, now: &BTreeMap<String, String>) {
        let changed = before.iter().filter(|(what, was)| now.get(*what) != Some(was));
        self.faults.extend(changed.map(|(what, was)| format!("{what} was {was:?}, is {:?}", now.get(what))));
        let more = now.keys().filter(|what| !before.contains_key(*what));
        self.faults.extend(more.map(|what| format!("{what} is new")));
    }

    fn print_warnings(&self) {
        for host in &self.swarm.cluster.hosts {
            let log = std::fs::read_to_string(host.log()).unwrap_or_default();
            let bad =
                log.lines().filter(|line| [" WARN ", " ERROR ", "panicked"].iter().any(|w| line.contains(w)));
            // The first release logs every message of Raft that is late.
            let bad: Vec<&str> = bad.filter(|line| !line.contains("AppendEntries")).collect();
            println!("--- {}\n{}", host.name, bad[bad.len().saturating_sub(20)..].join("\n"));
        }
    }
}
