//! Files of containers, for `docker cp`, `export` and `diff`. For a running container, they are accessed as the container
//! sees them; for others, they are mounted temporarily. A container that was never started gets its layer on the first
//! access.

use std::{
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use proto::{
    model::{ContainerId, ContainerSpec, MountKind},
    rules::mount::is_nocopy,
};
use serde_json::Value;
use tokio::{
    sync::{OwnedMutexGuard, mpsc, oneshot},
    task::spawn_blocking,
};

use super::{ShimRuntime, panicked, prepare, volumes};
use crate::{
    Result, RuntimeError,
    tree::{
        ContainerPath, PathStat, Tree,
        changes::{self, Change},
        extract::{ExtractError, ExtractOptions},
        pack::Packer,
        view::{Bind, Stopped},
    },
};

/// How many pieces of an archive are buffered for the receiver.
pub(super) const AHEAD: usize = 16;
/// Size of such a piece.
const PIECE: usize = 64 << 10;

/// How to access a container's files.
pub(super) enum Source {
    Running(PathBuf),
    /// The container cannot be started as long as this value lives.
    Stopped {
        files: Stopped,
        _lock: OwnedMutexGuard<()>,
    },
}

impl Source {
    pub(super) fn open(&self, volumes: bool) -> io::Result<Tree> {
        match self {
            Source::Running(root) => Tree::new(root),
            Source::Stopped { files, .. } => files.mount(volumes),
        }
    }
}

/// An archive, piece by piece.
pub type Pieces = mpsc::Receiver<io::Result<Bytes>>;

/// A writer that sends its data in pieces.
pub struct Sender {
    to: mpsc::Sender<io::Result<Bytes>>,
    piece: Vec<u8>,
}

impl Sender {
    /// Creates one without data.
    pub fn new(to: mpsc::Sender<io::Result<Bytes>>) -> Self {
        Self { to, piece: Vec::with_capacity(PIECE) }
    }
}

impl Write for Sender {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.piece.extend_from_slice(data);
        if self.piece.len() >= PIECE {
            self.flush()?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE));
        self.to.blocking_send(Ok(piece.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Runs work on a thread of its own, which may change its mounts.
pub(super) fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<oneshot::Receiver<Result<T>>> {
    let (answer, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("files".to_owned());
    let started = thread.spawn(move || _ = answer.send(work()));
    started
        .map(|_| result)
        .map_err(|error| RuntimeError::Io { what: "start a thread".to_owned(), cause: error.to_string() })
}

/// Runs `write` on a thread of its own and returns what it writes, piece by piece. An error ends the stream.
pub fn streamed(write: impl FnOnce(Sender) -> io::Result<()> + Send + 'static) -> Result<Pieces> {
    let (pieces, archive) = mpsc::channel(AHEAD);
    on_thread(move || {
        if let Err(error) = write(Sender::new(pieces.clone())) {
            let _ = pieces.blocking_send(Err(error));
        }
        Ok(())
    })?;
    Ok(archive)
}

pub(super) fn broken(_: oneshot::error::RecvError) -> RuntimeError {
    RuntimeError::Io {
        what: "read files of a container".to_owned(),
        cause: "it has been broken off".to_owned(),
    }
}

/// Turns an error about a path in a container into a `RuntimeError`.
pub(super) fn failed<'a>(path: &'a str, container: &'a str) -> impl Fn(io::Error) -> RuntimeError + use<'a> {
    move |error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            RuntimeError::NoSuchFile { path: path.to_owned(), container: container.to_owned() }
        }
        _ => RuntimeError::io("read from the container", Path::new(path))(error),
    }
}

impl ShimRuntime {
    /// `spec` is the definition of a container that was never started.
    pub(super) async fn source(&self, id: &ContainerId, spec: Option<&ContainerSpec>) -> Result<Source> {
        let lock = self.files.lock(id).await;
        let dir = self.config.dir(id.as_str());
        match self.record(id) {
            Ok((_, state)) => match state.pid() {
                Some(pid) => Ok(Source::Running(PathBuf::from(format!("/proc/{pid}/root")))),
                None => {
                    let path = dir.join("bundle/config.json");
                    let text = tokio::fs::read(&path).await.map_err(RuntimeError::io("read", &path))?;
                    let config: Value = serde_json::from_slice(&text).unwrap_or_default();
                    Ok(Source::Stopped { files: Stopped::of(&dir, &config), _lock: lock })
                }
            },
            Err(error) => {
                let Some(spec) = spec else { return Err(error) };
                self.prepare_files(id, &spec.image).await?;
                let binds = self.coming_mounts(id, spec)?;
                Ok(Source::Stopped { files: Stopped { dir, binds, read_only: false }, _lock: lock })
            }
        }
    }

    /// The future mounts of a container that was never started, without those that cannot keep files. Creates its volumes.
    fn coming_mounts(&self, id: &ContainerId, spec: &ContainerSpec) -> Result<Vec<Bind>> {
        let (mut binds, mut mounts) = (Vec::new(), spec.mounts.clone());
        volumes::complete(&self.config.volumes(), &mut mounts);
        for point in self.mount_points(id, spec) {
            let wanted = mounts.iter().find(|mount| mount.target == point.target);
            // Volumes with driver options are mounted with the first run.
            if point.kind == MountKind::Tmpfs || wanted.is_some_and(|mount| !mount.driver_options.is_empty())
            {
                continue;
            }
            let is_volume = !point.volume.is_empty();
            if is_volume {
                std::fs::create_dir_all(&point.source).map_err(RuntimeError::io("create", &point.source))?;
            }
            binds.push(Bind {
                source: point.source,
                target: point.target.into(),
                read_only: point.read_only,
                filled: is_volume && !wanted.is_some_and(is_nocopy),
            });
        }
        Ok(binds)
    }

    /// Creates the layer of a container that was never started. From then on its image is fixed.
    async fn prepare_files(&self, id: &ContainerId, image: &str) -> Result<()> {
        if self.table().prepared.contains_key(id) {
            return Ok(());
        }
        let _making = self.making.read().await;
        let image = self.images.resolve(image)?;
        let (shim_config, images, name, id) =
            (Arc::clone(&self.config), Arc::clone(&self.images), id.to_string(), id.clone());
        let image_id = image.id.clone();
        spawn_blocking(move || prepare::prepare_files(&shim_config, &images, &image, &name))
            .await
            .map_err(panicked)??;
        self.table().prepared.insert(id, image_id);
        Ok(())
    }

    /// Deletes the layers of containers that were never started and no longer exist.
    pub async fn forget_files(&self, is_defined: impl Fn(&ContainerId) -> bool + Send) {
        let all: Vec<ContainerId> = self.table().prepared.keys().cloned().collect();
        for id in all.into_iter().filter(|id| !is_defined(id)) {
            self.discard_files(&id).await;
        }
    }

    pub(super) async fn discard_files(&self, id: &ContainerId) {
        if self.table().prepared.remove(id).is_some() {
            let (config, name) = (Arc::clone(&self.config), id.to_string());
            let _ = spawn_blocking(move || prepare::discard(&config, &name, &Default::default())).await;
        }
    }

    /// Information about the file at a path.
    ///
    /// # Errors
    /// The file or the container does not exist.
    pub async fn stat_path(
        &self,
        id: &ContainerId,
        spec: Option<&ContainerSpec>,
        path: &str,
    ) -> Result<PathStat> {
        let source = self.source(id, spec).await?;
        let (wanted, path, name) = (ContainerPath::of(path), path.to_owned(), id.to_string());
        let result = on_thread(move || {
            let failed = failed(&path, &name);
            source.open(true).map_err(&failed)?.stat(&wanted).map_err(failed)
        })?;
        result.await.map_err(broken)?
    }

    /// Information about the file at a path, and a tar of it with everything below.
    ///
    /// # Errors
    /// The file or the container does not exist. Later errors end the archive.
    pub async fn read_path(
        &self,
        id: &ContainerId,
        spec: Option<&ContainerSpec>,
        path: &str,
    ) -> Result<(PathStat, Pieces)> {
        let source = self.source(id, spec).await?;
        let (wanted, path, name) = (ContainerPath::of(path), path.to_owned(), id.to_string());
        let (pieces, archive) = mpsc::channel(AHEAD);
        let (say, said) = oneshot::channel();
        on_thread(move || {
            let failed = failed(&path, &name);
            let opened = source.open(true).and_then(|tree| tree.stat(&wanted).map(|stat| (tree, stat)));
            let (tree, stat) = match opened {
                Ok(opened) => opened,
                Err(error) => {
                    let _ = say.send(Err(failed(error)));
                    return Ok(());
                }
            };
            if say.send(Ok(stat)).is_err() {
                return Ok(());
            }
            if let Err(error) = Packer::new(&tree, Sender::new(pieces.clone()), false).pack(&wanted) {
                let _ = pieces.blocking_send(Err(error));
            }
            Ok(())
        })?;
        Ok((said.await.map_err(broken)??, archive))
    }

    /// Unpacks a tar into a directory. With `as_its_user`, the files belong to the container's user.
    ///
    /// # Errors
    /// The directory does not exist or is read-only, or the archive cannot be unpacked there.
    pub async fn write_path(
        &self,
        id: &ContainerId,
        spec: Option<&ContainerSpec>,
        path: &str,
        archive: impl Read + Send + 'static,
        keep_kinds: bool,
        as_its_user: bool,
    ) -> Result<()> {
        let source = self.source(id, spec).await?;
        let owner = if as_its_user { self.user_of(id).await } else { None };
        let options = ExtractOptions { keep_kinds, owner };
        let (wanted, path, name) = (ContainerPath::of(path), path.to_owned(), id.to_string());
        let result = on_thread(move || {
            let tree = source.open(true).map_err(failed(&path, &name))?;
            tree.extract(&wanted.path, archive, options).map_err(|error| match error {
                ExtractError::Missing => RuntimeError::NoSuchFile { path, container: name },
                ExtractError::NotADirectory => RuntimeError::Invalid(error.to_string()),
                ExtractError::ReadOnly(_) => RuntimeError::Denied(error.to_string()),
                ExtractError::Archive(error) => RuntimeError::BadArchive(error.to_string()),
            })
        })?;
        result.await.map_err(broken)?
    }

    /// The user of a container, unless it is root.
    async fn user_of(&self, id: &ContainerId) -> Option<(u32, u32)> {
        let path = self.config.dir(id.as_str()).join("bundle/config.json");
        let config: Value = serde_json::from_slice(&tokio::fs::read(path).await.ok()?).ok()?;
        let number =
            |key: &str| config["process"]["user"][key].as_u64().and_then(|id| u32::try_from(id).ok());
        number("uid").zip(number("gid")).filter(|user| *user != (0, 0))
    }

    /// A tar of the container's root file system, without its mounts.
    ///
    /// # Errors
    /// The container does not exist. Later errors end the archive.
    pub async fn export(&self, id: &ContainerId, spec: Option<&ContainerSpec>) -> Result<Pieces> {
        let source = self.source(id, spec).await?;
        streamed(move |out| {
            let tree = source.open(false)?;
            Packer::new(&tree, out, true).pack_root().map(drop)
        })
    }

    /// The files that the container has changed compared with its image, sorted by path.
    ///
    /// # Errors
    /// Its layer cannot be read.
    pub async fn changes(&self, id: &ContainerId) -> Result<Vec<Change>> {
        let dir = self.config.dir(id.as_str());
        if self.record(id).is_err() && !self.table().prepared.contains_key(id) {
            return Ok(Vec::new());
        }
        let look = move || {
            let links = dir.join("lower");
            let names = std::fs::read_dir(&links).map_err(RuntimeError::io("read", &links))?;
            let mut layers: Vec<(u32, PathBuf)> = names
                .flatten()
                .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
                .collect();
            layers.sort();
            let layers: Vec<PathBuf> = layers.into_iter().map(|(_, path)| path).collect();
            changes::changes(&dir.join("upper"), &layers).map_err(RuntimeError::io("read", &dir))
        };
        spawn_blocking(look).await.map_err(panicked)?
    }
}
