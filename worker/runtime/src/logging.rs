//! Log settings of a container: merges its log options with the defaults of the node.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proto::{
    model::{LogDriver, LogSettings},
    template::Context,
};
use regex::bytes::RegexBuilder;
use serde::{Deserialize, Serialize};
use shim_wire::{LogForm, LogLimits};

use crate::{Result, RuntimeError};

/// Where a container's output goes, and with which details. Stored with the container, so that forwarding can continue after
/// a restart of the daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logging {
    /// The log driver; empty in records of earlier versions, which only wrote files.
    pub driver: String,
    /// The driver's options.
    pub options: BTreeMap<String, String>,
    /// The tag of forwarded lines.
    pub tag: String,
    /// Labels and environment variables for `logs --details`, as `key=value,…`.
    pub details: String,
    /// The same, for forwarded lines.
    pub attributes: BTreeMap<String, String>,
    /// The form in which its shim writes.
    #[serde(default)]
    pub form: LogForm,
}

/// The container's properties that a tag can contain.
pub(crate) struct Subject<'a> {
    pub id: &'a str,
    pub name: &'a str,
    pub image: &'a str,
    pub image_id: &'a str,
    pub labels: &'a BTreeMap<String, String>,
    pub env: &'a [String],
    pub command: &'a [String],
}

impl Logging {
    /// The log settings of a new container, and the size limits of its log files.
    ///
    /// # Errors
    /// The driver does not have this option, or a template or regular expression is not valid.
    pub(crate) fn of(
        driver: Option<&LogDriver>,
        usual: &LogDriver,
        limits: &LogLimits,
        subject: &Subject<'_>,
    ) -> Result<(Self, LogLimits)> {
        let driver = LogDriver::effective(driver, usual);
        let settings = driver.check_complete().map_err(|error| RuntimeError::Invalid(error.to_string()))?;
        let files = settings.files;
        let limits = LogLimits {
            max_bytes: files.max_size.unwrap_or(limits.max_bytes),
            max_files: files.max_files.unwrap_or(limits.max_files),
            compress: files.compress.unwrap_or(limits.compress),
        };
        let mut attributes = attributes(&settings, subject)?;
        let tag = tag(settings.tag.as_deref(), subject, &attributes).map_err(RuntimeError::Invalid)?;
        if settings.sink.is_none() && !tag.is_empty() {
            attributes.insert("tag".to_owned(), tag.clone());
        }
        let pair = |(key, value): (&String, &String)| format!("{}={}", escaped(key), escaped(value));
        let details = attributes.iter().map(pair).collect::<Vec<_>>().join(",");
        let tag = if settings.sink.is_some() && tag.is_empty() { short(subject.id) } else { tag };
        let form = if driver.writes_json_file() { LogForm::JsonFile } else { LogForm::Compact };
        Ok((Self { driver: driver.name, options: driver.options, tag, details, attributes, form }, limits))
    }

    /// The parsed settings; `None` if an earlier version stored a driver that no longer exists.
    pub(crate) fn settings(&self) -> Option<LogSettings> {
        LogDriver { name: self.driver.clone(), options: self.options.clone() }.check().ok()
    }
}

/// The labels and environment variables that the options ask for, as far as the container has them.
fn attributes(settings: &LogSettings, subject: &Subject<'_>) -> Result<BTreeMap<String, String>> {
    let is_label = selector("labels-regex", &settings.labels, settings.labels_regex.as_deref())?;
    let is_variable = selector("env-regex", &settings.env, settings.env_regex.as_deref())?;
    let labels = subject.labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let variables = subject.env.iter().filter_map(|pair| pair.split_once('='));
    let all = labels.filter(|(key, _)| is_label(key)).chain(variables.filter(|(key, _)| is_variable(key)));
    Ok(all.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

/// Tells whether a key is among `names`, or matches the regular expression of this `option`.
fn selector<'a>(
    option: &str,
    names: &'a [String],
    regex: Option<&str>,
) -> Result<impl Fn(&str) -> bool + use<'a>> {
    // As in Go, classes such as `\w` are ASCII.
    let regex = regex.map(|regex| RegexBuilder::new(regex).unicode(false).build()).transpose();
    let regex = regex.map_err(|error| RuntimeError::Invalid(format!("log option {option}: {error}")))?;
    Ok(move |key: &str| {
        names.iter().any(|name| name == key) || regex.as_ref().is_some_and(|r| r.is_match(key.as_bytes()))
    })
}

/// The machine's host name, as it is now.
pub fn hostname() -> String {
    nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_else(|| "-".into())
}

/// The first twelve digits of an id.
fn short(id: &str) -> String {
    let id = id.strip_prefix("sha256:").unwrap_or(id);
    id.get(..12).unwrap_or(id).to_owned()
}

