//! `start`, `stop`, `restart`, `kill`, `pause`, `unpause`, `rename`, `rm`, `wait` and `prune`.

use clap::Args;
use proto::model::Millis;
use serde_json::Value;

use super::config::seconds;
use crate::{
    api::Client,
    cmd::{
        args::{each, echo_each},
        attach::{self, Ended, Session},
        confirm,
    },
    exit::Failure,
    output::{self, filter::Filters, units::decimal},
    parse::units,
};

/// Containers.
#[derive(Debug, Args)]
pub struct NamesArgs {
    /// Containers, by name or id
    #[arg(value_name = "CONTAINER", required = true)]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub struct StartArgs {
    /// Attach to the output, and exit with the container's exit code
    #[arg(short, long)]
    attach: bool,
    /// Attach to standard input too, if it is open
    #[arg(short, long)]
    interactive: bool,
    /// Key sequence to detach from the container [default: ctrl-p,ctrl-q]
    #[arg(long, value_name = "KEYS", default_value = "", hide_default_value = true)]
    detach_keys: String,
    #[command(flatten)]
    names: NamesArgs,
}

/// Flags of `stop` and `restart`.
#[derive(Debug, Args)]
pub struct StopArgs {
    /// Seconds between the stop signal and SIGKILL, -1 for no limit [default: the container's]
    #[arg(short, long, visible_alias = "timeout", value_name = "SECONDS", value_parser = units::stop_timeout)]
    time: Option<Millis>,
    /// Signal to send instead of the container's stop signal
    #[arg(short, long, value_name = "SIGNAL", value_parser = units::signal)]
    signal: Option<String>,
    #[command(flatten)]
    names: NamesArgs,
}

#[derive(Debug, Args)]
pub struct KillArgs {
    /// The signal to send
    #[arg(short, long, default_value = "KILL")]
    signal: String,
    #[command(flatten)]
    names: NamesArgs,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Kill running containers first
    #[arg(short, long)]
    force: bool,
    /// Also remove their anonymous volumes
    #[arg(short, long)]
    volumes: bool,
    /// Remove the link CONTAINER/ALIAS instead of a container
    #[arg(short, long)]
    link: bool,
    #[command(flatten)]
    names: NamesArgs,
}

#[derive(Debug, Args)]
pub struct RenameArgs {
    /// The container, by name or id
    container: String,
    /// Its new name
    new_name: String,
}

#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Remove only some: until=TIMESTAMP|DURATION, label=KEY[=VALUE], label!=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
}

impl NamesArgs {
    /// For these containers.
    pub fn of(containers: Vec<String>) -> Self {
        Self { containers }
    }
}

async fn started(rn: &Client, key: &str) -> Result<(), Failure> {
    rn.post(&["containers", key, "start"]).done().await
}

pub async fn start(rn: &Client, args: StartArgs) -> Result<(), Failure> {
    if !args.attach && !args.interactive {
        return echo_each(&args.names.containers, async |key| started(rn, key).await).await;
    }
    let [key] = args.names.containers.as_slice() else {
        return Err(Failure::local("you cannot start and attach multiple containers at once"));
    };
    let detail = rn.get(&["containers", key, "json"]).object().await?;
    let how = attach::attach_config(&detail, args.interactive, args.detach_keys);
    attach::check_terminal(how.streams.stdin, how.tty)?;
    let runs = detail.get("State").is_some_and(|state| state["Running"] == true);
    let removed = detail.get("HostConfig").is_some_and(|host| host["AutoRemove"] == true);
    let until = match (runs, removed) {
        (true, _) => "not-running",
        (false, true) => "removed",
        (false, false) => "next-exit",
    };
    let session = Session::open(rn, how.clone(), until).await?;
    let signals = tokio::spawn(attach::pass_signals(rn.clone(), how.container.clone()));
    let client = rn.clone();
    let carried = tokio::spawn(async move { session.carry(&client).await });
    if let Err(failure) = started(rn, &how.container).await {
        carried.abort();
        // It restores the terminal.
        let _ = carried.await;
        return Err(failure);
    }
    let _size = attach::follow_size(rn, &how);
    let ended = carried.await.map_err(|e| Failure::local(e.to_string()))?;
    signals.abort();
    match ended? {
        Ended::Exited(0) | Ended::Detached => Ok(()),
        Ended::Exited(code) => Err(Failure::Code(code)),
    }
}

impl StopArgs {
    async fn each(self, rn: &Client, verb: &'static str) -> Result<(), Failure> {
        let (time, signal) = (self.time.map(seconds), self.signal.as_deref());
        let act = async |key: &str| {
            rn.post(&["containers", key, verb]).query_opt("t", time).query_opt("signal", signal).done().await
        };
        echo_each(&self.names.containers, act).await
    }
}

pub async fn stop(rn: &Client, args: StopArgs) -> Result<(), Failure> {
    args.each(rn, "stop").await
}

pub async fn restart(rn: &Client, args: StopArgs) -> Result<(), Failure> {
    args.each(rn, "restart").await
}

pub async fn kill(rn: &Client, args: KillArgs) -> Result<(), Failure> {
    let signal = &args.signal;
    let act = async |key: &str| rn.post(&["containers", key, "kill"]).query("signal", signal).done().await;
    echo_each(&args.names.containers, act).await
}

pub async fn pause(rn: &Client, args: NamesArgs) -> Result<(), Failure> {
    echo_each(&args.containers, async |key| rn.post(&["containers", key, "pause"]).done().await).await
}

pub async fn unpause(rn: &Client, args: NamesArgs) -> Result<(), Failure> {
    echo_each(&args.containers, async |key| rn.post(&["containers", key, "unpause"]).done().await).await
}

pub async fn rename(rn: &Client, args: RenameArgs) -> Result<(), Failure> {
    rn.post(&["containers", &args.container, "rename"]).query("name", args.new_name).done().await
}

pub async fn remove(rn: &Client, args: RemoveArgs) -> Result<(), Failure> {
    let (force, volumes, link) = (args.force, args.volumes, args.link);
    let act = async |key: &str| {
        let remove = rn.delete(&["containers", key]).flag("force", force).flag("v", volumes);
        remove.flag("link", link).done().await
    };
    echo_each(&args.names.containers, act).await
}

/// `wait`: prints the exit code of each container once it has ended.
pub async fn wait(rn: &Client, args: NamesArgs) -> Result<(), Failure> {
    let wait = async |key: &str| attach::exit_code(rn.post(&["containers", key, "wait"]).send().await?).await;
    each(&args.containers, async |key| wait(key).await.map(|code| output::line(&code.to_string()))).await
}

pub async fn prune(rn: &Client, args: PruneArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &["until", "label", "label!"])?.with_moments("until")?;
    if !confirm::asked(args.force, "WARNING! This will remove all stopped containers.")? {
        return Ok(());
    }
    let gone: Value = rn.post(&["containers", "prune"]).filters(&filters).json().await?;
    say_pruned("Deleted Containers:", &gone["ContainersDeleted"], &gone["SpaceReclaimed"]);
    Ok(())
}

/// Prints the result of a `prune`.
pub fn say_pruned(heading: &str, gone: &Value, space: &Value) {
    let names: Vec<&str> = gone.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if !names.is_empty() {
        output::line(&format!("{heading}\n{}\n", names.join("\n")));
    }
    output::line(&format!("Total reclaimed space: {}", decimal(space.as_u64().unwrap_or_default())));
}
