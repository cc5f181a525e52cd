//! The state of a node's membership, and which commands it admits.

use std::fmt;

use proto::error::{ApiError, Reason};

/// The errors are for users. Nothing is decided by them.
#[derive(Debug, PartialEq, Eq)]
pub enum State<M> {
    Alone,
    /// No manager has accepted the node yet, and this is why.
    Joining(ApiError),
    /// It waits for `swarm unlock`.
    Locked(ApiError),
    /// It has last run on another machine, and waits until a manager says that it has stopped there.
    Unconfirmed(ApiError),
    /// Another machine runs as this node.
    Clone(ApiError),
    /// The member cannot be started.
    Blocked(ApiError),
    Changing(Change),
    Member(M),
}

/// A change in progress. It completes even if the client that has asked for it disconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Initialising,
    Joining,
    Leaving { force: bool },
    Unlocking,
    StartingOver,
    Restoring,
    Following,
    Moving,
    Resuming,
    GivingWay,
    Stopping,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Initialising => "this node is starting a swarm",
            Self::Joining => "this node is joining a swarm",
            Self::Leaving { .. } => "this node is leaving its swarm",
            Self::Unlocking => "this node is being unlocked",
            Self::StartingOver => "this node is starting a new swarm from its state",
            Self::Restoring => "this node is restoring a swarm from a backup",
            Self::Following => "this node is changing to another manager",
            Self::Moving => "this node is changing to its new addresses",
            Self::Resuming => "this node is reconnecting to its swarm",
            Self::GivingWay => "this machine is a clone of another node, and is stopping its tasks",
            Self::Stopping => "the daemon is stopping",
        })
    }
}

impl Change {
    /// The error for a request in the meantime.
    pub fn refusal(self) -> ApiError {
        ApiError::precondition(format!("{self}, which continues even if its command was interrupted"))
            .help("try again when it is done: rnctl info shows the state")
    }
}

impl<M> State<M> {
    /// The member, or why there is none.
    pub fn member(&self) -> Result<&M, ApiError> {
        Err(match self {
            Self::Member(member) => return Ok(member),
            Self::Alone => {
                ApiError::precondition("This node is not part of a swarm").because(Reason::Membership)
            }
            Self::Joining(cause) => {
                ApiError::precondition(still_joining(cause)).help("to stop trying: rnctl swarm leave")
            }
            Self::Locked(error) | Self::Unconfirmed(error) | Self::Clone(error) | Self::Blocked(error) => {
                error.clone()
            }
            Self::Changing(change) => change.refusal(),
        })
    }

    /// The same state for another kind of member, unless it has one.
    pub fn without_member<N>(self) -> Option<State<N>> {
        Some(match self {
            Self::Alone => State::Alone,
            Self::Joining(error) => State::Joining(error),
            Self::Locked(error) => State::Locked(error),
            Self::Unconfirmed(error) => State::Unconfirmed(error),
            Self::Clone(error) => State::Clone(error),
            Self::Blocked(error) => State::Blocked(error),
            Self::Changing(change) => State::Changing(change),
            Self::Member(_) => return None,
        })
    }

    /// Whether the node is a member again in a moment.
    pub const fn is_restarting(&self) -> bool {
        matches!(
            self,
            Self::Changing(Change::StartingOver | Change::Following | Change::Moving | Change::Resuming)
        )
    }

    /// Whether a user may ask for this change now.
    pub fn admits(&self, change: Change) -> Result<(), ApiError> {
        let is_founding = matches!(change, Change::Initialising | Change::Joining | Change::Restoring);
        match (self, change) {
            (Self::Alone, _) if is_founding => Ok(()),
            (Self::Member(_) | Self::Unconfirmed(_) | Self::Clone(_) | Self::Blocked(_), _) if is_founding => {
                Err(ApiError::precondition(
                    "This node is already part of a swarm. Use \"rnctl swarm leave\" to leave this swarm and join another one.",
                )
                .because(Reason::Membership))
            }
            (Self::Alone | Self::Changing(_), _) => self.member().map(drop),
            (Self::Locked(_), Change::Unlocking) => Ok(()),
            (_, Change::Unlocking) => Err(ApiError::precondition("swarm is not locked").because(Reason::NotLocked)),
            // A machine without the right to its node takes nothing from the swarm when it leaves.
            (Self::Joining(_) | Self::Unconfirmed(_) | Self::Clone(_), Change::Leaving { .. })
            | (_, Change::Leaving { force: true }) => Ok(()),
            _ => self.member().map(drop),
        }
    }
}

pub fn still_joining(cause: &ApiError) -> String {
    format!("{} and keeps trying: {}", Change::Joining, cause.message)
}

/// The error if a worker is asked for something that only managers can do (Docker's message).
pub fn not_a_manager() -> ApiError {
    ApiError::precondition(
        "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. \
         Please run this command on a manager node or promote the current node to a manager.",
    )
    .because(Reason::Membership)
}
