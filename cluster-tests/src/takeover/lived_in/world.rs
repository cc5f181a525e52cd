//! The hosts of a scenario, with its stacks as the operator has last deployed them.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use super::{
    Side,
    app::{App, PROXY_NETWORK, Role, Stack, Storage, Target, hostname},
    scenario::{Disk, Project, Scenario},
    witness::{Daemon, Witness},
};
use crate::{
    host::{self, success},
    takeover::{IMAGE, Lab, lab},
    wait,
};

/// As people have it. Most of it would not work for a second daemon.
const SETTINGS: &str = r#"{"labels": ["site=office"], "dns-search": ["office.test"], "bip": "172.30.0.1/24",
    "metrics-addr": "127.0.0.1:9323", "experimental": true, "log-driver": "json-file", "log-opts": {"max-size": "1m"}}"#;
pub const SMALL_DISK_BYTES: usize = 4 << 20;
pub const PROJECT: [&str; 2] = ["notes-db-1", "notes-app-1"];
pub const OLD_VOLUME: &str = "attic";

/// A state in which a command may rightly fail.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// This file is too large for rn's disk.
    LargeFile(PathBuf),
    /// This directory has another name.
    LostDirectory(PathBuf),
    DockerdDown,
    DrainedInDocker(usize),
}

pub struct World {
    pub lab: Lab,
    pub witness: Witness,
    pub scenario: Scenario,
    pub stacks: Vec<Stack>,
    pub daemons: Vec<Daemon>,
    pub obstacles: BTreeSet<Obstacle>,
    /// Services whose update has paused, or whose image has lost its name.
    pub damaged: BTreeSet<String>,
    /// The stacks that the operator has changed on either side.
    pub touched: BTreeSet<String>,
    pub has_had_outage: bool,
    pub is_finished: bool,
    docker_node_ids: Vec<String>,
    transcript: String,
    is_verbose: bool,
}

impl World {
    pub fn new(scenario: &Scenario, is_verbose: bool) -> Result<Self> {
        let lab =
            Lab::with_settings(scenario.hosts, "", if scenario.has_settings { SETTINGS } else { "{}" })?;
        let mut daemons = Vec::new();
        let mut docker_node_ids = Vec::new();
        for (index, (host, dockerd)) in lab.cluster.hosts.iter().zip(&lab.dockerds).enumerate() {
            let socket = host.dir().join("rn.sock");
            daemons.push(Daemon { host: index, side: Side::Rn, data_root: host.data_root(), socket });
            let socket = lab::socket(dockerd);
            daemons.push(Daemon {
                host: index,
                side: Side::Docker,
                data_root: dockerd.dir().join("data"),
                socket,
            });
            docker_node_ids.push(dockerd.run("info --format {{.Swarm.NodeID}}")?);
            lab.dockerds[0].run(&format!("node update --label-add rack={index} {}", host.name))?;
            let size = match scenario.disk {
                Disk::Dockers => continue,
                Disk::Another => 64 << 20,
                Disk::Small => SMALL_DISK_BYTES,
            };
            let volumes = host.data_root().join("volumes");
            host.ns.shell(&format!("mount -t tmpfs -o size={size} tmpfs {}", volumes.display()))?;
        }
        let mut world = Self {
            witness: Witness::start(&lab.cluster, daemons.clone())?,
            lab,
            scenario: scenario.clone(),
            stacks: Vec::new(),
            daemons,
            obstacles: BTreeSet::new(),
            damaged: BTreeSet::new(),
            touched: BTreeSet::new(),
            has_had_outage: false,
            is_finished: false,
            docker_node_ids,
            transcript: scenario.to_string(),
            is_verbose,
        };
        world.populate()?;
        Ok(world)
    }