/// The tag of forwarded lines; empty if none is set.
fn tag(
    template: Option<&str>,
    subject: &Subject<'_>,
    attributes: &BTreeMap<String, String>,
) -> std::result::Result<String, String> {
    let Some(template) = template else { return Ok(String::new()) };
    let fields = [
        (".ID", short(subject.id)),
        (".FullID", subject.id.to_owned()),
        (".Name", subject.name.to_owned()),
        (".ImageID", short(subject.image_id)),
        (".ImageFullID", subject.image_id.to_owned()),
        (".ImageName", subject.image.to_owned()),
        (".DaemonName", "docker".to_owned()),
        (".Command", subject.command.join(" ")),
        (".Hostname", hostname()),
        (".ContainerID", subject.id.to_owned()),
        (".ContainerName", format!("/{}", subject.name)),
        (".ContainerImageID", subject.image_id.to_owned()),
        (".ContainerImageName", subject.image.to_owned()),
    ];
    Context::log_tag(template, &fields, subject.labels, subject.env, attributes)
        .map_err(|why| format!("log option tag: {why}"))
}

/// The same as Go's `url.QueryEscape`, so that clients can parse the list.
fn escaped(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');
    utf8_percent_encode(text, ESCAPED).to_string().replace(' ', "+")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{JSON_FILE, SYSLOG};

    use super::*;

    fn driver(name: &str, options: &[(&str, &str)]) -> LogDriver {
        let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        LogDriver { name: name.into(), options }
    }

    fn of(given: Option<LogDriver>, usual: &LogDriver) -> Result<(Logging, LogLimits)> {
        let labels =
            [("tier", "front end"), ("other", "x")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let subject = Subject {
            id: "0123456789abcdef",
            name: "web.1.x",
            image: "web:1",
            image_id: "sha256:fedcba9876543210",
            labels: &labels,
            env: &["A=1=2".to_owned(), "B=3".to_owned()],
            command: &[],
        };
        Logging::of(given.as_ref(), usual, &LogLimits::default(), &subject)
    }

    #[test]
    fn tag_has_dockers_functions_and_attributes() {
        let tag =
            |text| of(None, &driver(JSON_FILE, &[("tag", text), ("env", "B")])).map(|(made, _)| made.tag);
        assert_eq!(
            tag(r#"{{with split .ImageName ":"}}{{join . "_"}}{{end}}/{{upper .Name}}"#).unwrap(),
            "web_1/WEB.1.X"
        );
        assert_eq!(tag("{{(.ExtraAttributes nil).B}} {{(.ExtraAttributes nil).C}}").unwrap(), "3 <no value>");
        assert_eq!(tag("{{json .ContainerEnv}}").unwrap(), r#"["A=1=2","B=3"]"#);
        assert!(driver(JSON_FILE, &[("tag", "{{shout .Name}}")]).check().is_err());
    }

    #[test]
    fn lines_are_told_with_what_was_asked_for() {
        let asked = driver(
            "",
            &[("labels", "tier,none"), ("env", "A"), ("tag", "{{.Name}}/{{.ImageID}}"), ("max-file", "9")],
        );
        let (logging, limits) = of(Some(asked), &LogDriver::default()).unwrap();
        assert_eq!(logging.details, "A=1%3D2,tag=web.1.x%2Ffedcba987654,tier=front+end");
        assert_eq!((limits.max_files, limits.max_bytes), (9, LogLimits::default().max_bytes));
        let (plain, limits) = of(None, &LogDriver::default()).unwrap();
        assert_eq!(
            (plain.driver.as_str(), plain.details.as_str(), limits),
            ("json-file", "", LogLimits::default())
        );
        let bad = of(Some(driver("", &[("tag", "{{.Nope}}")])), &LogDriver::default()).unwrap_err();
        assert!(
            bad.to_string().contains("log option tag") && bad.to_string().contains(".ImageName"),
            "{bad}"
        );
    }

    #[test]
    fn regular_expressions_choose_attributes_and_tags_have_labels() {
        let tag = r#"{{.ContainerName}}/{{index .ContainerLabels "other"}}"#;
        let asked = driver("", &[("labels-regex", r"(?i)^T\w+$"), ("env-regex", "B|C"), ("tag", tag)]);
        let (logging, _) = of(Some(asked), &LogDriver::default()).unwrap();
        assert_eq!(logging.details, "B=3,tag=%2Fweb.1.x%2Fx,tier=front+end");
        let bad = of(Some(driver("", &[("env-regex", "(")])), &LogDriver::default()).unwrap_err();
        assert!(bad.to_string().contains("env-regex"), "{bad}");
    }

    #[test]
    fn the_nodes_driver_counts_for_who_names_none() {
        let usual = driver(SYSLOG, &[("syslog-facility", "user")]);
        let (logging, limits) = of(None, &usual).unwrap();
        assert_eq!(
            (logging.driver.as_str(), logging.tag.as_str(), limits.compress),
            (SYSLOG, "0123456789ab", true)
        );
        assert!(logging.settings().is_some_and(|settings| settings.sink.is_some()));
        // An option of another driver than the node's.
        assert!(of(Some(driver("", &[("max-size", "1m")])), &usual).is_err());
        assert_eq!(of(Some(driver(JSON_FILE, &[])), &usual).unwrap().0.driver, JSON_FILE);
    }
}
