//! A build stage, which becomes an image.

use std::collections::BTreeMap;

use image::{BuildStep, ImageDocument, ImagePin, apply_change, digest_of};

use super::failure::Result;

/// The state between a `FROM` and the next one.
pub(super) struct Stage {
    /// `AS name`.
    pub(super) name: String,
    /// The image so far.
    pub(super) document: ImageDocument,
    /// The id of its base image while nothing has changed.
    pub(super) unchanged: Option<String>,
    /// Keep its layers from being deleted.
    pub(super) pins: Vec<ImagePin>,
    /// Variables declared by `ARG`; none = without a value.
    pub(super) arguments: BTreeMap<String, Option<String>>,
    /// Variables declared by `ARG` before the first stage.
    pub(super) outer: BTreeMap<String, String>,
    /// Digest of all steps so far and their input.
    pub(super) key: String,
    /// The steps so far.
    pub(super) steps: Vec<BuildStep>,
    /// An earlier build has had the same steps.
    pub(super) is_cached: bool,
    /// `CMD` was set in this stage, not in the base image.
    pub(super) has_command: bool,
}

impl Stage {
    /// The short form of the key that users see.
    pub(super) fn short(&self) -> &str {
        self.key.trim_start_matches("sha256:").get(..12).unwrap_or_default()
    }

    /// The value of a variable; `ENV` takes precedence over `ARG`.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        let set = self.environment(name).map(str::to_owned);
        set.or_else(|| self.arguments.get(name).cloned().flatten())
    }

    /// The value that `ENV`, in this stage or in the base image, has set.
    pub(super) fn environment(&self, name: &str) -> Option<&str> {
        let mut all = self.document.config.env.iter().filter_map(|entry| entry.split_once('='));
        all.find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Includes another step in the key.
    pub(super) fn advance(&mut self, what: &str) {
        self.key = digest_of(format!("{}\n{what}", self.key).as_bytes());
    }

    /// Records a completed step.
    pub(super) fn end_step(&mut self, created_by: &str, layer: Option<String>) {
        self.unchanged = None;
        self.document.add_step(created_by, "", layer);
        self.steps.push(BuildStep { key: self.key.clone(), layers: self.document.rootfs.diff_ids.len() });
    }

    /// The shell for commands in string form.
    pub(super) fn shell(&self) -> Vec<String> {
        match self.document.config.shell.as_slice() {
            [] => vec!["/bin/sh".to_owned(), "-c".to_owned()],
            shell => shell.to_vec(),
        }
    }

    /// Applies an instruction to the configuration.
    pub(super) fn apply(&mut self, text: &str) -> Result<()> {
        let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
        let config = &mut self.document.config;
        match word {
            "MAINTAINER" => self.document.author = rest.to_owned(),
            "ONBUILD" => config.on_build.push(rest.to_owned()),
            "SHELL" => {
                config.shell = serde_json::from_str(rest)
                    .map_err(|_| "SHELL requires the arguments to be in JSON form".to_owned())?;
            }
            // Commands in string form are run by this stage's shell.
            "CMD" | "ENTRYPOINT" if !rest.starts_with('[') && !config.shell.is_empty() => {
                let words: Vec<String> = config.shell.iter().cloned().chain([rest.to_owned()]).collect();
                apply_change(config, &format!("{word} {}", serde_json::json!(words)))?;
            }
            _ => apply_change(config, text)?,
        }
        match word {
            "CMD" => self.has_command = true,
            // A new entry point discards the base image's command.
            "ENTRYPOINT" if !self.has_command => self.document.config.cmd.clear(),
            _ => {}
        }
        Ok(())
    }
}
