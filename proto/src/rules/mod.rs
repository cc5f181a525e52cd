//! Validation of container specs, for tasks of services and for containers started by hand.
//!
//! The managers check a service's spec before they replicate it, the daemon checks a container started by hand before it
//! stores it, and the runtime checks both again before it creates a container. The functions are pure; an error names the
//! object, the reason and what to do. Where Docker has a rule, it is the same here.

pub mod capability;
pub mod definition;
mod file;
pub mod floating;
pub mod interface;
pub mod listening;
mod machine;
pub mod mount;
pub mod names;
pub mod network;
pub mod policy;
mod resources;
pub mod sysctl;

use std::net::IpAddr;

pub use file::{SECRETS, file_target};
pub use machine::shares;
pub use resources::resources;

use crate::{
    error::ApiError,
    model::{ContainerSpec, DnsConfig, Healthcheck, Ulimit},
    parse::{Reference, signal},
};

/// Longest label of a DNS name, and so of names of services and networks (RFC 1035, 2.3.4).
pub const MAX_LABEL: usize = 63;

/// Longest host name that the kernel takes (`HOST_NAME_MAX`).
const MAX_HOSTNAME: usize = 64;

/// Most environment variables of a container. With Linux's default limit of 2 MiB for a program's arguments and environment,
/// this many fit if they are short.
pub const MAX_VARIABLES: usize = 65_536;

/// Placeholder for the host's address in a line of `/etc/hosts`.
pub const HOST_GATEWAY: &str = "host-gateway";

/// Resource limits of setrlimit(2), under Docker's names (go-units `ulimit.go`).
const ULIMITS: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// Whether a spec's `command` disables the image's entrypoint without replacing it.
pub fn is_without_entrypoint(command: &[String]) -> bool {
    matches!(command, [only] if only.is_empty())
}

/// Letters and digits, with `-` and `_` between them (swarmkit `isValidDNSName`).
pub fn is_dns_label(name: &str) -> bool {
    let bytes = name.as_bytes();
    let edge = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    bytes.len() <= MAX_LABEL
        && edge(bytes.first())
        && edge(bytes.last())
        && bytes.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
}

/// Checks everything but the image name, which the runtime no longer needs when it creates a container. `on_host` means that
/// the container uses the host's network.
///
/// # Errors
/// The first invalid field.
pub fn container(object: &str, spec: &ContainerSpec, on_host: bool) -> Result<(), ApiError> {
    for key in spec.labels.keys() {
        label(&format!("{object}: container"), key)?;
    }
    if spec.annotations.contains_key("") {
        return Err(ApiError::invalid(format!("{object}: an annotation has no name"))
            .help("write annotations as KEY=VALUE"));
    }
    if spec.env.len() > MAX_VARIABLES {
        return Err(ApiError::invalid(format!(
            "{object}: {} environment variables, and at most {MAX_VARIABLES} are allowed",
            spec.env.len()
        ))
        .help("pass the values in a file: a config, a secret or a mount"));
    }
    for env in &spec.env {
        if env.split('=').next().is_none_or(str::is_empty) {
            return Err(ApiError::invalid(format!("{object}: invalid environment variable {env:?}"))
                .help("write NAME=value"));
        }
    }
    if spec.groups.iter().any(|group| group.trim().is_empty()) {
        return Err(ApiError::invalid(format!("{object}: an additional group has no name"))
            .help("write the name or number of a group"));
    }
    hostname(object, &spec.hostname)?;
    // It becomes part of a line in /etc/hosts. Docker takes any other text.
    if spec.domainname.contains(char::is_control) {
        return Err(ApiError::invalid(format!("{object}: invalid domain name {:?}", spec.domainname))
            .help("write it without line breaks or other control characters"));
    }
    if is_without_entrypoint(&spec.command) && spec.args.is_empty() {
        return Err(ApiError::invalid(format!("{object}: no command specified")).help(
            "with an empty --entrypoint, the image's command is ignored too: add a command after the image, \
             or with --args",
        ));
    }
    if !spec.dir.is_empty() && !spec.dir.starts_with('/') {
        return Err(ApiError::invalid(format!(
            "{object}: working directory {:?} is not an absolute path",
            spec.dir
        )));
    }
    mount::all(object, &spec.mounts)?;
    hosts(object, &spec.hosts)?;
    resolver(object, &spec.dns)?;
    for (key, value) in &spec.sysctls {
        sysctl::check(key, value, on_host).map_err(|e| prefixed(object, e))?;
    }
    spec.ulimits.iter().try_for_each(|limit| ulimit(limit).map_err(|e| prefixed(object, e)))?;
    for name in spec.cap_add.iter().chain(&spec.cap_drop) {
        capability::check(name).map_err(|e| prefixed(object, e))?;
    }
    stop_signal(&spec.stop_signal).map_err(|e| prefixed(object, e))?;
    machine::machine(object, spec)?;
    spec.log_driver
        .as_ref()
        .map_or(Ok(()), |driver| driver.check().map(drop))
        .map_err(|e| prefixed(object, e))?;
    spec.healthcheck.as_ref().map_or(Ok(()), |check| healthcheck(object, check))
}

/// The same error, preceded by the object's name.
fn prefixed(object: &str, mut error: ApiError) -> ApiError {
    error.message = format!("{object}: {}", error.message);
    error
}

