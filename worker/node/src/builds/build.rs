//! One build: executes the instructions of a Dockerfile.

use std::{collections::BTreeMap, sync::Arc};

use concurrency::blocking;
use futures::StreamExt;
use image::{BuildContext, Credentials, Image, ImageDocument, Platform, RemoveOptions, digest_of};
use proto::{
    model::{BuildOptions, BuildProgress, ContainerId},
    parse::Reference,
};
use runtime::ShimRuntime;
use tokio::sync::mpsc;

use super::{
    cache::Caches,
    dockerfile::{self, Instruction},
    expand,
    failure::{Failure, Result},
    stage::Stage,
};
use crate::{
    containers::Containers,
    images::{Images, platform, reference},
};

pub(super) struct Build {
    pub runtime: Arc<ShimRuntime>,
    pub containers: Containers,
    pub images: Images,
    pub options: BuildOptions,
    /// `None` if the client names none: then any image that is here will do.
    pub platform: Option<Platform>,
    pub names: Vec<Reference>,
    pub context: BuildContext,
    pub caches: Arc<Caches>,
    /// In memory, where the machine has it so.
    pub secrets_dir: std::path::PathBuf,
    pub out: mpsc::Sender<BuildProgress>,
    /// Ids of images whose steps may be reused; none = all.
    pub sources: Option<Vec<String>>,
}

impl Build {
    pub async fn run(self, instructions: Vec<Instruction>) {
        if let Err(Failure::Error(error, code)) = self.image(&instructions).await {
            let _ = self.send(BuildProgress::Failed(error, code)).await;
        }
        // Deletes the context's files.
        blocking(|| drop(self));
    }

    pub(super) async fn send(&self, progress: BuildProgress) -> Result<()> {
        self.out.send(progress).await.map_err(|_| Failure::Abandoned)
    }

    pub(super) async fn print(&self, text: &str) -> Result<()> {
        self.send(BuildProgress::Output(text.to_owned())).await
    }

    pub(super) async fn print_key(&self, stage: &Stage) -> Result<()> {
        self.print(&format!(" ---> {}\n", stage.short())).await
    }

    async fn image(&self, instructions: &[Instruction]) -> Result<()> {
        let mut stages: Vec<Stage> = Vec::new();
        let mut arguments = platform_arguments(&self.platform.clone().unwrap_or_else(Platform::own));
        let total = instructions.len() + usize::from(!self.options.labels.is_empty());
        for (number, instruction) in (1..).zip(instructions) {
            let is_next = instruction.word == "FROM";
            if is_next && stages.last().is_some_and(|stage| self.is_target(stage, stages.len() - 1)) {
                break;
            }
            self.print(&format!("Step {number}/{total} : {}\n", instruction.text)).await?;
            if is_next {
                // As in Docker, earlier stages become images without a name, which later builds use as their cache.
                if let Some(ended) = stages.last_mut() {
                    let id = self.store(ended, &[])?;
                    self.send(BuildProgress::Staged(id)).await?;
                }
                let mut stage = self.begin(instruction, &arguments, &stages).await?;
                // Dockerfiles extend it: `ENV PATH=/opt/bin:$PATH`.
                let env = &mut stage.document.config.env;
                if !env.iter().any(|entry| entry.starts_with("PATH=")) {
                    env.push(image::DEFAULT_PATH.to_owned());
                }
                self.print_key(&stage).await?;
                stages.push(stage);
                self.triggers(&mut stages).await?;
            } else if !stages.is_empty() {
                self.step(instruction, &mut stages).await?;
            } else {
                let declared = self.declared(instruction, &|name| arguments.get(name).cloned())?;
                arguments.extend(declared.into_iter().filter_map(|(name, value)| Some((name, value?))));
            }
        }
        let mut stage = stages.pop().ok_or_else(|| "no build stage in current context".to_owned())?;
        if !self.options.labels.is_empty() {
            let labels = self.options.labels.iter().map(|(name, value)| expand::pair(name, value));
            let text = format!("LABEL {}", labels.collect::<Vec<_>>().join(" "));
            self.print(&format!("Step {total}/{total} : {text}\n")).await?;
            self.configure(&mut stage, &text).await?;
        }
        self.finish(stage).await
    }

    fn is_target(&self, stage: &Stage, number: usize) -> bool {
        let target = &self.options.target;
        !target.is_empty() && (stage.name.eq_ignore_ascii_case(target) || target.parse() == Ok(number))
    }

