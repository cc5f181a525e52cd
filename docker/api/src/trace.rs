//! `POST /rn/trace`: the way of a connection, hop by hop.

use std::{
    net::{IpAddr, Ipv6Addr},
    str::FromStr,
};

use proto::{
    error::ApiError,
    model::{Port, PortConfig, Protocol},
};
use serde::{Deserialize, Serialize};

/// The longest name in DNS.
const MAX_NAME: usize = 253;

/// The request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TraceRequest {
    /// A [`Source`].
    pub from: String,
    /// A [`Target`]; may be empty for a published port.
    pub to: String,
}

/// Where a connection begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// `CONTAINER`, `SERVICE` or `SERVICE.SLOT`.
    Workload(String),
    /// `[NODE]:PORT[/udp]`; without a node, this machine's.
    Published(Option<String>, Port, Protocol),
}

/// Where it is to go: `HOST[:PORT[/udp]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// A name or an address.
    pub host: String,
    /// None = one on which it listens.
    pub port: Option<Port>,
    /// TCP or UDP.
    pub protocol: Protocol,
}

fn port(text: &str) -> Result<(Port, Protocol), &'static str> {
    match PortConfig::exposed(text)? {
        PortConfig { protocol: Protocol::Sctp, .. } => Err("only TCP and UDP can be traced"),
        PortConfig { target, protocol, .. } => Ok((target, protocol)),
    }
}

impl FromStr for Source {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let invalid = |why: &str| {
            ApiError::invalid(format!("invalid source {text:?}: {why}"))
                .help("write CONTAINER, SERVICE, SERVICE.SLOT, or NODE:PORT for a published port")
        };
        match text.split_once(':') {
            None if text.is_empty() => Err(invalid("it is empty")),
            None => Ok(Self::Workload(text.to_owned())),
            Some((node, number)) => {
                let (port, protocol) = port(number).map_err(invalid)?;
                Ok(Self::Published((!node.is_empty()).then(|| node.to_owned()), port, protocol))
            }
        }
    }
}

impl FromStr for Target {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let invalid = |why: &str| {
            ApiError::invalid(format!("invalid destination {text:?}: {why}")).help("write a name or an address, with or without a port: db, db:5432, 10.0.1.5:53/udp, [fd00::5]:80")
        };
        let (host, number) = match text.rsplit_once(':') {
            _ if text.contains("://") => return Err(invalid("it is a URL")),
            Some((host, number)) if !text.ends_with(']') && text.parse::<Ipv6Addr>().is_err() => {
                (host, Some(port(number).map_err(invalid)?))
            }
            _ => (text, None),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_name = (1..=MAX_NAME).contains(&host.len())
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !is_name && host.parse::<IpAddr>().is_err() {
            return Err(invalid("neither a host name nor an address"));
        }
        let (port, protocol) = number.unzip();
        Ok(Self { host: host.to_owned(), port, protocol: protocol.unwrap_or_default() })
    }
}

/// The answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Trace {
    /// Whether every connection that was sent has arrived.
    pub arrived: bool,
    /// The hops, in order. The first that has failed is the cause.
    pub hops: Vec<Hop>,
}

/// A part of the way.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Hop {
    /// `source`, `name`, `network`, … Text, so that a client shows those of a newer daemon.
    pub step: String,
    /// Whether the connection passes it.
    pub result: Verdict,
    /// What was found.
    pub message: String,
    /// What the user can do, if anything.
    pub help: String,
}

/// The result of a hop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Nothing is in the way.
    Ok,
    /// Something is wrong, but has not stopped this connection.
    Warning,
    /// It stops here.
    Failed,
    /// It could not be checked.
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_a_name_or_an_address_with_an_optional_port() {
        for (text, host, port, protocol) in [
            ("shop_db", "shop_db", None, Protocol::Tcp),
            ("10.0.0.1:53/udp", "10.0.0.1", Some(53), Protocol::Udp),
            ("fd00::80", "fd00::80", None, Protocol::Tcp),
            ("[fd00::1]", "fd00::1", None, Protocol::Tcp),
            ("[fd00::1]:80", "fd00::1", Some(80), Protocol::Tcp),
        ] {
            assert_eq!(text.parse(), Ok(Target { host: host.into(), port, protocol }));
        }
        for text in ["", ":80", "db:", "db:0", "db:65536", "db:1/sctp", "http://db", "a b", &"a".repeat(254)]
        {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }
}
