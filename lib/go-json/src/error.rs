//! What is wrong with a document, and where.

use std::fmt;

/// The text is no JSON, or one of its values has a wrong type.
#[derive(Debug)]
pub struct Error {
    /// Leads to the value, like `Parts[0].Name`. Empty for the document itself.
    path: String,
    cause: serde_json::Error,
}

impl Error {
    /// The same error, as seen from the object that has the value under this key.
    pub(crate) fn under_key(self, key: &str) -> Self {
        self.under(key.to_owned())
    }

    /// The same error, as seen from the array that has the value at this index.
    pub(crate) fn under_index(self, index: usize) -> Self {
        self.under(format!("[{index}]"))
    }

    fn under(self, mut path: String) -> Self {
        if !self.path.is_empty() && !self.path.starts_with('[') {
            path.push('.');
        }
        Self { path: path + &self.path, cause: self.cause }
    }
}

impl From<serde_json::Error> for Error {
    fn from(cause: serde_json::Error) -> Self {
        Self { path: String::new(), cause }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        self.cause.fmt(f)
    }
}

impl std::error::Error for Error {}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        serde_json::Error::custom(message).into()
    }

    fn invalid_type(found: serde::de::Unexpected<'_>, expected: &dyn serde::de::Expected) -> Self {
        serde_json::Error::invalid_type(found, expected).into()
    }
}
