//! Images of one machine, and how they are pulled, pushed and built.

use std::collections::BTreeMap;

use super::{Definition, LayerStep, PushStep, RegistryAuth};
use crate::error::ApiError;

/// An image as users see it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageView {
    /// `sha256:…`
    pub id: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// Its names with digests, as in registries.
    pub digests: Vec<String>,
    /// When it was made, in ms since the epoch.
    pub created_at: u64,
    /// Total size of its layers in bytes.
    pub size: u64,
    /// Its OCI configuration.
    pub config_json: String,
}

/// A token takes the place of the password, and its kind that of the user's name, as with Docker's credential helpers. So
/// managers of all releases can store and pass it on.
impl RegistryAuth {
    /// The user of a token for the registry's token service.
    pub const IDENTITY_TOKEN: &str = "<token>";
    /// The user of a token for the registry itself.
    pub const REGISTRY_TOKEN: &str = "<bearer>";
}

/// Progress of a pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PullProgress {
    /// The registry has answered.
    Started {
        /// The tag or digest.
        what: String,
        /// The repository.
        from: String,
    },
    /// Progress of a layer.
    Layer {
        /// The layer.
        id: String,
        /// Its state.
        step: LayerStep,
    },
    /// The image is complete.
    Done {
        /// Its digest in the registry.
        digest: String,
        /// Whether it is new here.
        newer: bool,
        /// The requested name.
        name: String,
    },
}

/// Progress of a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushProgress {
    Started { repository: String },
    Layer { id: String, step: PushStep },
    Done { tag: String, digest: String, size: u64 },
}

/// The options of a build.
#[derive(Debug, Clone, PartialEq)]
pub struct BuildOptions {
    /// Names for the image.
    pub names: Vec<String>,
    /// Address of a Git repository, an archive or a Dockerfile to use as the context; empty if the client sends one.
    pub remote: String,
    /// Path of the Dockerfile in the context; empty for `Dockerfile`.
    pub dockerfile: String,
    /// The stage to build; empty for the last.
    pub target: String,
    /// Values for `ARG`; `None` for the instruction's default.
    pub args: BTreeMap<String, Option<String>>,
    /// Labels for the image.
    pub labels: BTreeMap<String, String>,
    /// The container of each `RUN`, except for its image, arguments and variables.
    pub container: Definition,
    /// Do not use the build cache.
    pub no_cache: bool,
    /// Use only the cache of these images; empty for all that were built here.
    pub cache_from: Vec<String>,
    /// Always pull base images.
    pub pull: bool,
    /// `os/arch[/variant]`; empty for this machine's.
    pub platform: String,
    /// Credentials for base images, by registry.
    pub credentials: BTreeMap<String, RegistryAuth>,
    /// For `RUN --mount=type=secret`, by id.
    pub secrets: BTreeMap<String, super::Payload>,
}

/// Progress of a build, which ends with `Built` or `Failed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BuildProgress {
    /// Output of the builder, or of a command.
    Output(String),
    /// A command's standard error.
    Stderr(String),
    /// A base image is being pulled.
    Pull(PullProgress),
    /// The image of a stage before the last.
    Staged(String),
    /// The image's id and names.
    Built(String, Vec<String>),
    /// Why, with the exit code if a command has failed.
    Failed(ApiError, Option<i32>),
}
