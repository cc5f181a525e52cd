//! The instructions that change an image's configuration.

use std::{collections::BTreeSet, fmt};

use proto::parse::{duration, signal};

use crate::{
    CommandLine, Error, Expander, Result,
    arguments::{first_word, json_list, list, pairs},
    flags::Flags,
    heredoc::Heredoc,
    refuse,
};

const MIN_HEALTHCHECK_NANOS: i64 = 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setting {
    Cmd(CommandLine),
    Entrypoint(CommandLine),
    Env(Vec<(String, String)>),
    /// Once it is expanded, each is `port/protocol`.
    Expose(Vec<String>),
    Healthcheck(Healthcheck),
    Label(Vec<(String, String)>),
    Maintainer(String),
    OnBuild(String),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    Workdir(String),
}

/// Times are in ns. Zero stands for the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Healthcheck {
    /// `NONE`, or `CMD` or `CMD-SHELL` with the command.
    pub test: Vec<String>,
    pub interval: u64,
    pub timeout: u64,
    pub start_period: u64,
    pub start_interval: u64,
    pub retries: u64,
}

impl Setting {
    pub(crate) fn parse(
        word: &str,
        flags: &mut Flags,
        text: &str,
        heredocs: &[Heredoc],
        escape: char,
    ) -> Result<Self> {
        Ok(match word {
            "CMD" => Self::Cmd(CommandLine::parse(text)?),
            "ENTRYPOINT" => Self::Entrypoint(CommandLine::parse(text)?),
            "ENV" => Self::Env(pairs(word, text, escape)?),
            "EXPOSE" => Self::Expose(text.split_whitespace().map(str::to_owned).collect()),
            "HEALTHCHECK" => Self::Healthcheck(Healthcheck::parse(flags, text)?),
            "LABEL" => Self::Label(pairs(word, text, escape)?),
            "MAINTAINER" => Self::Maintainer(text.to_owned()),
            "ONBUILD" => match first_word(text).0.to_ascii_uppercase().as_str() {
                trigger @ ("ONBUILD" | "FROM" | "MAINTAINER") => {
                    refuse!("{trigger} isn't allowed as an ONBUILD trigger")
                }
                _ => Self::OnBuild(Heredoc::appended(text, heredocs)),
            },
            "SHELL" => match json_list(text)? {
                Some(words) if !words.is_empty() => Self::Shell(words),
                _ => refuse!("SHELL requires the arguments to be in JSON form"),
            },
            "STOPSIGNAL" => Self::StopSignal(text.to_owned()),
            "USER" => Self::User(text.to_owned()),
            "VOLUME" => Self::Volume(list(text)?.iter().map(|path| path.trim().to_owned()).collect()),
            "WORKDIR" => Self::Workdir(text.to_owned()),
            _ => refuse!("unknown instruction: {word}"),
        })
    }

    /// Fills in variables, and checks the values.
    ///
    /// # Errors
    /// A text cannot be expanded, or is no port, signal or path.
    pub fn expanded(&self, expander: &Expander<'_>) -> Result<Self> {
        let pairs = |pairs: &[(String, String)]| -> Result<Vec<_>> {
            pairs.iter().map(|(name, value)| Ok((expander.word(name)?, expander.word(value)?))).collect()
        };
        Ok(match self {
            Self::Env(all) => Self::Env(pairs(all)?),
            Self::Label(all) => Self::Label(pairs(all)?),
            Self::Expose(words) => {
                let mut all = BTreeSet::new();
                for word in expander.each(words)?.join(" ").split_whitespace() {
                    let Some(ports) = ports(word) else {
                        refuse!("invalid containerPort: {word}: write PORT[-PORT][/tcp|udp|sctp]");
                    };
                    all.extend(ports);
                }
                Self::Expose(all.into_iter().collect())
            }
            Self::StopSignal(text) => {
                let name = expander.word(text)?;
                if signal::number(&name).is_none() {
                    refuse!("invalid signal: {name}");
                }
                Self::StopSignal(name)
            }
            Self::User(text) => Self::User(expander.word(text)?),
            Self::Volume(paths) => {
                let paths = expander.each(paths)?;
                if paths.is_empty() || paths.iter().any(String::is_empty) {
                    refuse!("VOLUME specified can not be an empty string");
                }
                Self::Volume(paths)
            }
            Self::Workdir(text) => Self::Workdir(expander.word(text)?),
            Self::Cmd(_)
            | Self::Entrypoint(_)
            | Self::Healthcheck(_)
            | Self::Maintainer(_)
            | Self::OnBuild(_)
            | Self::Shell(_) => self.clone(),
        })
    }
}

