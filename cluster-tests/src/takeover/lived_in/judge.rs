//! Runs the takeover's commands, and checks the rules that hold after each, whatever its exit code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{BufRead, BufReader, Read},
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use super::{
    Side,
    app::{Role, Stack, Storage},
    operator,
    report::Report,
    scenario::{Command, Disk, Mishap, Service},
    witness::Instance,
    world::{OLD_VOLUME, Obstacle, PROJECT, World},
};
use crate::{probe, wait};

const OPTIONS: [&str; 5] = ["--yes", "--drain-timeout", "1s", "--timeout", "90s"];
const REQUEST_INTERVAL: Duration = Duration::from_millis(150);
/// How the lines of a plan begin. All others are steps.
const VERBS: [&str; 10] = ["form", "join", "bring", "move", "back", "stays", "cannot", "note", "leave", ""];

/// The swarms before a command.
struct Before {
    serving: Vec<Instance>,
    /// The published ports that answer, by program.
    ports: Vec<(String, SocketAddr)>,
    runs: BTreeMap<String, usize>,
    objects: BTreeSet<String>,
    /// The services whose rollback leads to another release.
    rollbacks: BTreeSet<String>,
}

impl Before {
    fn observe(world: &World) -> Self {
        let mut serving = world.witness.serving();
        let excused = world.witness.state().excused.clone();
        serving.retain(|instance| !(instance.side == Side::Docker && excused.contains(&instance.name)));
        // Without one of its daemons a host cannot follow, and the plan says so.
        serving.retain(|instance| instance.ledger.is_some() || !world.is_down(instance.host));
        let ports = serving
            .iter()
            .flat_map(|instance| ports_of(world, instance).map(|addr| (instance.name.clone(), addr)));
        let ports = ports.collect();
        let services =
            world.stacks.iter().flat_map(|stack| stack.apps.iter().map(move |app| (stack.service(app), app)));
        let runs = services
            .filter(|(_, app)| app.role.ends())
            .map(|(name, _)| (name.clone(), world.witness.runs_of(&name)));
        Self { serving, ports, runs: runs.collect(), objects: objects(world), rollbacks: rollbacks(world) }
    }

    fn instances<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Instance> {
        self.serving.iter().filter(move |instance| instance.name == name)
    }

    fn names(&self) -> BTreeSet<&str> {
        self.serving.iter().map(|instance| instance.name.as_str()).collect()
    }
}

fn ports_of(world: &World, instance: &Instance) -> impl Iterator<Item = SocketAddr> + use<> {
    let own = world.app(&instance.name).map(|app| app.ports.clone()).unwrap_or_default();
    let ip = world.lab.cluster.hosts[instance.host].v4();
    own.into_iter()
        .chain((instance.name == PROJECT[1]).then_some(7000))
        .map(move |port| SocketAddr::new(ip, port))
}

/// The secrets and configs of both swarms. Networks are left out, since a prune takes them.
fn objects(world: &World) -> BTreeSet<String> {
    let of = |side| ["secret", "config"].into_iter().flat_map(move |kind| world.names(side, kind));
    of(Side::Docker).chain(of(Side::Rn)).collect()
}

fn rollbacks(world: &World) -> BTreeSet<String> {
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Env}}|{{with .PreviousSpec}}{{.TaskTemplate.ContainerSpec.Env}}{{end}}";
    let mut found = BTreeSet::new();
    for stack in &world.stacks {
        let services: Vec<String> =
            stack.apps.iter().filter(|app| app.release > 1).map(|app| stack.service(app)).collect();
        for name in services {
            let shown =
                world.run_words(world.side_of(stack), 0, &["service", "inspect", "--format", format, &name]);
            if let [current, previous] = shown.unwrap_or_default().split('|').collect::<Vec<_>>()[..]
                && !previous.is_empty()
                && previous != current
            {
                found.insert(name);
            }
        }
    }
    found
}

