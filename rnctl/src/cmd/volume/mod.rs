//! `volume`.

mod archive;
pub mod moves;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    all_nodes::{self, Node},
    args::{InspectArgs, ListArgs, echo_each, help, names},
    confirm,
    container::lifecycle::say_pruned,
};
use crate::{
    api::Client,
    exit::Failure,
    output::{
        self,
        filter::Filters,
        listing::{ListFlags, Listing, Row},
    },
    parse::keyval,
    view::Object,
};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a volume
    Create(CreateArgs),
    /// List this machine's volumes
    #[command(visible_alias = "list")]
    #[command(mut_args(help("filter", "Show only some: name=, label=, driver=, dangling=true|false")))]
    Ls(LsArgs),
    /// Show details of volumes
    #[command(mut_args(names("VOLUME", "Volumes, by name")))]
    Inspect(InspectArgs),
    /// Remove volumes with their contents
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Remove unused volumes
    Prune(PruneArgs),
    /// Write a volume's files as a tar archive
    Export(archive::ExportArgs),
    /// Fill a new or empty volume from a tar archive
    Import(archive::ImportArgs),
    /// Move a volume to another node, with the tasks that use it; on a manager
    Move(moves::MoveArgs),
    /// List the moves that are under way, and the latest that have ended; on a manager
    Moves(ListFlags),
}

#[derive(Debug, Args)]
pub struct LsArgs {
    /// Show the volumes of all nodes of the swarm; on a manager
    #[arg(long)]
    all_nodes: bool,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the volume [default: a generated one]
    #[arg(value_name = "VOLUME", default_value = "", hide_default_value = true)]
    name: String,
    /// Its driver
    #[arg(short, long, default_value = "local")]
    driver: String,
    /// Set a label; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    label: Vec<(String, String)>,
    /// Option for the driver; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = keyval::strict_pair)]
    opt: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Ignore volumes that do not exist
    #[arg(short, long)]
    force: bool,
    /// Volumes, by name
    #[arg(value_name = "VOLUME", required = true)]
    volumes: Vec<String>,
}

#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Remove named volumes too, not only anonymous ones
    #[arg(short, long)]
    all: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Remove only some: label=KEY[=VALUE], label!=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
}

const LISTING: Listing = Listing {
    table: "{{.Driver}}\\t{{.Name}}",
    quiet: "{{.Name}}",
    configured: |c| c.volumes_format,
    headings: &[
        ("Driver", "DRIVER"),
        ("Name", "VOLUME NAME"),
        ("Scope", "SCOPE"),
        ("Mountpoint", "MOUNTPOINT"),
        ("Labels", "LABELS"),
        ("Label", "LABEL"),
        ("Node", "NODE"),
    ],
};

pub async fn run(rn: &Client, command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create(rn, args).await,
        Command::Ls(args) => list(rn, args).await,
        Command::Inspect(args) => args.print(async |name| rn.get(&["volumes", name]).object().await).await,
        Command::Rm(args) => remove(rn, args).await,
        Command::Prune(args) => prune(rn, args).await,
        Command::Export(args) => archive::export(rn, args).await,
        Command::Import(args) => archive::import(rn, args).await,
        Command::Move(args) => moves::run(rn, args).await,
        Command::Moves(flags) => moves::list(rn, flags).await,
    }
}

async fn create(rn: &Client, args: CreateArgs) -> Result<(), Failure> {
    let body = json!({
        "Name": args.name, "Driver": args.driver, "DriverOpts": keyval::map(&args.opt), "Labels": keyval::map(&args.label),
    });
    let made: Value = rn.post(&["volumes", "create"]).body(&body).json().await?;
    output::line(made["Name"].as_str().unwrap_or_default());
    Ok(())
}

fn row(volume: &Value) -> Row {
    let text = |key: &str| volume[key].as_str().unwrap_or_default();
    Object::default()
        .with("Driver", text("Driver"))
        .with("Name", text("Name"))
        .with("Scope", text("Scope"))
        .with("Mountpoint", text("Mountpoint"))
        .labels(volume["Labels"].clone())
        .build()
}

async fn list(rn: &Client, LsArgs { all_nodes, list: args }: LsArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &docker_api::volume::FILTERS)?
        .one_of("dangling", &["true", "false", "1", "0"])?;
    if !all_nodes {
        return LISTING.print(&rows(rn, &filters).await?, &args.list);
    }
    let rows_of = async |node: &Node| {
        let mut rows = rows(&node.rn, &filters).await?;
        for row in &mut rows {
            row.insert("Node".into(), node.name.as_str().into());
        }
        Ok(rows)
    };
    let flags = LISTING.with_first_column("Node", &args.list);
    all_nodes::print(&all_nodes::list(rn).await?, &LISTING, &flags, rows_of).await
}

async fn rows(rn: &Client, filters: &Filters) -> Result<Vec<Row>, Failure> {
    let found: Value = rn.get(&["volumes"]).filters(filters).json().await?;
    let mut rows: Vec<Row> = found["Volumes"].as_array().into_iter().flatten().map(row).collect();
    let name = |row: &Row| row.get("Name").and_then(Value::as_str).unwrap_or_default().to_owned();
    rows.sort_by_key(name);
    Ok(rows)
}

async fn remove(rn: &Client, args: RemoveArgs) -> Result<(), Failure> {
    echo_each(&args.volumes, async |name| {
        rn.delete(&["volumes", name]).flag("force", args.force).done().await
    })
    .await
}

async fn prune(rn: &Client, args: PruneArgs) -> Result<(), Failure> {
    let mut filters = Filters::parse(&args.filter, &["label", "label!"])?;
    // Before version 1.42, daemons always remove all volumes and do not support this filter.
    if args.all && rn.version() >= docker_api::request::version::ApiVersion::minor(42) {
        filters = filters.with("all", "true");
    }
    let which = if args.all { "all" } else { "anonymous" };
    let warning =
        format!("WARNING! This will remove {which} local volumes not used by at least one container.");
    if !confirm::asked(args.force, &warning)? {
        return Ok(());
    }
    let gone: Value = rn.post(&["volumes", "prune"]).filters(&filters).json().await?;
    say_pruned("Deleted Volumes:", &gone["VolumesDeleted"], &gone["SpaceReclaimed"]);
    Ok(())
}
