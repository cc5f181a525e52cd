//! `RUN --mount`: what a step has without leaving it in the image.

use std::{collections::BTreeMap, os::unix::fs::chown, path::Path};

use concurrency::blocking;
use image::{BuildContext, Found};
use proto::model::{Mount, MountKind};

use super::{
    build::Build, cache::Lease, copy::absolute, dockerfile::Instruction, expand, failure::Result,
    stage::Stage,
};
use crate::internal;

const KEYS: [&str; 14] = [
    "type", "target", "source", "from", "id", "env", "required", "sharing", "ro", "rw", "uid", "gid", "mode",
    "size",
];

/// One `--mount`, with each option under its first name.
#[derive(Debug)]
pub struct MountOptions(BTreeMap<String, String>);

impl MountOptions {
    pub fn all(instruction: &Instruction, stage: &Stage) -> Result<Vec<Self>> {
        let given = instruction.flags.iter().filter(|(name, _)| name == "mount");
        given.map(|(_, text)| Ok(Self::parse(&expand::whole(text, &|name| stage.variable(name))?)?)).collect()
    }

    fn parse(text: &str) -> std::result::Result<Self, String> {
        let option = |field: &str| {
            let (key, value) = field.split_once('=').unwrap_or((field, "true"));
            let key = match key.to_ascii_lowercase().as_str() {
                "dst" | "destination" => "target",
                "src" => "source",
                "readonly" => "ro",
                "readwrite" => "rw",
                key => KEYS
                    .into_iter()
                    .find(|known| *known == key)
                    .ok_or_else(|| format!("--mount: unknown key {key:?}"))?,
            };
            Ok((key.to_owned(), value.to_owned()))
        };
        text.split(',').map(option).collect::<std::result::Result<_, _>>().map(Self)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    fn is_on(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| !matches!(value, "false" | "0"))
    }

    fn kind(&self) -> &str {
        self.get("type").unwrap_or("bind")
    }

    fn target(&self, stage: &Stage) -> Result<String> {
        let target =
            self.get("target").ok_or_else(|| format!("--mount=type={} needs a target", self.kind()))?;
        Ok(absolute(stage, target))
    }

    /// User, group and mode.
    fn attributes(&self, usual_mode: u32) -> Result<(u32, u32, u32)> {
        let number = |key: &str, radix, usual| {
            let parse = |text| {
                u32::from_str_radix(text, radix).map_err(|_| format!("--mount: invalid {key} {text:?}"))
            };
            self.get(key).map_or(Ok(usual), parse)
        };
        Ok((number("uid", 10, 0)?, number("gid", 10, 0)?, number("mode", 8, usual_mode)?))
    }
}

/// The mounts of one step. Their sources last as long as this does.
#[derive(Default)]
pub struct StepMounts {
    pub mounts: Vec<Mount>,
    /// Secrets as variables.
    pub env: Vec<String>,
    /// Of the files that the step's result depends on.
    pub digests: Vec<String>,
    files: Vec<BuildContext>,
    caches: Vec<Lease>,
}

impl StepMounts {
    fn bind(&mut self, source: &Path, target: String, read_only: bool) {
        let source = source.display().to_string();
        self.mounts.push(Mount { kind: MountKind::Bind, source, target, read_only, ..Mount::default() });
    }

    /// Mounts a file with this content. Blocks.
    pub fn file(
        &mut self,
        content: &[u8],
        target: String,
        (uid, gid, mode): (u32, u32, u32),
        below: &Path,
    ) -> Result<()> {
        let context = BuildContext::of_text(content, "file", mode, below)?;
        let path = context.path_of(&Found { path: "/file".into(), is_dir: false }).map_err(internal)?;
        chown(&path, Some(uid), Some(gid)).map_err(internal)?;
        self.bind(&path, target, true);
        self.files.push(context);
        Ok(())
    }
}

