//! `swarm takeover --undo`.

use std::fmt::Write;

use docker_api::service::Service;
use proto::model::Side;

use super::{Args, formation, machines::Machines, record::Journal};
use crate::{api::Client, exit::Failure, output};

/// What decides which program runs.
fn program(service: Service) -> impl PartialEq {
    let container = service.spec.task_template.container_spec.unwrap_or_default();
    (container.image, container.command, container.args, container.env)
}

pub async fn run(rn: &Client, journal: &Journal, args: &Args) -> Result<(), Failure> {
    let record = journal.read();
    if record.ports.is_none() {
        return Err(Failure::local("no takeover is recorded on this machine")
            .with_help("run this on the manager where it was begun; after --finish there is no way back"));
    }
    if let Some(name) = args.stack.iter().find(|name| !record.groups.iter().any(|group| group.is_named(name)))
    {
        return Err(Failure::local(format!("no stack, service or container {name:?} has been taken over")));
    }
    let mut groups = record.groups;
    groups.retain(|group| args.stack.is_empty() || args.stack.iter().any(|name| group.is_named(name)));

    let machines = Machines::discover(rn).await?;
    let mover = args.mover(&machines, journal);
    let mut plan = String::new();
    for group in &groups {
        let _ = writeln!(plan, "back    {}", group.name);
        for name in group.services.iter().map(|service| &service.name) {
            let both = mover.inspect(Side::Rn, name).await?.zip(mover.inspect(Side::Docker, name).await?);
            let has_changed = both.is_some_and(|(ours, theirs)| program(ours) != program(theirs));
            let note = if has_changed {
                ": it has been updated in rn, and gets Docker's definition again"
            } else {
                ""
            };
            let _ = writeln!(plan, "        service {name}{note}");
        }
        for container in &group.containers {
            let _ = writeln!(plan, "        container {}", container.name);
        }
    }
    let dissolves = args.stack.is_empty() && record.owns_swarm;
    if dissolves {
        plan.push_str("leave   rn's swarm, unless it has other services\n");
    }
    if !args.confirm(&plan, "This goes back to Docker.")? {
        return Ok(());
    }

    for mut group in groups.into_iter().rev() {
        if group.to == Side::Rn {
            mover.turn_back(&mut group).await?;
        }
        mover.resume(&group.name).await?;
    }
    if !dissolves {
        return Ok(());
    }
    if machines.all.iter().any(|machine| machine.rn_id.is_some()) {
        let others: Vec<Service> = rn.get(&["services"]).json().await?;
        if !others.is_empty() {
            let names: Vec<&str> = others.iter().map(|service| service.spec.name.as_str()).collect();
            output::line(&format!("rn's swarm stays, for its services: {}.", names.join(", ")));
            return Ok(());
        }
        journal.update(|record| (record.joined, record.is_formed) = Default::default()).await?;
        formation::dissolve(&machines).await?;
    }
    output::line("All is in Docker again, and the machines have left rn's swarm.");
    journal.remove().await
}