    fn populate(&mut self) -> Result<()> {
        fs::write(self.dir().join("template"), r#"password={{secret "key"}}"#)?;
        fs::write(self.dir().join("docker.sock"), "")?;
        self.swarm(Side::Docker, &format!("network create -d overlay {PROXY_NETWORK}"))?;
        self.stacks = self.scenario.stacks.clone();
        for stack in &self.stacks {
            self.deploy(Side::Docker, stack)?;
        }
        if let Some(project) = self.scenario.project {
            self.run(Side::Docker, project.host, "network create notes")?;
            self.start_project_container(Side::Docker, project, PROJECT[0], 1)?;
            self.await_serving(PROJECT[0])?;
            self.start_project_container(Side::Docker, project, PROJECT[1], 1)?;
            self.await_serving(PROJECT[1])?;
        }
        if self.scenario.has_old_volume {
            self.use_old_volume(Side::Docker)?;
        }
        self.stacks.iter().try_for_each(|stack| self.settle(Side::Docker, stack))?;
        self.await_daemons()
    }

    /// rnd opens its port for a takeover a moment after dockerd has joined.
    pub fn await_daemons(&self) -> Result<()> {
        wait::until("all daemons can be reached", wait::LONG, || {
            self.swarm(Side::Rn, "swarm takeover --dry-run").map(drop)
        })
    }

    pub fn note(&mut self, text: &str) {
        if self.is_verbose {
            println!("{text}");
        }
        self.transcript += &format!("{text}\n");
    }

    /// For the files that the stacks refer to.
    pub fn dir(&self) -> &Path {
        self.lab.cluster.manager().dir()
    }

    /// Runs Docker's client or `rnctl` on a host. The arguments are separated by spaces.
    pub fn run(&self, side: Side, host: usize, line: &str) -> Result<String> {
        self.run_words(side, host, &line.split_whitespace().collect::<Vec<_>>())
    }

    pub fn run_words(&self, side: Side, host: usize, args: &[&str]) -> Result<String> {
        let host_of_lab = &self.lab.cluster.hosts[host];
        if side == Side::Rn {
            return host_of_lab.rnctl(args);
        }
        let mut command = host_of_lab.docker_command(args);
        command.env("DOCKER_HOST", format!("unix://{}", lab::socket(&self.lab.dockerds[host]).display()));
        success(command.output()?).with_context(|| format!("{}: docker {}", host_of_lab.name, args.join(" ")))
    }

    /// The same on the manager.
    pub fn swarm(&self, side: Side, line: &str) -> Result<String> {
        self.run(side, 0, line)
    }

    /// The names of the objects of a kind in a swarm; none if there is no such swarm.
    pub fn names(&self, side: Side, kind: &str) -> BTreeSet<String> {
        let listed = self.swarm(side, &format!("{kind} ls --format {{{{.Name}}}}")).unwrap_or_default();
        listed.lines().map(str::to_owned).collect()
    }

    pub fn side_of(&self, stack: &Stack) -> Side {
        let ours = self.names(Side::Rn, "service");
        if stack.apps.iter().any(|app| ours.contains(&stack.service(app))) { Side::Rn } else { Side::Docker }
    }

    pub fn app(&self, service: &str) -> Option<&App> {
        self.stacks.iter().find_map(|stack| stack.apps.iter().find(|app| stack.service(app) == service))
    }

    pub fn is_down(&self, host: usize) -> bool {
        self.obstacles.contains(&Obstacle::DockerdDown) && self.scenario.unreliable_host() == Some(host)
    }

    /// The hosts on which a side can run tasks.
    pub fn members(&self, side: Side) -> Vec<usize> {
        let ready = self.swarm(side, "node ls --format {{.Hostname}}{{.Status}}").unwrap_or_default();
        (0..self.scenario.hosts).filter(|host| ready.contains(&format!("{}Ready", hostname(*host)))).collect()
    }

    pub fn import(&self, side: Side, host: usize, image: &str, variables: &[&str]) -> Result<()> {
        let changes: Vec<String> =
            variables.iter().map(|variable| format!("--change=ENV {variable}")).collect();
        let archive = self.lab.archive().display().to_string();
        let mut args = vec!["import"];
        args.extend(changes.iter().map(String::as_str).chain([archive.as_str(), image]));
        self.run_words(side, host, &args).map(drop)
    }

    /// Docker refuses the update if the node's status changes at the same time.
    pub fn set_availability(&self, side: Side, host: usize, availability: &str) -> Result<()> {
        let line = format!("node update --availability {availability} {}", hostname(host));
        wait::until(&line, wait::SHORT, || self.swarm(side, &line).map(drop))
    }

    /// Stands in for a registry, and for the operator who has paused a node.
    pub fn make_ready_for(&self, side: Side, stack: &Stack) -> Result<()> {
        let images: BTreeSet<(String, Option<usize>)> =
            stack.apps.iter().map(|app| (app.image(stack), app.pin.map(|(_, host)| host))).collect();
        for host in self.members(side) {
            self.set_availability(side, host, "active")?;
            for (image, _) in images.iter().filter(|(_, pin)| pin.is_none_or(|pin| pin == host)) {
                if self.run(side, host, &format!("image inspect {image}")).is_err() {
                    self.import(side, host, image, if image == IMAGE { &[] } else { &["IMAGE=1"] })?;
                }
            }
        }
        Ok(())
    }

    /// Writes a stack's files and deploys it, without waiting.
    pub fn deploy(&self, side: Side, stack: &Stack) -> Result<()> {
        self.make_ready_for(side, stack)?;
        for app in &stack.apps {
            let name = stack.service(app);
            if let Some(secret) = stack.secret(app) {
                fs::write(self.dir().join(&secret), [&[0xff, app.password], secret.as_bytes()].concat())?;
            }
            match app.role {
                Role::Database(Storage::HostDirectory) => fs::create_dir_all(self.dir().join(&name))?,
                Role::Scheduler => _ = self.witness.state().singletons.insert(name),
                _ => {}
            }
        }
        if !self.names(side, "network").contains(PROXY_NETWORK) {
            self.swarm(side, &format!("network create -d overlay {PROXY_NETWORK}"))?;
        }
        let target = Target {
            witness: self.witness.addr,
            dir: self.dir(),
            docker_node_ids: &self.docker_node_ids,
            unreliable_host: self.scenario.unreliable_host(),
        };
        let file = self.dir().join(format!("{}.yml", stack.name));
        fs::write(&file, stack.file(&target).to_string())?;
        let line =
            format!("stack deploy --detach=true --resolve-image never -c {} {}", file.display(), stack.name);
        self.swarm(side, &line).map(drop)
    }

    /// How many tasks an app has at least.
    fn expected(&self, stack: &Stack, app: &App, members: &[usize]) -> usize {
        let is_placed = |app: &App| app.pin.is_none_or(|(_, host)| members.contains(&host));
        let has_database = stack.apps.iter().any(|app| app.has_data() && is_placed(app));
        match app.replicas {
            _ if app.role == Role::Broken || !is_placed(app) || app.role == Role::Worker && !has_database => {
                0
            }
            Some(replicas) => replicas,
            None if self.has_had_outage => members.len().min(2),
            None => members.len(),
        }
    }

    /// Waits until a stack runs as its file says, by the word of both its programs and its swarm.
    pub fn settle(&self, side: Side, stack: &Stack) -> Result<()> {
        let members = self.members(side);
        wait::until(&format!("{} has settled in {side}", stack.name), 2 * wait::LONG, || {
            let (serving, history) = (self.witness.serving(), self.witness.history());
            for app in &stack.apps {
                let (name, expected) = (stack.service(app), self.expected(stack, app, &members));
                let all = if app.role.ends() { &history } else { &serving };
                let own: Vec<_> = all.iter().filter(|instance| instance.name == name).collect();
                let current =
                    own.iter().filter(|instance| instance.facts["release"] == app.revision()).count();
                let is_exact =
                    app.role.ends() || expected == 0 || app.replicas.is_none() || own.len() == expected;
                ensure!(current >= expected && is_exact, "{name} has {current} of {expected}: {own:?}");
            }
            let format = "{{.Name}}|{{.DesiredState}}|{{.CurrentState}}";
            let listed = self.swarm(side, &format!("stack ps --format {format} {}", stack.name))?;
            for app in stack.apps.iter().filter(|app| app.role != Role::Broken) {
                let name = stack.service(app);
                let own = || listed.lines().filter(|line| line.contains(&format!("{name}.")));
                let running = own().filter(|line| line.contains("|Running|Running")).count();
                let is_active =
                    own().any(|line| line.contains("|Running|") || line.contains("|Complete|Running"));
                let is_done =
                    if app.role.ends() { !is_active } else { running >= self.expected(stack, app, &members) };
                ensure!(
                    is_done || app.role == Role::Cron && members.len() < self.scenario.hosts && running == 0,
                    "{listed}"
                );
            }
            Ok(())
        })
    }

    pub fn await_serving(&self, name: &str) -> Result<()> {
        wait::until(&format!("{name} serves"), wait::LONG, || {
            self.witness
                .serving()
                .iter()
                .find(|instance| instance.name == name)
                .map(drop)
                .context("it does not")
        })
    }

    /// Starts a container as Compose would.
    pub fn start_project_container(
        &self,
        side: Side,
        project: Project,
        name: &str,
        release: u32,
    ) -> Result<()> {
        let is_database = name == PROJECT[0];
        let service = if is_database { "db" } else { "app" };
        let mut line = format!(
            "run -d --name {name} --network notes --network-alias {service} -e NAME={name} -e RELEASE={release} -e WITNESS={} \
             -l com.docker.compose.project=notes -l com.docker.compose.service={service} ",
            self.witness.addr
        );
        if project.has_dependency_labels {
            line += &format!(
                "-l com.docker.compose.depends_on={} ",
                if is_database { "" } else { "db:service_healthy:false" }
            );
        }
        line += if is_database {
            "-v notes_data:/data -e DATA=/data -e LISTEN_AFTER=2 --restart unless-stopped --health-interval 1s --health-retries 30"
        } else {
            "-e NEEDS=db -p 7000:80"
        };
        let mut args: Vec<&str> = line.split_whitespace().collect();
        args.extend(is_database.then_some("--health-cmd=rn-testd get 127.0.0.1:80"));
        args.extend([IMAGE, "/bin/rn-testd", "app"]);
        self.run_words(side, project.host, &args).map(drop)
    }

    /// Runs a program once on a volume that no service has.
    pub fn use_old_volume(&self, side: Side) -> Result<()> {
        if self.run(side, 0, &format!("image inspect {IMAGE}")).is_err() {
            self.import(side, 0, IMAGE, &[])?;
        }
        let options = format!(
            "-v {OLD_VOLUME}:/data -e DATA=/data -e ONCE=1 -e NAME={OLD_VOLUME} -e WITNESS={}",
            self.witness.addr
        );
        self.run(side, 0, &format!("run --rm {options} {IMAGE} /bin/rn-testd app")).map(drop)
    }

    /// Writes the transcript, and each daemon's log and state, to a directory below Cargo's target directory.
    pub fn keep_evidence(&self, error: &anyhow::Error) -> Result<PathBuf> {
        let dir = host::target_dir()?.join(format!("takeovers/seed-{}", self.scenario.seed));
        fs::create_dir_all(&dir)?;
        let mut report = format!("{}\n{error:#}\n", self.transcript);
        for side in [Side::Docker, Side::Rn] {
            let services: Vec<String> = self.names(side, "service").into_iter().collect();
            for line in [
                "node ls".into(),
                "service ls".into(),
                format!("service ps --no-trunc {}", services.join(" ")),
            ] {
                report += &format!("\n{side}$ {line}\n{}\n", self.swarm(side, &line).unwrap_or_default());
            }
        }
        fs::write(dir.join("report.txt"), report)?;
        for (host, dockerd) in self.lab.cluster.hosts.iter().zip(&self.lab.dockerds) {
            fs::copy(host.log(), dir.join(format!("{}-rnd.log", host.name)))?;
            fs::copy(dockerd.dir().join("log"), dir.join(format!("{}-dockerd.log", host.name)))?;
        }
        Ok(dir)
    }
}
