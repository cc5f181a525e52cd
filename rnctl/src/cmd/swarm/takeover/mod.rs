//! `swarm takeover`: moves a Docker swarm to rn on the same machines, or back. `docs/internals/takeover.md` has the design.
//!
//! * [`machines`]: the way to both daemons of each machine. [`survey`]: reads them. [`plan`]: decides what moves; pure.
//! * [`formation`]: makes rn's swarm. [`objects`]: brings networks, secrets and configs.
//! * [`group`]: the steps of a move, with [`service`], [`container`] and [`readiness`]. [`record`]: how far each has come.
//! * [`undo`] and [`finish`]: the two ends.

mod container;
mod finish;
mod formation;
mod group;
mod machines;
mod objects;
mod plan;
mod readiness;
mod record;
mod service;
mod survey;
mod undo;

use std::{collections::BTreeMap, time::Duration};

use proto::model::{Millis, Side};

use self::{
    group::Mover,
    machines::Machines,
    plan::{Choices, Plan},
    record::Journal,
    survey::Survey,
};
use crate::{
    api::Client,
    cmd::{confirm, file},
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
    /// Move only this stack or service, and what shares a network or volume with it; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "finish")]
    stack: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Go back to Docker, with the volumes as they are now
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
    /// Move this container although it has written files outside its volumes, which stay behind; may be repeated
    #[arg(long, value_name = "CONTAINER")]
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
    match args.undo {
        true => undo::run(rn, &journal, &args).await,
        false => take_over(rn, &journal, &args).await,
    }
}

async fn take_over(rn: &Client, journal: &Journal, args: &Args) -> Result<(), Failure> {
    let mut machines = Machines::discover(rn).await?;
    // These were confirmed, and a database may be waiting between its two daemons.
    for group in journal.read().groups.iter().filter(|group| !group.is_done()) {
        output::line(&format!("resume  {}: on its way to {}", group.name, group.to));
        if !args.dry_run {
            args.mover(&machines, journal).resume(&group.name).await?;
        }
    }

    let mut secrets = BTreeMap::new();
    for (name, path) in &args.secret {
        secrets.insert(name.clone(), file::content(path)?);
    }
    let survey = Survey::read(&machines, secrets).await?;
    let choices = Choices { names: &args.stack, recreate: &args.recreate };
    let plan = Plan::new(&survey, &journal.read(), &choices).map_err(Failure::local)?;
    let is_idle = plan.is_empty() && journal.read().is_formed;
    if is_idle {
        output::emit(&plan.to_string());
    } else if args.confirm(&plan.to_string(), "This moves the services and containers above to rn.")? {
        formation::form(&mut machines, &survey, journal).await?;
        objects::bring(&machines, &survey, &plan.objects, journal).await?;
    } else {
        return Ok(());
    }

    let mover = args.mover(&machines, journal);
    let mut left: Vec<&str> = plan.blocked.iter().map(String::as_str).collect();
    for group in &plan.groups {
        journal.update(|record| record.groups.push(group.clone())).await?;
        if mover.resume(&group.name).await? == Side::Docker {
            left.push(&group.name);
        }
    }
    if !left.is_empty() {
        return Err(Failure::local(format!("still in Docker: {}", left.join(", ")))
            .with_help("remove the causes named above, and run this command again"));
    }
    output::line(
        "\nTo go back: rnctl swarm takeover --undo\nWhen all is in rn and works: rnctl swarm takeover --finish",
    );
    Ok(())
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
