//! Builds images like Docker's classic builder (without BuildKit). Each step that changes files adds a layer;
//! it is skipped if an earlier build has had the same steps up to it.
//!
//! `dockerfile`, `heredoc` and `expand` parse, `git` fetches a context, `stage` holds the image so far, and `build` executes, with
//! `copy`, `run` and its `mounts`.

mod build;
mod cache;
mod copy;
mod dockerfile;
mod expand;
mod failure;
mod git;
mod heredoc;
mod mounts;
mod run;
mod stage;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use dockerignore::Patterns;
use image::{BuildContext, Chunks};
use proto::{
    error::ApiError,
    model::{BuildOptions, BuildProgress},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::{build::Build, cache::Caches, dockerfile::Instruction, git::Repository};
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
                self.remote_context(remote).await?
            }
        };
        let instructions = blocking(|| read_dockerfile(&context, &options.dockerfile))?;
        check_stages(&instructions, &options.target)?;
        let sources = options.cache_from.iter().filter_map(|name| runtime.images.store.id_of(name)).collect();
        let sources = Some(sources).filter(|_| !options.cache_from.is_empty());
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
            context,
            out,
            sources,
        };
        tokio::spawn(build.run(instructions));
        Ok(progress.into())
    }

    async fn remote_context(&self, remote: &str) -> Result<BuildContext, ApiError> {
        let images = &self.images.runtime.images;
        let below = images.store.new_dir();
        if let Some(repository) = Repository::parse(remote) {
            return repository.context(&below).await;
        }
        let file = images.registries.download(remote).await?.file;
        Ok(blocking(|| BuildContext::of_download(file, &below))?)
    }
}

/// An instruction for `commit --change`, with the variables of this environment filled in. One that is not valid stays as it is.
pub(crate) fn expanded_change(change: &str, env: &[String]) -> String {
    let lookup = |name: &str| {
        env.iter().find_map(|entry| Some(entry.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    };
    let expanded =
        dockerfile::instruction(change.trim()).and_then(|parsed| expand::settings(&parsed, &lookup));
    expanded.unwrap_or_else(|_| change.to_owned())
}

fn read_dockerfile(context: &BuildContext, named: &str) -> Result<Vec<Instruction>, ApiError> {
    let candidates =
        if matches!(named, "" | "Dockerfile") { ["Dockerfile", "dockerfile"] } else { [named; 2] };
    let found = candidates.into_iter().find_map(|file| Some((file, context.text(file).ok()?)));
    let (file, text) = found
        .ok_or_else(|| ApiError::invalid(format!("Cannot locate specified Dockerfile: {}", candidates[0])))?;
    // Clients leave out what is ignored, except for these two files.
    if let Some(patterns) =
        context.text(dockerignore::FILE).ok().and_then(|text| text.parse::<Patterns>().ok())
    {
        let sent = [dockerignore::FILE, file].map(dockerignore::clean);
        sent.iter().filter(|path| patterns.excludes(path)).for_each(|path| context.remove(path));
    }
    match dockerfile::parse(&text)? {
        none if none.is_empty() => Err(ApiError::invalid(format!("the Dockerfile ({file}) cannot be empty"))),
        instructions => Ok(instructions),
    }
}

/// Finds before the first step what would only show after the last.
fn check_stages(instructions: &[Instruction], target: &str) -> Result<(), ApiError> {
    if instructions.iter().find(|first| first.word != "ARG").is_none_or(|first| first.word != "FROM") {
        return Err(ApiError::invalid("no build stage in current context"));
    }
    let mut stages = instructions.iter().filter(|instruction| instruction.word == "FROM").enumerate();
    let is_target = |(number, from): (usize, &Instruction)| {
        let name = from.rest.split_whitespace().nth(2).unwrap_or_default();
        name.eq_ignore_ascii_case(target) || target.parse() == Ok(number)
    };
    match target.is_empty() || stages.any(is_target) {
        true => Ok(()),
        false => Err(ApiError::invalid(format!("target stage {target:?} could not be found"))),
    }
}

/// Parses the bytes as a Dockerfile and as `.dockerignore`, for the fuzz target and a short test.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    let _ = String::from_utf8_lossy(bytes).parse().map(|patterns: Patterns| patterns.excludes("a/b"));
    for instruction in dockerfile::parse(&String::from_utf8_lossy(bytes)).into_iter().flatten() {
        let lookup = |name: &str| Some(name.to_owned());
        let _ = (expand::words(&instruction.rest, &lookup), instruction.rest.parse::<image::ModeChange>());
        for heredoc in &instruction.heredocs {
            let _ = expand::document(&heredoc.content(), &lookup);
        }
    }
}

#[test]
fn dockerfile_is_parsed_or_refused() {
    let seed = "# escape=`\nFROM a:1 AS b\nARG X=\"y z\"\nRUN echo ${X:-${Y+'w'}} `\n  $Z\nCOPY --from=b /x /y\nCOPY <<-A /a\n\t$X\nA";
    smoke::smoke([seed], 1500, fuzz);
}
