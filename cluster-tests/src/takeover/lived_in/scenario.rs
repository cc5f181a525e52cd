//! From a seed to a swarm and to what happens to it. Pure.

use std::fmt;

use super::{
    Side,
    app::{App, Pin, Role, Stack, Storage},
};
use crate::chaos::dice::Dice;

/// Where rn keeps its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    Dockers,
    Another,
    /// Another one, which a large volume does not fit on.
    Small,
}

/// Containers beside the swarm: a database, and an app that ends without it and has no restart policy.
#[derive(Debug, Clone, Copy)]
pub struct Project {
    pub host: usize,
    /// Compose 1 does not record them.
    pub has_dependency_labels: bool,
}

/// A service, by its stack and its own name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service(pub String, pub String);

#[derive(Debug, Clone)]
pub enum Step {
    Command(Command),
    Finish,
    Chore(Chore),
}

/// `swarm takeover`, in either direction.
#[derive(Debug, Clone)]
pub struct Command {
    pub to: Side,
    pub only: Option<String>,
    pub mishap: Option<Mishap>,
}

#[derive(Debug, Clone)]
pub enum Mishap {
    /// It is killed after so many steps. Then the operator runs it towards this side, perhaps after Docker's nightly prune.
    Killed { steps: usize, then: Side, is_pruned: bool },
    /// A service fails where it is to go.
    FailsThere(Service),
    /// It does not start again on either side, until the operator has removed the cause.
    FailsEverywhere(Service),
}

/// What the operator, or the world, does on whichever side a service is.
#[derive(Debug, Clone)]
pub enum Chore {
    Release(Service),
    RotateSecret(Service),
    /// Removes it, and creates one of the same name.
    ReplaceSecret(Service),
    AddPort(Service),
    /// Scales between one and two replicas.
    Scale(Service),
    Remove(Service),
    /// Builds its image again, and lets it run.
    Rebuild(Service),
    AddService(String),
    AddStack(Stack),
    /// Makes a secret, a config and a network that nothing uses.
    AddObjects(Side),
    Redeploy(String),
    RunCron(Service),
    /// Takes its volume to another of rn's nodes.
    MoveVolume(Service),
    Prune(Side),
    DeployToDockerByHabit(String),
    /// Cleans up after the takeover: `docker stack rm`, and the stack's volumes.
    RemoveFromDocker(String),
    DrainInDocker(usize),
    StartProjectByHabit,
    RecreateProjectApp,
    /// Starts a container in rn on a volume that nothing has used for a while.
    UseOldVolume,
    /// An update to a release that cannot start pauses.
    BreakUpdate(Service),
    /// Its image's name goes to a broken build.
    Retag(Service),
    Untag(Service),
    /// A directory that it has mounted is renamed.
    LoseDirectory(Service),
    /// Its volume becomes too large for a small disk.
    Bloat(Service),
    PauseNode(usize),
    StopDockerd,
    StartDockerd,
    /// Removes all that keeps a takeover from succeeding.
    Repair,
}

#[derive(Debug, Clone)]
pub struct Scenario {
    pub seed: u64,
    pub hosts: usize,
    pub disk: Disk,
    pub has_settings: bool,
    pub stacks: Vec<Stack>,
    pub project: Option<Project>,
    pub has_old_volume: bool,
    pub steps: Vec<Step>,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, hosts, disk, has_settings, project, .. } = self;
        writeln!(f, "seed {seed}: {hosts} hosts, disk {disk:?}, settings {has_settings}, {project:?}")?;
        for stack in &self.stacks {
            stack.apps.iter().try_for_each(|app| writeln!(f, "{}: {app:?}", stack.name))?;
        }
        self.steps.iter().try_for_each(|step| writeln!(f, "{step:?}"))
    }
}

struct Generator {
    dice: Dice,
    scenario: Scenario,
    next_port: u16,
}

impl Scenario {
    pub fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let hosts = if dice.one_in(4) { 3 } else { 2 };
        let scenario = Self {
            seed,
            hosts,
            disk: [Disk::Dockers, Disk::Dockers, Disk::Another, Disk::Small][dice.below(4)],
            has_settings: dice.one_in(3),
            project: dice
                .one_in(3)
                .then(|| Project { host: dice.below(2), has_dependency_labels: dice.one_in(2) }),
            has_old_volume: dice.one_in(4),
            stacks: Vec::new(),
            steps: Vec::new(),
        };
        let mut generator = Generator { dice, scenario, next_port: 8000 };
        generator.add_stacks();
        generator.add_steps();
        generator.scenario
    }

    /// The third host fails at some time.
    pub fn unreliable_host(&self) -> Option<usize> {
        (self.hosts == 3).then_some(2)
    }
}

