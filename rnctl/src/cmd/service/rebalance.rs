//! `service rebalance`.

use clap::Args;
use docker_api::{
    service::{Service, rebalance::Rebalance},
    task::Task,
};

use super::{
    WaitFlags, fetch,
    moves::{Moves, interruptible},
    tasks,
};
use crate::{
    api::Client,
    cmd::args::each,
    exit::Failure,
    output::{self, error_line, filter::Filters},
};

/// Flags of `service rebalance`.
#[derive(Debug, Args)]
pub struct RebalanceArgs {
    /// Services, by id or name [default: all replicated ones, one after the other]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    wait: WaitFlags,
    /// Show which tasks would move, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Runs `service rebalance`.
pub async fn run(rn: &Client, args: RebalanceArgs) -> Result<(), Failure> {
    rn.needs_rnd("\"service rebalance\"")?;
    let mut keys = args.services.clone();
    if keys.is_empty() {
        let all: Vec<Service> = rn.get(&["services"]).json().await?;
        keys.extend(all.into_iter().filter(|s| s.spec.mode.replicated.is_some()).map(|s| s.spec.name));
        keys.sort();
    }
    interruptible(each(&keys, async |key| one(rn, key, &args).await)).await
}

async fn one(rn: &Client, key: &str, args: &RebalanceArgs) -> Result<(), Failure> {
    let service = fetch(rn, key).await?;
    let name = &service.spec.name;
    // Read first: a task that is replaced quickly may be deleted before the first look.
    let mut leaving = tasks(rn, &Filters::default().with("service", &service.id)).await?;
    let asked = rn.post(&["rn", "services", &service.id, "rebalance"]).flag("dryRun", args.dry_run);
    let Rebalance { moves, obstacle } = asked.json().await?;
    if !obstacle.is_empty() {
        let why = format!("service {name} is not rebalanced: {obstacle}");
        if !args.services.is_empty() {
            return Err(Failure::local(why));
        }
        error_line(&why);
        return Ok(());
    }
    if moves.is_empty() {
        output::line(&format!("{name} is balanced"));
        return Ok(());
    }
    if args.dry_run || args.wait.detach {
        let verb = if args.dry_run { "would move" } else { "moves" };
        moves.iter().for_each(|one| {
            output::line(&format!("{name}.{} {verb} from {} to {}", one.slot, one.from, one.to))
        });
        return Ok(());
    }
    leaving.retain(|task| moves.iter().any(|one| one.task_id == task.id));
    let mut progress = Moves::of(rn, leaving, args.wait.quiet).await?;
    let is_evicted = |task: &Task| task.rn.as_ref().is_some_and(|rn| rn.evicted);
    while !progress.look(rn, is_evicted).await? {}
    let cause = match (progress.warn_of_stranded(), progress.stayed()) {
        (0, None) => {
            let tasks = if moves.len() == 1 { "task has" } else { "tasks have" };
            output::line(&format!("{name} is balanced: {} {tasks} moved", moves.len()));
            return Ok(());
        }
        (_, Some(error)) if !error.is_empty() => error,
        _ => "a task has failed on its new node, or has found none",
    };
    Err(Failure::local(format!("the rebalance of service {name} was called off: {cause}"))
        .with_help(format!("see the tasks: rnctl service ps --no-trunc {name}")))
}
