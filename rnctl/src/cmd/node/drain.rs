//! `node drain`.

use std::io::IsTerminal;

use clap::Args;
use docker_api::{
    dry_run::{Forecast, Problem},
    node::DockerNode,
};
use proto::{
    model::{ConditionCode, DRAIN_DEADLINE, FOLLOW_VOLUMES, Millis, TaskState},
    parse::duration,
};

use super::{change, changes, fetch};
use crate::{
    api::Client,
    cmd::{
        confirm, dry_run,
        service::{
            self, WaitFlags,
            moves::{Moves, interruptible},
            tasks,
        },
        swarm::Availability,
        volume,
    },
    exit::Failure,
    output::{self, error_line, filter::Filters},
};

/// Flags of `node drain`.
#[derive(Debug, Args)]
#[command(after_help = "To give the node tasks again: rnctl node update --availability active NODE")]
pub struct DrainArgs {
    /// The node, by id or host name; 'self' is this node
    node: String,
    /// Stop the tasks that are left after this time, 0 for at once; kept as the node's label rn.drain-deadline [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| duration::millis(text).map(|_| text.to_owned()))]
    deadline: Option<String>,
    /// First move the local volumes of its tasks to other nodes, each with its tasks
    #[arg(long, conflicts_with_all = ["detach", "dry_run"])]
    move_volumes: bool,
    /// Do not ask before data is left behind
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    wait: WaitFlags,
    /// Show what would change and what would go wrong, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Runs `node drain`.
pub async fn run(rn: &Client, args: DrainArgs) -> Result<(), Failure> {
    let mut node = fetch(rn, &args.node).await?;
    if args.move_volumes {
        move_volumes(rn, &node, args.wait.quiet).await?;
        node = fetch(rn, &node.id).await?;
    }
    node.spec.availability = Availability::Drain.as_str().into();
    node.spec.labels.extend(args.deadline.map(|deadline| (DRAIN_DEADLINE.into(), deadline)));
    if args.dry_run {
        return dry_run::run(rn, &changes(&node)).await;
    }
    // A deadline of 0 asks to stop the tasks whatever becomes of them, but nobody expects them to run into a failed update.
    let is_at_once = node
        .spec
        .labels
        .get(DRAIN_DEADLINE)
        .is_some_and(|text| matches!(duration::millis(text), Ok(Millis(0))));
    let problems = warn(rn, &node).await;
    let may_fail = is_at_once && !problems.iter().any(|p| p.code == ConditionCode::UpdateStalled.as_str());
    let can_ask = std::io::stdin().is_terminal() && output::is_terminal();
    if leaves_data(rn, &problems).await {
        let name = &node.description.hostname;
        error_line(&format!("To take the data along: rnctl node drain --move-volumes {name}"));
        if can_ask && !confirm::asked(args.force, &format!("This leaves data behind on {name}."))? {
            return Err(Failure::local(format!("{name} is not drained")));
        }
    }
    change(rn, &node).await?;
    if args.wait.detach {
        output::line(&args.node);
        return Ok(());
    }
    interruptible(follow(rn, node, may_fail, args.wait.quiet)).await
}

/// The node stays active meanwhile, so that a task whose move fails can go on there.
async fn move_volumes(rn: &Client, node: &DockerNode, quiet: bool) -> Result<(), Failure> {
    let moved = interruptible(volume::moves::clear(rn, &node.id, quiet)).await;
    moved.inspect_err(|_| {
        error_line(&format!("{} is not drained; to go on, repeat the command", node.description.hostname))
    })
}

/// Tells what a drain will leave behind or without a place. Without an answer it goes ahead all the same.
pub(super) async fn warn(rn: &Client, node: &DockerNode) -> Vec<Problem> {
    let forecast = rn.post(&["rn", "dry-run"]).body(&changes(node)).json::<Forecast>().await;
    let mut problems = forecast.map(|forecast| forecast.problems).unwrap_or_default();
    problems.retain(|problem| problem.code != ConditionCode::NotChecked.as_str());
    for problem in &problems {
        error_line(&format!("WARNING: {}: {}", problem.object, problem.message));
        error_line(&format!("    {}", problem.help));
    }
    problems
}

/// Whether a task would start without its data, or would wait for it.
async fn leaves_data(rn: &Client, problems: &[Problem]) -> bool {
    let waiting = problems.iter().filter(|problem| problem.code == ConditionCode::NoSuitableNode.as_str());
    for name in waiting.filter_map(|problem| problem.object.strip_prefix("service ")) {
        let labels = service::fetch(rn, name).await.map(|service| service.spec.labels).unwrap_or_default();
        if labels.get(FOLLOW_VOLUMES).is_some_and(|value| value == "true") {
            return true;
        }
    }
    problems.iter().any(|problem| problem.code == ConditionCode::VolumeLeftBehind.as_str())
}

async fn follow(rn: &Client, mut node: DockerNode, may_fail: bool, quiet: bool) -> Result<(), Failure> {
    let name = node.description.hostname.clone();
    let mut leaving = tasks(rn, &Filters::default().with("node", &node.id)).await?;
    leaving.retain(|task| (TaskState::Assigned..=TaskState::Running).contains(&task.state()));
    let mut moves = Moves::of(rn, leaving, quiet).await?;
    while !moves.look(rn, |_| true).await? {
        if node.spec.availability != Availability::Drain.as_str() {
            return Err(Failure::local(format!(
                "node {name} is no longer drained: it was set to {}",
                node.spec.availability
            )));
        }
        if node.status.state == "down" {
            output::line(&format!(
                "{name} is down: its tasks are replaced, and it stops them when it returns"
            ));
            return Ok(());
        }
        node = fetch(rn, &node.id).await?;
    }
    moves.warn_of_stranded();
    if let [first, ..] = moves.failed().as_slice()
        && !may_fail
    {
        let service = first.rsplit_once('.').map_or(first.as_str(), |(service, _)| service);
        let error =
            format!("{name} has no tasks left, but their replacements fail: {}", moves.failed().join(", "));
        return Err(
            Failure::local(error).with_help(format!("see why: rnctl service ps --no-trunc {service}"))
        );
    }
    output::line(&format!("{name} is drained"));
    Ok(())
}
