//! Who may open connections to a container over its overlays: `--allow-from`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use super::Ports;
use crate::{model::publish::is_word, rules::is_dns_label};

type Labels = BTreeMap<String, String>;

/// Services whose tasks may open connections to another service's tasks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Caller {
    /// The service with this name.
    Service(String, Ports),
    /// Services with this label, with this value or any. Keys and values may have colons of their own, so ports remain a part of
    /// the text, and a label matches it with them or without.
    Label(String, Option<String>),
}

impl Caller {
    /// Prefix of a label.
    const LABEL: &str = "label=";

    /// What it allows a service with this name and these labels; none if it is about others. Names are compared regardless of case.
    pub fn ports_of(&self, service: &str, labels: &Labels) -> Option<Ports> {
        let has = |key: &str, value: Option<&str>| {
            labels.get(key).is_some_and(|has| value.is_none_or(|value| has == value))
        };
        match self {
            Self::Service(name, ports) => service.eq_ignore_ascii_case(name).then_some(*ports),
            Self::Label(key, value) if has(key, value.as_deref()) => Some(Ports::All),
            Self::Label(key, None) => {
                let (key, ports) = Ports::split(key).ok()?;
                has(key, None).then_some(ports)
            }
            Self::Label(key, Some(value)) => {
                let (value, ports) = Ports::split(value).ok()?;
                has(key, Some(value)).then_some(ports)
            }
        }
    }

    /// Whether it is about a service with this name and these labels.
    pub fn is(&self, service: &str, labels: &Labels) -> bool {
        self.ports_of(service, labels).is_some()
    }

    /// What all of these allow such a service.
    pub fn ports_among(callers: &[Self], service: &str, labels: &Labels) -> BTreeSet<Ports> {
        callers.iter().filter_map(|caller| caller.ports_of(service, labels)).collect()
    }

    /// The ports that it names.
    pub fn ports(&self) -> Ports {
        match self {
            Self::Service(_, ports) => *ports,
            Self::Label(key, value) => {
                Ports::split(value.as_ref().unwrap_or(key)).map_or(Ports::All, |(_, ports)| ports)
            }
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name, ports) => write!(f, "{name}{ports}"),
            Self::Label(key, None) => write!(f, "{}{key}", Self::LABEL),
            Self::Label(key, Some(value)) => write!(f, "{}{key}={value}", Self::LABEL),
        }
    }
}

impl FromStr for Caller {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "invalid caller {text:?}: write SERVICE, label=KEY or label=KEY=VALUE, each with or without :PORT"
            )
        };
        let Some(label) = text.strip_prefix(Self::LABEL) else {
            let (name, ports) =
                Ports::split(text).map_err(|why| format!("invalid caller {text:?}: {why}"))?;
            return if is_dns_label(name) { Ok(Self::Service(name.into(), ports)) } else { Err(wrong()) };
        };
        let (key, value) = match label.split_once('=') {
            Some((key, value)) => (key, Some(value)),
            None => (label, None),
        };
        // Several callers are written into one label, separated by commas.
        if !is_word(key) || value.is_some_and(|value| value.contains(',')) {
            return Err(wrong());
        }
        Ok(Self::Label(key.into(), value.map(Into::into)))
    }
}
