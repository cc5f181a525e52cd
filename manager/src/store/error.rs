//! Errors of proposals, of commands, and of opening a store.

use std::net::SocketAddr;

use proto::{
    error::{ApiError, Reason},
    model::NodeId,
};

use super::command::Rejected;

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another manager leads. Ask that one.
    #[error("this manager is not the leader")]
    NotLeader {
        /// The leader and its address, if known.
        leader: Option<(NodeId, SocketAddr)>,
    },
    /// There was no majority in time. The commands may still be applied later.
    #[error("{0}")]
    Unavailable(String),
    /// Raft has stopped on this manager. The store has to be opened again.
    #[error("raft has stopped: {0}")]
    Fatal(String),
}

impl ProposeError {
    pub(crate) fn no_quorum() -> Self {
        Self::Unavailable(
            "The swarm does not have a leader. It's possible that too few managers are online. \
             Make sure more than half of the managers are online."
                .into(),
        )
    }
}

/// The error of a single command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// `apply` refused it.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The proposal has no outcome.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl From<Rejected> for ApiError {
    fn from(rejected: Rejected) -> Self {
        let message = rejected.to_string();
        match rejected {
            Rejected::NotFound(_) => ApiError::not_found(message),
            Rejected::OutOfSequence { .. } => ApiError::out_of_sequence(message),
            Rejected::NameTaken { .. } | Rejected::Taken { .. } => ApiError::conflict(message),
            Rejected::InUse { .. } => ApiError::precondition(message).because(Reason::InUse),
            Rejected::State(_) => ApiError::precondition(message),
        }
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        match &error {
            ProposeError::NotLeader { leader: Some((node, addr)) } => {
                ApiError::unavailable(error.to_string()).help(format!("The leader is node {node} at {addr}."))
            }
            ProposeError::NotLeader { leader: None } => ApiError::unavailable(error.to_string())
                .help("Try again in a second: another manager is becoming the leader."),
            ProposeError::Unavailable(_) => ApiError::unavailable(error.to_string()),
            // Unavailable rather than internal: another manager may be able to do it.
            ProposeError::Fatal(_) => Shortage::explain(&error).unwrap_or_else(|| {
                ApiError::unavailable(error.to_string())
                    .help("the manager starts again by itself; rnctl info on its node says why if it cannot")
            }),
        }
    }
}

/// Something that the machine has run out of. That passes, and harms nothing that is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// Space or inodes of a file system.
    Disk,
    /// File descriptors of the daemon or of the machine.
    Descriptors,
    /// Memory or threads.
    Memory,
}

impl Shortage {
    /// The shortage behind an error. It goes by the C library's words, because RocksDB and openraft pass on nothing else.
    pub fn of(error: &impl ToString) -> Option<Self> {
        let text = error.to_string();
        let words = [
            ("No space left on device", Self::Disk),
            ("Disk quota exceeded", Self::Disk),
            ("Too many open files", Self::Descriptors),
            ("Cannot allocate memory", Self::Memory),
            ("Resource temporarily unavailable", Self::Memory),
        ];
        // RocksDB reports a lock that another process holds with EAGAIN, too.
        let found = words.into_iter().find(|(words, _)| text.contains(words));
        found.map(|(_, shortage)| shortage).filter(|s| *s != Self::Memory || !text.contains("lock file"))
    }

    /// The error for users, if a shortage is behind `error`.
    pub fn explain(error: &impl ToString) -> Option<ApiError> {
        let (what, remedy) = match Self::of(error)? {
            Self::Disk => ("disk full", "free space in the data root (rnctl system df, rnctl system prune)"),
            Self::Descriptors => ("out of file descriptors", "raise the daemon's limit (LimitNOFILE)"),
            Self::Memory => ("out of memory or threads", "stop what uses them up"),
        };
        let error = ApiError::unavailable(format!("{what}: {}", error.to_string()));
        Some(error.help(format!("{remedy}; the node goes on by itself then, and nothing stored is lost")))
    }
}

impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::Rejected(rejected) => rejected.into(),
            CommandError::Propose(error) => error.into(),
        }
    }
}

/// Why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory or a file in it cannot be accessed.
    #[error("{path}: {source}")]
    Io {
        /// The path.
        path: std::path::PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// RocksDB cannot open the database.
    #[error("database {path}: {source}")]
    Database {
        /// The path.
        path: std::path::PathBuf,
        /// The cause.
        source: rocksdb::Error,
    },
    /// The store belongs to another node, or its content cannot be decoded.
    #[error("{0}")]
    Content(String),
    /// Reading or writing failed, which says nothing about the content.
    #[error("{0}")]
    Access(String),
    /// A newer version has written the database.
    #[error(transparent)]
    TooNew(#[from] super::format::TooNew),
    /// The key is encrypted, and the unlock key is missing or wrong.
    #[error(transparent)]
    Locked(#[from] certs::LockError),
    /// Openraft does not start.
    #[error("raft cannot start: {0}")]
    Raft(String),
}

impl OpenError {
    /// Whether the store is known to be damaged. Only then is it worth giving up: a lock, a missing
    /// permission or a disk that fails for a while all pass.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Database { source, .. } => is_corruption(source),
            other => matches!(other, Self::Content(_)),
        }
    }
}

pub(super) fn is_corruption(error: &rocksdb::Error) -> bool {
    error.kind() == rocksdb::ErrorKind::Corruption
}
