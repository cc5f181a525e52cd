//! `swarm takeover --finish`.

use std::{collections::BTreeMap, fmt::Write};

use docker_api::takeover::Storage;
use proto::model::Side;

use super::{
    Args, about,
    machines::{Machine, Machines},
    plan::{Choices, Plan},
    record::{Journal, Record},
    service::KEEPER_PREFIX,
    survey::{Container, Survey},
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
            let mut machines = Machines::discover(rn).await?;
            Failure::all(std::mem::take(&mut machines.unreachable))?;
            check_complete(&Survey::read(&machines, &BTreeMap::new(), true).await?, &record)?;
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
    if let Some(node) = survey.absent_nodes(Side::Docker).next() {
        let name = &node.description.hostname;
        return Err(Failure::local(format!(
            "node {name} is down, and Docker there may have volumes that rn lacks"
        ))
        .with_help(format!(
            "start it and run `rnctl swarm takeover`, or give it up: docker node rm {name}"
        )));
    }
    let plan = Plan::new(survey, record, &Choices::all(Side::Rn)).map_err(Failure::local)?;
    if let Some(restart) = plan.restarts.first() {
        return Err(Failure::local(format!(
            "{restart} has been started in Docker again, and runs on both sides"
        ))
        .with_help("stop it there with `rnctl swarm takeover`"));
    }
    let moving = record.groups.iter().filter(|group| !group.is_done());
    let waiting = plan.groups.iter().filter(|group| !(group.services.is_empty() && group.volumes.is_empty()));
    let groups = moving.chain(waiting).map(|group| &group.name);
    let objects = plan.objects.iter().map(|object| &object.name).chain(&plan.blocked);
    let tasks = survey
        .machines
        .values()
        .flat_map(|machine| &machine.engines.docker.containers)
        .filter(|container| container.runs());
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
    let mut containers = Container::list(&docker, true).await?;
    containers.retain(|container| {
        let is_keeper = container.name().starts_with(KEEPER_PREFIX);
        container.service().is_none()
            && !is_keeper
            && record.container(&machine.id, container.name()).is_none()
    });
    let storage: Storage = machine.rn.get(&["rn", "takeover", "volumes"]).json().await?;
    let volumes: Vec<&String> =
        storage.volumes.iter().filter(|(_, files)| files.has_files.docker).map(|(name, _)| name).collect();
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
        let _ = writeln!(text, "  volume {volume}");
    }
    Ok(text)
}
