//! The judges. They use what a user has: the API, packets, `/proc` and the daemons' logs.

mod floating;
mod leftovers;
mod promises;
mod state;
mod traffic;

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};

pub use self::{leftovers::nothing_is_left, promises::command_has_done_what_it_says};
use super::{
    records,
    roster::{HostId, Roster},
    survey::{Owner, Survey, VISITOR},
    world::World,
};
use crate::{doctor, image::IMAGE, wait};

/// Pause between two hearings, which leaves the processor to the daemons.
const RECESS: Duration = Duration::from_secs(1);

/// What the judges look at.
struct Case<'a> {
    world: &'a World,
    roster: &'a Roster,
    survey: Survey,
}

/// A rule, and the function that lists its violations.
type Judge = (&'static str, fn(&Case<'_>) -> Vec<String>);

const STATE: [Judge; 4] = [
    ("acknowledged writes are there", state::writes),
    ("nodes are as wanted", state::nodes),
    ("replicas are as wanted", state::replicas),
    ("no address is used twice", state::addresses),
];
const PORTS: Judge = ("every port answers through every node", traffic::ports);
const NAMES: Judge = ("names and virtual IPs agree with the running tasks", traffic::names);
const HOLDERS: Judge = ("one active host answers for each floating address", floating::holders);
const CONVERGED: Judge = ("the swarm says that it has converged", state::converged);

/// Waits until all rules hold at the same time.
pub fn all_is_right(world: &World, roster: &Roster) -> Result<()> {
    let case = Case { world, roster, survey: hold(world, roster, &[CONVERGED, HOLDERS, PORTS, NAMES])? };
    floating::connections_survive_a_move(&case)?;
    let survey = case.survey;
    // Nodes without a container on a network get one only now. If it were always there, no node would ever leave a
    // network or be new to one.
    let mut visited = Vec::new();
    for host in roster.active() {
        let is_there = |overlay: &&String| survey.running().any(|c| c.host == host && c.is_on(overlay));
        let missing = survey.swarm().overlays.iter().filter(|overlay| !is_there(overlay));
        let flags: String = missing.map(|overlay| format!(" --network {overlay}")).collect();
        if !flags.is_empty() {
            wait::until(&format!("{host} runs a container with{flags}"), wait::LONG, || {
                let started =
                    world.rnctl(host, &format!("run -d --name {VISITOR}{flags} {IMAGE} sleep 100000"));
                started.or_else(|error| dismiss(world, host).and(Err(error)))
            })?;
            visited.push(host);
        }
    }
    if !visited.is_empty() {
        hold(world, roster, &[NAMES])?;
    }
    visited.into_iter().try_for_each(|host| dismiss(world, host))
}

/// Without faults, every move comes to an end, and its nodes clean up.
pub fn moves_end(world: &World) -> Result<()> {
    wait::until("violated: every move of a volume ends", wait::LONG, || {
        let moves = world.get(world.any_manager()?, "/rn/volume-moves")?;
        let is_open = |moving: &&serde_json::Value| {
            moving["From"]["Awaited"] == true || moving["To"]["Awaited"] == true
        };
        let has_ended =
            |moving: &&serde_json::Value| moving["Phase"] == "moved" || moving["Phase"] == "aborted";
        let open = super::survey::items(&moves).find(|moving| is_open(moving) || !has_ended(moving));
        ensure!(open.is_none(), "{open:?}");
        Ok(())
    })?;
    world.departed.iter().try_for_each(|host| records::unseal(world.host(*host)))
}