    /// Instructions that the base image has for images built on it (`ONBUILD`).
    async fn triggers(&self, stages: &mut [Stage]) -> Result<()> {
        let Some(stage) = stages.last_mut() else { return Ok(()) };
        let triggers = std::mem::take(&mut stage.document.config.on_build);
        if !triggers.is_empty() {
            self.print(&format!("# Executing {} build trigger(s)\n", triggers.len())).await?;
        }
        for text in triggers {
            let instruction = dockerfile::instruction(&text)?;
            self.step(&instruction, stages).await?;
        }
        Ok(())
    }

    /// Executes an instruction in the last stage.
    async fn step(&self, instruction: &Instruction, stages: &mut [Stage]) -> Result<()> {
        let Some((stage, before)) = stages.split_last_mut() else { return Ok(()) };
        match instruction.word.as_str() {
            "RUN" => self.command(stage, instruction, before).await,
            "COPY" | "ADD" => self.copy(stage, instruction, before).await,
            "ARG" => {
                let declared = self.declared(instruction, &|name| stage.variable(name))?;
                // Without a value, it takes the one declared before the first stage.
                for (name, value) in declared {
                    let value = value.or_else(|| stage.outer.get(&name).cloned());
                    stage.arguments.insert(name, value);
                }
                self.print_key(stage).await
            }
            _ => {
                let text = expand::settings(instruction, &|name| stage.variable(name))?;
                self.configure(stage, &text).await
            }
        }
    }

    /// The value of an `ARG`: from the client, else from the instruction.
    fn declared(
        &self,
        instruction: &Instruction,
        lookup: expand::Lookup<'_>,
    ) -> Result<Vec<(String, Option<String>)>> {
        let words = expand::words(&instruction.rest, lookup)?;
        Ok(words
            .into_iter()
            .map(|word| {
                let (name, default) = match word.split_once('=') {
                    Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                    None => (word, None),
                };
                let given = self.options.args.get(&name).cloned().flatten();
                (name, given.or(default))
            })
            .collect())
    }

    /// A step that only changes the configuration.
    async fn configure(&self, stage: &mut Stage, text: &str) -> Result<()> {
        stage.advance(text);
        self.use_cache(stage).await?;
        stage.apply(text)?;
        stage.end_step(&format!("/bin/sh -c #(nop)  {text}"), None);
        self.print_key(stage).await
    }

    /// Whether an earlier build has executed all steps up to this one. Its layers are reused then.
    pub(super) async fn use_cache(&self, stage: &mut Stage) -> Result<bool> {
        if !stage.is_cached {
            return Ok(false);
        }
        let found = self.runtime.images.store.built(&stage.key, self.sources.as_deref());
        stage.is_cached = found.is_some();
        let Some((layers, pin)) = found else { return Ok(false) };
        stage.document.rootfs.diff_ids = layers;
        stage.pins.push(pin);
        self.print(" ---> Using cache\n").await?;
        Ok(true)
    }

    /// Makes an image of a stage that has ended, and returns its id. If there is one already, it gets the names: tools replace
    /// containers whose image has another id.
    fn store(&self, stage: &mut Stage, names: &[Reference]) -> Result<String> {
        let store = &self.runtime.images.store;
        let cached =
            || store.built_image(&stage.key, &stage.document.rootfs.diff_ids).filter(|_| stage.is_cached);
        let id = blocking(|| match stage.unchanged.clone().or_else(cached) {
            Some(id) => names.iter().try_for_each(|name| store.tag(&id, &name.to_string())).map(|()| id),
            None => store.put(stage.document.clone(), stage.steps.clone(), names),
        })?;
        stage.pins.push(store.keep(&id, &stage.document));
        stage.unchanged = Some(id.clone());
        Ok(id)
    }

    async fn finish(&self, mut stage: Stage) -> Result<()> {
        let id = self.store(&mut stage, &self.names)?;
        let names: Vec<_> = self.names.iter().map(Reference::tagged).collect();
        self.images.publish("create", &id, &id);
        names.iter().for_each(|name| self.images.publish("tag", &id, name));
        self.send(BuildProgress::Built(id, names)).await
    }

