//! Errors of images and registries.

use std::{io, path::Path};

use proto::{
    error::{ApiError, Reason},
    parse::{InvalidReference, Reference},
};

/// Result type of this crate.
pub type Result<T> = std::result::Result<T, ImageError>;

/// An error of this crate. Its message is shown to users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// No image has this name or id.
    #[error("No such image: {image}{}{why}", if why.is_empty() { "" } else { ": " })]
    NoSuchImage {
        /// The name.
        image: String,
        /// Why its registry could not provide it; empty if none was asked.
        why: String,
    },
    /// A web server does not have a file; the message is complete.
    #[error("{0}")]
    NotFound(String),
    /// The request is not valid.
    #[error("{0}")]
    Invalid(String),
    /// It is still in use; the message is complete.
    #[error("{0}")]
    Conflict(String),
    /// A registry or a web server did not answer as expected; the message is complete.
    #[error("{message}")]
    Registry {
        /// What is wrong.
        message: String,
        /// Credentials are missing or wrong.
        denied: bool,
    },
    /// The archive is damaged, or of another kind.
    #[error("cannot use the archive: {0}")]
    BadArchive(String),
    /// An image's manifest, configuration or layer does not match its digest or its form; the message is complete.
    #[error("{0}")]
    BadImage(String),
    /// A system call failed.
    #[error("{what}: {cause}")]
    Io {
        /// What was attempted.
        what: String,
        /// The system's message.
        cause: String,
    },
}

impl ImageError {
    /// For an image that is not here, when no registry was asked.
    pub fn no_such_image(key: &str) -> Self {
        let image = match key.parse::<Reference>() {
            Ok(reference) if !key.starts_with("sha256:") => reference.to_string(),
            _ => key.to_owned(),
        };
        ImageError::NoSuchImage { image, why: String::new() }
    }

    /// For `map_err` of an I/O error: the verb and the path, as in `"read", path`.
    pub fn io(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let what = format!("{verb} {}", path.display());
        move |cause| ImageError::Io { what, cause: cause.to_string() }
    }
}

impl From<InvalidReference> for ImageError {
    fn from(error: InvalidReference) -> Self {
        ImageError::Invalid(error.to_string())
    }
}

impl From<ImageError> for ApiError {
    fn from(error: ImageError) -> Self {
        let message = error.to_string();
        match error {
            ImageError::NoSuchImage { image, .. } => ApiError::not_found(message).because(Reason::NoSuchImage).help(format!(
                "to list this node's images: rnctl images; to get this one: rnctl pull {image}, rnctl load \
                 -i archive.tar, or rnctl import rootfs.tar {image}"
            )),
            ImageError::Registry { denied: true, .. } => ApiError::denied(message),
            ImageError::Registry { denied: false, .. } | ImageError::Io { .. } => ApiError::internal(message),
            ImageError::Invalid(_) | ImageError::BadArchive(_) | ImageError::BadImage(_) => ApiError::invalid(message),
            ImageError::Conflict(_) => ApiError::conflict(message),
            ImageError::NotFound(_) => ApiError::not_found(message),
        }
    }
}
