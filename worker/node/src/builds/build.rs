//! Builds images like Docker's classic builder (without BuildKit).
//!
//! * [`Build::run`] executes the instructions of a Dockerfile. [`stage`]: a build stage. `base`: `FROM`. `command`: `RUN`.
//!   `copying`: `COPY` and `ADD`.
//! * Each step that changes files adds a layer. A step is skipped if an earlier build has had the same steps up to it.

mod base;
mod command;
mod copying;
mod stage;

use std::collections::BTreeMap;

use axum::{body::Body, extract::State};
use docker_api::{
    build::{
        self,
        dockerfile::{self, Instruction},
        expand, ignore,
        request::{self, BuildRequest},
    },
    image::auth::AuthConfig,
};
use futures::StreamExt;
use http::HeaderMap;
use image::{BuildContext, ImageError, Platform};
use proto::{error::ApiError, parse::Reference};
use runtime::RuntimeError;
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    task::{JoinError, spawn_blocking},
};
use tokio_stream::wrappers::ReceiverStream;

use self::stage::Stage;
use super::{Answer, Api, images, request::Params, respond::json_lines};

/// Lines buffered for the client.
const AHEAD: usize = 64;

/// Variables that commands get without an `ARG`, if the client sets them.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

/// Why a build stops.
enum Failure {
    /// A message for the client, with the exit code of a failed command.
    Message(String, Option<i32>),
    /// The client has disconnected.
    Gone,
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::Message(error.message, None)
    }
}

impl From<RuntimeError> for Failure {
    fn from(error: RuntimeError) -> Self {
        Self::Message(error.to_string(), None)
    }
}

impl From<ImageError> for Failure {
    fn from(error: ImageError) -> Self {
        Self::Message(error.to_string(), None)
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self::Message(message, None)
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        Self::Message(error.to_string(), None)
    }
}

type Result<T> = std::result::Result<T, Failure>;

struct Build {
    api: Api,
    request: BuildRequest,
    names: Vec<Reference>,
    registries: BTreeMap<String, AuthConfig>,
    context: BuildContext,
    out: mpsc::Sender<Value>,
    /// Ids of images whose steps may be reused; none = all.
    sources: Option<Vec<String>>,
}

/// `POST /build`.
pub async fn build(State(api): State<Api>, query: Params, headers: HeaderMap, body: Body) -> Answer {
    let request = BuildRequest::read(&query)?;
    let platform = query.text("platform");
    if !platform.is_empty() && Platform::parse(platform).map_err(ApiError::from)? != Platform::own() {
        return Err(ApiError::unsupported(format!(
            "a build for {platform} is not supported by rn; leave it out"
        ))
        .into());
    }
    let names = request.names.iter().map(|name| name.parse::<Reference>().map_err(ImageError::from));
    let names: Vec<Reference> = names.collect::<std::result::Result<_, _>>().map_err(ApiError::from)?;
    let header = headers.get(request::REGISTRIES).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let registries = request::registries(header)?;
    let (archive, feed) = images::archive(body);
    let (context, ()) = tokio::join!(api.daemon.runtime.images.context(archive), feed);
    let context = context.map_err(ApiError::from)?;
    let file = if request.dockerfile.is_empty() { "Dockerfile" } else { &request.dockerfile };
    let text = context
        .text(file)
        .map_err(|_| ApiError::invalid(format!("Cannot locate specified Dockerfile: {file}")))?;
    let instructions = dockerfile::parse(&text)?;
    // Clients always send these two files.
    if let Ok(patterns) = context.text(".dockerignore") {
        for sent in [".dockerignore", file] {
            if ignore::is_ignored(&patterns, sent) {
                context.remove(sent);
            }
        }
    }
    let (out, lines) = mpsc::channel(AHEAD);
    let store = &api.daemon.runtime.images.store;
    let sources = request.cache_from.iter().filter_map(|name| store.id_of(name)).collect();
    let sources = Some(sources).filter(|_| !request.cache_from.is_empty());
    let build = Build { api, request, names, registries, context, out, sources };
    tokio::spawn(async move { build.run(&instructions).await });
    json_lines(ReceiverStream::new(lines).map(Ok::<_, ApiError>))
}

impl Build {
    async fn send(&self, line: Value) -> Result<()> {
        self.out.send(line).await.map_err(|_| Failure::Gone)
    }

    async fn say(&self, text: &str) -> Result<()> {
        if self.request.quiet { Ok(()) } else { self.send(build::stream_line(text)).await }
    }

