//! Log drivers and their options.

mod address;
mod fluentd;
mod gelf;
mod syslog;

use std::collections::BTreeMap;

pub use address::{LogAddress, LogTls};
pub use fluentd::Fluentd;
pub use gelf::{Gelf, GelfCompression};
pub use syslog::{Syslog, SyslogFormat};

use crate::{error::ApiError, parse::size, rules::mount::boolean};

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
/// A server of Fluentd's forward protocol, fed from files on the node.
const FLUENTD: &str = "fluentd";
/// A server of Graylog's protocol, fed from files on the node.
const GELF: &str = "gelf";

/// The supported drivers.
pub const LOG_DRIVERS: [&str; 7] = [FLUENTD, GELF, JOURNALD, JSON_FILE, LOCAL_LOG, NO_LOG, SYSLOG];

/// Drivers of Docker and well-known plugins that rn lacks, and how the names of their own options begin.
const LACKING: [(&str, &str); 5] = [
    ("awslogs", "awslogs-"),
    ("gcplogs", "gcp-"),
    ("logentries", "logentries-"),
    ("loki", "loki-"),
    ("splunk", "splunk-"),
];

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
    /// A regular expression for the names of further labels.
    pub labels_regex: Option<String>,
    /// A regular expression for the names of further variables.
    pub env_regex: Option<String>,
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
    /// Fluentd or Fluent Bit.
    Fluentd(Fluentd),
    /// Graylog or Logstash.
    Gelf(Gelf),
}

/// The error for an invalid value.
fn no_value(key: &str, value: &str, wanted: &str) -> ApiError {
    ApiError::invalid(format!("log option {key}: {value:?} is not {wanted}"))
}

/// The error for an option that the driver does not have.
fn unknown(key: &str, driver: &str) -> ApiError {
    ApiError::invalid(format!("unknown log opt '{key}' for {driver} log driver"))
        .help("docs/reference/logging.md lists the options")
}

impl LogDriver {
    /// Checks and parses the options, as far as that is possible without the node's defaults. Without a driver's name,
    /// options of any driver are accepted. A driver that rn lacks gets the settings of `json-file`.
    ///
    /// # Errors
    /// The driver does not have an option, or a value is invalid.
    pub fn check(&self) -> Result<LogSettings, ApiError> {
        if self.is_lacking() {
            return Ok(self.stand_in());
        }
        if !self.name.is_empty() {
            return self.settings(&self.name);
        }
        if self.options.keys().any(|key| LACKING.iter().any(|(_, prefix)| key.starts_with(prefix))) {
            return Ok(self.stand_in());
        }
        let first = self.settings(JSON_FILE);
        let others = [LOCAL_LOG, SYSLOG, JOURNALD, FLUENTD, GELF].into_iter();
        others.fold(first, |found, name| found.or_else(|error| self.settings(name).map_err(|_| error)))
    }

    /// Like [`Self::check`], for the [effective](Self::effective) driver, to which nothing will be added.
    ///
    /// # Errors
    /// Also if a required option is missing.
    pub fn check_complete(&self) -> Result<LogSettings, ApiError> {
        let settings = self.check()?;
        if self.name == GELF && settings.sink.is_none() {
            let missing = format!("{} is a required parameter", gelf::ADDRESS);
            return Err(ApiError::invalid(missing).help(gelf::ADDRESS_HELP));
        }
        Ok(settings)
    }

    /// Refuses a name that is most likely mistyped: it is not a driver of Docker, and does not look like a plugin's.
    /// Services may name any driver, as in Docker.
    ///
    /// # Errors
    /// Docker's.
    pub fn check_name(&self) -> Result<(), ApiError> {
        let name = &self.name;
        let may_exist = name.contains(['/', ':']) || LACKING.iter().any(|(known, _)| name.contains(known));
        if self.is_lacking() && !may_exist {
            return Err(ApiError::invalid(format!("logger: no log driver named '{name}' is registered"))
                .help(format!("use one of {}", LOG_DRIVERS.join(", "))));
        }
        Ok(())
    }

    fn is_lacking(&self) -> bool {
        !self.name.is_empty() && !LOG_DRIVERS.contains(&self.name.as_str())
    }

    /// Whether the output goes to files in the form of Docker's `json-file`, which log collectors read.
    pub fn writes_json_file(&self) -> bool {
        self.name == JSON_FILE || self.is_lacking()
    }

