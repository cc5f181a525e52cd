//! The leader's work: starts the control loops and the liveness watch when this manager becomes leader, and stops them when
//! it no longer is.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    api::membership,
    dispatcher::{Dispatcher, Nodes},
    logs::LogBroker,
    loops::{self, LoopSettings},
    store::{Leadership, Store},
    term::Term,
};

/// Delay before the work is restarted after a part of it has failed, so that a permanent fault does not spin.
const PAUSE: Duration = Duration::from_secs(1);

/// Does the leader's work whenever this manager is the leader, until `shutdown`.
pub async fn run(
    store: Store,
    dispatcher: Dispatcher,
    logs: LogBroker,
    settings: LoopSettings,
    shutdown: CancellationToken,
) {
    let mut leadership = store.leadership();
    loop {
        let term = tokio::select! {
            // A manager that stops is still the leader, and must not begin the work again.
            biased;
            () = shutdown.cancelled() => return,
            led = leadership.wait_for(Leadership::is_leader) => match led {
                Ok(led) => led.clone(),
                // The store has been closed.
                Err(_) => return,
            },
        };
        let Leadership::Leader { term: number } = term else { continue };
        tracing::info!(?term, "this manager is the leader");
        let stop = shutdown.child_token();
        // What belongs to the term ends with this future, in any case.
        let work = async {
            let (nodes, _readers) = (dispatcher.begin(number), logs.begin(number));
            lead(&store.of_term(number), nodes.term().clone(), settings, stop.clone()).await
        };
        let ended = tokio::select! {
            ended = work => Some(ended),
            () = deposed(&mut leadership, &term) => None,
        };
        // Stops the rest of the term's work, too.
        stop.cancel();
        match ended {
            Some(culprit) if !shutdown.is_cancelled() => {
                tracing::error!(culprit, "one of the leader's loops ended; restarting all");
                tokio::select! {
                    () = shutdown.cancelled() => {}
                    () = tokio::time::sleep(PAUSE) => {}
                }
            }
            Some(_) => {}
            None => tracing::info!(?term, "this manager is no longer the leader"),
        }
    }
}

/// Returns when this term of leadership ends.
async fn deposed(leadership: &mut watch::Receiver<Leadership>, term: &Leadership) {
    // An error means that the store was closed, which also ends the leadership.
    let _ = leadership.wait_for(|now| now != term).await;
}

/// Does the work until a part of it ends, and returns the name of that part.
async fn lead(
    store: &Store,
    nodes: Arc<Term<Nodes>>,
    settings: LoopSettings,
    stop: CancellationToken,
) -> String {
    // Wait until the state contains everything that earlier leaders committed.
    while let Err(error) = store.read_index().await {
        tracing::debug!(%error, "waiting for the replicated state to catch up");
        tokio::select! {
            () = stop.cancelled() => return "shutdown".into(),
            () = tokio::time::sleep(Duration::from_millis(50)) => {}
        }
    }
    let mut work: JoinSet<String> = JoinSet::new();
    let (streams, token) = (nodes.clone(), stop.clone());
    work.spawn(async move {
        token.run_until_cancelled(streams.wake_streams()).await;
        "waking the nodes' streams: it has ended".to_owned()
    });
    let token = stop.clone();
    work.spawn(async move { named("node watch", nodes.watch(token).await) });
    let (members, token) = (store.clone(), stop.clone());
    work.spawn(async move { named("demotion", membership::demote(members, token).await) });
    let mut loops = loops::spawn(store, settings, &stop);
    let culprit = tokio::select! {
        ended = work.join_next() => match ended {
            Some(Ok(name)) => name,
            Some(Err(panic)) => panic.to_string(),
            None => "nothing".into(),
        },
        ended = loops.join_next() => match ended {
            Some(Ok(Ok(()))) | None => "a loop without an error".into(),
            Some(Ok(Err(error))) => error.to_string(),
            Some(Err(panic)) => panic.to_string(),
        },
    };
    stop.cancel();
    // Wait for the others, which may be in the middle of a proposal.
    while work.join_next().await.is_some() {}
    while loops.join_next().await.is_some() {}
    culprit
}

fn named<E: std::fmt::Display>(name: &str, result: Result<(), E>) -> String {
    match result {
        Ok(()) => name.to_owned(),
        Err(error) => format!("{name}: {error}"),
    }
}
