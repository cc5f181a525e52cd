//! `RUN`: runs a command in a container, whose changes become a layer.

use docker_api::{build::dockerfile::Instruction, container::create};
use image::{ImageDocument, ImagePin};
use node::containers::Until;
use proto::model::ContainerId;
use runtime::{AttachOptions, Output};
use serde_json::json;
use tokio::task::spawn_blocking;

use super::{Build, Failure, PROXIES, Result, stage::Stage};

impl Build {
    pub(super) async fn command(&self, stage: &mut Stage, instruction: &Instruction) -> Result<()> {
        instruction.check_flags(&[])?;
        let words =
            instruction.list().unwrap_or_else(|| [stage.shell(), vec![instruction.rest.clone()]].concat());
        let arguments = self.arguments(stage);
        let declared: Vec<&String> =
            arguments.iter().filter(|a| a.split_once('=').is_some_and(|(name, _)| !is_proxy(name))).collect();
        stage.advance(&format!("RUN {declared:?} {words:?}"));
        let text = words.join(" ");
        if self.is_done(stage).await? {
            let layer = stage.document.rootfs.diff_ids.pop();
            stage.end_step(&text, layer);
            return self.say(&format!(" ---> {}\n", stage.short())).await;
        }
        let mark = ContainerId::random();
        let image = self.interim_image(stage, &mark).await?;
        let layer = self.run_in(&image, &words, &arguments).await;
        self.forget_image(&image).await;
        let (layer, pin) = layer?;
        stage.pins.push(pin);
        stage.end_step(&text, Some(layer));
        self.say(&format!(" ---> {}\n", stage.short())).await
    }

    /// Variables for commands: those declared by `ARG` and not set by `ENV`, and the client's proxies.
    fn arguments(&self, stage: &Stage) -> Vec<String> {
        let declared = stage.arguments.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let given = self.request.args.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let proxies = given.filter(|(name, _)| is_proxy(name) && !stage.arguments.contains_key(*name));
        let all = declared.chain(proxies).filter(|(name, _)| stage.environment(name).is_none());
        all.map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// The stage so far as an image for a container, used by nobody else.
    pub(super) async fn interim_image(&self, stage: &Stage, mark: &ContainerId) -> Result<String> {
        let images = self.api.daemon.runtime.images.store.clone();
        let document = ImageDocument { container: mark.to_string(), ..stage.document.clone() };
        let made = spawn_blocking(move || {
            let mut document = document;
            // A container needs at least one layer below its own.
            let _pin = if document.rootfs.diff_ids.is_empty() {
                let (layer, pin) = images.add(std::io::Cursor::new(vec![0; 1024]))?;
                document.rootfs.diff_ids.push(layer);
                Some(pin)
            } else {
                None
            };
            images.put(document, Vec::new(), &[])
        });
        Ok(made.await??)
    }

    pub(super) async fn forget_image(&self, id: &str) {
        if let Err(error) = self.api.daemon.runtime.images.remove(id, true).await {
            tracing::warn!(%error, image = id, "cannot remove an intermediate image of a build");
        }
    }

    async fn run_in(&self, image: &str, words: &[String], env: &[String]) -> Result<(String, ImagePin)> {
        let body = json!({
            "Image": image, "Entrypoint": [""], "Cmd": words, "Env": env, "Healthcheck": {"Test": ["NONE"]},
            "HostConfig": self.request.host_config,
        });
        let wanted = create::read(body, "")?;
        let id = self.api.daemon.containers.create(wanted.definition, wanted.options)?.id;
        let done = self.run_to_its_end(&id, words).await;
        let layer = match done {
            Ok(()) => self.api.daemon.runtime.files.layer_of(&id).await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        if let Err(error) = self.api.daemon.containers.remove(&id, true).await {
            tracing::warn!(%error, container = %id, "cannot remove a container of a build");
        } else {
            self.api.daemon.runtime.volumes.remove_anonymous(&id).await;
        }
        layer
    }

    async fn run_to_its_end(&self, id: &ContainerId, words: &[String]) -> Result<()> {
        self.say(&format!(" ---> Running in {}\n", id.short())).await?;
        let (runtime, containers) = (&self.api.daemon.runtime, &self.api.daemon.containers);
        let attached = runtime.attach(id, AttachOptions { stdin: false, size: None }).await;
        let ending = containers.ending(id, Until::NextExit)?;
        containers.start(id).await?;
        if let Ok(Ok(mut attached)) = attached.await {
            while let Ok(Some(output)) = attached.output.next().await {
                match output {
                    Output::Stdout(data) => self.say(&String::from_utf8_lossy(&data)).await?,
                    // Red, as in Docker.
                    Output::Stderr(data) => {
                        self.say(&format!("\u{1b}[91m{}\u{1b}[0m", String::from_utf8_lossy(&data))).await?;
                    }
                }
            }
        }
        match ending.await {
            0 => Ok(()),
            code => {
                let command = words.join(" ");
                Err(Failure::Message(
                    format!("The command '{command}' returned a non-zero code: {code}"),
                    Some(code),
                ))
            }
        }
    }
}

fn is_proxy(name: &str) -> bool {
    PROXIES.contains(&name.to_ascii_lowercase().as_str())
}
