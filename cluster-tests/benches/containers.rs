//! Containers on one machine, compared with Debian's `dockerd` and `podman`. Complete commands are measured, including
//! the start of the client, alternately and with the same image. `docker_api` measures requests without a client
//! program, and `published` the traffic to containers.
//!
//! `make bench BENCHES=containers`

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result};
use cluster_tests::{
    Cluster, Host,
    bench::{
        self,
        dockerd::Dockerd,
        memory,
        podman::Podman,
        requests::post,
        runc::Bundle,
        table::{Aim, Samples, Table, Unit},
    },
    host::{binary, timed},
    image::{self, IMAGE},
    interrupt,
    lan::run as quiet,
};

/// Number of runs of each command.
const RUNS: usize = 15;
/// Number of containers that exist while commands are measured.
const HELD: usize = 100;
/// Number of containers for the memory figures, which include the daemon.
const SMALL: usize = 30;
/// Number of networks that are created one after the other.
const NETWORKS: usize = 200;
/// The published ports of one container.
const PORTS: &str = "20000-20999:20000-20999";

fn main() -> ExitCode {
    bench::run("Containers of one machine", run)
}

/// The daemons and programs that are compared.
struct Machines<'a> {
    ours: &'a Host,
    docker: Dockerd,
    podman: Podman,
}

fn run() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let all = Machines { ours: cluster.manager(), docker: Dockerd::start()?, podman: Podman::new()? };
    let archive = tempfile::Builder::new().suffix(".tar").tempfile()?;
    image::build(archive.path(), true)?;
    let archive = archive.path().display().to_string();
    all.docker.docker(&["import", &archive, IMAGE])?;
    all.podman.podman(&["import", &archive, IMAGE])?;
    all.ours.rnctl(&["network", "create", "app"])?;
    all.docker.docker(&["network", "create", "app"])?;
    all.podman.podman(&["network", "create", "app"])?;

    let mut table = Table::new();
    all.starts(&mut table, &Bundle::new(Path::new(&archive))?)?;
    all.memory(&mut table)?;
    all.commands(&mut table)?;
    all.ports(&mut table)?;
    all.networks(&mut table)?;
    program(&mut table)?;
    table.end();
    Ok(())
}

fn time(samples: &mut Samples, mut command: Command) -> Result<()> {
    interrupt::check()?;
    samples.push_time(timed(|| quiet(&mut command).map(drop))?.0);
    Ok(())
}

fn times<const N: usize>() -> [Samples; N] {
    std::array::from_fn(|_| Samples::new(Unit::Time))
}

