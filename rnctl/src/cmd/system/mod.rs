//! `system`, `info` and `version`.

mod disk_usage;
mod prune;

use clap::{Args, Subcommand};
use docker_api::{
    request::version::ApiVersion,
    system::{SystemInfo, SystemVersion},
};
use proto::model::go_arch;

use super::events;
use crate::{
    api::{Client, dial_stdio},
    context::endpoint::Endpoint,
    exit::Failure,
    output::{self, emit, error_line, listing::Row, template::Format},
    view::{self, daemon::ClientVersion},
};

/// Commands about the machine.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the disk usage of images, containers and volumes
    Df(disk_usage::UsageArgs),
    /// Print events of this machine and, on a manager, of the swarm
    Events(events::EventsArgs),
    /// Show information about the daemon and its swarm
    Info(InfoArgs),
    /// Remove unused objects
    Prune(prune::PruneArgs),
    /// Connect standard input and output to the daemon's socket; used by rnctl -H ssh://…
    #[command(name = "dial-stdio", hide = true)]
    DialStdio,
}

/// Runs a `system` command.
pub async fn run(host: &Endpoint, command: Command) -> Result<(), Failure> {
    match command {
        Command::DialStdio => dial_stdio::run(host).await,
        Command::Df(args) => disk_usage::run(&Client::connect(host).await?, args).await,
        Command::Events(args) => events::run(&Client::connect(host).await?, args).await,
        Command::Info(args) => info(&Client::connect(host).await?, args).await,
        Command::Prune(args) => prune::run(&Client::connect(host).await?, args).await,
    }
}

/// Flags of `version`.
#[derive(Debug, Args)]
pub struct VersionArgs {
    /// 'json', or a Go template over {Client, Server}
    #[arg(short, long)]
    format: Option<String>,
}

/// Flags of `info`.
#[derive(Debug, Args)]
pub struct InfoArgs {
    /// 'json', or a Go template, for instance '{{.Swarm.LocalNodeState}}'
    #[arg(short, long)]
    format: Option<String>,
}

/// Prints an object as JSON or with a template.
fn formatted(object: &Row, format: &str) -> Result<(), Failure> {
    let format = if format == "json" { "{{json .}}" } else { format };
    output::line(&Format::parse(format)?.render(object)?);
    Ok(())
}

fn client(spoken: ApiVersion) -> ClientVersion {
    ClientVersion {
        version: env!("CARGO_PKG_VERSION").into(),
        api_version: spoken.to_string(),
        git_commit: option_env!("RN_GIT_COMMIT").unwrap_or_default().into(),
        os: std::env::consts::OS.into(),
        arch: go_arch(std::env::consts::ARCH).into(),
    }
}

/// `version`: the client's part is printed even if no daemon answers.
pub async fn version(host: &Endpoint, args: VersionArgs) -> Result<(), Failure> {
    let rn = Client::connect(host).await;
    let client = client(rn.as_ref().map_or(ApiVersion::NEWEST, Client::version));
    let Some(format) = &args.format else {
        emit(&client.text());
        let server: SystemVersion = rn?.get(&["version"]).json().await?;
        emit(&format!("\n{}", view::daemon::server(&server)));
        return Ok(());
    };
    let server = match rn {
        Ok(rn) => rn.get(&["version"]).object().await,
        Err(failure) => Err(failure),
    };
    formatted(&view::daemon::versions(&client, server.as_ref().ok()), format)?;
    server.map(drop)
}

/// `info`: also works outside a swarm.
pub async fn info(rn: &Client, args: InfoArgs) -> Result<(), Failure> {
    let client = client(rn.version());
    let (request, version) = (rn.get(&["info"]), rn.get(&["version"]).json::<SystemVersion>().await?);
    if let Some(format) = &args.format {
        let mut info = request.object().await?;
        info.insert("ServerVersion".into(), version.own().into());
        return formatted(&view::daemon::info(info, &client), format);
    }
    let mut info: SystemInfo = request.json().await?;
    version.own().clone_into(&mut info.server_version);
    emit(&view::daemon::info_text(&info, &client));
    for warning in &info.warnings {
        error_line(&format!("WARNING: {}", warning.trim_start_matches("WARNING: ")));
    }
    Ok(())
}
