//! `RUN --mount`.

use std::collections::BTreeMap;

use proto::parse::size;

use crate::{Error, Expander, Result, refuse};

const KEYS: [&str; 14] = [
    "type", "target", "source", "from", "id", "env", "required", "sharing", "ro", "rw", "uid", "gid", "mode",
    "size",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mount {
    Path {
        target: String,
        is_read_only: bool,
        kind: MountKind,
    },
    /// A secret becomes a file, a variable or both.
    Secret {
        id: String,
        is_required: bool,
        target: Option<String>,
        variable: Option<String>,
        attributes: Attributes,
    },
    /// The client's SSH agent.
    Ssh {
        is_required: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountKind {
    /// `from` is a stage or an image, instead of the context.
    Bind {
        from: Option<String>,
        source: String,
    },
    Cache {
        id: String,
        is_shared: bool,
        attributes: Attributes,
    },
    Tmpfs {
        size_bytes: Option<u64>,
    },
}

/// Of a secret's file or a cache's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attributes {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

/// One `--mount`, with each option under its first name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountOptions(BTreeMap<&'static str, String>);

impl MountOptions {
    pub fn parse(text: &str) -> Result<Self> {
        let option = |field: &str| {
            let (key, value) = field.split_once('=').unwrap_or((field, "true"));
            let key = match key.to_ascii_lowercase().as_str() {
                "dst" | "destination" => "target",
                "src" => "source",
                "readonly" => "ro",
                "readwrite" => "rw",
                key => match KEYS.into_iter().find(|known| *known == key) {
                    Some(key) => key,
                    None => refuse!("--mount: unknown key {key:?}"),
                },
            };
            Ok((key, value.to_owned()))
        };
        text.split(',').map(option).collect::<Result<_>>().map(Self)
    }

    pub fn from(&self) -> Option<&str> {
        self.get("from")
    }

    pub fn mount(&self, expander: &Expander<'_>) -> Result<Mount> {
        let expanded = self.0.iter().map(|(key, value)| Ok((*key, expander.word(value)?)));
        Self(expanded.collect::<Result<_>>()?).typed()
    }

    fn typed(&self) -> Result<Mount> {
        let text = |key| self.get(key).map(str::to_owned);
        let is_required = self.switch("required")?.unwrap_or_default();
        let name = self.get("type").unwrap_or("bind").to_ascii_lowercase();
        let target = || text("target").ok_or_else(|| Error(format!("--mount=type={name} needs a target")));
        let kind = match name.as_str() {
            "secret" => return self.secret(is_required),
            "ssh" => return Ok(Mount::Ssh { is_required }),
            "bind" => MountKind::Bind {
                from: text("from"),
                source: text("source").unwrap_or_else(|| "/".to_owned()),
            },
            "cache" if self.get("from").is_some() => {
                refuse!("--mount=type=cache with from requires BuildKit: build with docker buildx")
            }
            "cache" => {
                let is_shared = match self.get("sharing").unwrap_or("shared") {
                    "shared" => true,
                    "locked" | "private" => false,
                    other => refuse!("--mount: unsupported sharing value {other:?}"),
                };
                let id = text("id").map_or_else(target, Ok)?;
                MountKind::Cache { id, is_shared, attributes: self.attributes(0o755)? }
            }
            "tmpfs" => {
                MountKind::Tmpfs { size_bytes: self.get("size").map(size::bytes).transpose().map_err(Error)? }
            }
            other => refuse!("--mount: unsupported mount type {other:?}"),
        };
        let is_read_only = self.switch("ro")?.or(self.switch("rw")?.map(|is_writable| !is_writable));
        let is_read_only = is_read_only.unwrap_or(matches!(kind, MountKind::Bind { .. }));
        Ok(Mount::Path { target: target()?, is_read_only, kind })
    }

    fn secret(&self, is_required: bool) -> Result<Mount> {
        let of_target = || self.get("target")?.rsplit('/').next();
        let Some(id) = self.get("id").or(self.get("source")).or_else(of_target).or(self.get("env")) else {
            refuse!("--mount=type=secret needs an id");
        };
        let variable = self.get("env").map(str::to_owned);
        let usual_target =
            variable.is_none().then(|| format!("/run/secrets/{}", id.rsplit('/').next().unwrap_or(id)));
        let target = self.get("target").map(str::to_owned).or(usual_target);
        Ok(Mount::Secret {
            id: id.to_owned(),
            is_required,
            target,
            variable,
            attributes: self.attributes(0o400)?,
        })
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn switch(&self, key: &str) -> Result<Option<bool>> {
        match self.get(key).map(str::to_ascii_lowercase).as_deref() {
            None => Ok(None),
            Some("1" | "t" | "true") => Ok(Some(true)),
            Some("0" | "f" | "false") => Ok(Some(false)),
            Some(other) => refuse!("--mount: invalid {key} {other:?}"),
        }
    }

    fn attributes(&self, usual_mode: u32) -> Result<Attributes> {
        let number = |key: &str, radix, usual| {
            let Some(text) = self.get(key) else { return Ok(usual) };
            u32::from_str_radix(text, radix).map_err(|_| Error(format!("--mount: invalid {key} {text:?}")))
        };
        Ok(Attributes {
            uid: number("uid", 10, 0)?,
            gid: number("gid", 10, 0)?,
            mode: number("mode", 8, usual_mode)?,
        })
    }
}
