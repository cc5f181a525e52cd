//! `swarm takeover`: moves a Docker swarm to rn on the same machines, or back. `docs/internals/takeover.md` has the design.
//!
//! * [`machines`]: the way to both daemons of each machine. [`survey`]: reads them. [`plan`]: decides what moves; pure.
//! * [`formation`]: makes rn's swarm. [`objects`]: brings networks, secrets and configs.
//! * [`group`]: the steps of a move, with [`preparation`], [`swap`], [`ports`] and [`readiness`]. [`record`]: how far each has come.
//! * What moves: a [`service`] with its [`definition`] and [`placement`], and a [`container`].
//! * [`run`]: the command in either direction. [`finish`]: its end.

mod container;
mod definition;
mod finish;
mod formation;
mod group;
mod machines;
mod objects;
mod placement;
mod plan;
mod ports;
mod preparation;
mod readiness;
mod record;
mod run;
mod service;
mod survey;
mod swap;

use std::time::Duration;

use futures::future::join_all;
use proto::model::{Millis, Side};

use self::{group::Mover, machines::Machines, record::Journal};
use crate::{
    api::Client,
    cmd::confirm,
    exit::Failure,
    output,
    parse::{keyval, units},
};

/// Flags of `swarm takeover`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rnctl swarm takeover --dry-run       # on one of Docker's managers: only show the plan
  rnctl swarm takeover --stack shop    # one stack, and what shares a network with it
  rnctl swarm takeover                 # all the rest; also continues an interrupted run
  rnctl swarm takeover --undo          # back to Docker, with all that was written meanwhile
  rnctl swarm takeover --finish        # leave Docker's swarm for good")]
pub struct Args {
    /// Move only this stack, service, container or volume, and what shares a network or volume with it; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "finish")]
    stack: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Go back to Docker, with the services and volumes as they are now
    #[arg(long, conflicts_with = "finish")]
    undo: bool,
    /// Let all machines leave Docker's swarm; there is no way back afterwards
    #[arg(long)]
    finish: bool,
    /// How long a group may take to become ready before it goes back
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::duration)]
    timeout: Millis,
    /// How long open connections may keep the old tasks running
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = units::duration)]
    drain_timeout: Millis,
    /// Move this container although it has written files outside its volumes, which stay behind, or this service although it is not
    /// meant to run twice; may be repeated
    #[arg(long, value_name = "NAME")]
    recreate: Vec<String>,
    /// Content of a secret that cannot be read from Docker's files; may be repeated
    #[arg(long, value_name = "NAME=FILE", value_parser = keyval::strict_pair)]
    secret: Vec<(String, String)>,
}

impl Args {
    /// Shows what would be done, and says whether to do it.
    fn confirm(&self, plan: &str, question: &str) -> Result<bool, Failure> {
        output::emit(plan);
        if self.dry_run {
            return Ok(false);
        }
        match confirm::asked(self.yes, &format!("\n{question}"))? {
            true => Ok(true),
            false => {
                Err(Failure::local("nothing was changed").with_help("to go on without a question, add --yes"))
            }
        }
    }

    fn mover<'a>(&self, machines: &'a Machines, journal: &'a Journal) -> Mover<'a> {
        let (ready, drain) =
            (Duration::from_millis(self.timeout.0), Duration::from_millis(self.drain_timeout.0));
        Mover::new(machines, journal, ready, drain)
    }
}

pub(super) async fn run(rn: &Client, args: Args) -> Result<(), Failure> {
    rn.needs_rnd("swarm takeover")?;
    let journal = Journal::open(rn, args.dry_run).await?;
    if args.finish {
        return finish::run(rn, &journal, &args).await;
    }
    if journal.read().is_finishing {
        return Err(Failure::local("some machines have already left Docker's swarm")
            .with_help("complete that: rnctl swarm takeover --finish"));
    }
    run::towards(if args.undo { Side::Docker } else { Side::Rn }, rn, &journal, &args).await
}

/// The command that takes what has this name to a side.
fn command(to: Side, name: &str) -> String {
    format!("rnctl swarm takeover{} --stack {name}", if to == Side::Docker { " --undo" } else { "" })
}

/// Lets all come to their end, so that none is left in the middle of a step.
async fn together<T>(
    all: impl IntoIterator<Item = T>,
    work: impl AsyncFn(T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    join_all(all.into_iter().map(|one| work(one))).await.into_iter().collect()
}

/// Says which object an error is about.
fn about(object: impl std::fmt::Display) -> impl FnOnce(Failure) -> Failure {
    move |failure| match failure {
        Failure::Daemon(error) => {
            Failure::Local { message: format!("{object}: {}", error.message), help: error.help }
        }
        Failure::Local { message, help } => Failure::Local { message: format!("{object}: {message}"), help },
        other => other,
    }
}

/// Repeats `check` until it has a result; none after `limit`.
async fn poll<T>(
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let begun = tokio::time::Instant::now();
    loop {
        match check().await? {
            None if begun.elapsed() < limit => tokio::time::sleep(POLL_INTERVAL).await,
            found => return Ok(found),
        }
    }
}

/// Repeats a request that may fail while managers elect a leader, a node connects, or an object's version changes.
async fn retry<T>(mut request: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
    match poll(RETRY_TIMEOUT, async || Ok(request().await.ok())).await? {
        Some(result) => Ok(result),
        None => request().await,
    }
}

/// None if the object does not exist.
fn found<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
