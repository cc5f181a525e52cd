//! Follows tasks that leave their nodes, for `node drain` and `service rebalance`.

use std::{collections::BTreeSet, time::Duration};

use docker_api::task::Task;
use proto::model::TaskState;

use super::{names, tasks};
use crate::{
    api::Client,
    exit::Failure,
    output::{display::Display, error_line, filter::Filters},
    view::task::Names,
};

const POLL: Duration = Duration::from_millis(200);

/// With more tasks, only those that are moving are shown.
const MAX_LINES: usize = 20;

/// How far a task is with leaving.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    /// It waits for its turn.
    Queued,
    /// What is happening.
    Moving(String),
    /// It has ended, and what became of its slot.
    Gone(String),
    /// It has ended, and its replacement has no place, for this reason.
    Stranded(String),
    /// It has ended, and its replacement has failed with this error.
    Failed(String),
    /// It is no longer asked to leave, perhaps because of this error.
    Stays(String),
}

impl Stage {
    /// `all` are the current tasks of its service. `is_asked` says whether a task still has to leave.
    fn of(old: &Task, all: &[Task], names: &Names, is_asked: impl Fn(&Task) -> bool) -> Self {
        let is_later = |t: &&Task| {
            old.slot != 0 && (&t.service_id, t.slot) == (&old.service_id, old.slot) && t.age() > old.age()
        };
        let later = || all.iter().filter(is_later);
        let next = later().filter(|t| t.desired() <= TaskState::Running).max_by_key(|t| t.age());
        let failed = later().filter(|t| !t.status.err.is_empty());
        let failed = failed.max_by_key(|t| t.age());
        let (error, has_failed) =
            (failed.map(|t| t.status.err.clone()), failed.is_some_and(|t| t.state().is_terminal()));
        let node = |task: &Task| names.nodes.get(&task.node_id).unwrap_or(&task.node_id).clone();
        let now = all.iter().find(|task| task.id == old.id).filter(|task| !task.state().is_terminal());
        match (now, next, error) {
            (Some(now), _, error) if now.desired() <= TaskState::Complete && !is_asked(now) => {
                Self::Stays(error.unwrap_or_default())
            }
            (Some(now), ..) if now.desired() > TaskState::Complete => Self::Moving("stopping".into()),
            (None, Some(next), _) if next.state() == TaskState::Running => {
                Self::Gone(format!("runs on {}", node(next)))
            }
            (None, _, Some(error)) if has_failed => Self::Failed(error),
            (None, _, Some(error)) => Self::Stranded(error),
            (None, None, None) => Self::Gone("stopped".into()),
            (Some(_), _, Some(error)) => {
                Self::Moving(format!("keeps running; its replacement failed: {error}"))
            }
            (_, Some(next), None) if next.node_id.is_empty() => Self::Moving("looking for a node".into()),
            (_, Some(next), None) => Self::Moving(match next.reason() {
                "" => format!("starting on {}", node(next)),
                reason => format!("on {}: {reason}", node(next)),
            }),
            (Some(_), None, None) => Self::Queued,
        }
    }

    fn is_final(&self) -> bool {
        !matches!(self, Self::Queued | Self::Moving(_))
    }

    fn text(&self) -> &str {
        match self {
            Self::Queued => "waiting",
            Self::Stays(_) => "stays",
            Self::Moving(text) | Self::Gone(text) | Self::Stranded(text) | Self::Failed(text) => text,
        }
    }
}

/// Tasks that are to leave their nodes.
pub struct Moves {
    leaving: Vec<Task>,
    names: Names,
    display: Display,
    stages: Vec<Stage>,
}

impl Moves {
    /// # Errors
    /// The daemon is not a manager.
    pub async fn of(rn: &Client, mut leaving: Vec<Task>, quiet: bool) -> Result<Self, Failure> {
        let names = names(rn, &leaving).await?;
        names.sort(&mut leaving);
        Ok(Self { leaving, names, display: Display::new(quiet), stages: Vec::new() })
    }

    fn name(&self, task: &Task) -> String {
        let service = self.names.services.get(&task.service_id).unwrap_or(&task.service_id);
        if task.slot == 0 { service.clone() } else { format!("{service}.{}", task.slot) }
    }

    /// Shows how far the tasks are, after a pause unless it is the first look. Returns whether all have come to rest.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub async fn look(&mut self, rn: &Client, is_asked: impl Fn(&Task) -> bool) -> Result<bool, Failure> {
        if !self.stages.is_empty() {
            tokio::time::sleep(POLL).await;
        }
        let services: BTreeSet<&String> = self.leaving.iter().map(|task| &task.service_id).collect();
        let mut all = Vec::new();
        for service in services {
            match tasks(rn, &Filters::default().with("service", service)).await {
                Err(failure) if failure.is_not_found() => {}
                its => all.extend(its?),
            }
        }
        self.stages = self.leaving.iter().map(|old| Stage::of(old, &all, &self.names, &is_asked)).collect();
        let done = self.stages.iter().filter(|stage| stage.is_final()).count();
        let is_shown = |stage: &Stage| self.stages.len() <= MAX_LINES || matches!(stage, Stage::Moving(_));
        let shown =
            self.leaving.iter().zip(&self.stages).filter(|(_, stage)| is_shown(stage)).take(MAX_LINES);
        let lines = shown.map(|(task, stage)| format!("{}: {}", self.name(task), stage.text()));
        let overall = format!("overall progress: {done} out of {} tasks", self.stages.len());
        self.display.show(std::iter::once(overall).chain(lines).collect());
        Ok(done == self.stages.len())
    }

    /// Warns of the slots that are left without a running task, and returns how many there are.
    pub fn warn_of_stranded(&self) -> usize {
        let stranded = self.leaving.iter().zip(&self.stages).filter_map(|(task, stage)| match stage {
            Stage::Stranded(why) | Stage::Failed(why) => {
                Some(format!("WARNING: {} does not run: {why}", self.name(task)))
            }
            _ => None,
        });
        stranded.inspect(|warning| error_line(warning)).count()
    }

    /// The slots that are left without a running task because their replacements fail.
    pub fn failed(&self) -> Vec<String> {
        let failed =
            self.leaving.iter().zip(&self.stages).filter(|(_, stage)| matches!(stage, Stage::Failed(_)));
        failed.map(|(task, _)| self.name(task)).collect()
    }

    /// If some tasks have stayed: the error that has caused it, or else nothing.
    pub fn stayed(&self) -> Option<&str> {
        let errors = self.stages.iter().filter_map(|stage| match stage {
            Stage::Stays(error) => Some(error.as_str()),
            _ => None,
        });
        errors.max_by_key(|error| !error.is_empty())
    }
}

/// Waits for `moves`. Ctrl-C ends only the waiting.
///
/// # Errors
/// Those of `moves`.
pub async fn interruptible(moves: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    tokio::select! {
        result = moves => result,
        _ = tokio::signal::ctrl_c() => {
            error_line("\nOperation continuing in background.");
            Err(Failure::Code(130))
        }
    }
}
