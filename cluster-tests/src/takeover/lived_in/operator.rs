//! What the operator does between the takeover's commands. A chore for which the swarm is not in the right state is left out.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::{
    Side,
    app::{App, Pin, Role, Stack, hostname},
    judge,
    report::Report,
    scenario::{Chore, Command, Service},
    witness,
    world::{OLD_VOLUME, Obstacle, PROJECT, SMALL_DISK_BYTES, World},
};
use crate::{doctor, takeover::IMAGE, wait};

pub fn perform(world: &mut World, chore: &Chore) -> Result<()> {
    if world.is_finished {
        return Ok(());
    }
    match chore {
        Chore::Release(service) => edit(world, service, |app| app.release += 1),
        Chore::RotateSecret(service) => {
            edit(world, service, |app| app.secret = app.secret.map(|version| version + 1))
        }
        Chore::AddPort(service) => {
            edit(world, service, |app| app.ports.push(app.ports[0] + 100 * app.ports.len() as u16))
        }
        Chore::Scale(service) => {
            edit(world, service, |app| app.replicas = app.replicas.map(|replicas| 3 - replicas))
        }
        Chore::ReplaceSecret(service) => replace_secret(world, service),
        Chore::RemoveFromDocker(name) => remove_from_docker(world, name),
        Chore::DrainInDocker(host) => drain_in_docker(world, *host),
        Chore::Remove(service) => remove(world, service),
        Chore::Rebuild(service) => rebuild(world, service),
        Chore::AddService(name) => change(world, name, |stack| {
            stack.apps.retain(|app| app.name != "mailer");
            stack.apps.push(App { secret: Some(1), ..App::new("mailer", Role::Worker) });
        }),
        Chore::AddStack(stack) => add_stack(world, stack),
        Chore::AddObjects(side) => add_objects(world, *side),
        Chore::Redeploy(name) => redeploy(world, name),
        Chore::RunCron(service) => run_cron(world, service),
        Chore::MoveVolume(service) => move_volume(world, service),
        Chore::Prune(side) => prune(world, *side),
        Chore::DeployToDockerByHabit(name) => deploy_by_habit(world, name),
        Chore::StartProjectByHabit => start_project_by_habit(world),
        Chore::RecreateProjectApp => recreate_project_app(world),
        Chore::UseOldVolume => use_old_volume(world),
        Chore::BreakUpdate(service) => break_update(world, service),
        Chore::Retag(service) | Chore::Untag(service) => {
            damage_image(world, service, matches!(chore, Chore::Retag(_)))
        }
        Chore::LoseDirectory(service) => lose_directory(world, service),
        Chore::Bloat(service) => bloat(world, service),
        Chore::PauseNode(host) => pause(world, *host),
        Chore::StopDockerd => stop_dockerd(world),
        Chore::StartDockerd => start_dockerd(world),
        Chore::Repair => repair(world),
    }
}

/// A service with its stack and its side.
struct Found {
    name: String,
    stack: Stack,
    app: App,
    side: Side,
}

impl Found {
    /// Only services that are pinned have a local image or a directory.
    fn host(&self) -> usize {
        self.app.pin.map_or(0, |(_, host)| host)
    }
}

fn find(world: &World, Service(stack, app): &Service) -> Option<Found> {
    let stack = world.stacks.iter().find(|known| known.name == *stack)?.clone();
    let app = stack.apps.iter().find(|known| known.name == *app)?.clone();
    let found = Found { name: stack.service(&app), side: world.side_of(&stack), stack, app };
    (!world.is_down(found.host())).then_some(found)
}

/// A stack that an operator would deploy now: all of its tasks could start again.
fn deployable(world: &World, name: &str) -> Option<Stack> {
    let stack = world.stacks.iter().find(|stack| stack.name == name)?;
    let is_sound = |app: &App| {
        let is_away = app.pin.is_some_and(|(_, host)| world.is_down(host))
            || app.replicas.is_none() && world.is_down(2);
        !is_away && !world.damaged.contains(&stack.service(app))
    };
    stack.apps.iter().all(is_sound).then(|| stack.clone())
}

