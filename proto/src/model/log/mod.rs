//! Log drivers and their options.

mod syslog;

use std::collections::BTreeMap;

pub use syslog::{Syslog, SyslogAddress, SyslogFormat, SyslogTls};

use crate::{error::ApiError, parse::size};

/// Files on the node, rotated by size.
pub const JSON_FILE: &str = "json-file";
/// Like `json-file`, with larger, compressed files.
pub const LOCAL_LOG: &str = "local";
/// Nothing is kept.
pub const NO_LOG: &str = "none";
/// The machine's journal, fed from files on the node.
pub const JOURNALD: &str = "journald";
/// A syslog server, fed from files on the node.
pub const SYSLOG: &str = "syslog";

/// The supported drivers.
pub const LOG_DRIVERS: [&str; 5] = [JOURNALD, JSON_FILE, LOCAL_LOG, NO_LOG, SYSLOG];

/// Docker's drivers that are not supported.
const OTHERS: [&str; 6] = ["awslogs", "etwlogs", "fluentd", "gcplogs", "gelf", "splunk"];

/// Log files of drivers without file options: 100 MB in all, compressed (like dockerd's `local` driver, and its cache for
/// drivers that cannot be read back).
const CACHE: LogFileOptions =
    LogFileOptions { max_size: Some(20_000_000), max_files: Some(5), compress: Some(true) };

/// A log driver with its options, as the user gave them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogDriver {
    /// Its name; empty = the node's default.
    pub name: String,
    /// Its options.
    pub options: BTreeMap<String, String>,
}

/// Size and number of log files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogFileOptions {
    /// Size in bytes at which a file is rotated; none = the node's default.
    pub max_size: Option<u64>,
    /// Number of files kept; none = the node's default, 0 = no logs.
    pub max_files: Option<u32>,
    /// Whether rotated files are compressed; none = no.
    pub compress: Option<bool>,
}

/// The parsed options of a [`LogDriver`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogSettings {
    /// The log files on the node. `logs` reads them, and other drivers send from them.
    pub files: LogFileOptions,
    /// Container labels that are added to each line.
    pub labels: Vec<String>,
    /// Environment variables that are added to each line.
    pub env: Vec<String>,
    /// Template of the lines' tag; none = the driver's default.
    pub tag: Option<String>,
    /// Where lines are sent; none = they stay on the node.
    pub sink: Option<LogSink>,
}

/// A destination for log lines outside of rn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogSink {
    /// The machine's journal.
    Journald,
    /// A syslog server.
    Syslog(Syslog),
}

/// The error for an invalid value.
fn no_value(key: &str, value: &str, wanted: &str) -> ApiError {
    ApiError::invalid(format!("log option {key}: {value:?} is not {wanted}"))
}

impl LogDriver {
    /// Checks and parses the options. Without a driver's name, options of any driver are accepted, since the default depends
    /// on the node.
    ///
    /// # Errors
    /// The driver or an option is not supported, or a value is invalid.
    pub fn check(&self) -> Result<LogSettings, ApiError> {
        if !self.name.is_empty() {
            return self.settings(&self.name);
        }
        let first = self.settings(JSON_FILE);
        let others = [LOCAL_LOG, SYSLOG, JOURNALD].into_iter();
        others.fold(first, |found, name| found.or_else(|error| self.settings(name).map_err(|_| error)))
    }

    /// The log driver of a container, given the user's choice and the node's default. The default's options apply if the
    /// user names that driver or none.
    pub fn effective(driver: Option<&Self>, usual: &Self) -> Self {
        let named = |driver: &Self| match driver.name.as_str() {
            "" => JSON_FILE.to_owned(),
            name => name.to_owned(),
        };
        let usual = Self { name: named(usual), options: usual.options.clone() };
        match driver {
            None => usual,
            Some(driver) if driver.name.is_empty() || driver.name == usual.name => {
                let mut options = usual.options;
                options.extend(driver.options.clone());
                Self { name: usual.name, options }
            }
            Some(driver) => driver.clone(),
        }
    }

