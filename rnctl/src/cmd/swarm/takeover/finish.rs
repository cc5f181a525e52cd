//! `swarm takeover --finish`.

use std::{collections::BTreeMap, fmt::Write};

use proto::model::Side;

use super::{
    Args, about,
    machines::{Machine, Machines},
    plan::{Choices, Plan},
    record::{Journal, Record},
    survey::{Container, Survey, Volume},
};
use crate::{api::Client, exit::Failure, output};

pub async fn run(rn: &Client, journal: &Journal, args: &Args) -> Result<(), Failure> {
    let record = journal.read();
    if !record.is_formed {
        return Err(Failure::local("no takeover is recorded on this machine")
            .with_help("run `rnctl swarm takeover` first, and this on the same manager"));
    }
    let machines = match record.is_finishing {
        true => Machines::joined(rn).await?,
        false => {
            let machines = Machines::discover(rn).await?;
            check_complete(&Survey::read(&machines, BTreeMap::new()).await?, &record)?;
            machines
        }
    };
    let plan: String =
        machines.all.iter().map(|machine| format!("leave   Docker's swarm on {}\n", machine.name)).collect();
    if !args.confirm(&plan, "This ends Docker's swarm. There is no way back afterwards.")? {
        return Ok(());
    }

    journal.update(|record| record.is_finishing = true).await?;
    for machine in
        machines.all.iter().rev().filter(|machine| machine.facts.docker.swarm.local_node_state != "inactive")
    {
        let docker = machine.client(Side::Docker);
        docker.post(&["swarm", "leave"]).flag("force", true).done().await.map_err(about(&machine.name))?;
    }
    output::line("All machines have left Docker's swarm.");
    for text in machines.each(async |machine| leftovers(machine, &record).await).await? {
        output::emit(&text);
    }
    journal.remove().await
}

/// Leaving deletes Docker's services, secrets and configs, so rn must have them all.
fn check_complete(survey: &Survey, record: &Record) -> Result<(), Failure> {
    let plan = Plan::new(survey, record, &Choices::default()).map_err(Failure::local)?;
    let moving = record.groups.iter().filter(|group| !group.is_done());
    let groups =
        moving.chain(plan.groups.iter().filter(|group| !group.services.is_empty())).map(|group| &group.name);
    // The user may have removed in rn what was brought.
    let objects = plan.objects.iter().map(|object| &object.name).chain(&plan.blocked);
    let objects = objects.filter(|name| !record.brought.contains_key(*name));
    let tasks =
        survey.machines.values().flat_map(|machine| &machine.containers).filter(|container| container.runs());
    let mut left: Vec<&str> = groups.chain(objects).map(String::as_str).collect();
    if left.is_empty() {
        left.extend(tasks.filter_map(Container::service));
    }
    if left.is_empty() {
        return Ok(());
    }
    Err(Failure::local(format!("Docker's swarm still has {}", left.join(", ")))
        .with_help("move it with `rnctl swarm takeover`, or remove it in Docker"))
}

/// Says whether Docker can be removed from a machine.
async fn leftovers(machine: &Machine, record: &Record) -> Result<String, Failure> {
    let (docker, name) = (machine.client(Side::Docker), &machine.name);
    let services = record.groups.iter().flat_map(|group| &group.services);
    let containers =
        record.groups.iter().flat_map(|group| &group.containers).filter(|moved| moved.machine == machine.id);
    let moved_containers: Vec<&str> = containers.clone().map(|container| container.name.as_str()).collect();
    let moved_volumes =
        services.flat_map(|service| &service.volumes).chain(containers.flat_map(|c| &c.volumes));
    let moved_volumes: Vec<&String> =
        moved_volumes.filter(|(id, _)| *id == machine.id).map(|(_, name)| name).collect();

    let mut containers = Container::list(&docker, true).await?;
    containers
        .retain(|container| container.service().is_none() && !moved_containers.contains(&container.name()));
    let mut volumes = Volume::list(&docker).await?;
    volumes.retain(|volume| volume.has_own_files() && !moved_volumes.contains(&&volume.name));
    let root = &machine.facts.docker.docker_root_dir;
    if containers.is_empty() && volumes.is_empty() {
        return Ok(format!(
            "{name}: Docker can be removed, with {root}, which has the images that nothing used.\n"
        ));
    }
    let mut text = format!("{name}: before you remove Docker and {root}, look at what only it has:\n");
    for container in &containers {
        let _ = writeln!(text, "  container {} ({})", container.name(), container.state);
    }
    for volume in &volumes {
        let _ = writeln!(text, "  volume {}", volume.name);
    }
    Ok(text)
}
