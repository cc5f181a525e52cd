//! Options of the log driver `syslog`.

use std::{collections::BTreeMap, path::PathBuf};

use super::{
    SYSLOG,
    address::{LogAddress, LogTls, host_and_port},
    no_value, switch, unknown,
};
use crate::error::ApiError;

/// Default port (RFC 5426, 3.3).
const PORT: u16 = 514;

/// Facilities by number (RFC 5424, 6.2.1).
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp",
    "ntp", "audit", "alert", "clock", "local0", "local1", "local2", "local3", "local4", "local5", "local6",
    "local7",
];

/// A syslog server and the message format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Syslog {
    /// Address of the server.
    pub address: LogAddress,
    /// The facility, 0 to 23.
    pub facility: u8,
    /// Format of the messages.
    pub format: SyslogFormat,
}

/// Format of the messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SyslogFormat {
    /// The format that local programs write to `/dev/log`.
    #[default]
    Unix,
    /// RFC 3164, with the host name.
    Rfc3164,
    /// RFC 5424, with time stamps in seconds.
    Rfc5424,
    /// RFC 5424, with time stamps in microseconds.
    Rfc5424Micro,
}

impl Syslog {
    /// Parses the options that begin with `syslog-`.
    pub(super) fn read(options: &BTreeMap<String, String>) -> Result<Self, ApiError> {
        let known =
            ["address", "facility", "format", "tls-ca-cert", "tls-cert", "tls-key", "tls-skip-verify"];
        let is_unknown =
            |key: &&String| key.strip_prefix("syslog-").is_some_and(|name| !known.contains(&name));
        if let Some(key) = options.keys().find(is_unknown) {
            return Err(unknown(key, SYSLOG));
        }
        let option = |name: &str| options.get(name).map_or("", String::as_str);
        let (facility, format) = (option("syslog-facility"), option("syslog-format"));
        let number = match facility {
            "" => Some(3),
            named => FACILITIES.iter().position(|f| *f == named).and_then(|n| u8::try_from(n).ok()),
        };
        let number = number.or_else(|| facility.parse().ok().filter(|n| *n < 24));
        Ok(Self {
            facility: number.ok_or_else(|| {
                no_value("syslog-facility", facility, "a facility")
                    .help("daemon, user, local0 to local7, …, or 0 to 23")
            })?,
            format: match format {
                "" => SyslogFormat::Unix,
                "rfc3164" => SyslogFormat::Rfc3164,
                "rfc5424" => SyslogFormat::Rfc5424,
                "rfc5424micro" => SyslogFormat::Rfc5424Micro,
                other => {
                    return Err(no_value("syslog-format", other, "rfc3164, rfc5424 or rfc5424micro"));
                }
            },
            address: address(options)?,
        })
    }
}

fn address(options: &BTreeMap<String, String>) -> Result<LogAddress, ApiError> {
    let Some(text) = options.get("syslog-address").filter(|text| !text.is_empty()) else {
        return Ok(LogAddress::Machine);
    };
    let wrong = || {
        no_value("syslog-address", text, "an address").help(
            "write udp://HOST:PORT, tcp://HOST:PORT, tcp+tls://HOST:PORT, unix:///PATH or unixgram:///PATH",
        )
    };
    let (scheme, rest) = text.split_once("://").ok_or_else(wrong)?;
    let server = || {
        let server = host_and_port(rest.trim_end_matches('/')).filter(|(host, _)| !host.is_empty());
        server.map(|(host, port)| (host, port.unwrap_or(PORT))).ok_or_else(wrong)
    };
    let path = || if rest.starts_with('/') { Ok(PathBuf::from(rest)) } else { Err(wrong()) };
    match scheme {
        "unix" => path().map(LogAddress::Stream),
        "unixgram" => path().map(LogAddress::Datagram),
        "udp" => server().map(|(host, port)| LogAddress::Udp(host, port)),
        "tcp" => server().map(|(host, port)| LogAddress::Tcp(host, port)),
        "tcp+tls" => server().and_then(|(host, port)| Ok(LogAddress::Tls(host, port, tls(options)?))),
        _ => Err(wrong()),
    }
}

fn tls(options: &BTreeMap<String, String>) -> Result<LogTls, ApiError> {
    let file = |key: &str| options.get(key).filter(|path| !path.is_empty()).map(PathBuf::from);
    let own = match (file("syslog-tls-cert"), file("syslog-tls-key")) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        _ => {
            return Err(ApiError::invalid(
                "log options syslog-tls-cert and syslog-tls-key must be used together",
            ));
        }
    };
    let skip_verify = match options.get_key_value("syslog-tls-skip-verify") {
        None => false,
        Some((key, value)) => value.is_empty() || switch(key, value)?,
    };
    Ok(LogTls { ca: file("syslog-tls-ca-cert"), own, skip_verify })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn read(options: &[(&str, &str)]) -> Result<Syslog, ApiError> {
        Syslog::read(&options.iter().map(|(k, v)| (format!("syslog-{k}"), (*v).to_owned())).collect())
    }

    #[test]
    fn addresses_are_dockers() {
        let address = |text: &str| read(&[("address", text)]).map(|s| s.address);
        assert_eq!(read(&[]).unwrap().address, LogAddress::Machine);
        assert_eq!(address("udp://logs").unwrap(), LogAddress::Udp("logs".into(), 514));
        assert_eq!(address("tcp://[fd00::1]:601").unwrap(), LogAddress::Tcp("fd00::1".into(), 601));
        assert_eq!(address("tcp://[fd00::1]").unwrap(), LogAddress::Tcp("fd00::1".into(), 514));
        assert_eq!(address("unixgram:///dev/log").unwrap(), LogAddress::Datagram("/dev/log".into()));
        for bad in ["logs", "http://logs", "udp://", "udp://logs:many", "unix://log"] {
            assert!(address(bad).is_err(), "{bad}");
        }
        let tls = [("address", "tcp+tls://logs:6514"), ("tls-ca-cert", "/ca.pem")];
        let with = |tls| LogAddress::Tls("logs".into(), 6514, tls);
        let own_ca = LogTls { ca: Some("/ca.pem".into()), ..LogTls::default() };
        assert_eq!(read(&tls).unwrap().address, with(own_ca));
        let anybody = LogTls { skip_verify: true, ..LogTls::default() };
        assert_eq!(read(&[tls[0], ("tls-skip-verify", "true")]).unwrap().address, with(anybody));
        assert!(read(&[tls[0], tls[1], ("tls-key", "/key.pem")]).is_err());
    }

    #[test]
    fn facilities_and_formats_have_names() {
        let facility = |text: &str| read(&[("facility", text)]).map(|s| s.facility);
        assert_eq!(
            (facility("local7").unwrap(), facility("daemon").unwrap(), facility("5").unwrap()),
            (23, 3, 5)
        );
        assert!(facility("24").is_err() && read(&[("format", "rfc1")]).is_err());
        assert!(read(&[("frob", "x")]).is_err());
    }
}