    fn settings(&self, name: &str) -> Result<LogSettings, ApiError> {
        if !LOG_DRIVERS.contains(&name) {
            let what = match OTHERS.contains(&name) {
                true => format!("logging driver {name:?} is not available in this version of rn"),
                false => format!("logger: no log driver named '{name}' is registered"),
            };
            return Err(ApiError::unsupported(what).help(format!("use one of {}", LOG_DRIVERS.join(", "))));
        }
        let sends = matches!(name, JOURNALD | SYSLOG);
        let mut found = LogSettings {
            files: match name {
                NO_LOG => LogFileOptions { max_files: Some(0), ..LogFileOptions::default() },
                JSON_FILE => LogFileOptions::default(),
                _ => CACHE,
            },
            ..LogSettings::default()
        };
        let files = &mut found.files;
        for (key, value) in &self.options {
            let list =
                || value.split(',').map(str::trim).filter(|t| !t.is_empty()).map(str::to_owned).collect();
            match (key.as_str(), name) {
                (key, SYSLOG) if key.starts_with("syslog-") => {}
                ("max-size", JSON_FILE | LOCAL_LOG) => files.max_size = Some(max_size(key, value)?),
                ("max-file", JSON_FILE | LOCAL_LOG) => files.max_files = Some(max_files(key, value)?),
                ("compress", JSON_FILE | LOCAL_LOG) => files.compress = Some(switch(key, value)?),
                ("cache-max-size", _) if sends => files.max_size = Some(max_size(key, value)?),
                ("cache-max-file", _) if sends => files.max_files = Some(max_files(key, value)?),
                ("cache-compress", _) if sends => files.compress = Some(switch(key, value)?),
                ("cache-disabled", _) if sends => {
                    if switch(key, value)? {
                        return Err(ApiError::unsupported(
                            "log option cache-disabled is not supported: lines are always sent from files on \
                             the node",
                        )
                        .help("to limit these files, use cache-max-size and cache-max-file"));
                    }
                }
                ("labels", JSON_FILE | JOURNALD | SYSLOG) => found.labels = list(),
                ("env", JSON_FILE | JOURNALD | SYSLOG) => found.env = list(),
                ("tag", JSON_FILE | JOURNALD | SYSLOG) => found.tag = Some(value.clone()),
                ("mode", JSON_FILE | LOCAL_LOG) if value == "blocking" => {}
                ("mode", _) if sends && value == "non-blocking" => {}
                ("mode" | "max-buffer-size", _) if name != NO_LOG => {
                    return Err(ApiError::unsupported(format!(
                        "log option {key}={value} is not supported by rn"
                    ))
                    .help(
                        "leave it out: programs write to files on their node and never wait for the log \
                         server",
                    ));
                }
                _ => return Err(self.unknown(key, name)),
            }
        }
        if files.compress == Some(true) && files.max_files == Some(1) {
            if name == JSON_FILE || self.options.keys().any(|key| key.ends_with("compress")) {
                return Err(ApiError::invalid("compress cannot be true when max-file is less than 2")
                    .help("only rotated files are compressed: use max-file=2 or more"));
            }
            files.compress = Some(false);
        }
        found.sink = match name {
            JOURNALD => Some(LogSink::Journald),
            SYSLOG => Some(LogSink::Syslog(Syslog::read(&self.options)?)),
            _ => None,
        };
        Ok(found)
    }

    fn unknown(&self, key: &str, name: &str) -> ApiError {
        let known = match name {
            NO_LOG => "leave it out: this driver has no options",
            JSON_FILE => "the options are max-size, max-file, compress, labels, env and tag",
            LOCAL_LOG => "the options are max-size, max-file and compress",
            JOURNALD => "the options are tag, labels, env, cache-max-size, cache-max-file and cache-compress",
            _ => {
                "the options are syslog-address, syslog-facility, syslog-format, syslog-tls-ca-cert, \
                 syslog-tls-cert, syslog-tls-key, tag, labels, env, cache-max-size, cache-max-file and \
                 cache-compress"
            }
        };
        ApiError::invalid(format!("unknown log opt {key:?} for {name} log driver")).help(known)
    }
}

