//! `service logs`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use docker_api::{
    container::{frames::Output, log_line::Line},
    service::spec::TaskSpec,
    task::Task,
};

use super::{names, tasks};
use crate::{
    api::Client,
    cmd::container::LogFlags,
    exit::Failure,
    output::{self, error_line, filter::Filters, printable, short_id},
};

/// Flags of `service logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// A service or a task, by id or name
    #[arg(value_name = "SERVICE|TASK")]
    target: String,
    #[command(flatten)]
    flags: LogFlags,
    /// Print node ids instead of names
    #[arg(long)]
    no_resolve: bool,
    /// Omit the task's id from the prefix
    #[arg(long)]
    no_task_ids: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Print the output unchanged, without a prefix
    #[arg(long)]
    raw: bool,
    /// Print the labels and variables selected by the log options 'labels' and 'env'
    #[arg(long)]
    details: bool,
}

/// The prefixes of lines, padded to the longest.
#[derive(Default)]
struct Prefixes {
    by_task: BTreeMap<String, String>,
    width: usize,
}

impl Prefixes {
    async fn fetch(rn: &Client, service: &str, args: &LogsArgs) -> Result<Self, Failure> {
        let tasks = tasks(rn, &Filters::default().with("service", service)).await?;
        let mut names = names(rn, &tasks).await?;
        if args.no_resolve {
            names.nodes.clear();
        }
        let prefix = |task: &Task| {
            let mut name = names.place(task);
            if !args.no_task_ids {
                name = format!("{name}.{}", if args.no_trunc { &task.id } else { short_id(&task.id) });
            }
            printable(&format!("{name}@{}", names.node(task))).into_owned()
        };
        let by_task: BTreeMap<String, String> = tasks.iter().map(|t| (t.id.clone(), prefix(t))).collect();
        let width = by_task.values().map(|p| p.chars().count()).max().unwrap_or(0);
        Ok(Self { by_task, width })
    }

    /// `web.1.0123456789ab@host1 | `; with ids if the task is no longer known.
    fn of(&mut self, line: &Line<'_>) -> String {
        let unknown = || format!("{}@{}", line.task, line.node);
        let prefix = self.by_task.entry(line.task.to_owned()).or_insert_with(unknown);
        format!("{prefix:<width$}    | ", width = self.width)
    }
}

/// The service or task whose logs are printed.
struct Target {
    /// `services` or `tasks`, for the API's path.
    kind: &'static str,
    id: String,
    /// The id of the service.
    service: String,
    /// Whether the tasks have terminals.
    tty: bool,
}

/// Runs `service logs`.
pub async fn run(rn: &Client, args: LogsArgs) -> Result<(), Failure> {
    let target = resolve(rn, &args.target).await?;
    // rnd multiplexes the output of terminals too, so each line names its task.
    let in_pieces = !target.tty || rn.is_rnd();
    if !in_pieces && !args.raw {
        // Docker's message.
        return Err(Failure::local("tty service logs only supported with --raw"));
    }
    if args.flags.until.is_some() {
        rn.needs_rnd("\"service logs --until\"")?;
    }
    let asked = args.flags.asked(rn.get(&[target.kind, &target.id, "logs"]));
    let asked = asked.flag("details", args.details || !args.raw).flag("pieces", rn.is_rnd());
    let mut pieces = asked.output(!in_pieces).await?.whole();
    let mut prefixes = Prefixes::default();
    let (mut failed, mut open) = (false, BTreeSet::new());
    while let Some((output, piece)) = pieces.next().await? {
        let is_error = match output {
            Output::Failure => {
                error_line(&format!("warning: {}", String::from_utf8_lossy(&piece).trim_end()));
                failed = true;
                continue;
            }
            output => output == Output::Stderr,
        };
        let Some(line) = Line::read(&piece, args.flags.timestamps).filter(|_| !args.raw) else {
            output::bytes(is_error, &piece);
            continue;
        };
        let key = (line.task.to_owned(), is_error);
        let mut text = Vec::new();
        // A long line may arrive in several parts; only the first gets a prefix.
        if !open.remove(&key) {
            if !prefixes.by_task.contains_key(line.task) {
                // A task that was created meanwhile, perhaps on a new node.
                prefixes = Prefixes::fetch(rn, &target.service, &args).await?;
            }
            if args.flags.timestamps {
                text.extend_from_slice(format!("{} ", line.stamp).as_bytes());
            }
            text.extend_from_slice(prefixes.of(&line).as_bytes());
            if args.details {
                text.extend_from_slice(printable(&details(line.origin)).as_bytes());
                text.push(b' ');
            }
        }
        text.extend_from_slice(line.text);
        if !line.text.ends_with(b"\n") {
            open.insert(key);
        }
        output::bytes(is_error, &text);
    }
    if failed { Err(Failure::Code(1)) } else { Ok(()) }
}

/// The details from the container's log options, without those that identify the task.
fn details(origin: &str) -> String {
    let pairs = origin.split(',').filter(|pair| !pair.starts_with("com.docker.swarm."));
    let mut pairs: Vec<String> = pairs
        .flat_map(|pair| form_urlencoded::parse(pair.as_bytes()))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    pairs.sort_unstable();
    pairs.join(",")
}

async fn resolve(rn: &Client, key: &str) -> Result<Target, Failure> {
    let tty = |spec: &TaskSpec| spec.container_spec.as_ref().is_some_and(|container| container.tty);
    match super::fetch(rn, key).await {
        Ok(service) => Ok(Target {
            kind: "services",
            tty: tty(&service.spec.task_template),
            service: service.id.clone(),
            id: service.id,
        }),
        Err(failure) if failure.is_not_found() => match rn.get(&["tasks", key]).json::<Task>().await {
            Ok(task) => {
                Ok(Target { kind: "tasks", tty: tty(&task.spec), service: task.service_id, id: task.id })
            }
            Err(failure) if failure.is_not_found() => {
                Err(Failure::local(format!("no such task or service: {key}")))
            }
            Err(failure) => Err(failure),
        },
        Err(failure) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn details_are_without_the_task() {
        let origin = "com.docker.swarm.node.id=n,com.docker.swarm.task.id=t,tier=front+end,A=1%2C2%3D3";
        assert_eq!(super::details(origin), "A=1,2=3,tier=front end");
        assert_eq!(super::details("com.docker.swarm.task.id=t"), "");
    }
}
