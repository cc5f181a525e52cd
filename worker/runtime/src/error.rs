//! Errors of containers and volumes.

use std::{io, path::Path};

use image::ImageError;
use oci_spec::OciSpecError;
use proto::{
    error::{ApiError, Reason},
    model::ContainerId,
};
use shim_wire::{ProgramError, ProgramFault};
use tokio::task::JoinError;

use crate::ContainerState;

/// Result type of this crate.
pub type Result<T> = std::result::Result<T, RuntimeError>;

/// An error of this crate. Its message is shown to users, and as a task's status.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RuntimeError {
    /// No container has this id.
    #[error("No such container: {0}")]
    NoSuchContainer(String),
    /// No volume has this name.
    #[error("get {0}: no such volume")]
    NoSuchVolume(String),
    /// A volume's driver is missing, refuses or has failed.
    #[error("{}", .0.message)]
    VolumeDriver(ApiError),
    /// The container has no such file.
    #[error("Could not find the file {path} in container {container}")]
    NoSuchFile {
        /// Its path.
        path: String,
        /// The container.
        container: String,
    },
    /// Something is wrong with an image or an archive.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The request is not valid.
    #[error("{0}")]
    Invalid(String),
    /// Writing is not allowed there; the message is complete.
    #[error("{0}")]
    Denied(String),
    /// The name is taken.
    #[error("The container name {name:?} is already in use by container {id}")]
    NameInUse {
        /// The name.
        name: String,
        /// The container that has the name.
        id: String,
    },
    /// The container is in the wrong state.
    #[error("container {id} is {state}, not {wanted}")]
    WrongState {
        /// Which.
        id: String,
        /// Its state.
        state: &'static str,
        /// The required state.
        wanted: &'static str,
    },
    /// It is still in use; the message is complete.
    #[error("{0}")]
    Conflict(String),
    /// The container's program does not exist or cannot be executed.
    #[error(transparent)]
    Program(ProgramError),
    /// A container or an exec did not start, and its program is not to blame.
    #[error("{0}")]
    Create(String),
    /// The shim failed.
    #[error("shim of container {id}: {message}")]
    Shim {
        /// The container.
        id: String,
        /// The shim's message, or how it ended.
        message: String,
    },
    /// A system call failed.
    #[error("{what}: {cause}")]
    Io {
        /// What was attempted.
        what: String,
        /// The system's message.
        cause: String,
    },
}

impl RuntimeError {
    pub(crate) fn wrong_state(id: &ContainerId, state: &ContainerState, wanted: &'static str) -> Self {
        Self::WrongState { id: id.short().to_owned(), state: state.as_str(), wanted }
    }

    pub(crate) fn shim(id: &ContainerId, message: impl ToString) -> Self {
        Self::Shim { id: id.short().to_owned(), message: message.to_string() }
    }

    pub(crate) fn failed(what: impl Into<String>, cause: impl ToString) -> Self {
        Self::Io { what: what.into(), cause: cause.to_string() }
    }

    /// For `map_err` of an I/O error: the verb and the path, as in `"read", path`.
    pub fn io(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let what = format!("{verb} {}", path.display());
        move |cause| Self::failed(what, cause)
    }
}

impl From<OciSpecError> for RuntimeError {
    fn from(error: OciSpecError) -> Self {
        Self::failed("compose the OCI configuration", error)
    }
}

impl From<JoinError> for RuntimeError {
    fn from(error: JoinError) -> Self {
        Self::failed("run a blocking task", error)
    }
}

impl From<RuntimeError> for ApiError {
    fn from(error: RuntimeError) -> Self {
        let message = error.to_string();
        match error {
            RuntimeError::NoSuchContainer(_) => {
                ApiError::not_found(message).help("to list this node's containers: rnctl ps -a")
            }
            RuntimeError::NoSuchVolume(_) | RuntimeError::NoSuchFile { .. } => ApiError::not_found(message),
            RuntimeError::Image(error) => error.into(),
            RuntimeError::VolumeDriver(error) => error,
            RuntimeError::Denied(_) => ApiError::denied(message),
            RuntimeError::Invalid(_) => ApiError::invalid(message),
            RuntimeError::NameInUse { .. } | RuntimeError::Conflict(_) => ApiError::conflict(message),
            RuntimeError::WrongState { .. } => ApiError::precondition(message),
            RuntimeError::Program(error) => ApiError::invalid(message).because(match error.fault {
                ProgramFault::NotFound => Reason::ProgramNotFound,
                ProgramFault::CannotRun => Reason::ProgramCannotRun,
            }),
            RuntimeError::Create(_) => ApiError::internal(message).because(Reason::StartFailed),
            RuntimeError::Shim { .. } | RuntimeError::Io { .. } => ApiError::internal(message),
        }
    }
}
