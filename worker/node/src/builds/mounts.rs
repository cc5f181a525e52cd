//! `RUN --mount`: what a step has without leaving it in the image.

use std::{
    collections::BTreeMap,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use dockerfile::{Attributes, Mount, MountKind};
use dockerignore::Patterns;
use image::{BuildContext, tree::TreePath};
use proto::model;

use super::{build::Build, cache::Lease, failure::Result, rootfs::Files, stage::Stage};

/// The path of a mount's source in a directory of its own.
const SOURCE: &str = "/source";

/// The mounts of one step. Their sources last as long as this does.
#[derive(Default)]
pub struct StepMounts {
    pub mounts: Vec<model::Mount>,
    /// Secrets as variables.
    pub env: Vec<String>,
    /// Of the files that the step's result depends on.
    pub digests: Vec<String>,
    files: Vec<Arc<BuildContext>>,
    caches: Vec<Lease>,
}

impl StepMounts {
    pub fn targets(&self) -> Vec<PathBuf> {
        self.mounts.iter().map(|mount| PathBuf::from(&mount.target)).collect()
    }

    fn bind(&mut self, source: &Path, target: String, read_only: bool) {
        let (kind, source) = (model::MountKind::Bind, source.display().to_string());
        self.mounts.push(model::Mount { kind, source, target, read_only, ..model::Mount::default() });
    }

    /// Mounts a file with this content. Blocks.
    pub fn file(
        &mut self,
        content: &[u8],
        target: String,
        attributes: Attributes,
        below: &Path,
    ) -> Result<()> {
        let context = BuildContext::of_text(content, SOURCE, attributes.mode, below)?;
        let path = context.path_of(Path::new(SOURCE))?;
        chown(&path, Some(attributes.uid), Some(attributes.gid))?;
        self.bind(&path, target, true);
        self.files.push(Arc::new(context));
        Ok(())
    }
}

impl Build {
    /// The binds, which have to be known before the build cache can be asked.
    pub(super) async fn inputs(&mut self, mounts: &[Mount], stage: &Stage) -> Result<StepMounts> {
        let mut step = StepMounts::default();
        for mount in mounts {
            let Mount::Path { target, is_read_only, kind: MountKind::Bind { from, source } } = mount else {
                continue;
            };
            let (files, path) = (self.files(stage, from.as_deref()).await?, TreePath::of(source).path);
            let selection = blocking(|| files.tree().select(&path, &Patterns::default()));
            let selection = selection.map_err(|error| format!("--mount: cannot read {source}: {error}"))?;
            step.digests.push(blocking(|| selection.digest())?);
            let (context, path) = match &files {
                Files::Context(context) if *is_read_only => (Arc::clone(context), path.as_path()),
                // What the step writes there is dropped, and its container cannot see an image's mount.
                _ => {
                    let copy = blocking(|| BuildContext::empty(&self.runtime.images.store.new_dir()))?;
                    blocking(|| selection.replicate(copy.tree(), Path::new(SOURCE)))?;
                    (Arc::new(copy), Path::new(SOURCE))
                }
            };
            step.bind(&blocking(|| context.path_of(path))?, absolute(stage, target), *is_read_only);
            step.files.push(context);
        }
        Ok(step)
    }

    /// The others, for a step that runs. Blocks.
    pub(super) fn provide(&self, mounts: &[Mount], stage: &Stage, step: &mut StepMounts) -> Result<()> {
        let mut caches = BTreeMap::<_, CacheUses>::new();
        for mount in mounts {
            match mount {
                Mount::Path { kind: MountKind::Bind { .. }, .. } | Mount::Ssh { is_required: false } => {}
                Mount::Path {
                    target,
                    is_read_only,
                    kind: MountKind::Cache { id, is_shared, attributes },
                } => {
                    let uses = caches.entry((id, *attributes)).or_default();
                    uses.is_exclusive |= !is_shared;
                    uses.read_only_by_target.insert(absolute(stage, target), *is_read_only);
                }
                Mount::Path { target, is_read_only, kind: MountKind::Tmpfs { size_bytes } } => {
                    step.mounts.push(model::Mount {
                        kind: model::MountKind::Tmpfs,
                        target: absolute(stage, target),
                        read_only: *is_read_only,
                        options: size_bytes
                            .iter()
                            .map(|size| ("tmpfs-size".to_owned(), size.to_string()))
                            .collect(),
                        ..model::Mount::default()
                    });
                }
                Mount::Secret { id, is_required, target, variable, attributes } => {
                    let content = match self.options.secrets.get(id) {
                        Some(content) => &content.0,
                        None if *is_required => {
                            return Err(format!(
                                "secret {id} is required: rnctl build --secret id={id},src=FILE"
                            )
                            .into());
                        }
                        None => continue,
                    };
                    step.env.extend(
                        variable.iter().map(|name| format!("{name}={}", String::from_utf8_lossy(content))),
                    );
                    if let Some(target) = target {
                        durable::create_private_dir(&self.secrets_dir)?;
                        step.file(content, absolute(stage, target), *attributes, &self.secrets_dir)?;
                    }
                }
                Mount::Ssh { is_required: true } => {
                    return Err("--mount=type=ssh requires BuildKit: build with docker buildx"
                        .to_owned()
                        .into());
                }
            }
        }
        // In order, so that two builds never wait for each other.
        for ((id, attributes), uses) in caches {
            let lease = self.caches.open(id, attributes, !uses.is_exclusive);
            let lease = lease.map_err(|error| crate::internal(format!("cache {id}: {error}")))?;
            for (target, is_read_only) in uses.read_only_by_target {
                step.bind(&lease.path, target, is_read_only);
            }
            step.caches.push(lease);
        }
        Ok(())
    }
}

/// How one step mounts a cache.
#[derive(Default)]
struct CacheUses {
    is_exclusive: bool,
    read_only_by_target: BTreeMap<String, bool>,
}

fn absolute(stage: &Stage, target: &str) -> String {
    TreePath::of(&stage.document.config.absolute(target)).path.display().to_string()
}
