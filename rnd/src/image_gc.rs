//! Has unused images removed while the disk is fuller than the setting `image-gc-threshold`.

use std::time::Duration;

use node::images::Scope;
use tokio::time::timeout;

use crate::{
    disk::Space,
    swarm::{Swarm, SwarmState},
};

/// Interval between two looks at the disk.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same after all that could go has gone, since each attempt is a question to the managers.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Watches the disk, and the setting. Never returns.
pub async fn run(swarm: Swarm) {
    let mut live = swarm.context.live.clone();
    let mut complaint = None;
    loop {
        let threshold = live.borrow_and_update().image_gc_threshold;
        let why = match threshold {
            Some(threshold) => make_room(&swarm, threshold).await.err(),
            None => None,
        };
        if let Some(why) = why.as_ref().filter(|_| why != complaint) {
            tracing::warn!("the disk stays above image-gc-threshold: {why}");
        }
        complaint = why;
        if let Ok(Err(_)) =
            timeout(if complaint.is_some() { RETRY_INTERVAL } else { POLL_INTERVAL }, live.changed()).await
        {
            return std::future::pending().await;
        }
    }
}

/// Gets the disk below the threshold, or says why not.
async fn make_room(swarm: &Swarm, threshold: u8) -> Result<(), String> {
    let root = &swarm.context.paths.data_root;
    let is_short = || async { Space::of(root).await.is_some_and(|space| space.is_above(threshold)) };
    if !is_short().await {
        return Ok(());
    }
    let is_alone = matches!(*swarm.state(), SwarmState::Alone);
    let scope = if is_alone { Scope::Machine } else { Scope::Swarm };
    swarm.context.engine.images().collect(scope, is_short).await.map_err(|error| error.message)?;
    match is_short().await {
        true => {
            Err("the other images are needed, were just used, or are in no registry (rnctl system df)".into())
        }
        false => Ok(()),
    }
}
