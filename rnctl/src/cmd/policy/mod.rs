//! `policy`: the rules of a border.

pub mod flags;
mod suggestion;

use clap::{Args, Subcommand};
use docker_api::{flows::Flows, network::NetworkInspect, service::Service, time::parse_time};
use proto::{
    error::ApiError,
    model::{STACK_LABEL, ServiceSpec, Timestamp},
};

use self::suggestion::Observation;
use crate::{api::Client, exit::Failure, output};

/// Commands about rules.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the labels that allow a stack's services just the connections that were seen
    Suggest(SuggestArgs),
}

/// Flags of `policy suggest`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl policy suggest shop >rules.yml
  rnctl stack deploy -c shop.yml -c rules.yml shop")]
pub struct SuggestArgs {
    /// The stack, or a service that is in none
    stack: String,
}

/// Runs a `policy` command.
pub async fn run(rn: &Client, Command::Suggest(SuggestArgs { stack }): Command) -> Result<(), Failure> {
    rn.needs_rnd("\"policy suggest\"")?;
    let services: Vec<Service> = rn.get(&["services"]).json().await?;
    let is_meant =
        |service: &&Service| *service.spec.labels.get(STACK_LABEL).unwrap_or(&service.spec.name) == stack;
    let Some(newest) =
        services.iter().filter(is_meant).map(|service| parse_time(&service.meta.created_at)).max()
    else {
        return Err(ApiError::not_found(format!("there is no stack {stack}"))
            .help("see: rnctl stack ls")
            .into());
    };
    let flows: Flows = rn.get(&["rn", "flows"]).json().await?;
    if flows.watched_since.is_empty() {
        let error = Failure::local(format!("the daemon at {} is too old for suggestions", rn.host()));
        return Err(error.with_help("upgrade it"));
    }
    let networks: Vec<NetworkInspect> = rn.get(&["networks"]).json().await?;
    let observation = Observation {
        since: parse_time(&flows.watched_since).max(newest),
        services: services.iter().map(|service| service.spec.name.as_str()).collect(),
        drivers: networks
            .iter()
            .flat_map(|n| [(n.id.as_str(), n.driver.as_str()), (n.name.as_str(), n.driver.as_str())])
            .collect(),
        flows: &flows,
    };
    let specs = services.iter().filter(is_meant).map(|service| ServiceSpec::try_from(service.spec.clone()));
    let mut specs = specs.collect::<Result<Vec<_>, _>>()?;
    specs.sort_by(|a, b| a.name.cmp(&b.name));
    output::emit(&observation.stack_file(&stack, &specs, Timestamp::now()));
    Ok(())
}