/// Changes a stack's file, and deploys it where it runs.
fn change(world: &mut World, name: &str, edit: impl FnOnce(&mut Stack)) -> Result<()> {
    let Some(mut stack) = deployable(world, name) else { return Ok(()) };
    let side = world.side_of(&stack);
    edit(&mut stack);
    world.touched.insert(name.to_owned());
    let jobs = job_runs(world, &stack);
    world.deploy(side, &stack)?;
    await_jobs(world, &jobs)?;
    world.settle(side, &stack)?;
    world.stacks.iter_mut().filter(|known| known.name == name).for_each(|known| known.clone_from(&stack));
    Ok(())
}

/// Each deploy runs the jobs again.
fn job_runs(world: &World, stack: &Stack) -> Vec<(String, usize)> {
    let jobs = stack.apps.iter().filter(|app| app.role == Role::Job).map(|app| stack.service(app));
    jobs.map(|name| (name.clone(), world.witness.runs_of(&name) + 1)).collect()
}

fn await_jobs(world: &World, expected: &[(String, usize)]) -> Result<()> {
    wait::until("the jobs have run", wait::LONG, || {
        for (name, runs) in expected {
            let actual = world.witness.runs_of(name);
            ensure!(actual == *runs, "{name} has run {actual} times, and would have {runs} times on Docker");
        }
        Ok(())
    })
}

fn edit(world: &mut World, Service(stack, name): &Service, edit: impl Fn(&mut App)) -> Result<()> {
    change(world, stack, |stack| stack.apps.iter_mut().filter(|app| app.name == *name).for_each(edit))
}

fn remove(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service) else { return Ok(()) };
    world.swarm(found.side, &format!("service rm {}", found.name))?;
    for stack in world.stacks.iter_mut().filter(|stack| stack.name == service.0) {
        stack.apps.retain(|app| app.name != service.1);
    }
    wait::until("its tasks have ended", wait::LONG, || {
        ensure!(world.witness.serving().iter().all(|instance| instance.name != found.name));
        Ok(())
    })
}

fn replace_secret(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service).filter(|_| deployable(world, &service.0).is_some()) else {
        return Ok(());
    };
    edit(world, service, |app| app.secret = None)?;
    world.swarm(
        found.side,
        &format!("secret rm {}", found.stack.secret(&found.app).context("it has no secret")?),
    )?;
    edit(world, service, |app| {
        app.secret = found.app.secret;
        app.password += 1;
    })
}

fn remove_from_docker(world: &mut World, name: &str) -> Result<()> {
    let Some(stack) = deployable(world, name).filter(|stack| world.side_of(stack) == Side::Rn) else {
        return Ok(());
    };
    world.touched.insert(name.to_owned());
    // These come back without tasks, and would run at the next deploy.
    world.damaged.extend(stack.apps.iter().filter(|app| app.role.ends()).map(|app| stack.service(app)));
    // It may have been removed before, and its network may outlive its last task by a moment.
    world.swarm(Side::Docker, &format!("stack rm {name}")).ok();
    if !world.is_down(2) && !world.has_had_outage {
        for host in world.members(Side::Docker) {
            world.run(Side::Docker, host, &format!("volume rm {name}_data")).ok();
        }
    }
    Ok(())
}

fn drain_in_docker(world: &mut World, host: usize) -> Result<()> {
    if world.stacks.iter().all(|stack| world.side_of(stack) == Side::Rn) {
        world.set_availability(Side::Docker, host, "drain")?;
        world.obstacles.insert(Obstacle::DrainedInDocker(host));
    }
    Ok(())
}

fn rebuild(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service).filter(|_| deployable(world, &service.0).is_some()) else {
        return Ok(());
    };
    let build = format!("IMAGE={}", found.app.release + 1);
    world.import(found.side, found.host(), &found.app.image(&found.stack), &[&build])?;
    edit(world, service, |app| app.release += 1)
}