    async fn run(&self, instructions: &[Instruction]) {
        let last = match self.image(instructions).await {
            Ok(()) | Err(Failure::Gone) => return,
            Err(Failure::Message(message, code)) => build::failed(&message, code),
        };
        let _ = self.out.send(last).await;
    }

    async fn image(&self, instructions: &[Instruction]) -> Result<()> {
        let mut stages: Vec<Stage> = Vec::new();
        let mut arguments: BTreeMap<String, String> = BTreeMap::new();
        let total = instructions.len() + usize::from(!self.request.labels.is_empty());
        for (number, instruction) in (1..).zip(instructions) {
            let is_next = instruction.word == "FROM";
            if is_next && stages.last().is_some_and(|stage| self.is_target(stage, stages.len() - 1)) {
                break;
            }
            self.say(&format!("Step {number}/{total} : {}\n", instruction.text)).await?;
            if is_next {
                let stage = self.begin(instruction, &arguments, &stages).await?;
                self.say(&format!(" ---> {}\n", stage.short())).await?;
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
        if !self.request.target.is_empty() && !self.is_target(&stage, at) {
            return Err(format!("failed to reach build target {} in Dockerfile", self.request.target).into());
        }
        if !self.request.labels.is_empty() {
            let labels = self.request.labels.iter().map(|(name, value)| expand::pair(name, value));
            let text = format!("LABEL {}", labels.collect::<Vec<_>>().join(" "));
            self.say(&format!("Step {total}/{total} : {text}\n")).await?;
            self.configure(&mut stage, &text).await?;
        }
        self.finish(stage).await
    }

    fn is_target(&self, stage: &Stage, number: usize) -> bool {
        let target = &self.request.target;
        !target.is_empty() && (stage.name.eq_ignore_ascii_case(target) || target.parse() == Ok(number))
    }

    /// Instructions that the base image has for images built on it (`ONBUILD`).
    async fn triggers(&self, stages: &mut [Stage]) -> Result<()> {
        let Some(stage) = stages.last_mut() else { return Ok(()) };
        let triggers = std::mem::take(&mut stage.document.config.on_build);
        if !triggers.is_empty() {
            self.say(&format!("# Executing {} build trigger(s)\n", triggers.len())).await?;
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
                self.say(&format!(" ---> {}\n", stage.short())).await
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
                let (name, usual) = match word.split_once('=') {
                    Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                    None => (word, None),
                };
                let given = self.request.args.get(&name).cloned().flatten();
                (name, given.or(usual))
            })
            .collect())
    }

    /// A step that only changes the configuration.
    async fn configure(&self, stage: &mut Stage, text: &str) -> Result<()> {
        stage.advance(text);
        self.is_done(stage).await?;
        stage.apply(text)?;
        stage.end_step(&format!("/bin/sh -c #(nop)  {text}"), None);
        self.say(&format!(" ---> {}\n", stage.short())).await
    }

    /// Whether an earlier build has executed all steps up to this one. Its layers are reused then.
    async fn is_done(&self, stage: &mut Stage) -> Result<bool> {
        if self.request.no_cache || !stage.is_known {
            return Ok(false);
        }
        let found = self.api.daemon.runtime.images.store.built(&stage.key, self.sources.as_deref());
        stage.is_known = found.is_some();
        let Some((layers, pin)) = found else { return Ok(false) };
        stage.document.rootfs.diff_ids = layers;
        stage.pins.push(pin);
        self.say(" ---> Using cache\n").await?;
        Ok(true)
    }

    async fn finish(&self, mut stage: Stage) -> Result<()> {
        // Nothing has to be stored for a stage that is still its base image.
        let (images, names) = (self.api.daemon.runtime.images.store.clone(), self.names.clone());
        let (document, steps) = (std::mem::take(&mut stage.document), std::mem::take(&mut stage.steps));
        let base = std::mem::take(&mut stage.unchanged);
        let made = spawn_blocking(move || match base {
            Some(id) => {
                names.iter().try_for_each(|name| images.tag(&id, &name.to_string()))?;
                Ok::<_, ImageError>(id)
            }
            None => images.put(document, steps, &names),
        });
        let id = made.await??;
        for name in &self.names {
            self.api.local.image_event("tag", &id, &name.tagged());
        }
        if self.request.quiet {
            return self.send(build::stream_line(&format!("{id}\n"))).await;
        }
        self.send(json!({"aux": {"ID": id}})).await?;
        let short: String = id.trim_start_matches("sha256:").chars().take(12).collect();
        self.say(&format!("Successfully built {short}\n")).await?;
        for name in &self.names {
            self.say(&format!("Successfully tagged {}\n", name.tagged())).await?;
        }
        Ok(())
    }
}
