//! Builds images without BuildKit, with its results and the classic builder's output. Each step that changes files adds a
//! layer; it is skipped if an earlier build has had the same steps up to it.
//!
//! `build` executes the stages, each a `stage`, with `copy`, `run` and its `mounts`. `rootfs` mounts their files, `git` fetches
//! repositories, and `cache` has the directories that outlive a build.

mod build;
mod cache;
mod copy;
mod failure;
mod git;
mod mounts;
mod rootfs;
mod run;
mod stage;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use dockerfile::Dockerfile;
use dockerignore::Patterns;
use image::{BuildContext, Chunks};
use proto::{
    error::ApiError,
    model::{BuildOptions, BuildProgress},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::{
    build::{Build, State},
    cache::Caches,
    git::Repository,
};
use crate::images::{Images, platform, reference};

/// Messages buffered for the client, for which a build then waits.
const PROGRESS_BUFFER: usize = 64;

/// The image builder.
pub struct Builds {
    images: Images,
    caches: Arc<Caches>,
    secrets_dir: PathBuf,
}

impl Builds {
    /// Deletes the secrets of builds that an earlier daemon has not ended.
    pub(crate) fn new(images: Images, data_root: &Path, exec_root: &Path) -> Self {
        let secrets_dir = exec_root.join("build-secrets");
        let _ = std::fs::remove_dir_all(&secrets_dir);
        Self { images, caches: Arc::new(Caches { dir: data_root.join("build-cache") }), secrets_dir }
    }

    /// Empties the caches of `RUN --mount` that no step uses, and returns their names and their size.
    pub async fn prune(&self) -> (Vec<String>, u64) {
        self.caches.prune().await
    }

    /// Unpacks the context, reads its Dockerfile, and starts the build. If the progress is dropped, the build
    /// stops at its next output and cleans up.
    pub async fn start(
        &self,
        context: Chunks,
        options: BuildOptions,
    ) -> Result<ReceiverStream<BuildProgress>, ApiError> {
        let platform =
            Some(options.platform.as_str()).filter(|text| !text.is_empty()).map(platform).transpose()?;
        let names = options.names.iter().map(|name| reference(name)).collect::<Result<_, _>>()?;
        let images = self.images.clone();
        let Images { runtime, containers } = images.clone();
        let context = match options.remote.as_str() {
            "" => runtime.images.context(context).await?,
            remote => {
                drop(context);
                self.remote_context(remote, &options.dockerfile).await?
            }
        };
        let file = blocking(|| read_dockerfile(&context, &options.dockerfile))?;
        let target = file.target(&options.target).map_err(invalid)?;
        let sources = options.cache_from.iter().filter_map(|name| runtime.images.store.id_of(name)).collect();
        let sources = (!options.cache_from.is_empty()).then_some(sources);
        let (out, progress) = mpsc::channel(PROGRESS_BUFFER);
        let (caches, secrets_dir) = (self.caches.clone(), self.secrets_dir.clone());
        let build = Build {
            caches,
            secrets_dir,
            runtime,
            containers,
            images,
            options,
            platform,
            names,
            file: Arc::new(file),
            target,
            context: Arc::new(context),
            out,
            sources,
            state: State::default(),
        };
        tokio::spawn(build.run());
        Ok(progress.into())
    }

    async fn remote_context(&self, remote: &str, dockerfile: &str) -> Result<BuildContext, ApiError> {
        let images = &self.images.runtime.images;
        let below = images.store.new_dir();
        if let Some(repository) = Repository::parse(remote) {
            return repository.context(&below, None, false).await;
        }
        let file = images.registries.download(remote).await?.file;
        let name = Path::new(dockerfile).file_name().and_then(|name| name.to_str()).unwrap_or("Dockerfile");
        Ok(blocking(|| BuildContext::of_download(file, name, &below))?)
    }
}

fn read_dockerfile(context: &BuildContext, named: &str) -> Result<Dockerfile, ApiError> {
    let candidates =
        if matches!(named, "" | "Dockerfile") { ["Dockerfile", "dockerfile"] } else { [named; 2] };
    let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let mut read = candidates.into_iter().map(|file| (file, context.text(file)));
    let (file, text) = read
        .find(|(_, text)| !text.as_ref().is_err_and(is_missing))
        .ok_or_else(|| ApiError::invalid(format!("Cannot locate specified Dockerfile: {}", candidates[0])))?;
    let text = text.map_err(|error| ApiError::invalid(format!("cannot read {file}: {error}")))?;
    // Clients leave out what is ignored, except for these two files.
    if let Some(patterns) =
        context.text(dockerignore::FILE).ok().and_then(|text| text.parse::<Patterns>().ok())
    {
        let sent = [dockerignore::FILE, file].map(dockerignore::clean);
        sent.iter().filter(|path| patterns.excludes(path)).for_each(|path| context.remove(path));
    }
    Dockerfile::parse(&text).map_err(invalid)
}

fn invalid(error: dockerfile::Error) -> ApiError {
    ApiError::invalid(error.to_string())
}
