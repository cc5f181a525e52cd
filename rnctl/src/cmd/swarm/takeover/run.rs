//! `swarm takeover` and `--undo`: completes what was interrupted, makes a plan, and carries it out.

use std::collections::BTreeMap;

use docker_api::node::DockerNodeSpec;
use proto::model::Side;

use super::{
    Args, about, formation,
    group::Mover,
    machines::Machines,
    objects,
    plan::{Choices, Plan, Restart},
    preparation::copy_image,
    record::{Group, Journal},
    retry,
    survey::Survey,
};
use crate::{api::Client, cmd::file, exit::Failure, output};

/// What has not arrived. One group's trouble holds up no other.
#[derive(Default)]
struct Shortfall {
    /// The names of what is still on the side that it was to leave.
    left: Vec<String>,
    failures: Vec<Failure>,
}

impl Shortfall {
    async fn take_to(&mut self, mover: &Mover<'_>, to: Side, group: Group) {
        let name = group.name.clone();
        match mover.take_to(to, group).await {
            Ok(side) if side == to => {}
            Ok(_) => self.left.push(name),
            Err(failure) => self.failures.push(failure),
        }
    }

    async fn begin(&mut self, mover: &Mover<'_>, group: &Group) -> Result<(), Failure> {
        mover.journal.update(|record| record.begin(group.clone())).await?;
        self.take_to(mover, group.to, group.clone()).await;
        Ok(())
    }

    fn result(mut self, to: Side) -> Result<(), Failure> {
        self.left.sort();
        self.left.dedup();
        if !self.left.is_empty() {
            let left = Failure::local(format!("still in {}: {}", to.other(), self.left.join(", ")));
            self.failures.push(left.with_help("remove the causes named above, and run this command again"));
        }
        Failure::all(self.failures)
    }
}

pub async fn towards(to: Side, rn: &Client, journal: &Journal, args: &Args) -> Result<(), Failure> {
    let has_begun = journal.read().ports.is_some();
    if to == Side::Docker && !has_begun {
        return Err(Failure::local("no takeover is recorded on this machine")
            .with_help("run this on the manager where it was begun; after --finish there is no way back"));
    }
    let mut given = BTreeMap::new();
    for (name, path) in &args.secret {
        given.insert(name.clone(), file::content(path)?);
    }
    let mut machines = Machines::discover(rn).await?;
    let mut shortfall = Shortfall::default();
    let resumed = resume(to, &args.mover(&machines, journal), args, &mut shortfall).await?;
    let planned = async {
        if to == Side::Rn {
            Failure::all(std::mem::take(&mut machines.unreachable))?;
        }
        let survey = Survey::read(&machines, &given, has_begun).await?;
        let choices = Choices { to, names: &args.stack, recreate: &args.recreate, resumed: &resumed };
        let plan = Plan::new(&survey, &journal.read(), &choices).map_err(Failure::local)?;
        let question = match to {
            Side::Rn => "This moves the services and containers above to rn.",
            Side::Docker => "This goes back to Docker.",
        };
        if plan.is_empty() && (to == Side::Docker || journal.read().is_formed) {
            output::emit(&plan.to_string());
        } else if !args.confirm(&plan.to_string(), question)? {
            return Ok(());
        }
        shortfall.left.extend(plan.blocked.iter().cloned());
        if args.dry_run {
            return Ok(());
        }
        execute(&plan, &survey, &mut machines, journal, args, &mut shortfall).await
    };
    let failure = planned.await.err();
    shortfall.failures.extend(failure);
    shortfall.result(to)?;
    if to == Side::Rn && !args.dry_run {
        output::line(
            "\nTo go back: rnctl swarm takeover --undo\nWhen all is in rn and works: rnctl swarm takeover --finish",
        );
    }
    Ok(())
}

/// Takes the groups that are between the two sides to one of them. A database may be waiting there, so this comes first. Returns them.
async fn resume(
    to: Side,
    mover: &Mover<'_>,
    args: &Args,
    shortfall: &mut Shortfall,
) -> Result<Vec<Group>, Failure> {
    let mut groups = mover.journal.read().groups;
    groups.retain(|group| !group.is_done());
    groups.retain(|group| args.stack.is_empty() || args.stack.iter().any(|name| group.is_named(name)));
    let line = |group: &Group| {
        if group.to == to {
            format!("resume  {}: on its way to {to}\n", group.name)
        } else {
            format!("turn    {}: it was on its way to {}, and goes to {to}\n", group.name, group.to)
        }
    };
    let lines: String = groups.iter().map(line).collect();
    // The direction in which they are going has been confirmed.
    if groups.iter().any(|group| group.to != to) {
        args.confirm(&lines, &format!("This takes what is on its way to {to}."))?;
    } else {
        output::emit(&lines);
    }
    for group in groups.iter().filter(|_| !args.dry_run) {
        shortfall.take_to(mover, to, group.clone()).await;
    }
    Ok(groups)
}

async fn execute(
    plan: &Plan,
    survey: &Survey,
    machines: &mut Machines,
    journal: &Journal,
    args: &Args,
    shortfall: &mut Shortfall,
) -> Result<(), Failure> {
    let to = plan.to;
    let mover = args.mover(machines, journal);
    mover.restore_availabilities().await?;
    for restart in &plan.restarts {
        let stopped = match restart {
            Restart::Service(name) => mover.stop_service(Side::Docker, name).await,
            Restart::Container(container) => mover.stop_container(Side::Docker, container).await,
        };
        shortfall.failures.extend(stopped.map_err(about(restart)).err());
    }
    // A machine that joins late gets tasks at once, so their volumes and images come before it.
    let (volumes, groups): (Vec<&Group>, Vec<&Group>) =
        plan.groups.iter().partition(|group| group.services.is_empty() && group.containers.is_empty());
    if to == Side::Rn {
        formation::prepare(machines, survey, journal).await?;
    }
    for group in volumes {
        shortfall.begin(&mover, group).await?;
    }
    for image in &plan.images {
        copy_image(machines.get(&image.machine)?, to, &image.id, &image.name).await?;
    }
    if to == Side::Rn && (plan.joins > 0 || !journal.read().is_formed) {
        formation::form(machines, survey, journal).await?;
    }
    for label in &plan.labels {
        let (manager, node) = (machines.manager(to), machines.get(&label.machine)?.node_id(to));
        let add = |spec: &mut DockerNodeSpec| _ = spec.labels.insert(label.key.clone(), label.value.clone());
        retry(async || formation::update_node(&manager, node, add).await).await?;
    }
    for object in &plan.objects {
        let brought = objects::bring(machines, survey, to, object, journal).await;
        shortfall.failures.extend(brought.map_err(about(&object.name)).err());
    }
    let mover = args.mover(machines, journal);
    for group in groups {
        shortfall.begin(&mover, group).await?;
    }
    if plan.dissolves && shortfall.left.is_empty() && shortfall.failures.is_empty() {
        dissolve(machines, journal).await?;
    }
    Ok(())
}

async fn dissolve(machines: &Machines, journal: &Journal) -> Result<(), Failure> {
    journal.update(|record| (record.joined, record.is_formed) = Default::default()).await?;
    formation::dissolve(machines).await?;
    output::line("All is in Docker again, and the machines have left rn's swarm.");
    journal.remove().await
}
