//! A build stage, which becomes an image.

use std::collections::BTreeSet;

use dockerfile::{Expander, Setting, Variables};
use image::{ConfigEditor, ImageDocument, ImagePin, digest_of};

/// The state between a `FROM` and the next one.
pub(super) struct Stage {
    /// Its place among the Dockerfile's stages.
    pub index: usize,
    /// The image so far.
    pub document: ImageDocument,
    /// The id of an image that has all of its steps, if there is one.
    pub image: Option<String>,
    /// Keep its layers from being deleted.
    pub pins: Vec<ImagePin>,
    /// What `ENV` and `ARG` have set. The later of them counts.
    pub variables: Variables,
    /// The names that `ARG` has declared.
    pub arguments: BTreeSet<String>,
    /// Digest of all steps so far and their input.
    pub key: String,
    /// An earlier build has had the same steps.
    pub is_cached: bool,
    escape: char,
    editor: ConfigEditor,
}

/// A new layer, and what keeps it.
pub(super) struct Layer {
    pub diff_id: String,
    pub pin: ImagePin,
}

impl Stage {
    /// `key` identifies what it begins with.
    pub fn new(index: usize, mut document: ImageDocument, key: String, escape: char) -> Self {
        // Dockerfiles extend it: `ENV PATH=/opt/bin:$PATH`.
        if !document.config.variables().contains_key("PATH") {
            document.config.env.push(image::DEFAULT_PATH.to_owned());
        }
        Self {
            index,
            variables: document.config.variables(),
            document,
            image: None,
            pins: Vec::new(),
            arguments: BTreeSet::new(),
            key,
            is_cached: true,
            escape,
            editor: ConfigEditor::default(),
        }
    }

    /// A stage that is built on this one. It has its arguments too.
    pub fn continued(&self, index: usize) -> Self {
        let document =
            ImageDocument { parent: self.image.clone().unwrap_or_default(), ..self.document.clone() };
        let mut variables = self.variables.clone();
        variables.extend(document.config.variables());
        // Its triggers run, and its command counts as the base image's, so what follows has other results than it has here.
        let key = digest_of(format!("FROM {}", self.key).as_bytes());
        Self {
            image: self.image.clone(),
            variables,
            arguments: self.arguments.clone(),
            is_cached: self.is_cached,
            ..Self::new(index, document, key, self.escape)
        }
    }

    /// The short form of the key that users see.
    pub fn short(&self) -> &str {
        self.key.trim_start_matches("sha256:").get(..12).unwrap_or_default()
    }

    pub fn expander(&self) -> Expander<'_> {
        Expander::new(self.escape, &self.variables)
    }

    /// Includes another step in the key.
    pub fn advance(&mut self, step: &str) {
        self.key = digest_of(format!("{}\n{step}", self.key).as_bytes());
        self.image = None;
    }

    /// Records a step that has been executed.
    pub fn end_step(&mut self, created_by: &str, layer: Option<Layer>) {
        self.document.add_step(created_by, "", layer.as_ref().map(|layer| layer.diff_id.clone()));
        self.pins.extend(layer.map(|layer| layer.pin));
        if let Some(step) = self.document.history.last_mut() {
            step.cache_key.clone_from(&self.key);
        }
    }

    /// The setting has been expanded.
    pub fn apply(&mut self, setting: Setting) {
        if let Setting::Env(pairs) = &setting {
            self.variables.extend(pairs.iter().cloned());
        }
        self.editor.apply(&mut self.document, setting);
    }
}