/// No record is lost, not by a move either, no two tasks have written at once, and all are in one volume
/// unless its node has gone.
pub fn records_are_whole(world: &mut World) -> Result<()> {
    let rule = |host| format!("violated: one writer, and no record lost\n  {host}");
    let read = |host| records::read(world.host(host), records::RECORDS).with_context(|| rule(host));
    let current = HostId::all().map(read).collect::<Result<Vec<_>>>()?;
    let mut holders = Vec::new();
    for host in HostId::all() {
        let outdated = records::outdated(world.host(host)).with_context(|| rule(host))?;
        let before = std::mem::replace(&mut world.records[host.0], current[host.0].clone());
        for earlier in outdated.into_iter().chain([before]) {
            let is_kept = current.iter().any(|records| records.starts_with(&earlier));
            ensure!(is_kept, "{}: no volume begins with its {} records", rule(host), earlier.len());
        }
        holders.extend(
            (!current[host.0].is_empty() && !world.departed.contains(&host)).then_some(host.to_string()),
        );
    }
    ensure!(holders.len() <= 1, "violated: a task stays with its data\n  records are on {holders:?}");
    Ok(())
}

fn dismiss(world: &World, host: HostId) -> Result<()> {
    world.rnctl(host, &format!("rm -f {VISITOR}")).map(drop)
}

/// Waits until the rules about the state hold, and these too.
fn hold(world: &World, roster: &Roster, more: &[Judge]) -> Result<Survey> {
    wait::until("all rules hold", wait::LONG, || {
        let hearing = Survey::take(world, roster).and_then(|survey| {
            let case = Case { world, roster, survey };
            // Packets prove nothing while it is unclear who should answer them.
            hear(&case, &STATE)?;
            // One at a time, since a judge's thousands of requests would delay what another is waiting for.
            more.chunks(1).try_for_each(|judge| hear(&case, judge))?;
            Ok(case.survey)
        });
        hearing.inspect_err(|_| thread::sleep(RECESS))
    })
}

fn hear(case: &Case<'_>, judges: &[Judge]) -> Result<()> {
    let mut verdict = String::new();
    for (rule, judge) in judges {
        let violations = judge(case);
        if !violations.is_empty() {
            verdict += &format!("\nviolated: {rule}\n  {}", violations.join("\n  "));
        }
    }
    ensure!(verdict.is_empty(), "{verdict}");
    Ok(())
}

/// Waits until `doctor` says nothing but what is true. It rightly tells of flushed tables for a while after the third time.
/// Returns what it has said longest.
pub fn doctor_finds_nothing(world: &World, roster: &Roster) -> Result<String> {
    let mut last = String::new();
    wait::until("no finding is left", 3 * wait::LONG, || {
        consult_doctor(world, roster).inspect_err(|error| {
            last = format!("{error:#}");
            thread::sleep(3 * RECESS);
        })
    })?;
    Ok(last)
}

fn consult_doctor(world: &World, roster: &Roster) -> Result<()> {
    let survey = Survey::take(world, roster)?;
    // The other judges have called the services without tasks, to see that nobody answers.
    let idle = survey.swarm().services.iter().filter(|service| survey.tasks_of(&service.name).is_empty());
    let mut expected: Vec<_> = idle.map(|idle| ("calls-failing", format!("service {}", idle.name))).collect();
    for container in &survey.containers {
        let Owner::User { overlay: Some(overlay), .. } = &container.owner else { continue };
        let can_attach = roster.drained != Some(container.host) && survey.swarm().overlays.contains(overlay);
        let code = match container.process {
            Some(_) if !container.is_on(overlay) => "port-unreachable",
            None if !can_attach => "container-failing",
            _ => continue,
        };
        expected.push((code, format!("container {}", container.name)));
    }
    let doctor::Diagnosis { mut findings, skipped, .. } = doctor::diagnose(world.host(world.any_manager()?))?;
    findings
        .retain(|found| !expected.iter().any(|(code, at)| found["Code"] == *code && found["Where"] == *at));
    ensure!(findings.is_empty() && skipped.is_empty(), "{}", serde_json::json!([findings, skipped]));
    Ok(())
}

pub fn nobody_has_panicked(world: &World) -> Result<()> {
    for host in &world.cluster.hosts {
        let log = String::from_utf8_lossy(&fs::read(host.log())?).into_owned();
        let panic: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked")).take(3).collect();
        ensure!(panic.is_empty(), "violated: no panic\n  {}: {}", host.name, panic.join("\n  "));
    }
    Ok(())
}
