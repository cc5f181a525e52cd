//! `COPY` and `ADD`.

use concurrency::blocking;
use image::{
    BuildContext, Chunks, Download, Found, ImagePin, ModeChange, digest_of, tree::extract::ExtractOptions,
};
use proto::model::{ContainerId, ContainerSpec};

use super::{build::Build, dockerfile::Instruction, expand, failure::Result, heredoc::Heredoc, stage::Stage};
use crate::internal;

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// A file or directory to copy.
struct Source {
    context: BuildContext,
    found: Found,
    /// Whether it is unpacked if it is an archive.
    unpacks: bool,
}

/// What to copy, and where.
struct Copy {
    sources: Vec<Source>,
    to: String,
    /// Owner of the files: `user[:group]`; empty = root.
    owner: String,
    mode: Option<ModeChange>,
}

impl Copy {
    /// Identifies the sources for the cache.
    fn digest(&self) -> std::io::Result<String> {
        let each =
            self.sources.iter().map(|source| source.context.digest(std::slice::from_ref(&source.found)));
        Ok(match each.collect::<std::io::Result<Vec<_>>>()?.as_slice() {
            [one] => one.clone(),
            several => digest_of(several.concat().as_bytes()).replace("sha256:", "multi:"),
        })
    }
}

impl Build {
    pub(super) async fn copy(
        &self,
        stage: &mut Stage,
        instruction: &Instruction,
        before: &[Stage],
    ) -> Result<()> {
        let word = &instruction.word;
        // `--link` only lets BuildKit reuse a layer more often.
        instruction.check_flags(if word == "COPY" {
            &["from", "chown", "chmod", "link"]
        } else {
            &["chown", "chmod", "link"]
        })?;
        let lookup = |name: &str| stage.variable(name);
        let mut words = match instruction.list() {
            Some(words) => words.iter().map(|word| expand::whole(word, &lookup)).collect(),
            // The documents are the first sources.
            None => {
                let without = |rest: String, heredoc: &Heredoc| rest.replacen(&heredoc.marker, "", 1);
                expand::words(&instruction.heredocs.iter().fold(instruction.rest.clone(), without), &lookup)
            }
        }?;
        let Some(to) = words.pop().filter(|_| !(words.is_empty() && instruction.heredocs.is_empty())) else {
            return Err(format!("{word} requires at least two arguments, but only one was provided").into());
        };
        let mut sources = Vec::new();
        for heredoc in &instruction.heredocs {
            let text = if heredoc.expands {
                expand::document(&heredoc.content(), &lookup)?
            } else {
                heredoc.content()
            };
            let below = self.runtime.images.store.new_dir();
            let context = blocking(|| BuildContext::of_text(&text, &heredoc.name, 0o644, &below))?;
            let found = blocking(|| context.find("*"));
            sources.extend(found.into_iter().map(|found| Source {
                context: context.clone(),
                found,
                unpacks: false,
            }));
        }
        for path in &words {
            let is_address = path.starts_with("http://") || path.starts_with("https://");
            let (context, pattern) = match instruction.flag("from") {
                _ if is_address && word == "COPY" => {
                    return Err("COPY failed: source can't be a URL for COPY".to_owned().into());
                }
                _ if is_address => (self.download(path, &to).await?, "*".to_owned()),
                Some(from) => self.files_of(from, path, before).await?,
                None => (self.context.clone(), path.clone()),
            };
            let found = blocking(|| context.find(&pattern));
            // A pattern may match nothing if others do.
            if found.is_empty() && !path.contains(WILDCARDS) {
                return Err(format!(
                    "{word} failed: file not found in build context or excluded by .dockerignore: stat {path}: file does not exist"
                )
                .into());
            }
            let unpacks = word == "ADD" && !is_address;
            sources.extend(found.into_iter().map(|found| Source {
                context: context.clone(),
                found,
                unpacks,
            }));
        }
        let to = absolute(stage, &to);
        if sources.is_empty() {
            return Err(format!("{word} failed: no source files were specified").into());
        }
        if sources.len() > 1 && !to.ends_with('/') {
            return Err(format!(
                "When using {word} with more than one source file, the destination must be a directory and end with a /"
            )
            .into());
        }
        let owner = expand::whole(instruction.flag("chown").unwrap_or_default(), &lookup)?;
        let chmod = instruction.flag("chmod").map(|text| expand::whole(text, &lookup)).transpose()?;
        let copy = Copy { sources, to, owner, mode: chmod.as_deref().map(str::parse).transpose()? };
        let digest = blocking(|| copy.digest()).map_err(internal)?;
        stage.advance(&format!("{word} {digest} {} {}", copy.owner, copy.to));
        if let Some(chmod) = &chmod {
            stage.advance(chmod);
        }
        let text = format!("/bin/sh -c #(nop) {word} {digest} in {} ", copy.to);
        let layer = match self.use_cache(stage).await? {
            true => stage.document.rootfs.diff_ids.pop(),
            false => {
                let (layer, pin) = self.put(stage, copy).await?;
                stage.pins.push(pin);
                Some(layer)
            }
        };
        stage.end_step(&text, layer);
        self.print_key(stage).await
    }

