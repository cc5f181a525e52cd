//! What can be done for a membership.

use std::{fmt, mem::discriminant};

use proto::error::ApiError;

use crate::{Addresses, ClaimQuestion, Home, MemberSpec, VpnSpec};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Reads the stored membership again.
    Load,
    /// Repeats the stored join, like a question.
    Join,
    Step(Step),
    Question(Question),
}

/// One runs at a time, and to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    SaveCertificate,
    SaveAddresses(Box<Addresses>),
    SaveHome(Home),
    /// Makes this machine the node.
    Win {
        keeps_tasks: bool,
    },
    /// Ends whatever of the swarm runs here, and remembers why.
    Lose(ApiError),
    SetVpn(Option<Box<VpnSpec>>),
    /// Stops manager and worker. Containers and their networks continue.
    Stop,
    StartManager(MemberSpec),
    /// Stops the manager, and deletes its state.
    RemoveManager,
    StartWorker(MemberSpec),
    /// Stops the worker, so that it starts with a higher generation than the other nodes have heard.
    Outrank,
}

/// It waits for other machines, so it runs beside the steps, and only for as long as it is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    Claim(ClaimQuestion),
    Renew {
        is_urgent: bool,
    },
    /// Has the managers add this one to Raft. One that was there before needs a certificate from the state that has made it a
    /// manager again: with an older one, managers that lag behind would consider it demoted.
    JoinRaft {
        renews: bool,
    },
    /// Asks a manager's outer address for WireGuard's table. It usually comes with the session, which is inside.
    FetchTable,
    /// Waits for the announcement of a restored manager, and follows it.
    Follow,
    /// Tells the nodes that have missed a restore where this manager is.
    Announce,
}

impl From<Step> for Action {
    fn from(step: Step) -> Self {
        Self::Step(step)
    }
}

impl From<Question> for Action {
    fn from(question: Question) -> Self {
        Self::Question(question)
    }
}

impl Action {
    /// Whether both are the same but for their details.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Step(own), Self::Step(other)) => discriminant(own) == discriminant(other),
            (Self::Question(own), Self::Question(other)) => discriminant(own) == discriminant(other),
            _ => self == other,
        }
    }
}

/// For the log, if it fails.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Join => "join the swarm yet",
            Self::Step(Step::SaveCertificate) => "store the certificate",
            Self::Step(Step::StartManager(_) | Step::RemoveManager)
            | Self::Question(Question::JoinRaft { .. }) => "start or stop this node's manager",
            Self::Question(Question::Renew { .. }) => "renew the node's certificate",
            Self::Question(Question::FetchTable) => "reach a manager outside of WireGuard either",
            Self::Question(Question::Follow) => "follow a restored manager",
            _ => "reconnect to the swarm",
        })
    }
}
