//! `RUN`.

use concurrency::blocking;
use image::ImagePin;
use proto::{
    error::ApiError,
    model::{BuildProgress, ContainerId, CreateOptions, Definition},
};
use runtime::{AttachOptions, Output};

use super::{
    build::Build,
    dockerfile::Instruction,
    failure::{Failure, Result},
    mounts::{MountOptions, StepMounts},
    stage::Stage,
};
use crate::{containers::Until, internal};

/// Where a here-document that names its interpreter is while it runs.
const SCRIPT: &str = "/dev/pipes/script";

/// Variables that commands get without an `ARG`, if the client sets them.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

impl Build {
    pub(super) async fn command(
        &self,
        stage: &mut Stage,
        instruction: &Instruction,
        before: &[Stage],
    ) -> Result<()> {
        instruction.check_flags(&["mount"])?;
        let (words, script) = command_line(instruction, stage);
        let options = MountOptions::all(instruction, stage)?;
        let mut mounts = self.inputs(&options, stage, before).await?;
        let arguments = self.arguments(stage);
        let declared: Vec<&String> =
            arguments.iter().filter(|a| a.split_once('=').is_some_and(|(name, _)| !is_proxy(name))).collect();
        stage.advance(&format!("RUN {declared:?} {words:?}"));
        if !options.is_empty() || script.is_some() {
            stage.advance(&format!("{options:?} {:?} {script:?}", mounts.digests));
        }
        let text = words.join(" ");
        if self.use_cache(stage).await? {
            let layer = stage.document.rootfs.diff_ids.pop();
            stage.end_step(&text, layer);
            return self.print_key(stage).await;
        }
        blocking(|| self.provide(&options, stage, &mut mounts))?;
        if let Some(script) = script {
            let below = self.runtime.images.store.new_dir();
            blocking(|| mounts.file(script.as_bytes(), SCRIPT.to_owned(), (0, 0, 0o755), &below))?;
        }
        let mark = ContainerId::random();
        let image = self.interim_image(stage, &mark)?;
        let layer = self.run_in(&image, &words, &arguments, &mounts).await;
        blocking(|| drop(mounts));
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

    async fn run_in(
        &self,
        image: &str,
        words: &[String],
        env: &[String],
        step: &StepMounts,
    ) -> Result<(String, ImagePin)> {
        let mut definition = Definition { id: ContainerId::random(), ..self.options.container.clone() };
        let spec = &mut definition.spec;
        (spec.image, spec.args, spec.env) = (image.to_owned(), words.to_vec(), [env, &step.env].concat());
        spec.mounts.clone_from(&step.mounts);
        let targets: Vec<String> = step.mounts.iter().map(|mount| mount.target.clone()).collect();
        let id = self.containers.create(definition, CreateOptions::default())?.id;
        let layer = async {
            self.run_to_exit(&id, words).await?;
            blocking(|| self.runtime.files.remove_mount_points(&id, &targets)).map_err(internal)?;
            Ok(self.runtime.files.layer_of(&id).await?)
        };
        let layer = layer.await;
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
}

fn is_proxy(name: &str) -> bool {
    PROXIES.contains(&name.to_ascii_lowercase().as_str())
}

/// The program with its arguments, and the content of [`SCRIPT`] if that is it.
fn command_line(instruction: &Instruction, stage: &Stage) -> (Vec<String>, Option<String>) {
    let script = match instruction.heredocs.as_slice() {
        [only] if only.marker == instruction.rest && only.content().starts_with("#!") => {
            return (vec![SCRIPT.to_owned()], Some(only.content()));
        }
        [only] if only.marker == instruction.rest => only.content(),
        // The shell reads them itself.
        all => {
            all.iter().fold(instruction.rest.clone(), |text, doc| format!("{text}\n{}{}", doc.raw, doc.name))
        }
    };
    (instruction.list().unwrap_or_else(|| [stage.shell(), vec![script]].concat()), None)
}