fn add_stack(world: &mut World, stack: &Stack) -> Result<()> {
    if world.stacks.iter().any(|known| known.name == stack.name) {
        return Ok(());
    }
    world.stacks.push(stack.clone());
    if deployable(world, &stack.name).is_none() {
        world.stacks.pop();
        return Ok(());
    }
    change(world, &stack.name, |_| {})
}

fn add_objects(world: &mut World, side: Side) -> Result<()> {
    let name = format!("spare-of-{}", side.to_string().to_lowercase());
    let is_known = [Side::Docker, Side::Rn].iter().any(|side| world.names(*side, "secret").contains(&name));
    if is_known || world.members(side).is_empty() {
        return Ok(());
    }
    for kind in ["secret", "config"] {
        world.swarm(side, &format!("{kind} create {name} {}", world.dir().join("template").display()))?;
    }
    world.swarm(side, &format!("network create -d overlay {name}")).map(drop)
}

/// The unchanged file changes nothing in rn.
fn redeploy(world: &mut World, name: &str) -> Result<()> {
    let Some(stack) = deployable(world, name).filter(|stack| world.side_of(stack) == Side::Rn) else {
        return Ok(());
    };
    let steady = stack
        .apps
        .iter()
        .filter(|app| !matches!(app.role, Role::Job | Role::Broken) && app.replicas.is_some());
    let services: Vec<String> = steady.map(|app| stack.service(app)).collect();
    let tasks = |world: &World| {
        world.swarm(Side::Rn, &format!("service ps -q {}", services.join(" "))).unwrap_or_default()
    };
    let before = tasks(world);
    change(world, name, |_| {})?;
    world.swarm(Side::Rn, "wait --converged --timeout 2s").ok();
    let after = tasks(world);
    let new: Vec<&str> = after.lines().filter(|id| !before.contains(id)).collect();
    ensure!(new.is_empty(), "deploying the unchanged file of {name} has made new tasks: {new:?}");
    Ok(())
}

fn run_cron(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service) else { return Ok(()) };
    // Docker would make up for it on a host that comes back.
    if found.app.replicas.is_none() && world.is_down(2) || world.damaged.contains(&found.name) {
        return Ok(());
    }
    let only = Stack { apps: vec![found.app.clone()], ..found.stack.clone() };
    world.make_ready_for(found.side, &only)?;
    let runs =
        world.witness.runs_of(&found.name) + found.app.replicas.unwrap_or(world.members(found.side).len());
    world.swarm(found.side, &format!("service update -d --force --no-resolve-image {}", found.name))?;
    await_jobs(world, &[(found.name, runs)])?;
    world.settle(found.side, &only)
}

fn move_volume(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service).filter(|found| found.side == Side::Rn) else { return Ok(()) };
    let serving = world.witness.serving();
    let Some(from) =
        serving.iter().find(|instance| instance.name == found.name).map(|instance| instance.host)
    else {
        return Ok(());
    };
    // The second host is reliable, so there is always another.
    let to = usize::from(from == 0);
    world.make_ready_for(Side::Rn, &found.stack)?;
    let line =
        format!("volume move {}_data --from {} --to {}", found.stack.name, hostname(from), hostname(to));
    let said = world.swarm(Side::Rn, &line)?;
    world.note(&said);
    world.settle(Side::Rn, &found.stack)
}

pub fn prune(world: &World, side: Side) -> Result<()> {
    let mut daemons =
        world.daemons.iter().filter(|daemon| daemon.side == side && !world.is_down(daemon.host));
    daemons.try_for_each(|daemon| witness::prune(&daemon.socket))
}

/// `doctor` has to say so, and the next takeover to end it.
fn end_habit(world: &mut World, names: &[String]) -> Result<()> {
    wait::until("doctor finds what was started in Docker", wait::SHORT, || {
        let found = doctor::diagnose(world.lab.cluster.manager())?.findings;
        let is_about = |name: &String| {
            found.iter().any(|f| f["Code"] == "started-in-docker" && f.to_string().contains(name))
        };
        ensure!(names.iter().all(is_about), "{found:?}");
        Ok(())
    })?;
    judge::command(world, &Command { to: Side::Rn, only: None, mishap: None })?;
    world.witness.state().excused.clear();
    Ok(())
}

