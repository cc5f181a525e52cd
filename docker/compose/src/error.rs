//! Errors in compose files.

use std::fmt;

/// An error in a compose file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {cause}")]
pub struct Error {
    /// The file's name as given by the user; `stdin` for standard input.
    pub file: String,
    /// What is wrong.
    pub cause: Cause,
}

/// The error itself.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The file is not valid YAML, or exceeds a limit.
    #[error("yaml: line {line}: {what}")]
    Yaml {
        /// Line, starting at 1.
        line: usize,
        /// The problem.
        what: String,
    },
    /// An element is not valid.
    #[error("{path} {what}")]
    At {
        /// Path of the element: `services.web.ports.0`.
        path: String,
        /// The problem; continues a sentence that starts with the path.
        what: String,
    },
    /// The file has options that are not allowed in stacks. Each option comes with what to do instead, sorted by name.
    #[error("compose file contains unsupported options:\n\n{}\n", Listed(.0))]
    Forbidden(Vec<(&'static str, &'static str)>),
    /// A problem of the whole file, as a complete sentence.
    #[error("{0}")]
    Whole(String),
}

impl Cause {
    pub(crate) fn at(path: impl Into<String>, what: impl Into<String>) -> Self {
        Self::At { path: path.into(), what: what.into() }
    }

    pub(crate) fn unmergeable(error: serde_json::Error) -> Self {
        Self::Whole(format!("cannot be merged: {error}"))
    }

    /// Adds the file's name.
    pub(crate) fn of(self, file: &str) -> Error {
        Error { file: file.to_owned(), cause: self }
    }
}

/// A list of options with explanations, in Docker's format.
pub(crate) struct Listed<'a>(pub(crate) &'a [(&'static str, &'static str)]);

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (k, (name, text)) in self.0.iter().enumerate() {
            let separator = if k == 0 { "" } else { "\n\n" };
            write!(f, "{separator}{name}: {text}")?;
        }
        Ok(())
    }
}
