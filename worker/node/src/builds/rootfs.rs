//! The files of stages and images, which steps read and change without running anything.

use std::{io, path::Path, sync::Arc};

use concurrency::blocking;
use dockerfile::Base;
use image::{BuildContext, ImageDocument, Owner, RemoveOptions, tree::Tree};
use proto::model::{ContainerId, ContainerSpec};

use super::{
    build::Build,
    failure::Result,
    stage::{Layer, Stage},
};

/// Where a step takes files from.
#[derive(Clone)]
pub(super) enum Files {
    Context(Arc<BuildContext>),
    Image(Arc<Tree>),
}

impl Files {
    pub fn tree(&self) -> &Tree {
        match self {
            Self::Context(context) => context.tree(),
            Self::Image(tree) => tree,
        }
    }
}

/// An image's files, as those of a container that is never started.
pub(super) struct MountedImage {
    container: ContainerId,
    tree: Arc<Tree>,
}

impl Build {
    /// What `--from` names, or the context.
    pub(super) async fn files(&mut self, stage: &Stage, from: Option<&str>) -> Result<Files> {
        let Some(from) = from else { return Ok(Files::Context(Arc::clone(&self.context))) };
        let store = &self.runtime.images.store;
        let image = match self.file.source(stage.index, from)? {
            Base::Scratch => None,
            Base::Stage(earlier) => {
                self.ended(earlier)?.image.as_deref().map(|id| store.resolve(id)).transpose()?
            }
            Base::Image(name) => Some(self.image_named(&name, self.platform.clone()).await?),
        };
        let Some(image) = image.filter(|image| !image.document.rootfs.diff_ids.is_empty()) else {
            return Ok(Files::Context(Arc::new(blocking(|| BuildContext::empty(&store.new_dir()))?)));
        };
        if let Some(mounted) = self.state.mounted.get(&image.id) {
            return Ok(Files::Image(Arc::clone(&mounted.tree)));
        }
        let container = ContainerId::random();
        let tree = Arc::new(self.mount(&container, &image.id).await?);
        self.state.mounted.insert(image.id, MountedImage { container, tree: Arc::clone(&tree) });
        Ok(Files::Image(tree))
    }

    pub(super) async fn unmount_images(&mut self) {
        for MountedImage { container, tree } in std::mem::take(&mut self.state.mounted).into_values() {
            blocking(|| drop(tree));
            self.runtime.files.discard(&container).await;
        }
    }

    async fn mount(&self, container: &ContainerId, image: &str) -> Result<Tree> {
        let spec = ContainerSpec { image: image.to_owned(), ..ContainerSpec::default() };
        let mounted = self.runtime.files.mount(container, &spec).await;
        if mounted.is_err() {
            self.runtime.files.discard(container).await;
        }
        Ok(mounted?)
    }

    /// Lets `change` work on the files of a stage with the ids of `owner`, and makes a layer unless it returns false.
    pub(super) async fn change_files(
        &self,
        stage: &Stage,
        owner: Option<&str>,
        change: impl FnOnce(&Tree, Option<Owner>) -> io::Result<bool> + Send,
    ) -> Result<Option<Layer>> {
        let container = ContainerId::random();
        let image = self.interim_image(stage, &container)?;
        let layer = async {
            let tree = self.mount(&container, &image).await?;
            let found = blocking(|| owner.map(|who| Owner::in_tree(&tree, who)).transpose())?;
            let (owner, unknown) = found.unzip();
            for name in unknown.into_iter().flatten() {
                self.print(&format!(
                    "[Warning] The image has no user or group {name}, so that is passed over\n"
                ))
                .await?;
            }
            if !blocking(move || change(&tree, owner))? {
                return Ok(None);
            }
            self.layer_of(&container).await.map(Some)
        };
        let layer = layer.await;
        self.runtime.files.discard(&container).await;
        self.remove_interim(&image).await;
        layer
    }

    /// What is missing of it belongs to the stage's user.
    pub(super) async fn create_working_dir(&self, stage: &Stage) -> Result<Option<Layer>> {
        let config = &stage.document.config;
        let user = Some(config.user.as_str()).filter(|user| !user.is_empty());
        self.change_files(stage, user, |tree, owner| {
            tree.make_dirs_for(Path::new(&config.working_dir), owner)
        })
        .await
    }

    pub(super) async fn layer_of(&self, container: &ContainerId) -> Result<Layer> {
        let (diff_id, pin) = self.runtime.files.layer_of(container).await?;
        Ok(Layer { diff_id, pin })
    }

    /// The stage so far as an image for a container, used by nobody else.
    pub(super) fn interim_image(&self, stage: &Stage, mark: &ContainerId) -> Result<String> {
        let images = &self.runtime.images.store;
        let mut document = ImageDocument { container: mark.to_string(), ..stage.document.clone() };
        // What a step writes there belongs in the image.
        document.config.volumes.clear();
        blocking(|| {
            // A container needs at least one layer below its own.
            let _pin = if document.rootfs.diff_ids.is_empty() {
                let (layer, pin) = images.add(io::Cursor::new(vec![0; 1024]))?;
                document.rootfs.diff_ids.push(layer);
                Some(pin)
            } else {
                None
            };
            Ok(images.put(document, &[])?)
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
