//! Other nodes as the source of a tag that its registry does not give.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use image::{Credentials, ImageError, Located, Peer, Peers, Progress};
use proto::{
    error::Kind,
    model::{Event, EventKind, Timestamp},
    parse::Reference,
};
use tokio::time::{sleep, timeout};

use super::{Freshness, Images};

/// How often a copy is attempted, and the pause after a failure: together longer than an election.
const ATTEMPTS: usize = 8;
const PAUSE: Duration = Duration::from_secs(2);
/// How often the same node is asked for it.
const ATTEMPTS_PER_NODE: usize = 2;
/// How long a question may delay a task that has an image to run. On a machine without a way out, a registry never answers.
const QUESTION: Duration = Duration::from_secs(3);
/// The same if the answer only makes a note.
const REMARK: Duration = Duration::from_secs(1);

type Tell<'a> = &'a (dyn Fn(Progress) + Send + Sync);

impl Images {
    /// Gets a missing image: from its registry, or else from a node.
    pub(super) async fn obtain(
        &self,
        peers: &dyn Peers,
        name: &Reference,
        credentials: Option<&Credentials>,
        progress: Tell<'_>,
    ) -> Freshness {
        let has_begun = AtomicBool::new(false);
        let watch = |step: Progress| {
            has_begun.store(true, Ordering::Relaxed);
            progress(step);
        };
        let why = match self.pull_missing(name, credentials, &watch).await {
            Ok(()) => return Freshness::Current,
            Err(why) => why,
        };
        // A registry that has the tag decides what it stands for, even if the pull fails.
        let why = match has_begun.into_inner() {
            true => why,
            false => match self.copy(peers, name, None, &why, progress).await {
                Ok(from) => return copied(name, from, why),
                Err(failure) => format!("{why}; {failure}"),
            },
        };
        Freshness::Missing(ImageError::NoSuchImage { image: name.to_string(), why })
    }

    /// Replaces a copy by the registry's image, or by one that a node has tagged since.
    pub(super) async fn renew_copy(
        &self,
        name: &Reference,
        (from, tagged_at): (String, Timestamp),
        credentials: Option<&Credentials>,
        progress: Tell<'_>,
    ) -> Freshness {
        let why = match timeout(QUESTION, self.registries.resolve(name, credentials)).await {
            Ok(Ok(_)) => match self.pull(name, credentials, progress).await {
                Ok(()) => return Freshness::Current,
                Err(error) => return Freshness::Copied { from, why: Some(error.to_string()) },
            },
            Ok(Err(error)) => reason(error),
            Err(_) => format!("registry {} does not answer within {QUESTION:?}", name.registry()),
        };
        let Some(peers) = self.peers() else { return copied(name, from, why) };
        // Never an earlier one: that is all that is left while the node with the latest is down.
        let is_later = |image: &Located| {
            image.tagged_at > tagged_at && self.store.id_of(&name.tagged()).as_ref() != Some(&image.id)
        };
        let failure = match timeout(QUESTION, peers.locate(name)).await {
            Ok(Ok(image)) if is_later(&image) => {
                match self.copy(&*peers, name, Some(image), &why, progress).await {
                    Ok(from) => return copied(name, from, why),
                    Err(failure) => failure,
                }
            }
            Ok(Err(error)) if error.kind != Kind::NotFound => error.message,
            Ok(_) => return copied(name, from, why),
            Err(_) => format!("the managers do not answer within {QUESTION:?}"),
        };
        Freshness::Copied { from, why: Some(format!("it may be old: {failure}")) }
    }

    /// The node whose image the others copy under this tag, if that differs from the one here.
    pub(super) async fn rival(&self, name: &Reference) -> Option<String> {
        let theirs = timeout(REMARK, self.peers()?.locate(name)).await.ok()?.ok()?;
        let own = self.store.resolve(&name.tagged()).ok()?;
        (theirs.content != own.document.content()).then_some(theirs.origin.name)
    }

    /// Copies the image from one node after the other, until that succeeds. Returns the name of its origin, or what has failed.
    /// With `only`, no other image will do. `why`: what the registry has said.
    async fn copy(
        &self,
        peers: &dyn Peers,
        name: &Reference,
        only: Option<Located>,
        why: &str,
        progress: Tell<'_>,
    ) -> Result<String, String> {
        let (mut tried, mut failures) = (Vec::<Peer>::new(), Vec::new());
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                sleep(PAUSE).await;
            }
            let image = match peers.locate(name).await {
                Ok(image) if only.as_ref().is_some_and(|only| only.id != image.id) => break,
                Ok(image) => image,
                Err(error) => {
                    failures.push(error.message);
                    if matches!(error.kind, Kind::Unavailable | Kind::Timeout) { continue } else { break }
                }
            };
            let tries = |peer: &&Peer| tried.iter().filter(|other| other == peer).count();
            let willing = image.holders.iter().filter(|peer| tries(peer) < ATTEMPTS_PER_NODE);
            let Some(from) = willing.min_by_key(tries) else { break };
            match self.store.copy(name, &image, (peers, from), progress).await {
                Ok(()) => {
                    self.announce(name, &image, from, why);
                    return Ok(image.origin.name);
                }
                Err(error) => {
                    tracing::warn!(image = %name, from = from.name, error = error.message, "cannot copy an image");
                    failures.push(format!("cannot copy it from node {}: {}", from.name, error.message));
                    tried.push(from.clone());
                }
            }
        }
        failures.dedup();
        Err(if failures.is_empty() { "no node has it any more".to_owned() } else { failures.join("; ") })
    }

    fn announce(&self, name: &Reference, image: &Located, from: &Peer, why: &str) {
        let Located { id, origin, .. } = image;
        tracing::info!(image = %name, %id, origin = origin.name, from = from.name, registry = why, "copied an image");
        let event = Event::local(EventKind::Image, "copy", id).with("name", name).with("registry", why);
        let event = event.with("origin", &origin.name).with("origin.id", &origin.id).with("from", &from.name);
        self.events.publish(event);
    }
}

/// Who names no registry expects nothing of Docker Hub, so its words are only in the log and the event.
fn copied(name: &Reference, from: String, why: String) -> Freshness {
    Freshness::Copied { from, why: name.names_registry().then_some(why) }
}

/// Why a registry has not given an image.
pub(super) fn reason(error: ImageError) -> String {
    match error {
        ImageError::NoSuchImage { why, .. } => why,
        error => error.to_string(),
    }
}