    /// A file of a web server, as a build context.
    async fn download(&self, address: &str, to: &str) -> Result<BuildContext> {
        let images = &self.runtime.images;
        let downloaded = images.registries.download(address).await;
        let Download { file, name } = downloaded.map_err(|error| format!("ADD failed: {error}"))?;
        if name.is_empty() && to.ends_with('/') {
            return Err(format!("ADD failed: cannot determine filename for source {address}").into());
        }
        let name = if name.is_empty() { "__unnamed__" } else { &name };
        Ok(blocking(|| BuildContext::of_file(file, name, &images.store.new_dir()))?)
    }

    /// Files of another stage or image as a build context, and what `path` is in it.
    pub(super) async fn files_of(
        &self,
        from: &str,
        path: &str,
        before: &[Stage],
    ) -> Result<(BuildContext, String)> {
        let runtime = &self.runtime;
        let by_number = from.parse::<usize>().ok().and_then(|n| before.get(n));
        let stage = before.iter().rev().find(|stage| stage.name.eq_ignore_ascii_case(from)).or(by_number);
        let id = ContainerId::random();
        let (image, interim) = match stage {
            Some(stage) => (self.interim_image(stage, &id)?, true),
            None => (self.image_named(from, self.platform.clone()).await?.id, false),
        };
        let spec = ContainerSpec { image: image.clone(), ..ContainerSpec::default() };
        // With wildcards, all of the directory before the first one is needed.
        let wild = path.find(WILDCARDS).map(|at| path[..at].rfind('/').map_or(0, |slash| slash + 1));
        let (fixed, rest) = path.split_at(wild.unwrap_or(path.len()));
        let part = |path| {
            let (id, spec) = (&id, &spec);
            async move {
                let (_, pieces) = runtime.files.read(id, Some(spec), path).await?;
                Result::Ok(runtime.images.context(Chunks::from(pieces)).await?)
            }
        };
        let read = async {
            let (context, pattern) = (part(fixed).await?, format!("{}/{rest}", file_name(fixed)));
            match blocking(|| context.has_broken_link(&pattern)) {
                // It may lead anywhere.
                true => Ok((part("/").await?, path.to_owned())),
                false => Ok((context, pattern)),
            }
        };
        let read = read.await;
        runtime.files.discard(&id).await;
        if interim {
            self.remove_interim(&image).await;
        }
        read
    }

    async fn put(&self, stage: &Stage, copy: Copy) -> Result<(String, ImagePin)> {
        let (runtime, id) = (&self.runtime, ContainerId::random());
        let image = self.interim_image(stage, &id)?;
        let spec = ContainerSpec { image: image.clone(), ..ContainerSpec::default() };
        let layer = async {
            let owner = match copy.owner.as_str() {
                "" => (0, 0),
                who => blocking(|| runtime.images.user_in(&image, who))?,
            };
            let options = ExtractOptions { keep_kinds: false, owner: Some(owner), mode: copy.mode };
            let into_dir = copy.to.ends_with('/') || runtime.files.is_dir(&id, &spec, &copy.to).await?;
            for Source { context, found, unpacks } in &copy.sources {
                let (parent, name) = copy.to.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
                if let Some(archive) = blocking(|| context.archive(found)).filter(|_| *unpacks) {
                    runtime
                        .files
                        .put_into(&id, &spec, &copy.to, archive, ExtractOptions { owner: None, ..options })
                        .await?;
                } else if found.is_dir || into_dir {
                    let archive = context.pack(found, &found.name())?;
                    runtime.files.put_into(&id, &spec, &copy.to, archive, options).await?;
                } else {
                    let archive = context.pack(found, name)?;
                    runtime.files.put_into(&id, &spec, parent, archive, options).await?;
                }
            }
            Ok(runtime.files.layer_of(&id).await?)
        };
        let layer = layer.await;
        runtime.files.discard(&id).await;
        self.remove_interim(&image).await;
        layer
    }
}

fn file_name(path: &str) -> &str {
    match path.trim_end_matches('/').rsplit('/').next() {
        Some("") | None => ".",
        Some(name) => name,
    }
}

/// Resolves a path relative to the working directory; keeps a trailing slash.
pub(super) fn absolute(stage: &Stage, path: &str) -> String {
    let dir = stage.document.config.working_dir.trim_end_matches('/');
    match path {
        path if path.starts_with('/') => path.to_owned(),
        "." | "./" => format!("{dir}/"),
        path => format!("{dir}/{}", path.trim_start_matches("./")),
    }
}
