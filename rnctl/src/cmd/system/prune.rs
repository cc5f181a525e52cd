//! `system prune`.

use clap::Args;
use serde_json::Value;

use crate::{
    api::Client,
    cmd::{
        all_nodes::{self, Pruned},
        confirm,
        image::{self, prune::Which},
    },
    exit::Failure,
    output::{self, emit, filter::Filters, units},
};

/// Flags of `system prune`.
#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Remove all unused images, not only those without a tag
    #[arg(short, long)]
    all: bool,
    /// On all nodes of the swarm; on a manager. With --all, the images that services and their rollbacks need stay
    #[arg(long)]
    all_nodes: bool,
    /// Remove anonymous volumes too
    #[arg(long)]
    volumes: bool,
    /// Remove only some: until=TIMESTAMP|DURATION, label=KEY[=VALUE], label!=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
}

/// A kind of objects: its API path, the heading in the output, and the field in the answer.
type Kind = (&'static str, &'static str, &'static str);

const CONTAINERS: Kind = ("containers", "Deleted Containers:", "ContainersDeleted");
const NETWORKS: Kind = ("networks", "Deleted Networks:", "NetworksDeleted");
const VOLUMES: Kind = ("volumes", "Deleted Volumes:", "VolumesDeleted");
const IMAGES: Kind = ("images", "Deleted Images:", "ImagesDeleted");
const BUILDS: Kind = ("build", "Deleted build cache objects:", "CachesDeleted");

impl PruneArgs {
    fn filters(&self) -> Result<Filters, Failure> {
        Filters::parse(&self.filter, &["until", "label", "label!"])?.with_moments("until")
    }

    fn images(&self) -> Which {
        Which::of(self.all, self.all_nodes)
    }

    /// The list of what will be removed, in Docker's words.
    fn warning(&self) -> String {
        let volumes = "all anonymous volumes not used by at least one container";
        let builds = if self.all { "all build cache" } else { "unused build cache" };
        let mut kinds = vec!["all stopped containers", "all networks not used by at least one container"];
        kinds.extend(self.volumes.then_some(volumes));
        kinds.extend([self.images().words(), builds]);
        let mut text =
            format!("WARNING! This will remove{}:\n", if self.all_nodes { ", on all nodes" } else { "" });
        kinds.iter().for_each(|kind| text += &format!("  - {kind}\n"));
        if !self.filter.is_empty() {
            text += "\n  Items to be pruned will be filtered with:\n";
            self.filter.iter().for_each(|filter| text += &format!("  - {filter}\n"));
        }
        text
    }
}

/// Runs `system prune`.
pub async fn run(rn: &Client, args: PruneArgs) -> Result<(), Failure> {
    let filters = args.filters()?;
    if args.volumes && filters.has("until") {
        return Err(Failure::local("ERROR: The \"until\" filter is not supported with \"--volumes\""));
    }
    let nodes = if args.all_nodes { Some(all_nodes::list(rn).await?) } else { None };
    if !confirm::asked(args.force, &args.warning())? {
        return Ok(());
    }
    if let Some(nodes) = nodes {
        return all_nodes::prune(&nodes, async |rn, pruned| prune(rn, &args, pruned).await).await;
    }
    let mut pruned = Pruned::default();
    let result = prune(rn, &args, &mut pruned).await;
    emit(&pruned.text);
    result.map(|()| output::line(&format!("Total reclaimed space: {}", units::decimal_exact(pruned.space))))
}

/// Prunes one machine. Removes users before what they use.
async fn prune(rn: &Client, args: &PruneArgs, pruned: &mut Pruned) -> Result<(), Failure> {
    let kinds = [CONTAINERS, NETWORKS].into_iter().chain(args.volumes.then_some(VOLUMES));
    for kind @ (path, heading, key) in kinds.chain([IMAGES, BUILDS]) {
        let filters = if kind == IMAGES { args.images().select(args.filters()?) } else { args.filters()? };
        let request = rn.post(&[path, "prune"]).flag("all", kind == BUILDS && args.all);
        let answer: Value = request.filters(&filters).json().await?;
        let names =
            answer[key].as_array().into_iter().flatten().filter_map(|gone| Some(gone.as_str()?.to_owned()));
        let lines: Vec<_> =
            names.chain(image::removal_lines(&answer[key], ("untagged", "deleted"))).collect();
        pruned.add(heading, &lines, &answer);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_will_be_gone_is_said_before() {
        let args = PruneArgs {
            all: true,
            all_nodes: false,
            volumes: true,
            filter: vec!["label=a".into()],
            force: false,
        };
        assert_eq!(
            args.warning(),
            "WARNING! This will remove:\n  - all stopped containers\n  - all networks not used by at least one container\n  \
             - all anonymous volumes not used by at least one container\n  \
             - all images without at least one container associated to them\n  - all build cache\n\n  \
             Items to be pruned will be filtered with:\n  - label=a\n"
        );
    }
}
