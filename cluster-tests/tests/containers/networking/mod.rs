//! Names, addresses and files that a container's network gives it, with `rnctl` and with `docker`.

mod as_sent;
mod files;
mod host;
mod interfaces;
mod links;
mod names;
mod proxies;
mod shared;

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{Client, Host};

const LIMIT: Duration = Duration::from_secs(30);

/// The output of `inspect` with this template.
fn inspect(client: Client, host: &Host, container: &str, template: &str) -> Result<String> {
    client.ask(host, &["inspect", "--format", template, container])
}

/// The output of a shell script in a container.
fn sh(client: Client, host: &Host, container: &str, script: &str) -> Result<String> {
    client.ask(host, &["exec", container, "sh", "-c", script])
}

/// The path of a container's network namespace.
fn namespace(host: &Host, container: &str) -> Result<PathBuf> {
    let pid = inspect(Client::Rnctl, host, container, "{{.State.Pid}}")?;
    Ok(format!("/proc/{pid}/ns/net").into())
}

/// A container's address on `network`.
fn address(client: Client, host: &Host, container: &str, network: &str) -> Result<String> {
    let template = format!("{{{{(index .NetworkSettings.Networks \"{network}\").IPAddress}}}}");
    inspect(client, host, container, &template)
}

/// Checks that `text` contains all of `parts`.
fn has(text: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(text.contains(part), "{part:?} is missing:\n{text}");
    }
    Ok(())
}
