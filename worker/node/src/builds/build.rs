//! One build: executes the instructions of a Dockerfile.

use std::{collections::BTreeMap, sync::Arc};

use concurrency::blocking;
use futures::StreamExt;
use image::{BuildContext, Chunks, Found, Image, ImageDocument, ImagePin, Platform, digest_of};
use proto::{
    error::ApiError,
    model::{BuildOptions, BuildProgress, ContainerId, ContainerSpec, CreateOptions, Definition},
    parse::Reference,
};
use runtime::{AttachOptions, Output, ShimRuntime};
use tokio::sync::mpsc;

use super::{
    dockerfile::{self, Instruction},
    expand,
    failure::{Failure, Result},
    stage::Stage,
};
use crate::{
    containers::{Containers, Until},
    images::{Images, credentials_for, reference},
    internal,
};

/// Variables that commands get without an `ARG`, if the client sets them.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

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

pub(super) struct Build {
    pub runtime: Arc<ShimRuntime>,
    pub containers: Containers,
    pub images: Images,
    pub options: BuildOptions,
    pub names: Vec<Reference>,
    pub context: BuildContext,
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

    async fn send(&self, progress: BuildProgress) -> Result<()> {
        self.out.send(progress).await.map_err(|_| Failure::Abandoned)
    }

    async fn print(&self, text: &str) -> Result<()> {
        self.send(BuildProgress::Output(text.to_owned())).await
    }

    async fn print_key(&self, stage: &Stage) -> Result<()> {
        self.print(&format!(" ---> {}\n", stage.short())).await
    }

