//! Errors in the form of the CNI specification: a code and a message.

use proto::error::{ApiError, Kind};
use serde_json::{Value, json};

use crate::version::Version;

/// Error codes. Those up to 99 are defined by the specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The version of the configuration is not supported, or does not have this command.
    Version = 1,
    /// The configuration has a field that is not supported.
    UnsupportedField = 2,
    /// The container does not exist, so there is nothing to clean up.
    UnknownContainer = 3,
    /// An environment variable is missing or not valid.
    Environment = 4,
    /// The input could not be read.
    Io = 5,
    /// The input is not valid JSON, or has a wrong form.
    Decoding = 6,
    /// The configuration is not valid.
    Config = 7,
    /// A temporary error, such as a daemon that is not running; try again later.
    Later = 11,
    /// The network cannot take containers at the moment (`STATUS`).
    Unavailable = 50,
    /// An address, a port or a name is in use, or no addresses are left.
    Taken = 100,
    /// The daemon or the kernel refused it for another reason.
    Refused = 101,
}

/// An error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CniError {
    /// Its code.
    pub code: Code,
    /// What failed, and why.
    pub message: String,
    /// What the user can do, if anything.
    pub details: String,
}

impl CniError {
    /// An error.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), details: String::new() }
    }

    /// Adds what the user can do.
    pub fn help(self, details: impl Into<String>) -> Self {
        Self { details: details.into(), ..self }
    }

    /// The JSON form.
    pub fn json(&self, version: Version) -> Value {
        let mut error = json!({"cniVersion": version.name(), "code": self.code as u32, "msg": self.message});
        if !self.details.is_empty() {
            error["details"] = self.details.as_str().into();
        }
        error
    }
}

impl From<ApiError> for CniError {
    fn from(error: ApiError) -> Self {
        let code = match error.kind {
            Kind::Invalid | Kind::NotFound | Kind::Denied | Kind::Removed | Kind::Unsupported => Code::Config,
            Kind::Conflict | Kind::Exhausted => Code::Taken,
            Kind::Unavailable | Kind::Timeout | Kind::OutOfSequence => Code::Later,
            Kind::Precondition | Kind::Internal => Code::Refused,
        };
        Self { code, message: error.message, details: error.help.unwrap_or_default() }
    }
}
