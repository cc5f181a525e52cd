//! `COPY` and `ADD`.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use dockerfile::Copy;
use dockerignore::{Glob, Patterns};
use image::{
    BuildContext, ModeChange, digest_of,
    tree::{
        Tree, TreePath,
        copy::{CopyOptions, Selection},
    },
};

use super::{
    build::{Build, NO_COMMAND},
    failure::Result,
    git::Repository,
    rootfs::Files,
    stage::Stage,
};

/// The name of a download whose address has none.
const UNNAMED: &str = "__unnamed__";

/// A file or directory to copy.
struct Source {
    files: Files,
    path: PathBuf,
    excluded: Patterns,
    /// Whether it is unpacked if it is an archive.
    unpacks: bool,
    is_repository: bool,
}

impl Source {
    fn of_context(context: BuildContext, path: &str, unpacks: bool) -> Self {
        let files = Files::Context(Arc::new(context));
        Self {
            files,
            path: TreePath::of(path).path,
            excluded: Patterns::default(),
            unpacks,
            is_repository: false,
        }
    }

    fn select(&self) -> io::Result<Selection<'_>> {
        self.files.tree().select(&self.path, &self.excluded)
    }
}

impl Build {
    /// The instruction has been expanded.
    pub(super) async fn copy(&mut self, stage: &mut Stage, copy: &Copy) -> Result<()> {
        let word = copy.word();
        let mode: Option<ModeChange> = copy.chmod.as_deref().map(str::parse).transpose()?;
        let sources = self.sources(stage, copy).await?;
        let mut selections = Vec::new();
        let mut digests = String::new();
        for source in &sources {
            let selection =
                blocking(|| source.select()).map_err(|error| unreadable(copy, &source.path, &error))?;
            digests += &blocking(|| selection.digest())?;
            selections.push(selection);
        }
        let digest = digest_of(digests.as_bytes());
        let to = stage.document.config.absolute(&copy.destination);
        let identity = format!("{word} {digest} {:?} {mode:?} {:?} {to}", copy.chown, copy.unpack);
        if self.reuse(stage, &identity).await? {
            return Ok(());
        }
        let put = |tree: &Tree, owner| {
            for (source, selection) in sources.iter().zip(&selections) {
                let put = if source.unpacks && selection.is_archive() {
                    selection.unpack_into(tree, &to, owner)
                } else {
                    selection.copy_to(
                        tree,
                        &to,
                        CopyOptions { owner, mode, with_directory: source.is_repository },
                    )
                };
                put.map_err(|error| {
                    io::Error::other(format!("{word} of {} failed: {error}", source.path.display()))
                })?;
            }
            Ok(true)
        };
        let layer = self.change_files(stage, copy.chown.as_deref(), put).await?;
        stage.end_step(&format!("{NO_COMMAND} {word} {digest} in {to} "), layer);
        Ok(())
    }

    async fn sources(&mut self, stage: &Stage, copy: &Copy) -> Result<Vec<Source>> {
        let below = self.runtime.images.store.new_dir();
        let mut sources = Vec::new();
        for text in &copy.sources {
            let repository = Repository::at(text);
            let is_remote =
                repository.is_some() || text.starts_with("http://") || text.starts_with("https://");
            if is_remote && !copy.is_add {
                return Err("COPY failed: source can't be a URL for COPY: use ADD".to_owned().into());
            }
            if copy.checksum.is_some() && !(is_remote && copy.sources.len() == 1) {
                return Err("ADD failed: --checksum requires a single HTTP(S) or Git source"
                    .to_owned()
                    .into());
            }
            if let Some(repository) = repository {
                let context = repository.context(&below, copy.checksum.as_deref(), copy.keep_git_dir).await?;
                sources.push(Source {
                    excluded: patterns(&copy.excludes)?,
                    is_repository: true,
                    ..Source::of_context(context, "/", false)
                });
            } else if is_remote {
                sources.push(self.download(text, copy).await?);
            } else {
                let files = self.files(stage, copy.from.as_deref()).await?;
                sources.extend(blocking(|| matching(&files, text, copy))?);
            }
        }
        for document in &copy.documents {
            let context =
                blocking(|| BuildContext::of_text(&document.content, &document.name, 0o644, &below))?;
            sources.push(Source::of_context(context, &document.name, false));
        }
        Ok(sources)
    }

    async fn download(&self, address: &str, copy: &Copy) -> Result<Source> {
        let images = &self.runtime.images;
        let mut download =
            images.registries.download(address).await.map_err(|error| format!("ADD failed: {error}"))?;
        if let Some(checksum) = &copy.checksum {
            blocking(|| download.verify(checksum))?;
        }
        let name = if download.name.is_empty() { UNNAMED } else { &download.name };
        let context = blocking(|| BuildContext::of_file(download.file, name, &images.store.new_dir()))?;
        Ok(Source::of_context(context, name, copy.unpack.unwrap_or_default()))
    }
}

/// What a path or a pattern stands for. A pattern may match nothing, which is how Dockerfiles copy optional files. Blocks.
fn matching(files: &Files, text: &str, copy: &Copy) -> Result<Vec<Source>> {
    let (tree, mut lines) = (files.tree(), Vec::new());
    let mut pattern = text;
    if copy.parents {
        // The directory before `/./` is copied, but of its content only the way to the files.
        let (dir, inside) = text.split_once("/./").unwrap_or(("/", text));
        let whole = TreePath::of(&format!("{dir}/{inside}")).path;
        if !Glob::is_in(text) {
            tree.resolve(&whole)
                .and_then(|path| tree.place(&path)?.metadata())
                .map_err(|error| unreadable(copy, &whole, &error))?;
        }
        if let Some(inside) = TreePath::of(inside).path.to_str().filter(|inside| *inside != "/") {
            lines = vec!["*".to_owned(), format!("!{inside}")];
        }
        pattern = dir;
    }
    lines.extend_from_slice(&copy.excludes);
    let (excluded, excluded_names) = (patterns(&lines)?, patterns(&copy.excludes)?);
    let is_excluded_file = |path: &PathBuf| {
        !tree.is_dir(path) && excluded_names.excludes(&path.file_name().unwrap_or_default().to_string_lossy())
    };
    let unpacks = copy.unpack.unwrap_or(copy.is_add);
    let found = tree.find(pattern).map_err(|error| unreadable(copy, Path::new(text), &error))?;
    let found = found.into_iter().filter(|path| !is_excluded_file(path));
    Ok(found
        .map(|path| Source {
            files: files.clone(),
            path,
            excluded: excluded.clone(),
            unpacks,
            is_repository: false,
        })
        .collect())
}

fn patterns(lines: &[String]) -> std::result::Result<Patterns, String> {
    lines.join("\n").parse()
}

fn unreadable(copy: &Copy, path: &Path, error: &io::Error) -> String {
    let (word, path) = (copy.word(), path.strip_prefix("/").unwrap_or(path).display());
    match (&copy.from, error.kind()) {
        (None, io::ErrorKind::NotFound) => format!(
            "{word} failed: file not found in build context or excluded by .dockerignore: stat {path}: file does not exist"
        ),
        (Some(from), io::ErrorKind::NotFound) => {
            format!("{word} failed: stat {path}: file does not exist in {from}")
        }
        _ => format!("{word} failed: {path}: {error}"),
    }
}
