//! Options of the log driver `gelf`.

use std::collections::BTreeMap;

use super::{
    GELF,
    address::{LogAddress, host_and_port},
    no_value, unknown,
};
use crate::error::ApiError;

pub(super) const ADDRESS: &str = "gelf-address";
pub(super) const ADDRESS_HELP: &str = "write gelf-address=udp://HOST:PORT or tcp://HOST:PORT";

/// A server that takes the Graylog Extended Log Format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gelf {
    /// Its address.
    pub address: LogAddress,
    /// How datagrams are compressed.
    pub compression: GelfCompression,
    /// From 0 (not at all) to 9 (best).
    pub level: u32,
}

/// How GELF's datagrams are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GelfCompression {
    /// RFC 1952.
    Gzip,
    /// RFC 1950.
    Zlib,
    /// Not at all.
    None,
}

impl Gelf {
    /// Parses the options that begin with `gelf-`. None without an address, which the node may provide.
    pub(super) fn read(options: &BTreeMap<String, String>) -> Result<Option<Self>, ApiError> {
        let (mut server, mut compression, mut level) = (None, GelfCompression::Gzip, 1);
        for (key, value) in options {
            let Some(name) = key.strip_prefix("gelf-") else { continue };
            let wrong = |wanted| no_value(key, value, wanted);
            match (name, value.as_str()) {
                ("address", "") => {}
                ("address", text) => {
                    server = Some(address(text).ok_or_else(|| wrong("an address").help(ADDRESS_HELP))?);
                }
                ("compression-type", "gzip") => {}
                ("compression-type", "zlib") => compression = GelfCompression::Zlib,
                ("compression-type", "none") => compression = GelfCompression::None,
                ("compression-type", _) => return Err(wrong("gzip, zlib or none")),
                // zlib's default.
                ("compression-level", "-1") => level = 6,
                ("compression-level", text) => {
                    level = text.parse().ok().filter(|n| *n <= 9).ok_or_else(|| wrong("between -1 and 9"))?;
                }
                // Here lines wait in files until they are sent.
                ("tcp-max-reconnect" | "tcp-reconnect-delay", text) => {
                    text.parse::<u64>().map_err(|_| wrong("a number"))?;
                }
                _ => return Err(unknown(key, GELF)),
            }
        }
        Ok(server.map(|address| Self { address, compression, level }))
    }
}

fn address(text: &str) -> Option<LogAddress> {
    let (scheme, rest) = text.split_once("://")?;
    let (host, port) = host_and_port(rest.trim_end_matches('/'))?;
    let host = if host.is_empty() { "127.0.0.1".into() } else { host };
    match scheme {
        "udp" => Some(LogAddress::Udp(host, port?)),
        "tcp" => Some(LogAddress::Tcp(host, port?)),
        _ => None,
    }
}