/// Runs `rnctl` on the manager. `kill_after`: so many steps.
fn rnctl(world: &World, args: &[&str], kill_after: Option<usize>) -> Result<Report> {
    let (reader, writer) = std::io::pipe()?;
    let mut child = {
        let mut command = world.lab.cluster.manager().rnctl_command(&[args, &OPTIONS].concat())?;
        command.stdout(writer.try_clone()?).stderr(writer).spawn()?
    };
    let mut reader = BufReader::new(reader);
    let mut text = format!("$ rnctl {}\n", args.join(" "));
    let mut steps = 0;
    let mut times = vec![Instant::now()];
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            break;
        }
        text += &line;
        times.push(Instant::now());
        steps += usize::from(!VERBS.contains(&line.split(' ').next().unwrap_or_default()));
        if kill_after.is_some_and(|most| steps > most) {
            child.kill()?;
            reader.read_to_string(&mut text)?;
            text += "(killed)\n";
        }
    }
    Ok(Report { has_succeeded: child.wait()?.success(), text, times })
}

fn arguments(to: Side, only: Option<&str>) -> Vec<&str> {
    let mut args = vec!["swarm", "takeover"];
    args.extend((to == Side::Docker).then_some("--undo"));
    args.extend(only.into_iter().flat_map(|name| ["--stack", name]));
    args
}

/// A request that has failed during a command.
struct Outage {
    name: String,
    /// The service itself has answered, and its database has not.
    is_of_call: bool,
    begun: Instant,
    error: String,
}

/// Sends requests to all published ports while `work` is done.
fn under_traffic<T>(
    world: &World,
    before: &Before,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Vec<Outage>)> {
    let (client, is_over) = (world.lab.cluster.client.path(), AtomicBool::new(false));
    let ask = |name: &String, addr: SocketAddr, path: &str| {
        let mut outages = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            let begun = Instant::now();
            if let Err(error) = probe::get_from(&client, addr, path) {
                outages.push(Outage {
                    name: name.clone(),
                    is_of_call: path == "/call",
                    begun,
                    error: format!("{addr}: {error:#}"),
                });
            }
            thread::sleep(REQUEST_INTERVAL);
        }
        outages
    };
    let has_slow_starter =
        world.stacks.iter().flat_map(|stack| &stack.apps).any(|app| app.role == Role::SlowStarter);
    let paths: &[&str] = if has_slow_starter { &["/", "/call"] } else { &["/"] };
    let webs: Vec<_> = before.ports.iter().filter(|(name, _)| name.ends_with("_web")).collect();
    thread::scope(|scope| {
        let requests = webs.iter().flat_map(|target| paths.iter().map(move |path| (target, path)));
        let clients: Vec<_> =
            requests.map(|((name, addr), path)| scope.spawn(|| ask(name, *addr, path))).collect();
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        let outages = clients.into_iter().flat_map(|client| client.join().unwrap_or_default()).collect();
        Ok((result?, outages))
    })
}

