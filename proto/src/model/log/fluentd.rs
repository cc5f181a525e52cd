//! Options of the log driver `fluentd`.

use std::collections::BTreeMap;

use super::{
    FLUENTD,
    address::{LogAddress, LogTls, host_and_port},
    no_value, switch, unknown,
};
use crate::{
    error::ApiError,
    parse::{duration, size},
};

const HOST: &str = "127.0.0.1";
const PORT: u16 = 24224;

/// A server that speaks Fluentd's forward protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fluentd {
    /// Its address.
    pub address: LogAddress,
    /// Times have nanoseconds, which Fluentd before 0.14 cannot read.
    pub sub_second: bool,
    /// A line counts as sent once the server has acknowledged it.
    pub request_ack: bool,
}

impl Fluentd {
    /// Parses the options that begin with `fluentd-`.
    pub(super) fn read(options: &BTreeMap<String, String>) -> Result<Self, ApiError> {
        let mut found =
            Self { address: LogAddress::Tcp(HOST.into(), PORT), sub_second: false, request_ack: false };
        for (key, value) in options.iter().filter(|(_, value)| !value.is_empty()) {
            let Some(name) = key.strip_prefix("fluentd-") else { continue };
            let valid = |is: bool, wanted| is.then_some(()).ok_or_else(|| no_value(key, value, wanted));
            match name {
                "address" => {
                    found.address = address(value).ok_or_else(|| {
                        no_value(key, value, "an address")
                            .help("write HOST:PORT, tcp://HOST:PORT, tls://HOST:PORT or unix:///PATH")
                    })?;
                }
                "sub-second-precision" => found.sub_second = switch(key, value)?,
                "request-ack" => found.request_ack = switch(key, value)?,
                // The others tune dockerd's buffer and retries. Here lines wait in files until they are sent.
                "async" | "async-connect" => _ = switch(key, value)?,
                "buffer-limit" => valid(size::bytes(value).is_ok(), "a size")?,
                "max-retries" => valid(value.parse::<u32>().is_ok(), "a number")?,
                "retry-wait" | "async-reconnect-interval" | "read-timeout" | "write-timeout" => {
                    valid(duration::nanos(value).is_ok(), "a duration")?;
                }
                _ => return Err(unknown(key, FLUENTD)),
            }
        }
        Ok(found)
    }
}

fn address(text: &str) -> Option<LogAddress> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
    if scheme == "unix" {
        return (rest.len() > 1 && rest.starts_with('/')).then(|| LogAddress::Stream(rest.into()));
    }
    let (host, port) = host_and_port(rest)?;
    let (host, port) = (if host.is_empty() { HOST.into() } else { host }, port.unwrap_or(PORT));
    match scheme {
        "tcp" => Some(LogAddress::Tcp(host, port)),
        "tls" => Some(LogAddress::Tls(host, port, LogTls::default())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_defaults() {
        let tcp = |host: &str, port| Some(LogAddress::Tcp(host.into(), port));
        assert_eq!(address("logs"), tcp("logs", PORT));
        assert_eq!(address(":5"), tcp(HOST, 5));
        assert_eq!(address("tcp://[fd00::1]:5"), tcp("fd00::1", 5));
        assert_eq!(address("unix:///run/f.sock"), Some(LogAddress::Stream("/run/f.sock".into())));
        for bad in ["udp://logs", "logs:many", "tcp://logs/path", "unix://"] {
            assert_eq!(address(bad), None, "{bad}");
        }
    }
}
