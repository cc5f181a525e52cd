//! `image prune`.

use clap::Args;
use serde_json::Value;

use super::removal_lines;
use crate::{
    api::Client,
    cmd::{
        all_nodes::{self, Pruned},
        confirm,
    },
    exit::Failure,
    output::{self, emit, filter::Filters, units},
};

/// Flags of `image prune`.
#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Remove all unused images, not only those without a tag
    #[arg(short, long)]
    all: bool,
    /// On all nodes of the swarm; on a manager. With --all, what services and their rollbacks need stays
    #[arg(long)]
    all_nodes: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Remove only some: until=TIMESTAMP|DURATION, label=KEY[=VALUE], label!=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
}

/// The images that a prune removes.
#[derive(Clone, Copy)]
pub enum Which {
    /// Those without a tag.
    Dangling,
    /// Those without a container.
    Unused,
    /// Not those that the swarm needs: there might be no node left to copy them from.
    Unneeded,
}

impl Which {
    /// By the flags `--all` and `--all-nodes`.
    pub fn of(all: bool, all_nodes: bool) -> Self {
        match (all, all_nodes) {
            (false, _) => Self::Dangling,
            (true, false) => Self::Unused,
            (true, true) => Self::Unneeded,
        }
    }

    /// For the question, in Docker's words.
    pub fn words(self) -> &'static str {
        match self {
            Self::Dangling => "all dangling images",
            Self::Unused => "all images without at least one container associated to them",
            Self::Unneeded => "all images that no container, service or rollback needs",
        }
    }

    /// Adds the filters that select them.
    pub fn select(self, filters: Filters) -> Filters {
        match self {
            Self::Dangling => filters.with("dangling", "true"),
            Self::Unused => filters.with("dangling", "false"),
            Self::Unneeded => filters.with("dangling", "false").with("rn.keep-needed", "true"),
        }
    }
}

/// Runs `image prune`.
pub async fn run(rn: &Client, args: PruneArgs) -> Result<(), Failure> {
    let which = Which::of(args.all, args.all_nodes);
    let filters =
        which.select(Filters::parse(&args.filter, &["until", "label", "label!"])?.with_moments("until")?);
    let nodes = if args.all_nodes { Some(all_nodes::list(rn).await?) } else { None };
    let place = if args.all_nodes { ", on all nodes" } else { "" };
    if !confirm::asked(args.force, &format!("WARNING! This will remove {}{place}.", which.words()))? {
        return Ok(());
    }
    let prune = async |rn: &Client, pruned: &mut Pruned| {
        let gone: Value = rn.post(&["images", "prune"]).filters(&filters).json().await?;
        pruned.add("Deleted Images:", &removal_lines(&gone["ImagesDeleted"], ("untagged", "deleted")), &gone);
        Ok(())
    };
    if let Some(nodes) = nodes {
        return all_nodes::prune(&nodes, prune).await;
    }
    let mut pruned = Pruned::default();
    prune(rn, &mut pruned).await?;
    emit(&pruned.text);
    output::line(&format!("Total reclaimed space: {}", units::decimal(pruned.space)));
    Ok(())
}