pub fn command(world: &mut World, command: &Command) -> Result<()> {
    let is_in_rn =
        |name: &String| world.names(Side::Rn, "service").iter().any(|service| service.starts_with(name));
    let is_pointless = command.to == Side::Docker
        && (world.members(Side::Rn).is_empty() || !command.only.iter().all(is_in_rn));
    if world.is_finished || is_pointless {
        return Ok(());
    }
    let before = Before::observe(world);
    let janitors = world.stacks.iter().flat_map(|stack| {
        stack.apps.iter().filter(|app| app.role == Role::Janitor).map(|app| stack.service(app))
    });
    world.witness.state().janitors = janitors.collect();
    let mut args = arguments(command.to, command.only.as_deref());
    let mut said = String::new();
    let mut is_undisturbed = command.mishap.is_none();
    match &command.mishap {
        None => {}
        Some(Mishap::FailsThere(Service(stack, app))) => {
            _ = world.witness.state().refused.insert((format!("{stack}_{app}"), command.to))
        }
        Some(Mishap::FailsEverywhere(Service(stack, app))) => {
            world
                .witness
                .state()
                .refused
                .extend([Side::Docker, Side::Rn].map(|side| (format!("{stack}_{app}"), side)));
        }
        Some(Mishap::Killed { steps, then, is_pruned }) => {
            let killed = rnctl(world, &args, Some(*steps))?;
            world.note(&killed.text);
            operator::follow_advice(world, &killed);
            said = killed.text;
            if *is_pruned {
                operator::prune(world, Side::Docker)?;
            }
            args = arguments(*then, None);
        }
    }
    let (mut report, outages) = under_traffic(world, &before, || rnctl(world, &args, None))?;
    world.note(&report.text);
    operator::follow_advice(world, &report);
    let may_fail = !world.obstacles.is_empty() || !world.witness.state().refused.is_empty();
    let has_nothing_to_undo = report.text.contains("no takeover is recorded") && !said.is_empty();
    ensure!(
        report.has_succeeded || may_fail || has_nothing_to_undo,
        "nothing is in its way, and it has failed"
    );
    check_serving(world, &before, &report)?;
    is_undisturbed &= report.remedies().is_empty();
    if said.is_empty() {
        check_plan(world, &before, command, &report)?;
        check_outages(world, &report, &outages, is_undisturbed)?;
    }

    world.witness.state().refused.clear();
    for remedy in report.remedies() {
        let remedied = rnctl(world, &remedy, None)?;
        world.note(&remedied.text);
        ensure!(remedied.has_succeeded, "the command that it has named fails");
        said += &remedied.text;
    }
    check_serving(world, &before, &Report::default())?;
    world.witness.state().janitors.clear();
    report.text += &said;
    check_runs(world, &before, &report)?;
    check_nothing_is_gone(world, &before, &report)
}

pub fn finish(world: &mut World) -> Result<()> {
    if world.is_finished || world.members(Side::Rn).is_empty() {
        return Ok(());
    }
    let before = Before::observe(world);
    let is_complete =
        world.obstacles.is_empty() && world.stacks.iter().all(|stack| world.side_of(stack) == Side::Rn);
    let has_spare =
        world.names(Side::Docker, "secret").difference(&world.names(Side::Rn, "secret")).next().is_some();
    let report = rnctl(world, &["swarm", "takeover", "--finish"], None)?;
    world.note(&report.text);
    ensure!(
        report.has_succeeded || !is_complete || has_spare || report.text.contains("network "),
        "all has moved, and it has failed"
    );
    world.is_finished = report.has_succeeded;
    if world.obstacles.contains(&Obstacle::DockerdDown) {
        ensure!(report.text.contains("host3"), "it does not name the node that is down");
    }
    check_serving(world, &before, &report)?;
    check_runs(world, &before, &report)?;
    check_nothing_is_gone(world, &before, &report)?;
    for daemon in world.daemons.iter().filter(|daemon| daemon.side == Side::Docker && report.has_succeeded) {
        for volume in fs::read_dir(daemon.data_root.join("volumes"))?.flatten() {
            let has_files =
                fs::read_dir(volume.path().join("_data")).is_ok_and(|mut files| files.next().is_some());
            let name = volume.file_name().to_string_lossy().into_owned();
            ensure!(
                !has_files || report.text.contains(&format!("volume {name}")),
                "it does not say that Docker still has {name}"
            );
        }
    }
    Ok(())
}

