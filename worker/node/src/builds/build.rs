//! One build: executes the instructions of a Dockerfile.

use std::{collections::BTreeMap, sync::Arc};

use concurrency::blocking;
use futures::StreamExt;
use image::{
    BuildContext, Chunks, Credentials, Download, Found, Image, ImageDocument, ImagePin, Platform,
    RemoveOptions, digest_of,
};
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
    images::{Images, platform, reference},
    internal,
};

/// Variables that commands get without an `ARG`, if the client sets them.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// A file or directory to copy.
struct Source {
    context: BuildContext,
    found: Found,
    /// Whether it is unpacked if it is an archive.
    unpacks: bool,
}

/// What to copy, and where.
struct Copy {
    sources: Vec<Source>,
    to: String,
    /// Owner of the files: `user[:group]`; empty = root.
    owner: String,
}

impl Copy {
    /// Identifies the sources for the cache.
    fn digest(&self) -> std::io::Result<String> {
        let each =
            self.sources.iter().map(|source| source.context.digest(std::slice::from_ref(&source.found)));
        Ok(match each.collect::<std::io::Result<Vec<_>>>()?.as_slice() {
            [one] => one.clone(),
            several => digest_of(several.concat().as_bytes()).replace("sha256:", "multi:"),
        })
    }
}

pub(super) struct Build {
    pub runtime: Arc<ShimRuntime>,
    pub containers: Containers,
    pub images: Images,
    pub options: BuildOptions,
    /// `None` if the client names none: then any image that is here will do.
    pub platform: Option<Platform>,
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
                    self.store(ended, &[])?;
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
    async fn image_named(&self, name: &str, platform: Option<Platform>) -> Result<Image> {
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
        if let Err(error) =
            self.runtime.images.remove(id, RemoveOptions { force: true, keep_parents: true }).await
        {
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
        // `--link` only lets BuildKit reuse a layer more often.
        instruction.check_flags(if word == "COPY" {
            &["from", "chown", "link"]
        } else {
            &["chown", "link"]
        })?;
        let lookup = |name: &str| stage.variable(name);
        let mut words = match instruction.list() {
            Some(words) => words.iter().map(|word| expand::whole(word, &lookup)).collect(),
            None => expand::words(&instruction.rest, &lookup),
        }?;
        let Some(to) = words.pop().filter(|_| !words.is_empty()) else {
            return Err(format!("{word} requires at least two arguments, but only one was provided").into());
        };
        let mut sources = Vec::new();
        for path in &words {
            let is_address = path.starts_with("http://") || path.starts_with("https://");
            let (context, pattern) = match instruction.flag("from") {
                _ if is_address && word == "COPY" => {
                    return Err("COPY failed: source can't be a URL for COPY".to_owned().into());
                }
                _ if is_address => (self.download(path, &to).await?, "*".to_owned()),
                Some(from) => self.files_of(from, path, before).await?,
                None => (self.context.clone(), path.clone()),
            };
            let found = blocking(|| context.find(&pattern));
            // A pattern may match nothing if others do.
            if found.is_empty() && !path.contains(WILDCARDS) {
                return Err(format!(
                    "{word} failed: file not found in build context or excluded by .dockerignore: stat {path}: file does not exist"
                )
                .into());
            }
            let unpacks = word == "ADD" && !is_address;
            sources.extend(found.into_iter().map(|found| Source {
                context: context.clone(),
                found,
                unpacks,
            }));
        }
        let to = absolute(stage, &to);
        if sources.is_empty() {
            return Err(format!("{word} failed: no source files were specified").into());
        }
        if sources.len() > 1 && !to.ends_with('/') {
            return Err(format!(
                "When using {word} with more than one source file, the destination must be a directory and end with a /"
            )
            .into());
        }
        let owner = expand::whole(instruction.flag("chown").unwrap_or_default(), &lookup)?;
        let copy = Copy { sources, to, owner };
        let digest = blocking(|| copy.digest()).map_err(internal)?;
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

    /// A file of a web server, as a build context.
    async fn download(&self, address: &str, to: &str) -> Result<BuildContext> {
        let images = &self.runtime.images;
        let downloaded = images.registries.download(address).await;
        let Download { file, name } = downloaded.map_err(|error| format!("ADD failed: {error}"))?;
        if name.is_empty() && to.ends_with('/') {
            return Err(format!("ADD failed: cannot determine filename for source {address}").into());
        }
        let name = if name.is_empty() { "__unnamed__" } else { &name };
        Ok(blocking(|| BuildContext::of_file(file, name, &images.store.new_dir()))?)
    }

    /// Files of another stage or image as a build context, and what `path` is in it.
    async fn files_of(&self, from: &str, path: &str, before: &[Stage]) -> Result<(BuildContext, String)> {
        let runtime = &self.runtime;
        let by_number = from.parse::<usize>().ok().and_then(|n| before.get(n));
        let stage = before.iter().rev().find(|stage| stage.name.eq_ignore_ascii_case(from)).or(by_number);
        let id = ContainerId::random();
        let (image, interim) = match stage {
            Some(stage) => (self.interim_image(stage, &id)?, true),
            None => (self.image_named(from, self.platform.clone()).await?.id, false),
        };
        let spec = ContainerSpec { image: image.clone(), ..ContainerSpec::default() };
        // With wildcards, all of the directory before the first one is needed.
        let wild = path.find(WILDCARDS).map(|at| path[..at].rfind('/').map_or(0, |slash| slash + 1));
        let (fixed, rest) = path.split_at(wild.unwrap_or(path.len()));
        let part = |path| {
            let (id, spec) = (&id, &spec);
            async move {
                let (_, pieces) = runtime.files.read(id, Some(spec), path).await?;
                Result::Ok(runtime.images.context(Chunks::from(pieces)).await?)
            }
        };
        let read = async {
            let (context, pattern) = (part(fixed).await?, format!("{}/{rest}", file_name(fixed)));
            match blocking(|| context.has_broken_link(&pattern)) {
                // It may lead anywhere.
                true => Ok((part("/").await?, path.to_owned())),
                false => Ok((context, pattern)),
            }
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
            for Source { context, found, unpacks } in &copy.sources {
                let (parent, name) = copy.to.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
                if let Some(archive) = blocking(|| context.archive(found)).filter(|_| *unpacks) {
                    runtime.files.put_into(&id, &spec, &copy.to, archive, None).await?;
                } else if found.is_dir || into_dir {
                    let archive = context.pack(found, &found.name())?;
                    runtime.files.put_into(&id, &spec, &copy.to, archive, Some(owner)).await?;
                } else {
                    let archive = context.pack(found, name)?;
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