/// Parses the size option of a log; -1 means unlimited.
fn max_size(key: &str, text: &str) -> Result<u64, ApiError> {
    if text == "-1" {
        return Ok(u64::MAX);
    }
    let bytes = size::decimal(text).ok().filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| no_value(key, text, "a size, at least 1 byte").help("write for instance 10m"))
}

fn max_files(key: &str, text: &str) -> Result<u32, ApiError> {
    let files = text.parse().ok().filter(|files| *files >= 1);
    files.ok_or_else(|| no_value(key, text, "a number of files, at least 1"))
}

fn switch(key: &str, text: &str) -> Result<bool, ApiError> {
    text.parse().map_err(|_| no_value(key, text, "true or false"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn named(name: &str, options: &[(&str, &str)]) -> LogDriver {
        let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        LogDriver { name: name.to_owned(), options }
    }

    fn driver(name: &str, options: &[(&str, &str)]) -> Result<LogSettings, ApiError> {
        named(name, options).check()
    }

    #[test]
    fn options_are_done_or_refused_by_name() {
        assert_eq!(driver("", &[]).unwrap(), LogSettings::default());
        assert_eq!(driver(NO_LOG, &[]).unwrap().files.max_files, Some(0));
        let all =
            [("max-size", "1.5m"), ("max-file", "3"), ("compress", "true"), ("labels", "a, b"), ("tag", "x")];
        let made = driver(JSON_FILE, &all).unwrap();
        let files = LogFileOptions { max_size: Some(1_500_000), max_files: Some(3), compress: Some(true) };
        assert_eq!(
            (made.files, made.labels, made.tag.as_deref()),
            (files, vec!["a".into(), "b".into()], Some("x"))
        );
        for (text, bytes) in [(".5 kB", 500), ("2t", 2_000_000_000_000)] {
            assert_eq!(driver("", &[("max-size", text)]).unwrap().files.max_size, Some(bytes));
        }
        assert_eq!(driver("", &[("max-size", "-1")]).unwrap().files.max_size, Some(u64::MAX));
        assert_eq!(driver(LOCAL_LOG, &[]).unwrap().files, CACHE);
        assert_eq!(driver(LOCAL_LOG, &[("max-file", "1")]).unwrap().files.compress, Some(false));
        let journal = driver(JOURNALD, &[("env", "A"), ("cache-max-file", "2")]).unwrap();
        assert_eq!((journal.sink, journal.files.max_files), (Some(LogSink::Journald), Some(2)));
        assert!(driver("", &[("syslog-facility", "local3")]).is_ok(), "the node's driver may be syslog");
        for (name, options, words) in [
            ("gelf", &[][..], "\"gelf\" is not available"),
            ("asdf", &[], "no log driver named 'asdf'"),
            ("", &[("frob", "x")], "frob"),
            (LOCAL_LOG, &[("labels", "x")], "\"labels\" for local"),
            (NO_LOG, &[("max-file", "2")], "has no options"),
            ("", &[("max-size", "many")], "max-size"),
            ("", &[("max-size", "0")], "max-size"),
            ("", &[("max-file", "0")], "max-file"),
            (JSON_FILE, &[("compress", "true"), ("max-file", "1")], "less than 2"),
            (JOURNALD, &[("max-size", "1m")], "\"max-size\" for journald"),
            (JOURNALD, &[("cache-disabled", "true")], "cache-disabled"),
            (SYSLOG, &[("syslog-facility", "loud")], "syslog-facility"),
        ] {
            let error = driver(name, options).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn a_nodes_driver_counts_for_who_names_none_or_the_same() {
        let usual = named("", &[("max-file", "7"), ("max-size", "1m")]);
        let given = |driver: Option<LogDriver>| LogDriver::effective(driver.as_ref(), &usual);
        assert_eq!(given(None), named(JSON_FILE, &[("max-file", "7"), ("max-size", "1m")]));
        let own = given(Some(named("", &[("max-file", "2")])));
        assert_eq!(own, named(JSON_FILE, &[("max-file", "2"), ("max-size", "1m")]));
        assert_eq!(given(Some(named(JSON_FILE, &[]))), given(None));
        assert_eq!(given(Some(named(SYSLOG, &[]))), named(SYSLOG, &[]));
    }
}