    async fn image(&self, instructions: &[Instruction]) -> Result<()> {
        let mut stages: Vec<Stage> = Vec::new();
        let mut arguments: BTreeMap<String, String> = BTreeMap::new();
        let total = instructions.len() + usize::from(!self.options.labels.is_empty());
        for (number, instruction) in (1..).zip(instructions) {
            let is_next = instruction.word == "FROM";
            if is_next && stages.last().is_some_and(|stage| self.is_target(stage, stages.len() - 1)) {
                break;
            }
            self.print(&format!("Step {number}/{total} : {}\n", instruction.text)).await?;
            if is_next {
                let stage = self.begin(instruction, &arguments, &stages).await?;
                self.print_key(&stage).await?;
                stages.push(stage);
                self.triggers(&mut stages).await?;
            } else if !stages.is_empty() {
                self.step(instruction, &mut stages).await?;
            } else if instruction.word == "ARG" {
                let declared = self.declared(instruction, &|name| arguments.get(name).cloned())?;
                arguments.extend(declared.into_iter().filter_map(|(name, value)| Some((name, value?))));
            } else {
                return Err("no build stage in current context".to_owned().into());
            }
        }
        let at = stages.len().wrapping_sub(1);
        let mut stage = stages.pop().ok_or_else(|| "no build stage in current context".to_owned())?;
        if !self.options.target.is_empty() && !self.is_target(&stage, at) {
            return Err(format!("failed to reach build target {} in Dockerfile", self.options.target).into());
        }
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
            "RUN" => self.command(stage, instruction).await,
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
                let text = stage.expanded(instruction)?;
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
    async fn use_cache(&self, stage: &mut Stage) -> Result<bool> {
        if self.options.no_cache || !stage.is_cached {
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

    async fn finish(&self, stage: Stage) -> Result<()> {
        let store = &self.runtime.images.store;
        let id = blocking(|| match stage.unchanged {
            // Nothing has to be stored for a stage that is still its base image.
            Some(id) => self.names.iter().try_for_each(|name| store.tag(&id, &name.to_string())).map(|()| id),
            None => store.put(stage.document, stage.steps, &self.names),
        })?;
        let names: Vec<_> = self.names.iter().map(Reference::tagged).collect();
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
        let words = expand::words(&instruction.rest, &|name| arguments.get(name).cloned())?;
        let (from, name) = match words.as_slice() {
            [from] => (from, String::new()),
            [from, word, name] if word.eq_ignore_ascii_case("as") => (from, name.clone()),
            _ => return Err("FROM requires either one or three arguments".to_owned().into()),
        };
        let stage = Stage {
            name,
            document: ImageDocument::scratch(),
            unchanged: None,
            pins: Vec::new(),
            arguments: BTreeMap::new(),
            outer: arguments.clone(),
            key: digest_of(b"scratch"),
            steps: Vec::new(),
            is_cached: true,
            has_command: false,
        };
        if let Some(before) = stages.iter().rev().find(|before| before.name.eq_ignore_ascii_case(from)) {
            let images = &self.runtime.images.store;
            return Ok(Stage {
                document: before.document.clone(),
                unchanged: before.unchanged.clone(),
                pins: vec![images.keep("", &before.document)],
                key: before.key.clone(),
                steps: before.steps.clone(),
                is_cached: before.is_cached,
                ..stage
            });
        }
        if from == "scratch" {
            return Ok(stage);
        }
        let image = self.image_named(from).await?;
        let pin = self.runtime.images.store.keep(&image.id, &image.document);
        let document = ImageDocument { parent: image.id.clone(), ..image.document };
        Ok(Stage { document, key: image.id.clone(), unchanged: Some(image.id), pins: vec![pin], ..stage })
    }

    /// An image, pulled if it is missing or if the client asks for it.
    async fn image_named(&self, name: &str) -> Result<Image> {
        let images = &self.runtime.images.store;
        if !self.options.pull
            && let Ok(image) = images.resolve(name)
        {
            return Ok(image);
        }
        let reference = reference(name)?;
        let auth = self.options.credentials.get(reference.registry()).cloned();
        let credentials = credentials_for(&reference, auth);
        let mut pulling = self.images.pull_each(vec![reference], credentials, Platform::own());
        while let Some(progress) = pulling.next().await {
            self.send(BuildProgress::Pull(progress?)).await?;
        }
        Ok(images.resolve(name)?)
    }

    async fn command(&self, stage: &mut Stage, instruction: &Instruction) -> Result<()> {
        instruction.check_flags(&[])?;
        let words =
            instruction.list().unwrap_or_else(|| [stage.shell(), vec![instruction.rest.clone()]].concat());
        let arguments = self.arguments(stage);
        let declared: Vec<&String> =
            arguments.iter().filter(|a| a.split_once('=').is_some_and(|(name, _)| !is_proxy(name))).collect();
        stage.advance(&format!("RUN {declared:?} {words:?}"));
        let text = words.join(" ");
        if self.use_cache(stage).await? {
            let layer = stage.document.rootfs.diff_ids.pop();
            stage.end_step(&text, layer);
            return self.print_key(stage).await;
        }
        let mark = ContainerId::random();
        let image = self.interim_image(stage, &mark)?;
        let layer = self.run_in(&image, &words, &arguments).await;
        self.remove_interim(&image).await;
        let (layer, pin) = layer?;
        stage.pins.push(pin);
        stage.end_step(&text, Some(layer));
        self.print_key(stage).await
    }

    /// Variables for commands: those declared by `ARG` and not set by `ENV`, and the client's proxies.
    fn arguments(&self, stage: &Stage) -> Vec<String> {
        let declared = stage.arguments.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let given = self.options.args.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let proxies = given.filter(|(name, _)| is_proxy(name) && !stage.arguments.contains_key(*name));
        let all = declared.chain(proxies).filter(|(name, _)| stage.environment(name).is_none());
        all.map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// The stage so far as an image for a container, used by nobody else.
    fn interim_image(&self, stage: &Stage, mark: &ContainerId) -> Result<String> {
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

    async fn remove_interim(&self, id: &str) {
        if let Err(error) = self.runtime.images.remove(id, true).await {
            tracing::warn!(%error, image = id, "cannot remove an intermediate image of a build");
        }
    }

    async fn run_in(&self, image: &str, words: &[String], env: &[String]) -> Result<(String, ImagePin)> {
        let mut definition = Definition { id: ContainerId::random(), ..self.options.container.clone() };
        let spec = &mut definition.spec;
        (spec.image, spec.args, spec.env) = (image.to_owned(), words.to_vec(), env.to_vec());
        let id = self.containers.create(definition, CreateOptions::default())?.id;
        let done = self.run_to_exit(&id, words).await;
        let layer = match done {
            Ok(()) => self.runtime.files.layer_of(&id).await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        if let Err(error) = self.containers.remove_with_volumes(&id, true).await {
            tracing::warn!(%error, container = %id, "cannot remove a container of a build");
        }
        layer
    }

    async fn run_to_exit(&self, id: &ContainerId, words: &[String]) -> Result<()> {
        self.print(&format!(" ---> Running in {}\n", id.short())).await?;
        let (runtime, containers) = (&self.runtime, &self.containers);
        let attached = runtime.attach(id, AttachOptions { stdin: false, size: None }).await;
        let ending = containers.ending(id, Until::NextExit)?;
        containers.start(id).await?;
        if let Ok(Ok(mut attached)) = attached.await {
            while let Ok(Some(output)) = attached.output.next().await {
                match output {
                    Output::Stdout(data) => self.print(&String::from_utf8_lossy(&data)).await?,
                    Output::Stderr(data) => {
                        self.send(BuildProgress::Stderr(String::from_utf8_lossy(&data).into())).await?;
                    }
                }
            }
        }
        match ending.await {
            0 => Ok(()),
            code => {
                let message = format!("The command '{}' returned a non-zero code: {code}", words.join(" "));
                Err(Failure::Error(ApiError::invalid(message), Some(code)))
            }
        }
    }

    async fn copy(&self, stage: &mut Stage, instruction: &Instruction, before: &[Stage]) -> Result<()> {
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
            let source = if instruction.flag("from").is_some() { file_name(source) } else { source };
            let here = blocking(|| context.find(source));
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
        let digest = blocking(|| copy.context.digest(&copy.found)).map_err(internal)?;
        stage.advance(&format!("{word} {digest} {} {}", copy.owner, copy.to));
        let text = format!("/bin/sh -c #(nop) {word} {digest} in {} ", copy.to);
        let layer = match self.use_cache(stage).await? {
            true => stage.document.rootfs.diff_ids.pop(),
            false => {
                let (layer, pin) = self.put(stage, copy).await?;
                stage.pins.push(pin);
                Some(layer)
            }
        };
        stage.end_step(&text, layer);
        self.print_key(stage).await
    }

    /// Files of another stage or image, as a build context.
    async fn files_of(&self, from: &str, paths: &[String], before: &[Stage]) -> Result<BuildContext> {
        let runtime = &self.runtime;
        let by_number = from.parse::<usize>().ok().and_then(|n| before.get(n));
        let stage = before.iter().rev().find(|stage| stage.name.eq_ignore_ascii_case(from)).or(by_number);
        let id = ContainerId::random();
        let (image, interim) = match stage {
            Some(stage) => (self.interim_image(stage, &id)?, true),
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
            self.remove_interim(&image).await;
        }
        read
    }

    async fn put(&self, stage: &Stage, copy: Copy) -> Result<(String, ImagePin)> {
        let (runtime, id) = (&self.runtime, ContainerId::random());
        let image = self.interim_image(stage, &id)?;
        let spec = ContainerSpec { image: image.clone(), ..ContainerSpec::default() };
        let layer = async {
            let owner = match copy.owner.as_str() {
                "" => (0, 0),
                who => blocking(|| runtime.images.user_in(&image, who))?,
            };
            let into_dir = copy.to.ends_with('/') || runtime.files.is_dir(&id, &spec, &copy.to).await?;
            for found in &copy.found {
                let (parent, name) = copy.to.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
                if let Some(archive) = blocking(|| copy.context.archive(found)).filter(|_| copy.unpacks) {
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
        self.remove_interim(&image).await;
        layer
    }
}

fn is_proxy(name: &str) -> bool {
    PROXIES.contains(&name.to_ascii_lowercase().as_str())
}

fn file_name(path: &str) -> &str {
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
