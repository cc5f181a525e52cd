//! Why a build stops.

use image::ImageError;
use proto::error::ApiError;
use runtime::RuntimeError;

pub(super) type Result<T> = std::result::Result<T, Failure>;

pub(super) enum Failure {
    /// With the exit code, if a command has failed.
    Error(ApiError, Option<i32>),
    /// Nobody reads the progress any more.
    Abandoned,
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::Error(error, None)
    }
}

impl From<RuntimeError> for Failure {
    fn from(error: RuntimeError) -> Self {
        Self::Error(error.into(), None)
    }
}

impl From<ImageError> for Failure {
    fn from(error: ImageError) -> Self {
        Self::Error(error.into(), None)
    }
}

impl From<dockerfile::Error> for Failure {
    fn from(error: dockerfile::Error) -> Self {
        error.to_string().into()
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        crate::internal(error).into()
    }
}

/// A mistake in the Dockerfile.
impl From<String> for Failure {
    fn from(error: String) -> Self {
        Self::Error(ApiError::invalid(error), None)
    }
}