impl Generator {
    fn port(&mut self) -> Vec<u16> {
        self.next_port += 1;
        vec![self.next_port]
    }

    fn pin(&mut self) -> Option<(Pin, usize)> {
        let by_engine = if self.scenario.has_settings { Pin::EngineLabel } else { Pin::Hostname };
        let pin = [Pin::Hostname, Pin::NodeLabel, Pin::NodeId, by_engine][self.dice.below(4)];
        Some((pin, self.dice.below(self.scenario.hosts)))
    }

    fn database(&mut self) -> App {
        let storage = [Storage::Volume, Storage::Volume, Storage::VolumePerSlot, Storage::HostDirectory]
            [self.dice.below(4)];
        let mut app = App { pin: self.pin(), ..App::new("db", Role::Database(storage)) };
        match storage {
            Storage::Volume if self.dice.one_in(if self.scenario.hosts == 3 { 2 } else { 5 }) => {
                (app.replicas, app.pin) = (None, None)
            }
            Storage::Volume | Storage::VolumePerSlot if self.dice.one_in(4) => app.pin = None,
            _ => {}
        }
        if storage == Storage::VolumePerSlot {
            app.replicas = Some(2);
        } else if self.dice.one_in(3) {
            app.ports = self.port();
        }
        app.has_local_image = app.pin.is_some() && self.dice.one_in(2);
        app.secret = self.dice.one_in(2).then_some(1);
        app.has_template = app.secret.is_some() && self.dice.one_in(3);
        app
    }

    fn web(&mut self) -> App {
        App {
            replicas: self.dice.one_in(2).then_some(2),
            ports: self.port(),
            is_on_proxy_network: self.dice.one_in(2),
            secret: self.dice.one_in(3).then_some(1),
            ..App::new("web", Role::Web)
        }
    }

    fn add_stacks(&mut self) {
        for name in ["shop", "blog"].into_iter().take(1 + self.dice.below(2)) {
            let mut apps = vec![self.database()];
            if !self.dice.one_in(4) {
                apps.push(self.web());
            }
            let others = [
                ("worker", Role::Worker, 5),
                ("scheduler", Role::Scheduler, 5),
                ("search", Role::SlowStarter, 12),
                ("broken", Role::Broken, 10),
                ("migrate", Role::Migration, 5),
                ("job", Role::Job, 8),
                ("cron", Role::Cron, 5),
                ("nightly", Role::Nightly, 8),
            ];
            for (name, role, rarity) in others {
                if self.dice.one_in(rarity) {
                    let is_global = role == Role::Cron && self.dice.one_in(2);
                    apps.push(App { replicas: (!is_global).then_some(1), ..App::new(name, role) });
                }
            }
            self.scenario.stacks.push(Stack { name: name.into(), apps });
        }
        if self.dice.one_in(6) {
            let janitor = App { replicas: None, ..App::new("janitor", Role::Janitor) };
            self.scenario.stacks.push(Stack { name: "admin".into(), apps: vec![janitor] });
        }
    }

    fn service(&mut self, fits: impl Fn(&App) -> bool) -> Option<Service> {
        let stacks = self.scenario.stacks.iter();
        let all = stacks.flat_map(|stack| {
            stack.apps.iter().filter(|app| fits(app)).map(|app| Service(stack.name.clone(), app.name.clone()))
        });
        self.dice.pick(all)
    }

    fn stack(&mut self) -> String {
        let index = self.dice.below(self.scenario.stacks.len());
        self.scenario.stacks[index].name.clone()
    }

    /// Something that is amiss.
    fn defect(&mut self) -> Option<Chore> {
        let is_pinned_database = |app: &App| app.has_data() && app.pin.is_some();
        let has_storage = |storage| move |app: &App| app.role == Role::Database(storage) && app.pin.is_some();
        match self.dice.below(8) {
            0 | 1 => {
                self.service(|app| is_pinned_database(app) && app.ports.is_empty()).map(Chore::BreakUpdate)
            }
            2 => self.service(|app| app.has_local_image).map(Chore::Retag),
            3 => self.service(|app| app.has_local_image).map(Chore::Untag),
            4 => self.service(has_storage(Storage::HostDirectory)).map(Chore::LoseDirectory),
            5 => Some(Chore::PauseNode(self.dice.below(2))),
            6 => self.service(|app| has_storage(Storage::VolumePerSlot)(app)).map(Chore::Scale),
            _ => self.service(is_pinned_database).map(Chore::Release),
        }
    }