    /// What the user must know if rn lacks this driver.
    pub fn warning(&self) -> Option<String> {
        self.is_lacking().then(|| {
            format!(
                "log driver {:?} is not available on nodes without its plugin: there, logs are not sent, but kept as \
                 with json-file. To send them, run rnctl plugin install, use fluentd, gelf or syslog, or let a collector read the files",
                self.name
            )
        })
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

    /// The settings for a driver that rn lacks. Only the limits of files are sure to mean the same.
    fn stand_in(&self) -> LogSettings {
        let option = |key| self.options.get_key_value(key);
        let files = LogFileOptions {
            max_size: option("max-size").and_then(|(key, value)| max_size(key, value).ok()),
            max_files: option("max-file").and_then(|(key, value)| max_files(key, value).ok()),
            compress: None,
        };
        LogSettings { files, ..LogSettings::default() }
    }

    fn settings(&self, name: &str) -> Result<LogSettings, ApiError> {
        if name == NO_LOG {
            let files = LogFileOptions { max_files: Some(0), ..LogFileOptions::default() };
            return Ok(LogSettings { files, ..LogSettings::default() });
        }
        let sends = !matches!(name, JSON_FILE | LOCAL_LOG);
        let files = if name == JSON_FILE { LogFileOptions::default() } else { CACHE };
        let mut found = LogSettings { files, ..LogSettings::default() };
        let files = &mut found.files;
        for (key, value) in &self.options {
            let list =
                || value.split(',').map(str::trim).filter(|t| !t.is_empty()).map(str::to_owned).collect();
            let text = || Some(value.clone()).filter(|text| !text.is_empty());
            let is_drivers_own = key.split_once('-').is_some_and(|(prefix, _)| prefix == name);
            match (key.as_str(), sends) {
                _ if is_drivers_own && matches!(name, SYSLOG | FLUENTD | GELF) => {}
                ("max-size", false) | ("cache-max-size", true) => {
                    files.max_size = Some(max_size(key, value)?)
                }
                ("max-file", false) | ("cache-max-file", true) => {
                    files.max_files = Some(max_files(key, value)?)
                }
                ("compress", false) | ("cache-compress", true) => files.compress = Some(switch(key, value)?),
                ("cache-max-size" | "cache-max-file" | "cache-compress", false) => {}
                ("labels", _) => found.labels = list(),
                ("labels-regex", _) => found.labels_regex = text(),
                ("env", _) => found.env = list(),
                ("env-regex", _) => found.env_regex = text(),
                ("tag", _) => {
                    crate::template::check_log_tag(value)
                        .map_err(|why| ApiError::invalid(format!("log option tag: {why}")))?;
                    found.tag = text();
                }
                // Programs always write to files, and never wait for a log server.
                ("mode", _) if matches!(value.as_str(), "" | "blocking" | "non-blocking") => {}
                ("mode", _) => {
                    return Err(ApiError::invalid(format!("logger: logging mode not supported: {value}"))
                        .help("the modes are blocking and non-blocking"));
                }
                ("max-buffer-size", _) => {
                    _ = size::bytes(value).map_err(|_| no_value(key, value, "a size"))?
                }
                ("cache-disabled", _) => _ = value.is_empty() || switch(key, value)?,
                _ => return Err(unknown(key, name)),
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
            FLUENTD => Some(LogSink::Fluentd(Fluentd::read(&self.options)?)),
            GELF => Gelf::read(&self.options)?.map(LogSink::Gelf),
            _ => None,
        };
        Ok(found)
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
    boolean(key, text).map_err(|_| no_value(key, text, "true or false"))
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
            (GELF, &[("gelf-address", "udp://logs")][..], "gelf-address"),
            (FLUENTD, &[("fluentd-frob", "x")], "'fluentd-frob' for fluentd"),
            (SYSLOG, &[("fluentd-async", "true")], "'fluentd-async' for syslog"),
            ("", &[("frob", "x")], "frob"),
            (LOCAL_LOG, &[("mode", "x")], "mode not supported"),
            ("", &[("max-size", "many")], "max-size"),
            ("", &[("max-size", "0")], "max-size"),
            ("", &[("max-file", "0")], "max-file"),
            (JSON_FILE, &[("compress", "true"), ("max-file", "1")], "less than 2"),
            (JOURNALD, &[("max-size", "1m")], "'max-size' for journald"),
            (JOURNALD, &[("cache-disabled", "maybe")], "cache-disabled"),
            (SYSLOG, &[("syslog-facility", "loud")], "syslog-facility"),
        ] {
            let error = driver(name, options).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn options_that_tune_dockerds_buffers_are_taken() {
        let tuning = [("mode", "non-blocking"), ("max-buffer-size", "4m"), ("cache-disabled", "true")];
        for name in LOG_DRIVERS {
            assert_eq!(driver(name, &tuning), driver(name, &[]), "{name}");
        }
        assert!(driver(GELF, &[]).is_ok(), "the node may have the address");
        assert!(named(GELF, &[]).check_complete().is_err());
    }

    #[test]
    fn a_lacking_driver_keeps_logs_on_the_node_with_a_warning() {
        for name in ["awslogs", "loki", "grafana/loki-docker-driver:latest", "acme/shipper"] {
            let lacking = named(name, &[("loki-url", "x"), ("max-file", "2"), ("tag", "{{.Other}}")]);
            let settings = lacking.check_complete().unwrap();
            assert_eq!((settings.files.max_files, settings.tag, settings.sink), (Some(2), None, None));
            assert!(lacking.writes_json_file() && lacking.check_name().is_ok());
            assert!(lacking.warning().unwrap().contains(name));
        }
        assert!(driver("", &[("loki-url", "x")]).is_ok(), "the node's driver may be loki");
        assert!(named("asdf", &[]).check_name().is_err());
        assert_eq!(named(SYSLOG, &[]).warning(), None);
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