fn deploy_by_habit(world: &mut World, name: &str) -> Result<()> {
    let Some(mut stack) = deployable(world, name).filter(|stack| world.side_of(stack) == Side::Rn) else {
        return Ok(());
    };
    // A run of these could not be told from one that the takeover has caused.
    stack.apps.retain(|app| !app.role.ends());
    let known = world.names(Side::Docker, "service");
    stack.apps.retain(|app| known.contains(&format!("{name}_{}", app.name)));
    let services: Vec<String> = stack.apps.iter().map(|app| stack.service(app)).collect();
    if services.is_empty() {
        return Ok(());
    }
    world.touched.insert(name.to_owned());
    world.witness.state().excused.extend(services.clone());
    // Docker may give a database an empty volume on another host, which then is a volume to account for.
    world.deploy(Side::Docker, &stack)?;
    end_habit(world, &services)
}

fn project_side(world: &World) -> Option<Side> {
    world.witness.serving().iter().find(|instance| instance.name == PROJECT[1]).map(|instance| instance.side)
}

fn start_project_by_habit(world: &mut World) -> Result<()> {
    let project = world.scenario.project.context("there is no project")?;
    let name = PROJECT[1];
    if project_side(world) != Some(Side::Rn)
        || world.run(Side::Docker, project.host, &format!("rm {name}")).is_err()
    {
        return Ok(());
    }
    world.witness.state().excused.insert(name.into());
    let line = format!("run -d --name {name} --stop-timeout 0 {IMAGE} sleep 1000");
    world.run(Side::Docker, project.host, &line)?;
    end_habit(world, &[name.into()])
}

fn recreate_project_app(world: &mut World) -> Result<()> {
    let project = world.scenario.project.context("there is no project")?;
    let side = project_side(world).context("the project does not run")?;
    world.run(side, project.host, &format!("rm -f {}", PROJECT[1]))?;
    world.start_project_container(side, project, PROJECT[1], 2)?;
    world.await_serving(PROJECT[1])
}

/// The witness sees it if the volume is empty.
fn use_old_volume(world: &mut World) -> Result<()> {
    if world.members(Side::Rn).is_empty() {
        return Ok(());
    }
    let Err(refusal) = world.use_old_volume(Side::Rn) else { return Ok(()) };
    let advice = format!("rnctl swarm takeover --stack {OLD_VOLUME}");
    ensure!(format!("{refusal:#}").contains(&advice), "{refusal:#}");
    judge::command(world, &Command { to: Side::Rn, only: Some(OLD_VOLUME.into()), mishap: None })?;
    if world.obstacles.is_empty() { world.use_old_volume(Side::Rn) } else { Ok(()) }
}

fn break_update(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service).filter(|found| !world.damaged.contains(&found.name)) else {
        return Ok(());
    };
    world.make_ready_for(found.side, &found.stack)?;
    let options =
        "-d --no-resolve-image --update-order start-first --update-parallelism 1 --entrypoint /missing";
    world.swarm(found.side, &format!("service update {options} --restart-delay 5s {}", found.name))?;
    world.damaged.insert(found.name.clone());
    wait::until("the update has paused", wait::LONG, || {
        let state = world.swarm(
            found.side,
            &format!("service inspect --format {{{{.UpdateStatus.State}}}} {}", found.name),
        )?;
        ensure!(state == "paused", "{state}");
        Ok(())
    })
}

fn damage_image(world: &mut World, service: &Service, is_replaced: bool) -> Result<()> {
    let Some(found) = find(world, service).filter(|found| !world.damaged.contains(&found.name)) else {
        return Ok(());
    };
    let image = found.app.image(&found.stack);
    if is_replaced {
        world.import(found.side, found.host(), &image, &["CRASH=1"])?;
    } else {
        world.run(found.side, found.host(), &format!("rmi -f {image}"))?;
    }
    world.damaged.insert(found.name);
    Ok(())
}