    fn chore(&mut self) -> Option<Chore> {
        // Either scheduler may put the next task of an unpinned database on an empty volume.
        let can_restart = |app: &App| {
            app.role == Role::Web || app.has_data() && (app.pin.is_some() || app.replicas.is_none())
        };
        match self.dice.below(21) {
            0 => self.service(can_restart).map(Chore::Release),
            1 | 2 => self.service(|app| can_restart(app) && app.secret.is_some()).map(Chore::RotateSecret),
            3 => self.service(|app| app.role == Role::Web).map(Chore::AddPort),
            4 => self.service(|app| app.replicas == Some(2) && can_restart(app)).map(Chore::Scale),
            5 => self.service(|app| matches!(app.role, Role::Web | Role::Scheduler)).map(Chore::Remove),
            6 => self.service(|app| app.has_local_image).map(Chore::Rebuild),
            7 => Some(Chore::AddService(self.stack())),
            8 => Some(Chore::AddStack(Stack { name: "wiki".into(), apps: vec![self.database()] })),
            9 => Some(Chore::AddObjects(self.side())),
            10 | 11 => Some(Chore::Redeploy(self.stack())),
            12 => self.service(|app| app.role == Role::Cron).map(Chore::RunCron),
            13 | 14 => Some(Chore::Prune(Side::Docker)),
            15 => Some(Chore::DeployToDockerByHabit(self.stack())),
            16 => self
                .scenario
                .project
                .and(self.dice.pick([Chore::StartProjectByHabit, Chore::RecreateProjectApp])),
            17 => self
                .service(|app| can_restart(app) && app.secret.is_some() && !app.has_template)
                .map(Chore::ReplaceSecret),
            18 => Some(Chore::RemoveFromDocker(self.stack())),
            19 => Some(Chore::DrainInDocker(self.dice.below(2))),
            _ => self.defect(),
        }
    }

    fn side(&mut self) -> Side {
        if self.dice.one_in(2) { Side::Rn } else { Side::Docker }
    }

    fn add_command(&mut self, to: Side) {
        let serves = |app: &App| matches!(app.role, Role::Web | Role::Database(_) | Role::Scheduler);
        let mishap = match self.dice.below(10) {
            0..=2 => Some(Mishap::Killed {
                steps: self.dice.below(9),
                then: self.side(),
                is_pruned: self.dice.one_in(3),
            }),
            3 => self.service(serves).map(Mishap::FailsThere),
            4 => self.service(App::has_data).map(Mishap::FailsEverywhere),
            _ => None,
        };
        let only = self.dice.one_in(5).then(|| self.stack());
        self.scenario.steps.push(Step::Command(Command { to, only, mishap }));
    }

    fn add_chore(&mut self, chore: Option<Chore>) {
        self.scenario.steps.extend(chore.map(Step::Chore));
    }

    fn add_chores(&mut self) {
        for _ in 0..4 {
            let chore = self.chore();
            self.add_chore(chore);
        }
    }

    fn add_steps(&mut self) {
        for _ in 0..3 {
            let defect = self.defect();
            self.add_chore(defect);
        }
        if self.scenario.disk == Disk::Small {
            let service =
                self.service(|app| app.role == Role::Database(Storage::Volume) && app.pin.is_some());
            self.add_chore(service.map(Chore::Bloat));
        }
        let fails_early = self.scenario.hosts == 3 && !self.dice.one_in(3);
        self.add_chore(fails_early.then_some(Chore::StopDockerd));
        self.add_command(Side::Rn);
        let cron = self.service(|app| app.role == Role::Cron);
        self.add_chore(cron.map(Chore::RunCron));
        self.add_chore(self.scenario.has_old_volume.then_some(Chore::UseOldVolume));
        let is_free = |app: &App| {
            app.role == Role::Database(Storage::Volume) && app.pin.is_none() && app.replicas.is_some()
        };
        let free = self.service(is_free);
        self.add_chore(free.map(Chore::MoveVolume));
        self.add_chores();
        self.add_chore((self.scenario.hosts == 3 && !fails_early).then_some(Chore::StopDockerd));
        if self.dice.one_in(5) {
            self.scenario.steps.push(Step::Finish);
        }
        if self.dice.one_in(2) {
            self.add_command(Side::Docker);
            self.add_chores();
        }
        self.add_chore((self.scenario.hosts == 3).then_some(Chore::StartDockerd));
        self.add_chore(Some(Chore::Repair));
        let to = self.side();
        self.scenario.steps.push(Step::Command(Command { to, only: None, mishap: None }));
        if to == Side::Rn {
            self.scenario.steps.push(Step::Finish);
        }
    }
}
