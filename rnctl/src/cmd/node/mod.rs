//! `node`.

mod drain;
pub(super) mod relay;

use clap::{Args, Subcommand};
use docker_api::{
    dry_run::{Changes, NodeChange},
    node::DockerNode,
    swarm::ClusterInfo,
};
use proto::model::Role;
use serde_json::Value;

use super::{
    args::{ListArgs, PrettyInspectArgs, each, echo_each, help, names},
    dry_run,
    service::ps,
    swarm::Availability,
};
use crate::{
    api::Client,
    context::endpoint::Endpoint,
    exit::Failure,
    output::{self, filter::Filters, listing::Row, omitted},
    parse::keyval,
    view::{self, node::LISTING},
};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the nodes of the swarm
    #[command(visible_alias = "list")]
    #[command(mut_args(help(
        "filter",
        "Show only some: id=, name=, role=, membership=, node.label=, label= (of the engine)"
    )))]
    Ls(ListArgs),
    /// Show details of nodes
    #[command(mut_args(names("NODE", "Nodes, by id or host name; 'self' is this node")))]
    Inspect(PrettyInspectArgs),
    /// List the tasks of nodes
    Ps(PsArgs),
    /// Change a node
    Update(UpdateArgs),
    /// Move a node's tasks to other nodes, and wait until it is empty
    Drain(drain::DrainArgs),
    /// Promote nodes to managers
    Promote(Names),
    /// Demote managers to workers
    Demote(Names),
    /// Remove nodes from the swarm
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
}

#[derive(Debug, Args)]
pub struct PsArgs {
    /// Nodes, by id or host name
    #[arg(value_name = "NODE", default_value = "self")]
    nodes: Vec<String>,
    #[command(flatten)]
    flags: ps::PsFlags,
}

#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// The node, by id or host name
    node: String,
    /// Whether the node gets tasks
    #[arg(long, value_enum)]
    availability: Option<Availability>,
    /// Add or change a label; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    label_add: Vec<(String, String)>,
    /// Remove a label; may be repeated
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// The node's role
    #[arg(long, value_enum)]
    role: Option<super::swarm::Role>,
    /// Show what would change and what would go wrong, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Nodes.
#[derive(Debug, Args)]
pub struct Names {
    /// Nodes, by id or host name
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Remove a node even if it is not down
    #[arg(short, long)]
    force: bool,
    /// Nodes, by id or host name
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
}

pub async fn run(host: &Endpoint, command: Command) -> Result<(), Failure> {
    let rn = &Client::connect(host).await?;
    match command {
        Command::Ls(args) => list(rn, args).await,
        Command::Inspect(args) => inspect(rn, args).await,
        Command::Ps(args) => {
            let mut keys = Vec::new();
            for key in &args.nodes {
                keys.push(resolve(rn, key).await?);
            }
            ps::of_nodes(rn, keys, args.flags).await
        }
        Command::Update(args) => update(rn, args).await,
        Command::Drain(args) => drain::run(rn, args).await,
        Command::Promote(args) => change_roles(rn, &args.nodes, Role::Manager).await,
        Command::Demote(args) => change_roles(rn, &args.nodes, Role::Worker).await,
        Command::Rm(args) => remove(rn, args).await,
    }
}

async fn list(rn: &Client, args: ListArgs) -> Result<(), Failure> {
    let known = ["id", "name", "role", "membership", "node.label", "label"];
    let filters = Filters::parse(&args.filter, &known)?
        .one_of("role", &["worker", "manager"])?
        .one_of("membership", &["accepted", "pending"])?;
    let mut nodes: Vec<DockerNode> = rn.get(&["nodes"]).filters(&filters).json().await?;
    let key = |n: &DockerNode| (n.description.hostname.clone(), n.id.clone());
    nodes.sort_by_cached_key(key);
    let own = own_id(rn).await?;
    // Additional information, so an error does not matter.
    let swarm: Option<ClusterInfo> = rn.get(&["swarm"]).json().await.ok();
    let mut rows: Vec<_> = nodes.iter().map(|n| view::node::row(n, &own, swarm.as_ref())).collect();
    let is_well = nodes.iter().all(|node| view::node::conditions(node).is_empty());
    let listing = if is_well { LISTING } else { view::node::WITH_CONDITIONS };
    let is_inside =
        |node: &DockerNode| node.status.addr.parse().ok().and_then(proto::model::VpnNumber::of).is_some();
    if !(rn.is_rnd() && nodes.iter().any(is_inside)) {
        return listing.print(&rows, &args.list);
    }
    let wireguard: docker_api::swarm::wireguard::Wireguard = rn.get(&["rn", "wireguard"]).json().await?;
    for (row, node) in rows.iter_mut().zip(&nodes) {
        let path = wireguard.paths.iter().find(|path| path.node_id == node.id);
        row.insert("Path".into(), path.map(ToString::to_string).unwrap_or_default().into());
    }
    listing.print(&rows, &listing.with_last_column("Path", &args.list))
}

