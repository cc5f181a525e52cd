//! `RUN`.

use concurrency::blocking;
use dockerfile::{Attributes, Network, Run, Script};
use proto::{
    error::ApiError,
    model::{
        BuildProgress, ContainerId, CreateOptions, Definition, EndpointSettings, HOST_NETWORK, NO_NETWORK,
    },
};
use runtime::{AttachOptions, Output};

use super::{
    build::Build,
    failure::{Failure, Result},
    mounts::StepMounts,
    stage::{Layer, Stage},
};
use crate::containers::Until;

/// Where a here-document that names its interpreter is while it runs.
const SCRIPT: &str = "/dev/pipes/script";

/// Variables that commands get without an `ARG`, if the client sets them.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

impl Build {
    pub(super) async fn command(&mut self, stage: &mut Stage, run: &Run) -> Result<()> {
        let shell = &stage.document.config.shell;
        let words = match &run.script {
            Script::Command(line) => line.words(shell),
            // A `SHELL` may set up an environment, as `conda run` does. The default one would only start the file.
            Script::File(_) => [shell.as_slice(), &[SCRIPT.to_owned()]].concat(),
        };
        let options = run.mounts(&stage.expander())?;
        let mut mounts = self.inputs(&options, stage).await?;
        let identity = (&run.script, run.network, &stage.variables, &options, &mounts.digests);
        if self.reuse(stage, &format!("RUN {identity:?}")).await? {
            return Ok(());
        }
        if words.is_empty() {
            stage.end_step("", None);
            return Ok(());
        }
        blocking(|| self.provide(&options, stage, &mut mounts))?;
        if let Script::File(script) = &run.script {
            let (below, attributes) =
                (self.runtime.images.store.new_dir(), Attributes { uid: 0, gid: 0, mode: 0o755 });
            blocking(|| mounts.file(script.as_bytes(), SCRIPT.to_owned(), attributes, &below))?;
        }
        let mut definition = Definition { id: ContainerId::random(), ..self.options.container.clone() };
        if let Some(network) = run.network {
            let network = if network == Network::Host { HOST_NETWORK } else { NO_NETWORK };
            definition.networks =
                vec![EndpointSettings { network: network.to_owned(), ..EndpointSettings::default() }];
        }
        let image = self.interim_image(stage, &definition.id)?;
        definition.spec.image.clone_from(&image);
        definition.spec.args.clone_from(&words);
        definition.spec.env = [self.environment(stage), mounts.env.clone()].concat();
        definition.spec.mounts.clone_from(&mounts.mounts);
        let layer = self.run_in(definition, &mounts).await;
        blocking(|| drop(mounts));
        self.remove_interim(&image).await;
        stage.end_step(&created_by(stage, &words), Some(layer?));
        Ok(())
    }

    /// The stage's variables, and the client's proxies in both of their spellings.
    fn environment(&self, stage: &Stage) -> Vec<String> {
        let mut variables = stage.variables.clone();
        let given = self.options.args.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        for (name, value) in given.filter(|(name, value)| is_proxy(name) && !value.is_empty()) {
            variables.extend(
                [name.to_ascii_lowercase(), name.to_ascii_uppercase()].map(|name| (name, value.clone())),
            );
        }
        variables.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    async fn run_in(&self, definition: Definition, mounts: &StepMounts) -> Result<Layer> {
        let words = definition.spec.args.clone();
        let id = self.containers.create(definition, CreateOptions::default())?.id;
        let layer = async {
            self.run_to_exit(&id, &words).await?;
            blocking(|| self.runtime.files.remove_mount_points(&id, &mounts.targets()))?;
            self.layer_of(&id).await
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

pub(super) fn is_proxy(name: &str) -> bool {
    PROXIES.contains(&name.to_ascii_lowercase().as_str())
}

/// A command for the history, after the arguments that it has run with: `|1 A=b /bin/sh -c make`.
fn created_by(stage: &Stage, words: &[String]) -> String {
    let of_image = stage.document.config.variables();
    let is_argument = |(name, value): &(&String, &String)| {
        stage.arguments.contains(*name) && of_image.get(*name) != Some(value)
    };
    let mut parts = Vec::from_iter(
        stage.variables.iter().filter(is_argument).map(|(name, value)| format!("{name}={value}")),
    );
    if !parts.is_empty() {
        parts.insert(0, format!("|{}", parts.len()));
    }
    [&parts, words].concat().join(" ")
}