fn lose_directory(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service).filter(|found| !world.damaged.contains(&found.name)) else {
        return Ok(());
    };
    // It could not start again after an outage, whatever the takeover does.
    if world.scenario.unreliable_host() == Some(found.host()) {
        return Ok(());
    }
    let dir = world.dir().join(&found.name);
    fs::rename(&dir, dir.with_extension("lost"))?;
    world.obstacles.insert(Obstacle::LostDirectory(dir));
    world.damaged.insert(found.name);
    Ok(())
}

fn bloat(world: &mut World, service: &Service) -> Result<()> {
    let Some(found) = find(world, service) else { return Ok(()) };
    let volume = format!("data/volumes/{}_data/_data/large", found.stack.name);
    let path = world.lab.dockerds[found.host()].dir().join(volume);
    fs::write(&path, vec![1; 2 * SMALL_DISK_BYTES])?;
    world.obstacles.insert(Obstacle::LargeFile(path));
    Ok(())
}

fn pause(world: &mut World, host: usize) -> Result<()> {
    for side in [Side::Docker, Side::Rn].into_iter().filter(|side| world.members(*side).contains(&host)) {
        world.set_availability(side, host, "pause")?;
    }
    Ok(())
}

fn stop_dockerd(world: &mut World) -> Result<()> {
    let host = world.scenario.unreliable_host().context("all hosts are reliable")?;
    let is_stuck = |stack: &Stack| {
        stack.apps.iter().any(|app| {
            app.pin.is_some_and(|(_, pin)| pin == host) && world.damaged.contains(&stack.service(app))
        })
    };
    // Such a service would not come back with its host.
    if world.stacks.iter().any(is_stuck) {
        return Ok(());
    }
    world.lab.dockerds[host].stop()?;
    world.obstacles.insert(Obstacle::DockerdDown);
    world.has_had_outage = true;
    wait::until("Docker knows that it is down", wait::LONG, || {
        ensure!(!world.members(Side::Docker).contains(&host));
        Ok(())
    })
}

fn start_dockerd(world: &mut World) -> Result<()> {
    let host = world.scenario.unreliable_host().context("all hosts are reliable")?;
    if !world.obstacles.remove(&Obstacle::DockerdDown) {
        return Ok(());
    }
    world.lab.dockerds[host].restart()?;
    wait::until("Docker knows that it is back", wait::LONG, || {
        ensure!(world.members(Side::Docker).contains(&host));
        Ok(())
    })?;
    // A global service starts there now, and a worker finds its database again.
    world.has_had_outage = false;
    let is_waiting =
        |stack: &&Stack| world.side_of(stack) == Side::Docker && deployable(world, &stack.name).is_some();
    for stack in world.stacks.iter().filter(is_waiting) {
        world.make_ready_for(Side::Docker, stack)?;
        world.settle(Side::Docker, stack)?;
    }
    world.await_daemons()
}

fn repair(world: &mut World) -> Result<()> {
    for obstacle in std::mem::take(&mut world.obstacles) {
        match obstacle {
            Obstacle::LargeFile(path) => fs::remove_file(path)?,
            Obstacle::LostDirectory(dir) => fs::rename(dir.with_extension("lost"), dir)?,
            Obstacle::DrainedInDocker(host) => world.set_availability(Side::Docker, host, "active")?,
            Obstacle::DockerdDown => {}
        }
    }
    Ok(())
}

/// Does what a plan has asked for.
pub fn follow_advice(world: &mut World, report: &Report) {
    for stack in &mut world.stacks {
        for app in &mut stack.apps {
            let name = format!("{}_{}", stack.name, app.name);
            if let Some((pin @ Pin::NodeId, host)) = &mut app.pin
                && report.says_of(&name, &format!("to node.hostname=={}", hostname(*host)))
            {
                *pin = Pin::Hostname;
            }
        }
    }
}
