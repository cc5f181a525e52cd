//! `run` and `create`.

use std::{io::Write, path::Path};

use docker_api::{container::config::ContainerConfig, request::version::ApiVersion};
use proto::error::Reason;
use serde_json::{Value, json};

use super::{
    config::Attached,
    flags::{CreateArgs, Pull, RunArgs},
};
use crate::{
    api::Client,
    cmd::policy::flags::is_rule,
    cmd::{
        attach::{self, AttachConfig, Ended, Session},
        image, stdio,
    },
    config::Config,
    exit::Failure,
    output::{self, error_line},
    proxies,
};

/// Exit code for errors before the container runs, as in Docker's client.
const NOT_RUN: i32 = 125;

/// Since this version, a new container can be connected to several networks at once.
const SEVERAL_NETWORKS: ApiVersion = ApiVersion::minor(44);

/// Creates a container and returns its id.
async fn make(rn: &Client, args: CreateArgs, attached: Attached) -> Result<String, Failure> {
    let (pull, quiet) = (args.pull, args.quiet);
    let (name, platform, cidfile) = (args.name.clone(), args.platform.clone(), args.cidfile.clone());
    let mut config = args.config(attached)?;
    if let Some(label) = config.labels.keys().find(|key| is_rule(key)) {
        // dockerd would store the label without any effect.
        rn.needs_rnd(&format!("label {label}"))?;
    }
    config.host_config.console_size = stdio::console_size(config.tty);
    proxies::of_daemon(Config::load().proxies.as_ref(), rn.host()).add_to(&mut config.env);
    if let Some(file) = cidfile.as_deref().filter(|file| file.exists()) {
        return Err(Failure::local(format!(
            "container ID file found, make sure the other container isn't running or delete {}",
            file.display()
        )));
    }
    if pull == Pull::Always {
        image::pull_quietly(rn, &config.image, &platform, quiet).await?;
    }
    let later = match rn.version() < SEVERAL_NETWORKS {
        true => later_networks(&mut config),
        false => Vec::new(),
    };
    let ask = || {
        let create = rn.post(&["containers", "create"]).text("name", &name);
        create.text("platform", &platform).body(&config).json::<Value>()
    };
    let made = match ask().await {
        Err(failure)
            if pull == Pull::Missing && failure.is_not_found() && failure.is(Reason::NoSuchImage) =>
        {
            if !quiet {
                error_line(&format!("Unable to find image '{}' locally", config.image));
            }
            image::pull_quietly(rn, &config.image, &platform, quiet).await?;
            ask().await?
        }
        made => made?,
    };
    for warning in made["Warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        error_line(&format!("WARNING: {warning}"));
    }
    let id = made["Id"].as_str().unwrap_or_default().to_owned();
    for (network, endpoint) in later {
        let connect = json!({"Container": id, "EndpointConfig": endpoint});
        rn.post(&["networks", &network, "connect"]).body(&connect).done().await?;
    }
    if let Some(file) = &cidfile {
        write_id(file, &id)?;
    }
    Ok(id)
}

/// Removes all networks but the first from the request and returns them.
fn later_networks(config: &mut ContainerConfig) -> Vec<(String, Value)> {
    let first = config.host_config.network_mode.clone();
    let all = std::mem::take(&mut config.networking_config.endpoints_config);
    let (now, later): (Vec<_>, Vec<_>) = all.into_iter().partition(|(name, _)| *name == first);
    config.networking_config.endpoints_config = now.into_iter().collect();
    later.into_iter().map(|(name, endpoint)| (name, json!(endpoint))).collect()
}

/// Written in one go: the id is short, so readers never see half of it.
fn write_id(file: &Path, id: &str) -> Result<(), Failure> {
    let failed = |e: std::io::Error| {
        Failure::local(format!("failed to write container ID to {}: {e}", file.display()))
    };
    let mut opened = std::fs::File::options().write(true).create_new(true).open(file).map_err(failed)?;
    opened.write_all(id.as_bytes()).map_err(failed)
}

/// `create`.
pub async fn create(rn: &Client, args: CreateArgs) -> Result<(), Failure> {
    let attached = args.attached();
    output::line(&make(rn, args, attached).await?);
    Ok(())
}

/// `run`.
pub async fn run(rn: &Client, args: RunArgs) -> Result<(), Failure> {
    let start = |id: String| async move { rn.post(&["containers", &id, "start"]).done().await };
    if args.detach {
        if !args.create.attach.is_empty() {
            let message = "conflicting options: cannot specify both --attach and --detach";
            return Err(Failure::usage("run", message));
        }
        let id = make(rn, args.create, Attached::NONE).await.map_err(not_run)?;
        start(id.clone()).await.map_err(not_started)?;
        output::line(&id);
        return Ok(());
    }
    let (streams, tty) = (args.create.attached(), args.create.process.tty);
    attach::check_terminal(streams.stdin, tty)?;
    let restarts = !matches!(args.create.restart.name.as_str(), "" | "no");
    let until = if args.create.rm { "removed" } else { "next-exit" };
    let id = make(rn, args.create, streams).await.map_err(not_run)?;
    let how = AttachConfig { container: id.clone(), streams, tty, restarts, detach_keys: args.detach_keys };
    // Both before the start, so that output and exit code of a short-lived container are not missed.
    let session = Session::open(rn, how.clone(), until).await.map_err(not_run)?;
    let signals = args.sig_proxy.then(|| tokio::spawn(attach::pass_signals(rn.clone(), id.clone())));
    let client = rn.clone();
    let carried = tokio::spawn(async move { session.carry(&client).await });
    if let Err(failure) = start(id).await {
        carried.abort();
        // It restores the terminal.
        let _ = carried.await;
        return Err(not_started(failure));
    }
    let size = attach::follow_size(rn, &how);
    let ended = carried.await.map_err(|e| Failure::local(e.to_string()))?.map_err(not_run)?;
    for task in signals.into_iter().chain(size) {
        task.abort();
    }
    match ended {
        Ended::Detached | Ended::Exited(0) => Ok(()),
        Ended::Exited(code) => Err(Failure::Code(code)),
    }
}

/// The exit code of Docker's client for a container that could not be created.
pub fn not_run(failure: Failure) -> Failure {
    match failure {
        Failure::Code(code) => Failure::Code(code),
        other => {
            error_line(&other.to_string());
            Failure::Code(NOT_RUN)
        }
    }
}

/// The same for one that could not be started.
pub fn not_started(failure: Failure) -> Failure {
    let code = failure.program_code().unwrap_or(NOT_RUN);
    not_run(failure);
    Failure::Code(code)
}