impl Machines<'_> {
    /// `run --rm IMAGE true` on each kind of network, and the part of that time that the network takes.
    fn starts(&self, table: &mut Table, bundle: &Bundle) -> Result<()> {
        // Podman's default bridge is called `podman`.
        let kinds = [
            ("none", "none", 0.06),
            ("host", "host", 0.05),
            ("bridge", "podman", 0.07),
            ("app", "app", 0.07),
        ];
        let mut none = Vec::new();
        for (network, of_podman, aim) in kinds {
            let args = |network| ["run", "--rm", "--network", network, IMAGE, "true"];
            let [mut rnctl, mut client, mut dockerd, mut podman, mut runc] = times();
            let mut part = Samples::new(Unit::Time);
            for n in 0..RUNS {
                let (took, _) = timed(|| quiet(&mut self.ours.rnctl_command(&args(network))?).map(drop))?;
                rnctl.push_time(took);
                match none.get(n) {
                    Some(without) => part.push(took.as_secs_f64() - without),
                    None => none.push(took.as_secs_f64()),
                }
                time(&mut client, self.ours.docker_command(&args(network)))?;
                time(&mut dockerd, self.docker.command(&args(network)))?;
                time(&mut podman, self.podman.command(&args(of_podman)))?;
                time(&mut runc, bundle.command())?;
            }
            let what = format!("run --rm --network {network} true");
            table.beside(&format!("rnctl {what}"), &rnctl, "docker, dockerd", &dockerd, Aim::Below(aim));
            table.beside(&format!("rnctl {what}"), &rnctl, "podman", &podman, Aim::AtMost(0.5));
            table.beside(&format!("rnctl {what}"), &rnctl, "runc run", &runc, Aim::AtMost(1.0));
            table.beside(
                &format!("docker {what}, at rnd"),
                &client,
                "docker, dockerd",
                &dockerd,
                Aim::AtMost(0.5),
            );
            if !matches!(network, "none" | "host") {
                table.figure(&format!("what the network {network} is of it"), &part, Aim::Below(0.015));
            }
        }
        Ok(())
    }

    fn hold(&self, range: std::ops::Range<usize>) -> Result<()> {
        for n in range {
            interrupt::check()?;
            let name = format!("held{n}");
            let args = ["run", "-d", "--name", &name, IMAGE, "sleep", "10000"];
            self.ours.docker(&args)?;
            self.docker.docker(&args)?;
        }
        Ok(())
    }

    /// Memory of the daemon and its helper processes for some containers, without the containers' own processes.
    fn memory(&self, table: &mut Table) -> Result<()> {
        self.hold(0..SMALL)?;
        let sum = |dir: &Path, programs: &[&str], daemon: i32| -> Result<Samples> {
            let mut pids = vec![daemon];
            for program in programs {
                pids.extend(memory::processes(program, dir)?);
            }
            let mut samples = Samples::new(Unit::Bytes);
            samples.push(pids.iter().filter_map(|pid| memory::of(*pid).ok()).map(|m| m.pss as f64).sum());
            Ok(samples)
        };
        let ours = sum(self.ours.dir(), &["rn-shim"], self.ours.pid().context("the daemon is gone")?)?;
        let of_docker = ["containerd", "containerd-shim-runc-v2", "docker-proxy"];
        let theirs = sum(self.docker.dir(), &of_docker, self.docker.pid()?)?;
        let what = format!("memory for {SMALL} containers, the daemon's included (Pss)");
        table.beside(&what, &ours, "dockerd, containerd", &theirs, Aim::Below(110.0 * 1024.0 * 1024.0));
        Ok(())
    }

    fn commands(&self, table: &mut Table) -> Result<()> {
        self.hold(SMALL..HELD)?;
        for (what, args) in [
            ("version".to_owned(), &["version"][..]),
            (format!("ps, {HELD} containers"), &["ps"]),
            ("inspect".to_owned(), &["inspect", "held0"]),
            ("exec true".to_owned(), &["exec", "held0", "true"]),
        ] {
            let [mut rnctl, mut client, mut dockerd] = times();
            for _ in 0..RUNS {
                time(&mut rnctl, self.ours.rnctl_command(args)?)?;
                time(&mut client, self.ours.docker_command(args))?;
                time(&mut dockerd, self.docker.command(args))?;
            }
            table.beside(&format!("rnctl {what}"), &rnctl, "docker, dockerd", &dockerd, Aim::AtMost(0.5));
            table.beside(&format!("docker {what}, at rnd"), &client, "docker, dockerd", &dockerd, Aim::None);
        }
        Ok(())
    }

    /// The time that 1,000 published ports add to a start.
    fn ports(&self, table: &mut Table) -> Result<()> {
        let [mut ours, mut theirs] = times();
        let start = |publish: &[&str], command: &dyn Fn(&[&str]) -> Result<Command>| -> Result<f64> {
            let mut args = vec!["run", "-d", "--name", "ports"];
            args.extend_from_slice(publish);
            args.extend([IMAGE, "sleep", "10000"]);
            let (took, _) = timed(|| quiet(&mut command(&args)?).map(drop))?;
            quiet(&mut command(&["rm", "-f", "ports"])?)?;
            Ok(took.as_secs_f64())
        };
        let rnctl = |args: &[&str]| self.ours.rnctl_command(args);
        let docker = |args: &[&str]| Ok(self.docker.command(args));
        for n in 0..RUNS {
            interrupt::check()?;
            ours.push(start(&["-p", PORTS], &rnctl)? - start(&[], &rnctl)?);
            // This is slow because dockerd starts a process for each port and family, so it is only measured once.
            if n == 0 {
                theirs.push(start(&["-p", PORTS], &docker)? - start(&[], &docker)?);
            }
        }
        table.beside("1,000 published ports, on top of a start", &ours, "dockerd", &theirs, Aim::Below(0.05));
        Ok(())
    }

    /// Creates networks one after the other, each with a given subnet, and removes them all at once.
    fn networks(&self, table: &mut Table) -> Result<()> {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for n in 0..NETWORKS {
            interrupt::check()?;
            let body = format!(r#"{{"Name":"n{n}","IPAM":{{"Config":[{{"Subnet":"10.200.{n}.0/24"}}]}}}}"#);
            ours.push(timed(|| post(self.ours.connect()?, "/networks/create", &body))?.0);
            theirs.push(timed(|| post(self.docker.connect()?, "/networks/create", &body))?.0);
        }
        let tenth = NETWORKS / 10;
        for (which, range) in [("first", 0..tenth), ("last", NETWORKS - tenth..NETWORKS)] {
            let [mut a, mut b] = times();
            range.for_each(|n| {
                a.push_time(ours[n]);
                b.push_time(theirs[n]);
            });
            let what = format!("POST /networks/create, the {which} {tenth} of {NETWORKS}");
            table.beside(&what, &a, "dockerd", &b, Aim::Below(0.005));
        }
        let prune = ["network", "prune", "-f"];
        let [mut a, mut b] = times();
        time(&mut a, self.ours.rnctl_command(&prune)?)?;
        time(&mut b, self.docker.command(&prune))?;
        let what = format!("rnctl network prune, {NETWORKS} of them");
        table.beside(&what, &a, "docker, dockerd", &b, Aim::AtMost(0.5));
        Ok(())
    }
}

/// Size and start time of the client program.
fn program(table: &mut Table) -> Result<()> {
    let program = binary("rnctl")?;
    let mut size = Samples::new(Unit::Bytes);
    size.push(fs::metadata(&program)?.len() as f64);
    table.figure("size of rnctl, as built here", &size, Aim::None);
    let [mut a, mut b] = times();
    for _ in 0..RUNS {
        let version = |program: &Path| {
            let mut command = Command::new(program);
            command.arg("--version");
            command
        };
        time(&mut a, version(&program))?;
        time(&mut b, version(Path::new("docker")))?;
    }
    table.beside("rnctl --version", &a, "docker --version", &b, Aim::Below(0.01));
    Ok(())
}