impl Build {
    /// The binds, which have to be known before the build cache can be asked.
    pub(super) async fn inputs(
        &self,
        options: &[MountOptions],
        stage: &Stage,
        before: &[Stage],
    ) -> Result<StepMounts> {
        let mut step = StepMounts::default();
        for mount in options.iter().filter(|mount| mount.kind() == "bind") {
            let source = mount.get("source").unwrap_or("/");
            let (mut context, pattern) = match mount.get("from") {
                Some(from) => self.files_of(from, source, before).await?,
                None => (self.context.clone(), source.to_owned()),
            };
            let missing = || format!("--mount: {source} is not in the build context or stage");
            let mut found = blocking(|| context.find(&pattern)).pop().ok_or_else(missing)?;
            step.digests.push(blocking(|| context.digest(std::slice::from_ref(&found))).map_err(internal)?);
            // What the step writes there is dropped.
            if mount.is_on("rw") {
                context = self.runtime.images.context(context.pack(&found, "file")?).await?;
                found.path = if found.is_dir { "/" } else { "/file" }.into();
            }
            let path = blocking(|| context.path_of(&found)).map_err(internal)?;
            step.bind(&path, mount.target(stage)?, !mount.is_on("rw"));
            step.files.push(context);
        }
        Ok(step)
    }

    /// The others, for a step that runs. Blocks.
    pub(super) fn provide(
        &self,
        options: &[MountOptions],
        stage: &Stage,
        step: &mut StepMounts,
    ) -> Result<()> {
        let mut caches = BTreeMap::<_, Vec<_>>::new();
        for mount in options {
            match mount.kind() {
                "bind" => {}
                "cache" => {
                    let target = mount.target(stage)?;
                    let id = mount.get("id").unwrap_or(&target).to_owned();
                    caches.entry((id, mount.attributes(0o755)?)).or_default().push((mount, target));
                }
                "secret" => self.secret(mount, stage, step)?,
                "tmpfs" => {
                    let target = mount.target(stage)?;
                    step.mounts.push(Mount { kind: MountKind::Tmpfs, target, ..Mount::default() });
                }
                "ssh" if !mount.is_on("required") => {}
                kind => {
                    return Err(
                        format!("--mount=type={kind} requires BuildKit: build with docker buildx").into()
                    );
                }
            }
        }
        // In order, so that two builds never wait for each other.
        for ((id, attributes), uses) in caches {
            let is_shared =
                uses.iter().all(|(mount, _)| mount.get("sharing").is_none_or(|how| how == "shared"));
            let lease = self
                .caches
                .open(&id, attributes, is_shared)
                .map_err(|e| internal(format!("cache {id}: {e}")))?;
            uses.into_iter().for_each(|(mount, target)| step.bind(&lease.path, target, mount.is_on("ro")));
            step.caches.push(lease);
        }
        Ok(())
    }

    fn secret(&self, mount: &MountOptions, stage: &Stage, step: &mut StepMounts) -> Result<()> {
        let of_target = || mount.get("target")?.rsplit('/').next();
        let id = mount.get("id").or(mount.get("source")).or_else(of_target).or(mount.get("env"));
        let id = id.ok_or_else(|| "--mount=type=secret needs an id".to_owned())?;
        let Some(content) = self.options.secrets.get(id) else {
            let missing = format!("secret {id} is required: rnctl build --secret id={id},src=FILE");
            return if mount.is_on("required") { Err(missing.into()) } else { Ok(()) };
        };
        step.env
            .extend(mount.get("env").map(|name| format!("{name}={}", String::from_utf8_lossy(&content.0))));
        let target = match (mount.get("target"), mount.get("env")) {
            (Some(target), _) => absolute(stage, target),
            (None, Some(_)) => return Ok(()),
            (None, None) => format!("/run/secrets/{id}"),
        };
        durable::create_private_dir(&self.secrets_dir).map_err(internal)?;
        step.file(&content.0, target, mount.attributes(0o400)?, &self.secrets_dir)
    }
}
