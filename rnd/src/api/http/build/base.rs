//! `FROM`: the start of a build stage.

use std::collections::BTreeMap;

use ::image::{Image, ImageDocument, ImageError, digest_of};
use docker_api::{
    build::{dockerfile::Instruction, expand},
    image,
};
use futures::StreamExt;
use proto::{model::RegistryAuth, parse::Reference};

use super::{Build, Result, stage::Stage};

impl Build {
    /// Starts a stage from an image, from an earlier stage, or empty.
    pub(super) async fn begin(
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
            is_known: true,
            has_command: false,
        };
        if let Some(before) = stages.iter().rev().find(|before| before.name.eq_ignore_ascii_case(from)) {
            let images = &self.api.daemon.runtime.images.store;
            return Ok(Stage {
                document: before.document.clone(),
                unchanged: before.unchanged.clone(),
                pins: vec![images.keep("", &before.document)],
                key: before.key.clone(),
                steps: before.steps.clone(),
                is_known: before.is_known,
                ..stage
            });
        }
        if from == "scratch" {
            return Ok(stage);
        }
        let image = self.image_named(from).await?;
        let pin = self.api.daemon.runtime.images.store.keep(&image.id, &image.document);
        let document = ImageDocument { parent: image.id.clone(), ..image.document };
        Ok(Stage { document, key: image.id.clone(), unchanged: Some(image.id), pins: vec![pin], ..stage })
    }

    /// An image, pulled if it is missing or if the client asks for it.
    pub(super) async fn image_named(&self, name: &str) -> Result<Image> {
        let images = &self.api.daemon.runtime.images.store;
        if !self.request.pull
            && let Ok(image) = images.resolve(name)
        {
            return Ok(image);
        }
        let reference: Reference = name.parse().map_err(ImageError::from)?;
        let auth = self.registries.get(reference.registry()).cloned().map(RegistryAuth::from);
        let mut pulling = self.api.local.pull_images(vec![reference], auth, "")?.boxed();
        while let Some(progress) = pulling.next().await {
            for line in image::progress(progress?) {
                if !self.request.quiet {
                    self.send(line).await?;
                }
            }
        }
        Ok(images.resolve(name)?)
    }
}
