//! `volume`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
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
        listing::{Listing, Row},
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
    Ls(ListArgs),
    /// Show details of volumes
    #[command(mut_args(names("VOLUME", "Volumes, by name")))]
    Inspect(InspectArgs),
    /// Remove volumes with their contents
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Remove unused volumes
    Prune(PruneArgs),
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
    ],
};

pub async fn run(rn: &Client, command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create(rn, args).await,
        Command::Ls(args) => list(rn, args).await,
        Command::Inspect(args) => args.print(async |name| rn.get(&["volumes", name]).object().await).await,
        Command::Rm(args) => remove(rn, args).await,
        Command::Prune(args) => prune(rn, args).await,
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

async fn list(rn: &Client, args: ListArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &docker_api::volume::FILTERS)?
        .one_of("dangling", &["true", "false", "1", "0"])?;
    let found: Value = rn.get(&["volumes"]).filters(&filters).json().await?;
    let mut rows: Vec<Row> = found["Volumes"].as_array().into_iter().flatten().map(row).collect();
    let name = |row: &Row| row.get("Name").and_then(Value::as_str).unwrap_or_default().to_owned();
    rows.sort_by_key(name);
    LISTING.print(&rows, &args.list)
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