    /// Starts a stage from an image, from an earlier stage, or empty.
    async fn begin(
        &self,
        instruction: &Instruction,
        arguments: &BTreeMap<String, String>,
        stages: &[Stage],
    ) -> Result<Stage> {
        instruction.check_flags(&["platform"])?;
        let lookup = |name: &str| arguments.get(name).cloned();
        let words = expand::words(&instruction.rest, &lookup)?;
        let platform =
            match expand::whole(instruction.flag("platform").unwrap_or_default(), &lookup)?.as_str() {
                "" => self.platform.clone(),
                text => Some(platform(text)?),
            };
        let (from, name) = match words.as_slice() {
            [from] => (from, String::new()),
            [from, word, name] if word.eq_ignore_ascii_case("as") => (from, name.clone()),
            _ => return Err("FROM requires either one or three arguments".to_owned().into()),
        };
        let mut stage = Stage {
            name,
            document: ImageDocument::scratch(),
            unchanged: None,
            pins: Vec::new(),
            arguments: BTreeMap::new(),
            outer: arguments.clone(),
            key: digest_of(b"scratch"),
            steps: Vec::new(),
            is_cached: !self.options.no_cache,
            has_command: false,
        };
        if let Some(before) = stages.iter().rev().find(|before| before.name.eq_ignore_ascii_case(from)) {
            let parent = before.unchanged.clone().unwrap_or_default();
            return Ok(Stage {
                document: ImageDocument { parent, ..before.document.clone() },
                unchanged: before.unchanged.clone(),
                key: before.key.clone(),
                steps: before.steps.clone(),
                is_cached: before.is_cached,
                ..stage
            });
        }
        if from == "scratch" {
            if let Some(platform) = platform {
                stage.document.set_platform(&platform);
                stage.advance(&platform.to_string());
            }
            return Ok(stage);
        }
        let image = self.image_named(from, platform).await?;
        let pin = self.runtime.images.store.keep(&image.id, &image.document);
        let document = ImageDocument { parent: image.id.clone(), ..image.document };
        Ok(Stage { document, key: image.id.clone(), unchanged: Some(image.id), pins: vec![pin], ..stage })
    }

    /// An image, pulled if it is missing or if the client asks for it.
    pub(super) async fn image_named(&self, name: &str, platform: Option<Platform>) -> Result<Image> {
        let images = &self.runtime.images.store;
        if !self.options.pull
            && let Ok(image) = images.resolve(name)
            && platform.as_ref().is_none_or(|platform| image.document.is_for(platform))
        {
            return Ok(image);
        }
        let reference = reference(name)?;
        let auth = self.options.credentials.get(reference.registry()).cloned();
        let credentials = auth.and_then(Credentials::new);
        let mut pulling =
            self.images.pull_each(vec![reference], credentials, platform.unwrap_or_else(Platform::own));
        while let Some(progress) = pulling.next().await {
            self.send(BuildProgress::Pull(progress?)).await?;
        }
        Ok(images.resolve(name)?)
    }

    /// The stage so far as an image for a container, used by nobody else.
    pub(super) fn interim_image(&self, stage: &Stage, mark: &ContainerId) -> Result<String> {
        let images = &self.runtime.images.store;
        let mut document = ImageDocument { container: mark.to_string(), ..stage.document.clone() };
        blocking(|| {
            // A container needs at least one layer below its own.
            let _pin = if document.rootfs.diff_ids.is_empty() {
                let (layer, pin) = images.add(std::io::Cursor::new(vec![0; 1024]))?;
                document.rootfs.diff_ids.push(layer);
                Some(pin)
            } else {
                None
            };
            Ok(images.put(document, Vec::new(), &[])?)
        })
    }

    pub(super) async fn remove_interim(&self, id: &str) {
        if let Err(error) =
            self.runtime.images.remove(id, RemoveOptions { force: true, keep_parents: true }).await
        {
            tracing::warn!(%error, image = id, "cannot remove an intermediate image of a build");
        }
    }
}

/// The variables that BuildKit defines before the first stage. Dockerfiles choose their downloads by them.
fn platform_arguments(target: &Platform) -> BTreeMap<String, String> {
    let variables = |(role, platform): (&str, Platform)| {
        let whole = platform.to_string();
        [
            ("PLATFORM", whole),
            ("OS", platform.os),
            ("ARCH", platform.architecture),
            ("VARIANT", platform.variant),
        ]
        .map(|(name, value)| (format!("{role}{name}"), value))
    };
    [("BUILD", Platform::own()), ("TARGET", target.clone())].into_iter().flat_map(variables).collect()
}
