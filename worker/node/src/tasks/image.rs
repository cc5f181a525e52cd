//! Provides a task's image, pulling it if necessary, and reports the progress in the task's status.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use image::{Credentials, ImagePin, Progress};
use proto::{
    model::{LayerStep, TaskState, Workload},
    parse::Reference,
};
use runtime::{Freshness, RuntimeError};
use tokio::sync::watch;

use super::actor::{Actor, Failure};
use crate::locked;

/// Minimum interval between progress reports, since each is an entry in the managers' log.
const REPORT: Duration = Duration::from_secs(5);

/// How the message of a task begins whose image may not be its registry's.
pub(super) const LOCAL: &str = "uses the node's local image";

impl Actor {
    /// Makes sure that the image is present and, for a task, as new as its tag. Pins it while the result is held. Aborts the
    /// pull if the task is no longer wanted.
    pub(super) async fn image(&mut self) -> Result<Option<ImagePin>, Failure> {
        let (deps, image) = (self.deps.clone(), self.workload.spec.image.clone());
        let credentials = self.workload.spec.pull_auth.clone().filter(|auth| {
            image.parse::<Reference>().is_ok_and(|reference| reference.registry() == auth.server)
        });
        let credentials = credentials.map(|a| Credentials { username: a.username, password: a.password });
        let seen = PullProgress::default();
        let hear = |progress| seen.record(progress);
        let is_task = self.workload.task().is_some();
        let bringing = async {
            let freshness = match is_task {
                true => deps.runtime.refresh_image(&image, credentials.clone(), &hear).await,
                false => Freshness::Current,
            };
            deps.runtime.ensure_image(&image, credentials, &hear).await.map(|(_, hold)| (freshness, hold))
        };
        tokio::pin!(bringing);
        let mut told = tokio::time::interval(REPORT);
        told.reset();
        loop {
            tokio::select! {
                brought = &mut bringing => return match brought {
                    Ok((freshness, hold)) => {
                        self.image_note = note(&freshness);
                        Ok(hold)
                    }
                    Err(error) => Err(self.no_image(error)),
                },
                _ = told.tick() => {
                    if let Some((current, total)) = seen.bytes() {
                        let message = format!("pulling {image}: {} of {}", megabytes(current), megabytes(total));
                        self.report(TaskState::Preparing, &message);
                    }
                }
                unwanted = unwanted(&mut self.desired) => {
                    if !unwanted {
                        // The supervisor has ended, and is about to abort this task.
                        std::future::pending::<()>().await;
                    }
                    return Err(Failure::Ends(TaskState::Shutdown, String::new()));
                }
            }
        }
    }

    fn no_image(&self, error: RuntimeError) -> Failure {
        let why = error.to_string();
        let host = &self.deps.node.hostname;
        Failure::Ends(
            TaskState::Rejected,
            format!("{why}; or load the image on {host}: rnctl load or rnctl import"),
        )
    }
}

/// What a task says about an image that may be older than its registry's.
fn note(freshness: &Freshness) -> Option<String> {
    match freshness {
        Freshness::Current => None,
        Freshness::Own => Some(format!("{LOCAL}, which did not come from the registry")),
        Freshness::Unchecked(why) => Some(format!("{LOCAL}, which may be old: {why}")),
    }
}

/// Waits until the task should not run any more; false if the supervisor has ended.
pub(super) async fn unwanted(desired: &mut watch::Receiver<Option<Arc<Workload>>>) -> bool {
    desired
        .wait_for(|desired| desired.as_ref().is_none_or(|workload| workload.desired > TaskState::Running))
        .await
        .is_ok()
}

/// Pulled and total bytes of each layer.
#[derive(Default)]
struct PullProgress(Mutex<BTreeMap<String, (u64, u64)>>);

impl PullProgress {
    fn record(&self, progress: Progress) {
        if let Progress::Layer { id, step: LayerStep::Downloading { current, total } } = progress {
            locked(&self.0).insert(id, (current, total));
        }
    }

    fn bytes(&self) -> Option<(u64, u64)> {
        let layers = locked(&self.0);
        layers.values().copied().reduce(|a, b| (a.0 + b.0, a.1 + b.1))
    }
}

/// A size as Docker prints it.
fn megabytes(bytes: u64) -> String {
    format!("{}.{}MB", bytes / 1_000_000, bytes / 100_000 % 10)
}
