//! `service exec`: runs a command in a task, on whichever node that is.

use clap::Args;
use docker_api::{node::DockerNode, task::Task};
use proto::model::TaskState;

use super::fetch;
use crate::{
    api::Client,
    cmd::{
        exec::{self, ExecArgs},
        target::ServiceTasks,
    },
    exit::Failure,
    output::filter::Filters,
};

/// Flags of `service exec`.
#[derive(Debug, Args)]
pub struct ServiceExecArgs {
    /// The task's slot, as 2 for web.2 [default: the lowest that runs]
    #[arg(long, value_name = "N")]
    slot: Option<u64>,
    #[command(flatten)]
    exec: ExecArgs,
}

/// The end of the help.
pub const EXAMPLES: &str = "\
Examples:
  rnctl service exec -it web sh
  rnctl service exec --slot 2 web cat /etc/hosts
  rnctl --node host3 service exec agent ps      (the task on that node)

Exits with the exit code of the command.";

/// Runs `service exec`. `rn` is a manager, and `node` limits the choice of tasks.
pub async fn run(rn: &Client, node: Option<&str>, args: ServiceExecArgs) -> Result<(), Failure> {
    let service = fetch(rn, args.exec.target()).await?;
    let tasks = ServiceTasks { service: service.spec.name, slot: args.slot, node: node.map(str::to_owned) };
    let task = tasks.first_running(rn).await?;
    exec::run_in(&task.daemon, &task.container, args.exec).await
}

/// A filter for the tasks on this node, or on any.
pub async fn on_node(rn: &Client, node: Option<&str>) -> Result<Filters, Failure> {
    let Some(node) = node else { return Ok(Filters::default()) };
    let node: DockerNode = rn.get(&["nodes", node]).json().await?;
    Ok(Filters::default().with("node", &node.id))
}

/// The container of a task that runs and is meant to. One that is not healthy yet counts: that is when users want to look inside.
pub fn container(task: &Task) -> Option<&str> {
    let runs = matches!(task.state(), TaskState::Starting | TaskState::Running)
        && task.desired() < TaskState::Shutdown;
    let id = task.status.container_status.as_ref()?.container_id.as_str();
    (runs && !id.is_empty()).then_some(id)
}
