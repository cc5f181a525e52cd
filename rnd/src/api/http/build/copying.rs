//! `COPY` and `ADD`: files are copied into a container that is never started, whose changes become a layer.

use docker_api::build::{dockerfile::Instruction, expand};
use image::{BuildContext, Chunks, Found, ImagePin};
use proto::model::{ContainerId, ContainerSpec};
use tokio::task::spawn_blocking;

use super::{Build, Result, stage::Stage};

/// What to copy, and where.
struct Copy {
    context: BuildContext,
    found: Vec<Found>,
    to: String,
    /// Whether archives are unpacked.
    unpacks: bool,
    /// Owner of the files: `user[:group]`; empty = root.
    owner: String,
}

impl Build {
    pub(super) async fn copy(
        &self,
        stage: &mut Stage,
        instruction: &Instruction,
        before: &[Stage],
    ) -> Result<()> {
        let word = &instruction.word;
        instruction.check_flags(if word == "COPY" { &["from", "chown"] } else { &["chown"] })?;
        let lookup = |name: &str| stage.variable(name);
        let mut words = match instruction.list() {
            Some(words) => words,
            None => expand::words(&instruction.rest, &lookup)?,
        };
        let Some(to) = words.pop().filter(|_| !words.is_empty()) else {
            return Err(format!("{word} requires at least two arguments, but only one was provided").into());
        };
        if let Some(address) = words.iter().find(|w| w.starts_with("http://") || w.starts_with("https://")) {
            return Err(format!(
                "{word} failed: {address}: rn does not download files; put the file into the build context"
            )
            .into());
        }
        let context = match instruction.flag("from") {
            Some(from) => self.files_of(from, &words, before).await?,
            None => self.context.clone(),
        };
        let mut found = Vec::new();
        for source in &words {
            // Files of another stage or image were extracted under the last component of their path.
            let source = if instruction.flag("from").is_some() { last(source) } else { source };
            let here = context.find(source);
            if here.is_empty() {
                return Err(format!(
                    "{word} failed: file not found in build context or excluded by .dockerignore: stat {source}: file does not exist"
                )
                .into());
            }
            found.extend(here);
        }
        if found.len() > 1 && !to.ends_with('/') {
            return Err(format!(
                "When using {word} with more than one source file, the destination must be a directory and end with a /"
            )
            .into());
        }
        let owner = expand::whole(instruction.flag("chown").unwrap_or_default(), &lookup)?;
        let copy = Copy { context, found, to: absolute(stage, &to), unpacks: word == "ADD", owner };
        let (files, sources) = (copy.context.clone(), copy.found.clone());
        let digest =
            spawn_blocking(move || files.digest(&sources)).await?.map_err(|error| error.to_string())?;
        stage.advance(&format!("{word} {digest} {} {}", copy.owner, copy.to));
        let text = format!("/bin/sh -c #(nop) {word} {digest} in {} ", copy.to);
        let layer = match self.is_done(stage).await? {
            true => stage.document.rootfs.diff_ids.pop(),
            false => {
                let (layer, pin) = self.put(stage, copy).await?;
                stage.pins.push(pin);
                Some(layer)
            }
        };
        stage.end_step(&text, layer);
        self.say(&format!(" ---> {}\n", stage.short())).await
    }

    /// Files of another stage or image, as a build context.
    async fn files_of(&self, from: &str, paths: &[String], before: &[Stage]) -> Result<BuildContext> {
        let runtime = &self.api.daemon.runtime;
        let by_number = from.parse::<usize>().ok().and_then(|n| before.get(n));
        let stage = before.iter().rev().find(|stage| stage.name.eq_ignore_ascii_case(from)).or(by_number);
        let id = ContainerId::random();
        let (image, interim) = match stage {
            Some(stage) => (self.interim_image(stage, &id).await?, true),
            None => (self.image_named(from).await?.id, false),
        };
        let spec = ContainerSpec { image: image.clone(), ..ContainerSpec::default() };
        let read = async {
            let [path] = paths else {
                return Err("in rn, COPY --from takes only one source; write one instruction for each"
                    .to_owned()
                    .into());
            };
            let path = path.trim_end_matches('/');
            let (_, pieces) =
                runtime.files.read(&id, Some(&spec), if path.is_empty() { "/" } else { path }).await?;
            Ok(runtime.images.context(Chunks::from(pieces)).await?)
        };
        let read = read.await;
        runtime.files.discard(&id).await;
        if interim {
            self.forget_image(&image).await;
        }
        read
    }

    async fn put(&self, stage: &Stage, copy: Copy) -> Result<(String, ImagePin)> {
        let (runtime, id) = (&self.api.daemon.runtime, ContainerId::random());
        let image = self.interim_image(stage, &id).await?;
        let spec = ContainerSpec { image: image.clone(), ..ContainerSpec::default() };
        let layer = async {
            let owner = match copy.owner.as_str() {
                "" => (0, 0),
                who => runtime.images.user_in(&image, who)?,
            };
            let into_dir = copy.to.ends_with('/') || runtime.files.is_dir(&id, &spec, &copy.to).await?;
            for found in &copy.found {
                let (parent, name) = copy.to.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
                if let Some(archive) = copy.context.archive(found).filter(|_| copy.unpacks) {
                    runtime.files.put_into(&id, &spec, &copy.to, archive, None).await?;
                } else if found.is_dir || into_dir {
                    let archive = copy.context.pack(found, &found.name())?;
                    runtime.files.put_into(&id, &spec, &copy.to, archive, Some(owner)).await?;
                } else {
                    let archive = copy.context.pack(found, name)?;
                    runtime.files.put_into(&id, &spec, parent, archive, Some(owner)).await?;
                }
            }
            Ok(runtime.files.layer_of(&id).await?)
        };
        let layer = layer.await;
        runtime.files.discard(&id).await;
        self.forget_image(&image).await;
        layer
    }
}

fn last(path: &str) -> &str {
    match path.trim_end_matches('/').rsplit('/').next() {
        Some("") | None => ".",
        Some(name) => name,
    }
}

/// Resolves a path relative to the working directory; keeps a trailing slash.
fn absolute(stage: &Stage, path: &str) -> String {
    let dir = stage.document.config.working_dir.trim_end_matches('/');
    match path {
        path if path.starts_with('/') => path.to_owned(),
        "." | "./" => format!("{dir}/"),
        path => format!("{dir}/{}", path.trim_start_matches("./")),
    }
}