/// This node's id in the swarm; empty if it is not in one.
async fn own_id(rn: &Client) -> Result<String, Failure> {
    let info = rn.get(&["info"]).object().await?;
    let id = info.get("Swarm").and_then(|swarm| swarm.get("NodeID")).and_then(Value::as_str);
    Ok(id.unwrap_or_default().to_owned())
}

async fn resolve(rn: &Client, key: &str) -> Result<String, Failure> {
    if key != "self" {
        return Ok(key.to_owned());
    }
    let id = own_id(rn).await?;
    if id.is_empty() {
        return Err(Failure::local("this node is not part of a swarm")
            .with_help("start one with `rnctl swarm init`, or join one with `rnctl swarm join`"));
    }
    Ok(id)
}

/// Finds a node, as the daemon describes it.
pub async fn find(rn: &Client, key: &str) -> Result<Row, Failure> {
    let mut row = rn.get(&["nodes", &resolve(rn, key).await?]).object().await?;
    omitted::complete(&mut row, &view::empty::node());
    Ok(row)
}

pub(super) async fn fetch(rn: &Client, key: &str) -> Result<DockerNode, Failure> {
    rn.get(&["nodes", &resolve(rn, key).await?]).json().await
}

async fn inspect(rn: &Client, args: PrettyInspectArgs) -> Result<(), Failure> {
    let describe = async |key: &str| Ok(view::pretty::node(&fetch(rn, key).await?));
    args.print(async |key| find(rn, key).await, describe).await
}

/// Updates a node's spec at the version that was read.
async fn change(rn: &Client, node: &DockerNode) -> Result<(), Failure> {
    rn.post(&["nodes", &node.id, "update"])
        .query("version", node.meta.version.index)
        .body(&node.spec)
        .done()
        .await
}

/// The same for a dry run.
fn changes(node: &DockerNode) -> Changes {
    let change =
        NodeChange { id: node.id.clone(), version: node.meta.version.index, spec: node.spec.clone() };
    Changes { nodes: vec![change], ..Changes::default() }
}

async fn update(rn: &Client, args: UpdateArgs) -> Result<(), Failure> {
    let mut node = fetch(rn, &args.node).await?;
    let spec = &mut node.spec;
    if let Some(availability) = args.availability {
        spec.availability = availability.as_str().into();
    }
    if let Some(role) = args.role {
        spec.role = match role {
            super::swarm::Role::Worker => Role::Worker,
            super::swarm::Role::Manager => Role::Manager,
        }
        .to_string();
    }
    spec.labels.extend(args.label_add.iter().cloned());
    for key in &args.label_rm {
        // As in docker/cli, removing a missing label is an error.
        spec.labels.remove(key).ok_or_else(|| {
            Failure::local(format!("key {key} doesn't exist in node's labels"))
                .with_help(format!("to see the node's labels: rnctl node inspect {}", args.node))
        })?;
    }
    if matches!(args.role, Some(super::swarm::Role::Worker)) {
        relay::warn(rn, relay::Change::Demotion(&node.id)).await;
    }
    if args.dry_run {
        return dry_run::run(rn, &changes(&node)).await;
    }
    if matches!(args.availability, Some(Availability::Drain)) {
        drain::warn(rn, &node).await;
    }
    change(rn, &node).await?;
    output::line(&args.node);
    Ok(())
}

async fn change_roles(rn: &Client, keys: &[String], role: Role) -> Result<(), Failure> {
    each(keys, async |key| change_role(rn, key, role).await.map(|text| output::line(&text))).await
}

async fn change_role(rn: &Client, key: &str, role: Role) -> Result<String, Failure> {
    let mut node = fetch(rn, key).await?;
    if node.spec.role == role.as_str() {
        return Ok(format!("Node {key} is already a {role}."));
    }
    if role == Role::Worker {
        relay::warn(rn, relay::Change::Demotion(&node.id)).await;
    }
    node.spec.role = role.to_string();
    change(rn, &node).await?;
    Ok(match role {
        Role::Manager => format!("Node {key} promoted to a manager in the swarm."),
        Role::Worker => format!("Manager {key} demoted in the swarm."),
    })
}

async fn remove(rn: &Client, args: RemoveArgs) -> Result<(), Failure> {
    let remove = async |key: &str| {
        if let Ok(node) = rn.get(&["nodes", key]).json::<DockerNode>().await {
            relay::warn(rn, relay::Change::Removal(&node.id)).await;
        }
        rn.delete(&["nodes", key]).flag("force", args.force).done().await
    };
    echo_each(&args.nodes, remove).await
}
