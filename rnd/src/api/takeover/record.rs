//! The record of a takeover, on the manager where the command is run. Only the command knows what it means.

use std::{path::PathBuf, time::Duration};

use axum::extract::State;
use concurrency::blocking;
use futures::{StreamExt, stream};
use proto::error::ApiError;
use serde_json::Value;
use tokio::{sync::Mutex, time::timeout};

use super::internal;
use crate::{
    api::{
        Answer,
        request::Json,
        respond::{self, done, json},
    },
    swarm::Swarm,
};

/// How long the daemon may take to notice that a command has been killed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

static COMMAND: Mutex<()> = Mutex::const_new(());

fn path(swarm: &Swarm) -> PathBuf {
    swarm.context.paths.data_root.join("takeover.json")
}

pub(super) fn exists(swarm: &Swarm) -> bool {
    blocking(|| path(swarm).exists())
}

/// `POST /rn/takeover/lock`: keeps other commands out until the client disconnects.
pub async fn lock() -> Answer {
    let busy = |_| ApiError::conflict("another `rnctl swarm takeover` is running").help("wait for its end");
    let guard = timeout(LOCK_TIMEOUT, COMMAND.lock()).await.map_err(busy)?;
    let held = stream::pending::<Result<Vec<u8>, !>>().inspect(move |_| _ = &guard);
    respond::stream("application/json", held)
}

/// `GET /rn/takeover/record`: null if there is none.
pub async fn read(State(swarm): State<Swarm>) -> Answer {
    json(
        &blocking(|| durable::load_as(&path(&swarm), |text| serde_json::from_slice::<Value>(text)))
            .map_err(internal)?,
    )
}

/// `PUT /rn/takeover/record`.
pub async fn write(State(swarm): State<Swarm>, Json(record): Json<Value>) -> Answer {
    let path = path(&swarm);
    blocking(|| durable::save(&path, record.to_string().as_bytes(), durable::PRIVATE))
        .map_err(|error| internal(format!("cannot write {}: {error}", path.display())))?;
    done()
}

/// `DELETE /rn/takeover/record`.
pub async fn remove(State(swarm): State<Swarm>) -> Answer {
    blocking(|| durable::remove(&path(&swarm))).map_err(internal)?;
    done()
}
