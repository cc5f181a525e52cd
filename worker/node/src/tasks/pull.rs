//! What a task's status says about its image: the progress of a pull, or that it may be old.

use std::{collections::BTreeMap, sync::Mutex};

use image::Progress;
use proto::model::LayerStep;
use runtime::Freshness;

use crate::locked;

/// How the message of a task begins whose image may not be its registry's.
const LOCAL: &str = "uses the node's local image";

/// What a task says about an image that may be older than its registry's.
pub(super) fn note(freshness: &Freshness) -> Option<String> {
    match freshness {
        Freshness::Current => None,
        Freshness::Own => Some(format!("{LOCAL}, which did not come from the registry")),
        Freshness::Unchecked(why) => Some(format!("{LOCAL}, which may be old: {why}")),
    }
}

/// Pulled and total bytes of each layer.
#[derive(Default)]
pub(super) struct PullProgress(Mutex<BTreeMap<String, (u64, u64)>>);

impl PullProgress {
    pub(super) fn record(&self, progress: Progress) {
        if let Progress::Layer { id, step: LayerStep::Downloading { current, total } } = progress {
            locked(&self.0).insert(id, (current, total));
        }
    }

    /// `1.2MB of 30.0MB`; none before a download has begun.
    pub(super) fn summary(&self) -> Option<String> {
        let layers = locked(&self.0);
        let (current, total) = layers.values().copied().reduce(|a, b| (a.0 + b.0, a.1 + b.1))?;
        Some(format!("{} of {}", megabytes(current), megabytes(total)))
    }
}

/// A size as Docker prints it.
fn megabytes(bytes: u64) -> String {
    format!("{}.{}MB", bytes / 1_000_000, bytes / 100_000 % 10)
}
