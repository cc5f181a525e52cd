//! Proposes commands to Raft. Commands that arrive while an entry is being written are combined in the next one: an entry
//! costs one sync and one round trip whatever its size, and each command has its own outcome.

use std::{sync::Arc, time::Duration};

use openraft::error::{ClientWriteError, RaftError};
use prost::Message;
use proto::{model::Timestamp, pb};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    Leadership,
    command::{Command, Outcome},
    error::ProposeError,
    level,
    publisher::StatePublisher,
};
use crate::raft::{Encoded, Raft, timing::RaftTiming};

/// Maximum size of an entry in bytes, except for a single larger command (swarmkit: 1.5 MiB per transaction).
const ENTRY_BYTES: usize = 3 << 19;

/// Commands that fit into one entry.
#[derive(Default)]
pub(crate) struct Parcel {
    commands: Vec<pb::Command>,
    bytes: usize,
}

impl Parcel {
    /// Distributes commands over as few entries as possible, in order. Other managers refuse messages above a certain size, so
    /// an entry that is too large would stop Raft.
    pub(crate) fn of(commands: Vec<Command>) -> Vec<Self> {
        let mut parcels: Vec<Self> = Vec::new();
        for command in commands.into_iter().map(pb::Command::from) {
            let bytes = command.encoded_len();
            match parcels.last_mut().filter(|parcel| parcel.bytes + bytes <= ENTRY_BYTES) {
                Some(parcel) => {
                    parcel.commands.push(command);
                    parcel.bytes += bytes;
                }
                None => parcels.push(Self { commands: vec![command], bytes }),
            }
        }
        parcels
    }
}

/// Commands that wait to be proposed, and the channel for their outcomes.
pub(crate) struct Pending {
    commands: Vec<pb::Command>,
    bytes: usize,
    /// If set, propose them only in this term.
    term: Option<u64>,
    reply: oneshot::Sender<Result<Vec<Outcome>, ProposeError>>,
}

impl Pending {
    pub(crate) fn new(
        Parcel { commands, bytes }: Parcel,
        term: Option<u64>,
        reply: oneshot::Sender<Result<Vec<Outcome>, ProposeError>>,
    ) -> Self {
        Self { commands, bytes, term, reply }
    }
}

/// Proposes commands from `queue`, one entry at a time, until `stop`.
pub(crate) async fn run(
    raft: Raft,
    published: Arc<StatePublisher>,
    mut queue: mpsc::Receiver<Pending>,
    mut leadership: watch::Receiver<Leadership>,
    pace: RaftTiming,
    stop: CancellationToken,
) {
    let mut held_back = None;
    while let Some(batch) = next_batch(&mut queue, &mut held_back, &stop).await {
        let led = stop
            .run_until_cancelled(term(&mut leadership, pace.patience()))
            .await
            .unwrap_or_else(|| Err(stopping()));
        let mut commands = Vec::new();
        let mut replies = Vec::new();
        for pending in batch {
            let is_of_another_term =
                led.as_ref().is_ok_and(|led| pending.term.is_some_and(|term| term != *led));
            if is_of_another_term {
                // Fails if the caller has gone away. Ignored, here and below.
                let _ = pending.reply.send(Err(ProposeError::NotLeader { leader: None }));
                continue;
            }
            replies.push((pending.commands.len(), pending.reply));
            commands.extend(pending.commands);
        }
        if replies.is_empty() {
            continue;
        }
        let rules = level::rules(published.read().level());
        let proposal = pb::Proposal { commands, at: Timestamp::now().0, rules };
        let result = match led {
            Ok(term) => {
                let written = write(&raft, &mut leadership, term, &proposal);
                stop.run_until_cancelled(written).await.unwrap_or_else(|| Err(stopping()))
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(outcomes) => {
                let mut outcomes = outcomes.into_iter();
                for (count, reply) in replies {
                    let _ = reply.send(Ok(outcomes.by_ref().take(count).collect()));
                }
            }
            Err(e) => {
                for (_, reply) in replies {
                    let _ = reply.send(Err(e.clone()));
                }
            }
        }
    }
}

/// Waits for commands, and takes as many as fit into an entry. The first that does not is held back for the next batch.
async fn next_batch(
    queue: &mut mpsc::Receiver<Pending>,
    held_back: &mut Option<Pending>,
    stop: &CancellationToken,
) -> Option<Vec<Pending>> {
    let first = match held_back.take() {
        Some(pending) => pending,
        None => stop.run_until_cancelled(queue.recv()).await.flatten()?,
    };
    let mut bytes = first.bytes;
    let mut batch = vec![first];
    while let Ok(next) = queue.try_recv() {
        bytes += next.bytes;
        if bytes > ENTRY_BYTES {
            *held_back = Some(next);
            break;
        }
        batch.push(next);
    }
    Some(batch)
}

fn stopping() -> ProposeError {
    ProposeError::Fatal("the manager is stopping".into())
}

fn unconfirmed() -> ProposeError {
    ProposeError::Unavailable(
        "this manager lost the leadership before the change was confirmed; the change may still be made"
            .into(),
    )
}

/// The term in which this manager leads.
async fn term(leadership: &mut watch::Receiver<Leadership>, patience: Duration) -> Result<u64, ProposeError> {
    // Between two leaders there is none for a moment. Wait, since most callers would only retry.
    let known = async { leadership.wait_for(|l| *l != Leadership::None).await.map(|now| now.clone()) };
    match timeout(patience, known).await {
        Ok(Ok(Leadership::Leader { term })) => Ok(term),
        Ok(Ok(Leadership::Follower { leader })) => Err(ProposeError::NotLeader { leader }),
        Ok(Ok(Leadership::None)) | Err(_) => Err(ProposeError::no_quorum()),
        Ok(Err(_)) => Err(stopping()),
    }
}

async fn write(
    raft: &Raft,
    leadership: &mut watch::Receiver<Leadership>,
    term: u64,
    proposal: &pb::Proposal,
) -> Result<Vec<Outcome>, ProposeError> {
    let lost = async { drop(leadership.wait_for(|l| *l != Leadership::Leader { term }).await) };
    tokio::select! {
        biased;
        written = raft.client_write(Encoded(proposal.encode_to_vec())) => match written {
            Ok(response) => Ok(response.data.0),
            // Raft also returns this for an entry that was appended here and then replaced by the next leader. Other
            // managers may still have it.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(unconfirmed()),
            Err(RaftError::APIError(e)) => Err(ProposeError::Unavailable(e.to_string())),
            Err(RaftError::Fatal(e)) => Err(ProposeError::Fatal(e.to_string())),
        },
        _ = lost => Err(unconfirmed()),
    }
}

#[cfg(test)]
mod tests {
    use proto::model::{Config, ConfigId, FileSpec, Meta, Payload};

    use super::*;

    #[test]
    fn an_entry_stays_below_what_other_managers_accept() {
        let config = |bytes: usize| {
            let spec = FileSpec { data: Payload(vec![0; bytes]), ..FileSpec::default() };
            Command::CreateConfig(Box::new(Config { id: ConfigId::random(), meta: Meta::default(), spec }))
        };
        let large = [ENTRY_BYTES / 3, ENTRY_BYTES / 2, ENTRY_BYTES / 2, 2 * ENTRY_BYTES, 10];
        let parcels = Parcel::of(large.into_iter().map(config).collect());
        assert_eq!(parcels.iter().map(|parcel| parcel.commands.len()).collect::<Vec<_>>(), [2, 1, 1, 1]);
        assert!(Parcel::of(Vec::new()).is_empty());
    }
}