/// What served before serves now, as it did and on one side, unless the command has said that it is down. Nothing else does.
fn check_serving(world: &World, before: &Before, report: &Report) -> Result<()> {
    let client = world.lab.cluster.client.path();
    let is_down = |name: &str| report.says_down(name) || name == PROJECT[1] && report.says_down(PROJECT[0]);
    // Docker calls a task running before it listens.
    wait::until(
        "what served before serves now",
        wait::SHORT + 2 * wait::SHORT * u32::from(!report.has_succeeded),
        || {
            let serving = world.witness.serving();
            for name in before.names().into_iter().filter(|name| !is_down(name)) {
                let old: Vec<&Instance> = before.instances(name).collect();
                let new: Vec<&Instance> = serving.iter().filter(|instance| instance.name == name).collect();
                ensure!(new.len() >= old.len(), "{name} had {} tasks, and has {}", old.len(), new.len());
                let is_stranded = !report.remedies().is_empty();
                let sides: BTreeSet<Side> = new
                    .iter()
                    .filter(|instance| !world.is_down(instance.host))
                    .map(|instance| instance.side)
                    .collect();
                ensure!(sides.len() <= 1 || is_stranded, "{name} runs on both sides");
                for instance in &new {
                    let facts = &instance.facts;
                    ensure!(
                        old.iter().any(|old| old.facts == *facts),
                        "{name} ran with {:?}, and runs with {facts:?}",
                        old[0].facts
                    );
                }
                for ledger in old.iter().filter_map(|instance| instance.ledger.as_ref()) {
                    ensure!(
                        new.iter().any(|instance| instance.ledger.as_ref() == Some(ledger)),
                        "{name} runs without its data"
                    );
                }
                for (_, addr) in before.ports.iter().filter(|(other, _)| other == name) {
                    let answer =
                        probe::get_from(&client, *addr, "/").with_context(|| format!("{name} at {addr}"))?;
                    ensure!(
                        new.iter().any(|instance| instance.id == answer),
                        "{addr} is answered by {answer}, which is not {name}"
                    );
                }
            }
            let is_wanted = |name: &str| world.app(name).is_some() || PROJECT.contains(&name);
            let removed = serving.iter().find(|instance| !is_wanted(&instance.name));
            ensure!(removed.is_none(), "a service that was removed runs again: {removed:?}");
            Ok(())
        },
    )
}

fn check_plan(world: &World, before: &Before, command: &Command, report: &Report) -> Result<()> {
    let (serving, entries) = (world.witness.serving(), report.entries());
    for entry in &entries {
        let name = entry.name;
        let now = || serving.iter().filter(|instance| instance.name == name && !world.is_down(instance.host));
        let Some(group) = entry.group else {
            let is_untouched = before.instances(name).all(|old| serving.iter().any(|new| new.id == old.id));
            ensure!(is_untouched, "the plan says that {name} stays, and it was stopped");
            continue;
        };
        if !report.has_turned_back(group) {
            ensure!(
                now().all(|instance| instance.side == command.to),
                "the plan says that {name} moves, and it has not"
            );
        }
        let is_touched =
            world.damaged.contains(name) || world.touched.iter().any(|stack| name.starts_with(stack));
        ensure!(
            is_touched || !entry.text.contains("has other "),
            "the plan says that {name} was changed, and it was not"
        );
        let has_volume = world
            .app(name)
            .is_some_and(|app| matches!(app.role, Role::Database(Storage::Volume | Storage::VolumePerSlot)));
        // A dockerd that has been restarted has a mount of its own.
        if has_volume && before.instances(name).next().is_some() && !entry.text.contains("host3") {
            let is_copied = world.scenario.disk != Disk::Dockers;
            ensure!(
                entry.text.contains("copied") == is_copied,
                "the plan is wrong about whether the volume of {name} is copied"
            );
        }
    }
    if command.only.is_none() {
        let others = before.serving.iter().filter(|instance| instance.side != command.to);
        let forgotten = others
            .map(|instance| &instance.name)
            .find(|name| entries.iter().all(|entry| entry.name != *name));
        ensure!(forgotten.is_none(), "the plan does not mention {forgotten:?}");
        if command.to == Side::Rn
            && world.lab.dockerds[0].dir().join(format!("data/volumes/{OLD_VOLUME}/_data")).exists()
        {
            ensure!(
                report.text.contains(&format!("volume {OLD_VOLUME}")),
                "the plan does not mention volume {OLD_VOLUME}"
            );
        }
    }
    Ok(())
}