/// Checks the key of a label. A label without a key could not be shown or removed.
///
/// # Errors
/// It is empty.
pub fn label(object: &str, key: &str) -> Result<(), ApiError> {
    match key.trim() {
        "" => Err(ApiError::invalid(format!("{object} has a label without a name"))
            .help("write labels as KEY=VALUE")),
        _ => Ok(()),
    }
}

/// Checks an image name.
///
/// # Errors
/// It is missing, or not valid in any registry.
pub fn image(object: &str, image: &str) -> Result<(), ApiError> {
    if image.is_empty() {
        return Err(ApiError::invalid(format!("{object}: image reference must be provided")));
    }
    image.parse::<Reference>().map(drop).map_err(|e| {
        ApiError::invalid(format!("{object}: {e}"))
            .help("write [REGISTRY/]NAME[:TAG][@DIGEST], with the name in lower case")
    })
}

fn hostname(object: &str, hostname: &str) -> Result<(), ApiError> {
    if hostname.len() <= MAX_HOSTNAME && !hostname.contains(char::is_control) {
        return Ok(());
    }
    Err(ApiError::invalid(format!("{object}: invalid hostname {hostname:?}"))
        .help(format!("use at most {MAX_HOSTNAME} bytes, without line breaks or other control characters")))
}

/// Checks lines for `/etc/hosts`.
fn hosts(object: &str, lines: &[String]) -> Result<(), ApiError> {
    for line in lines {
        let mut words = line.split_whitespace();
        let addr_ok = words.next().is_some_and(|a| a == HOST_GATEWAY || a.parse::<IpAddr>().is_ok());
        if !addr_ok || words.next().is_none() || line.contains(['\n', '\r']) {
            return Err(ApiError::invalid(format!("{object}: invalid host entry {line:?}"))
                .help("write a name and an address: --host NAME:ADDRESS"));
        }
    }
    Ok(())
}

fn resolver(object: &str, dns: &DnsConfig) -> Result<(), ApiError> {
    for domain in &dns.search {
        search_domain(domain).map_err(|e| prefixed(object, e))?;
    }
    for option in &dns.options {
        resolver_option(option).map_err(|e| prefixed(object, e))?;
    }
    Ok(())
}

/// Checks a DNS search domain; `.` means none (Docker's `ValidateDNSSearch`).
///
/// # Errors
/// It is not a domain.
pub fn search_domain(domain: &str) -> Result<(), ApiError> {
    let name = domain.strip_suffix('.').unwrap_or(domain);
    let label = |l: &str| !l.contains('_') && is_dns_label(l);
    let letters = name.bytes().any(|b| b.is_ascii_alphabetic());
    if domain == "." || (letters && name.len() < 255 && name.split('.').all(label)) {
        return Ok(());
    }
    Err(ApiError::invalid(format!("{domain:?} is not a valid search domain"))
        .help("write one domain per --dns-search, for instance corp.example, or . for none"))
}

/// Checks a resolver option: a single word for `resolv.conf`.
///
/// # Errors
/// It is empty, or several words.
pub fn resolver_option(option: &str) -> Result<(), ApiError> {
    if option.is_empty() || option.contains(char::is_whitespace) {
        return Err(ApiError::invalid(format!("{option:?} is not a valid resolver option"))
            .help("write one option per --dns-option, for instance ndots:2"));
    }
    Ok(())
}

/// Checks a ulimit.
///
/// # Errors
/// There is no such limit, or the soft limit exceeds the hard one.
pub fn ulimit(limit: &Ulimit) -> Result<(), ApiError> {
    let Ulimit { name, soft, hard } = limit;
    if !ULIMITS.iter().any(|known| known.eq_ignore_ascii_case(name)) {
        return Err(ApiError::invalid(format!("invalid ulimit type: {name}"))
            .help(format!("the types are {}", ULIMITS.join(", "))));
    }
    let value_ok = |n: i64| n >= -1;
    if !value_ok(*soft) || !value_ok(*hard) {
        return Err(ApiError::invalid(format!(
            "ulimit {name}: {soft}:{hard} is invalid: use -1 for unlimited"
        )));
    }
    if *hard != -1 && (*soft == -1 || soft > hard) {
        return Err(ApiError::invalid(format!(
            "ulimit {name}: soft limit {soft} is above hard limit {hard}"
        )));
    }
    Ok(())
}

/// Checks a stop signal; empty means that of the image.
///
/// # Errors
/// There is no such signal.
pub fn stop_signal(text: &str) -> Result<(), ApiError> {
    if text.is_empty() || signal::number(text).is_some() {
        return Ok(());
    }
    Err(ApiError::invalid(format!("invalid stop signal {text:?}")).help(signal::HELP))
}

fn healthcheck(object: &str, check: &Healthcheck) -> Result<(), ApiError> {
    let help = "use --health-cmd COMMAND, or --no-healthcheck";
    match check.test.split_first() {
        None => Ok(()),
        Some((kind, _)) if kind == "NONE" => Ok(()),
        Some((kind, [_, ..])) if kind == "CMD" || kind == "CMD-SHELL" => Ok(()),
        Some(_) => {
            Err(ApiError::invalid(format!("{object}: invalid health check {:?}", check.test)).help(help))
        }
    }
}

#[cfg(test)]
mod tests;
