//! `stack import`: creates the objects of a Docker swarm in this swarm. The Docker swarm is only read.
//!
//! * [`swarm`]: reads all objects of a swarm. [`convert`]: converts an object to the request that creates it here; pure.
//! * [`plan`]: decides what to create, what exists already, and what cannot be imported; pure. [`make`]: carries it out.

pub mod convert;
pub mod make;
mod plan;
pub mod swarm;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use clap::Args;

use self::{
    plan::{Decision, PlanOptions},
    swarm::Swarm,
};
use super::manages;
use crate::{
    api::Client,
    cmd::file,
    context::{Contexts, endpoint::Endpoint},
    exit::Failure,
    output,
    parse::keyval,
};

/// Flags of `stack import`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl stack import --dry-run                                 # on one of Docker's managers: only show the plan
  rnctl stack import --from ssh://root@old --secret key=./key  # import everything
  rnctl stack import --idle shop                               # one stack, without tasks until you scale its services")]
pub struct ImportArgs {
    /// Stacks and services to import, with everything that they use [default: all]
    #[arg(value_name = "STACK|SERVICE")]
    names: Vec<String>,
    /// A manager of the Docker swarm: unix:///path, tcp://host:port, ssh://[user@]host, or the name of a context
    #[arg(long, value_name = "HOST|CONTEXT", default_value = "unix:///var/run/docker.sock")]
    from: String,
    /// Print the plan without creating anything
    #[arg(long)]
    dry_run: bool,
    /// Skip what cannot be imported; otherwise nothing is created if there is such an object
    #[arg(long)]
    partial: bool,
    /// Create services without tasks, to be scaled up once Docker's have stopped
    #[arg(long)]
    idle: bool,
    /// Content of a secret, NAME=FILE, which Docker does not reveal; may be repeated
    #[arg(long, value_name = "NAME=FILE", value_parser = keyval::strict_pair)]
    secret: Vec<(String, String)>,
    /// Send the credentials for the images' registries to the nodes
    #[arg(long)]
    with_registry_auth: bool,
}

/// Runs `stack import`.
pub(super) async fn run(host: &Endpoint, args: ImportArgs) -> Result<(), Failure> {
    let mut secrets = BTreeMap::new();
    for (name, path) in &args.secret {
        secrets.insert(name.clone(), file::content(path)?);
    }
    let docker = connect(&args.from).await?;
    if !manages(&docker).await? {
        return Err(Failure::local(format!("the daemon at {} is not a swarm manager", docker.host()))
            .with_help("specify a manager with --from; `docker node ls` lists them"));
    }
    let rn = Client::connect(host).await?;
    super::must_manage(&rn).await?;

    let theirs = Swarm::read(&docker).await?.with_contents(&docker).await?;
    let ours = Swarm::read(&rn).await?;
    let wanted = PlanOptions { names: &args.names, secrets: &secrets, idle: args.idle };
    let plan = plan::plan(&theirs, &ours, &wanted).map_err(Failure::local)?;
    output::emit(&plan.text());
    if args.dry_run {
        return Ok(());
    }
    let refused =
        plan.entries.iter().filter(|entry| matches!(entry.decision, Decision::Impossible(_))).count();
    if refused > 0 && !args.partial {
        return Err(Failure::local(format!(
            "nothing was imported, because {refused} of these objects cannot be imported"
        ))
        .with_help("follow the advice in the plan, or skip them with --partial"));
    }
    make::all(&rn, plan.entries, args.with_registry_auth).await?;
    if !plan.start.is_empty() {
        let all = plan.start.join(" ");
        output::line(&format!("Start each service once Docker's has stopped: rnctl service scale {all}"));
    }
    Ok(())
}

/// Connects to Docker's daemon: a host, or a context, which may have certificates.
async fn connect(from: &str) -> Result<Client, Failure> {
    let is_host = from.contains("://") || from.starts_with('/');
    let endpoint = if is_host { Endpoint::new(from, None) } else { Contexts::load()?.get(from)?.endpoint() };
    Client::connect(&endpoint).await.map_err(|failure| match failure {
        // The original hint is about rn's own daemon.
        Failure::Local { message, .. } => {
            let message = message.replace("the rn daemon", "the Docker daemon");
            let message = message.replace("Is rnd running?", "Is dockerd running?");
            Failure::local(message).with_help(
                "run this as root on one of Docker's managers, or specify one with --from ssh://root@HOST",
            )
        }
        other => other,
    })
}
