//! Errors with plugins.

use std::path::PathBuf;

use proto::error::ApiError;

use crate::Kind;

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Nobody listens, or the connection was closed.
    #[error("it does not answer: {0}")]
    Unreachable(String),
    /// It has received the request but not answered in time (seconds).
    #[error("it did not answer within {0} s")]
    Silent(u64),
    /// It refuses, with this message.
    #[error("{0}")]
    Refused(String),
    /// It does not know the method.
    #[error("it does not support this request")]
    UnknownMethod,
    /// Its answer is invalid.
    #[error("its answer cannot be used: {0}")]
    Garbled(String),
}

/// Why a plugin cannot be used. Each error names the plugin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PluginError {
    /// There is no such plugin. Docker's message.
    #[error("could not find plugin {plugin} in v1 plugin registry: plugin not found")]
    NotFound {
        /// The name.
        plugin: String,
        /// The searched directories.
        looked_in: String,
    },
    /// Its description file contains no valid address.
    #[error("plugin {plugin}: {}: {reason}", .path.display())]
    File {
        /// The plugin.
        plugin: String,
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// It is another kind of plugin.
    #[error("plugin {plugin} does not implement {}, only {is:?}", .kind.as_str())]
    OtherKind {
        /// The plugin.
        plugin: String,
        /// The expected kind.
        kind: Kind,
        /// The kinds that it reports.
        is: String,
    },
    /// A call failed.
    #[error("plugin {plugin}: {method}: {trouble}")]
    Call {
        /// The plugin.
        plugin: String,
        /// The called method.
        method: String,
        /// The reason.
        trouble: CallError,
    },
}

impl PluginError {
    /// Whether the plugin may have executed the call nevertheless.
    pub const fn is_open(&self) -> bool {
        matches!(
            self,
            Self::Call {
                trouble: CallError::Silent(_) | CallError::Unreachable(_) | CallError::Garbled(_),
                ..
            }
        )
    }

    /// Whether the plugin does not run, or is not installed.
    pub const fn is_absent(&self) -> bool {
        matches!(self, Self::NotFound { .. } | Self::Call { trouble: CallError::Unreachable(_), .. })
    }

    /// The error for a user who asked for `object`.
    pub fn of(&self, object: &str) -> ApiError {
        let message = format!("{object}: {self}");
        match self {
            Self::NotFound { looked_in, .. } => {
                ApiError::not_found(message).help(format!("the sockets of plugins must be in {looked_in}"))
            }
            Self::File { .. } | Self::OtherKind { .. } => ApiError::invalid(message),
            Self::Call { trouble: CallError::Unreachable(_), plugin, .. } => {
                ApiError::unavailable(message).help(format!("start plugin {plugin}, and try again"))
            }
            Self::Call { trouble: CallError::Silent(_), .. } => {
                ApiError::timeout(message).help("see the plugin's log")
            }
            Self::Call { .. } => ApiError::precondition(message),
        }
    }
}