fn check_outages(world: &World, report: &Report, outages: &[Outage], is_undisturbed: bool) -> Result<()> {
    let mut promised = outages.iter().filter(|outage| report.says_of(&outage.name, "no interruption"));
    let broken = promised.clone().filter(|outage| !outage.is_of_call && is_undisturbed);
    let broken: Vec<String> =
        broken.map(|outage| format!("{}, {}", outage.error, report.position(outage.begun))).collect();
    ensure!(broken.is_empty(), "the plan promises no interruption, and requests have failed: {broken:#?}");
    // A call may fail while its database moves, but not for as long as an unrelated service takes to start.
    let serving = world.witness.serving();
    let since = |name: &str| {
        serving
            .iter()
            .filter(|instance| instance.name == name)
            .filter_map(|instance| instance.listens_since)
            .max()
    };
    let slow_starter = serving
        .iter()
        .filter(|instance| instance.name.ends_with("_search"))
        .filter_map(|instance| instance.listens_since)
        .max();
    let is_needless = |outage: &&Outage| {
        let database = since(&outage.name.replace("_web", "_db"));
        let is_together = report.entries().iter().any(|slow| {
            slow.name.ends_with("_search")
                && report.entries().iter().any(|web| web.name == outage.name && web.group == slow.group)
        });
        is_together
            && database
                .zip(slow_starter)
                .is_some_and(|(database, slow)| database < slow && slow < outage.begun)
    };
    let needless = promised.find(is_needless).filter(|_| is_undisturbed && world.obstacles.is_empty());
    ensure!(
        needless.is_none(),
        "a service's calls fail until an unrelated one is ready, although its database runs"
    );
    Ok(())
}

/// No job has run because of the command.
fn check_runs(world: &World, before: &Before, report: &Report) -> Result<()> {
    for stack in &world.stacks {
        let jobs = stack.apps.iter().filter(|app| app.role.ends()).cloned().collect::<Vec<_>>();
        if !jobs.is_empty() {
            world.settle(world.side_of(stack), &Stack { apps: jobs, ..stack.clone() })?;
        }
    }
    for (name, runs) in &before.runs {
        let announced = report
            .entries()
            .iter()
            .filter(|entry| entry.name == name && entry.text.contains("runs once at its start"))
            .count();
        let has_returned = world.app(name).is_some_and(|app| app.role == Role::Nightly)
            && report.text.contains(" to Docker");
        let extra = world.witness.runs_of(name) - runs;
        ensure!(
            extra <= announced.max(has_returned.into()),
            "{name} has run {extra} times more than it would have on Docker"
        );
    }
    Ok(())
}

fn check_nothing_is_gone(world: &World, before: &Before, report: &Report) -> Result<()> {
    let objects = objects(world);
    let gone = before.objects.iter().find(|name| !objects.contains(*name));
    ensure!(gone.is_none(), "{gone:?} is gone on both sides");
    for name in before.rollbacks.difference(&rollbacks(world)) {
        let is_named = report.says_of(name, "rollback") || report.says_of(name, "has paused");
        ensure!(is_named, "the previous release of {name} is gone, and was not named");
    }
    let mut dirs = vec![world.dir().to_owned()];
    dirs.extend(world.daemons.iter().map(|daemon| daemon.data_root.join("volumes")));
    let dirs: Vec<_> = dirs
        .iter()
        .flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten())
        .filter(|entry| !entry.file_name().to_string_lossy().contains(".outdated-"))
        .map(|entry| entry.path())
        .collect();
    for (name, id, acknowledged) in world.witness.ledgers() {
        let copies = dirs
            .iter()
            .flat_map(|dir| [dir.join(&name), dir.join("_data").join(&name)])
            .filter_map(|path| fs::read_to_string(path).ok());
        let records: Vec<usize> =
            copies.filter_map(|text| Some(text.strip_prefix(&format!("{id}\n"))?.len())).collect();
        ensure!(
            records.len() == 1 && records[0] >= acknowledged,
            "{name} had {acknowledged} records, and its volumes have {records:?}"
        );
    }
    Ok(())
}