/// For an image's history.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = |all: &[(String, String)]| {
            Vec::from_iter(all.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
        };
        let command = |line: &CommandLine| match line {
            CommandLine::Exec(words) => format!("{words:?}"),
            CommandLine::Shell(text) => text.clone(),
        };
        match self {
            Self::Cmd(line) => write!(f, "CMD {}", command(line)),
            Self::Entrypoint(line) => write!(f, "ENTRYPOINT {}", command(line)),
            Self::Env(all) => write!(f, "ENV {}", pairs(all)),
            Self::Expose(ports) => write!(f, "EXPOSE {}", ports.join(" ")),
            Self::Healthcheck(check) => write!(f, "HEALTHCHECK {:?}", check.test),
            Self::Label(all) => write!(f, "LABEL {}", pairs(all)),
            Self::Maintainer(text) => write!(f, "MAINTAINER {text}"),
            Self::OnBuild(text) => write!(f, "ONBUILD {text}"),
            Self::Shell(words) => write!(f, "SHELL {words:?}"),
            Self::StopSignal(name) => write!(f, "STOPSIGNAL {name}"),
            Self::User(name) => write!(f, "USER {name}"),
            Self::Volume(paths) => write!(f, "VOLUME {paths:?}"),
            Self::Workdir(path) => write!(f, "WORKDIR {path}"),
        }
    }
}

/// As for `run --publish`, whose address and port of the host mean nothing here.
fn ports(word: &str) -> Option<impl Iterator<Item = String>> {
    let own = word.rsplit(':').next()?;
    let (range, protocol) = own.split_once('/').unwrap_or((own, ""));
    let protocol = if protocol.is_empty() { "tcp" } else { protocol };
    let protocol = ["tcp", "udp", "sctp"].into_iter().find(|known| protocol.eq_ignore_ascii_case(known))?;
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let range = first.parse::<u16>().ok()?..=last.parse().ok()?;
    (!range.is_empty()).then(|| range.map(move |port| format!("{port}/{protocol}")))
}

impl Healthcheck {
    fn parse(flags: &mut Flags, text: &str) -> Result<Self> {
        let (kind, command) = first_word(text);
        let test = match (kind.to_ascii_uppercase().as_str(), CommandLine::parse(command)?) {
            ("NONE", _) if command.is_empty() => vec!["NONE".to_owned()],
            ("CMD", CommandLine::Exec(words)) if !words.is_empty() => {
                [vec!["CMD".to_owned()], words].concat()
            }
            ("CMD", CommandLine::Shell(text)) if !text.is_empty() => vec!["CMD-SHELL".to_owned(), text],
            _ => refuse!("HEALTHCHECK requires CMD and a command, or NONE"),
        };
        let retries = flags.text("retries")?.map_or(Ok(0), |text| {
            text.parse().map_err(|_| Error(format!("--retries={text}: write a number that is not negative")))
        })?;
        let mut nanos = |name: &str| {
            let Some(text) = flags.text(name)? else { return Ok(0) };
            match duration::nanos(&text).map_err(Error)? {
                nanos @ (0 | MIN_HEALTHCHECK_NANOS..) => Ok(nanos.unsigned_abs()),
                _ => refuse!("Interval {name:?} cannot be less than 1ms"),
            }
        };
        Ok(Self {
            test,
            interval: nanos("interval")?,
            timeout: nanos("timeout")?,
            start_period: nanos("start-period")?,
            start_interval: nanos("start-interval")?,
            retries,
        })
    }
}
