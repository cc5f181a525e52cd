//! Builds images like Docker's classic builder (without BuildKit). Each step that changes files adds a layer;
//! it is skipped if an earlier build has had the same steps up to it.
//!
//! `dockerfile`, `expand` and `ignore` parse, `stage` holds the image so far, and `build` executes.

mod build;
mod dockerfile;
mod expand;
mod failure;
mod ignore;
mod stage;

use concurrency::blocking;
use image::{BuildContext, Chunks};
use proto::{
    error::ApiError,
    model::{BuildOptions, BuildProgress},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::{build::Build, dockerfile::Instruction};
use crate::images::{Images, check_own_platform, reference};

/// Messages buffered for the client, for which a build then waits.
const PROGRESS_BUFFER: usize = 64;

/// The image builder.
pub struct Builds {
    pub(crate) images: Images,
}

impl Builds {
    /// Unpacks the context, reads its Dockerfile, and starts the build. If the progress is dropped, the build
    /// stops at its next output and cleans up.
    pub async fn start(
        &self,
        context: Chunks,
        options: BuildOptions,
    ) -> Result<ReceiverStream<BuildProgress>, ApiError> {
        check_own_platform("a build", &options.platform)?;
        let names = options.names.iter().map(|name| reference(name)).collect::<Result<_, _>>()?;
        let images = self.images.clone();
        let Images { runtime, containers } = images.clone();
        let context = runtime.images.context(context).await?;
        let instructions = blocking(|| read_dockerfile(&context, &options.dockerfile))?;
        let sources = options.cache_from.iter().filter_map(|name| runtime.images.store.id_of(name)).collect();
        let sources = Some(sources).filter(|_| !options.cache_from.is_empty());
        let (out, progress) = mpsc::channel(PROGRESS_BUFFER);
        let build = Build { runtime, containers, images, options, names, context, out, sources };
        tokio::spawn(build.run(instructions));
        Ok(progress.into())
    }
}

fn read_dockerfile(context: &BuildContext, file: &str) -> Result<Vec<Instruction>, ApiError> {
    let file = if file.is_empty() { "Dockerfile" } else { file };
    let text = context
        .text(file)
        .map_err(|_| ApiError::invalid(format!("Cannot locate specified Dockerfile: {file}")))?;
    // Clients always send these two files.
    if let Ok(patterns) = context.text(".dockerignore") {
        for sent in [".dockerignore", file] {
            if ignore::is_ignored(&patterns, sent) {
                context.remove(sent);
            }
        }
    }
    dockerfile::parse(&text)
}

/// Parses the bytes as a Dockerfile, for the fuzz target and a short test.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    for instruction in dockerfile::parse(&String::from_utf8_lossy(bytes)).into_iter().flatten() {
        let _ = expand::words(&instruction.rest, &|name: &str| Some(name.to_owned()));
    }
}

#[test]
fn dockerfile_is_parsed_or_refused() {
    let seed =
        "# escape=`\nFROM a:1 AS b\nARG X=\"y z\"\nRUN echo ${X:-${Y+'w'}} `\n  $Z\nCOPY --from=b /x /y";
    smoke::smoke([seed], 1500, fuzz);
}
