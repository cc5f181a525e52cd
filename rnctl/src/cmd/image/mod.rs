//! Images of this machine.

mod archive;
mod build;
mod history;
pub mod progress;
pub mod prune;
mod pull;
mod search;

use clap::{Args, Subcommand};
use proto::model::Timestamp;
use serde_json::Value;

pub use archive::{ImportArgs, LoadArgs, SaveArgs, import, load, save, send_file};
pub use build::BuildArgs;
pub use history::{HistoryArgs, history};
pub use pull::{ContentTrustFlags, PullArgs, PushArgs, pull, pull_quietly, push};
pub use search::{SearchArgs, search};

use super::args::{InspectArgs, names};
use crate::{
    api::Client,
    exit::Failure,
    output::{
        self, error_line,
        filter::Filters,
        listing::{ListFlags, Row},
    },
    view::{
        self,
        image::{LISTING, LISTING_DIGESTS},
    },
};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List this machine's images
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove images from this machine
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Show details of images
    #[command(mut_args(names("IMAGE", "Images, by name or id")))]
    Inspect(InspectArgs),
    /// Build an image from a Dockerfile
    Build(Box<BuildArgs>),
    /// Create an image from an archive of a root file system
    Import(ImportArgs),
    /// Load images from an archive written by docker save, or in OCI format
    Load(LoadArgs),
    /// Pull an image from its registry
    Pull(PullArgs),
    /// Save images to an archive
    Save(SaveArgs),
    /// Push an image to its registry
    Push(PushArgs),
    /// Show the steps by which an image was built
    History(HistoryArgs),
    /// Give an image another tag
    Tag(TagArgs),
    /// Remove unused images
    Prune(prune::PruneArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Show only this repository, or repository:tag
    #[arg(value_name = "REPOSITORY[:TAG]")]
    reference: Option<String>,
    /// For compatibility with Docker; all images are always shown
    #[arg(short, long, hide = true)]
    all: bool,
    /// Show only some: reference=, dangling=true|false, label=, before=IMAGE, since=IMAGE
    #[arg(short, long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
    /// Show digests
    #[arg(long)]
    digests: bool,
    /// Do not truncate ids
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    list: ListFlags,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Remove an image even if a container uses it
    #[arg(short, long)]
    force: bool,
    /// Keep untagged images from which it was built
    #[arg(long)]
    no_prune: bool,
    /// Images, by name or id
    #[arg(value_name = "IMAGE", required = true)]
    images: Vec<String>,
}

pub async fn run(rn: &Client, command: Command) -> Result<(), Failure> {
    match command {
        Command::Ls(args) => list(rn, args).await,
        Command::Rm(args) => remove(rn, args).await,
        Command::Inspect(args) => {
            args.print(async |key| rn.get(&["images", key, "json"]).object().await).await
        }
        Command::Build(args) => build::build(rn, *args).await,
        Command::Import(args) => import(rn, args).await,
        Command::Load(args) => load(rn, args).await,
        Command::Pull(args) => pull(rn, args).await,
        Command::Save(args) => save(rn, args).await,
        Command::Push(args) => push(rn, args).await,
        Command::History(args) => history(rn, args).await,
        Command::Tag(args) => tag(rn, args).await,
        Command::Prune(args) => prune::run(rn, args).await,
    }
}

/// `image ls` and `images`.
pub async fn list(rn: &Client, args: ListArgs) -> Result<(), Failure> {
    let known = ["reference", "dangling", "label", "before", "since", "until"];
    let filters = Filters::parse(&args.filter, &known)?.one_of("dangling", &["true", "false", "1", "0"])?;
    let mut filters = filters.with_moments("until")?;
    if let Some(reference) = &args.reference {
        filters = filters.with("reference", reference);
    }
    let asked = rn.get(&["images", "json"]).flag("all", args.all).filters(&filters);
    let mut images: Vec<Value> = asked.json().await?;
    let made = |image: &Value| image["Created"].as_u64().unwrap_or_default();
    images.sort_by(|a, b| {
        made(b).cmp(&made(a)).then_with(|| a["RepoTags"].to_string().cmp(&b["RepoTags"].to_string()))
    });
    let now = Timestamp::now();
    let named = |repository: &str, tag: &str, wanted: &str| {
        let (name, wanted_tag) = view::image::split(wanted);
        wildcard(name, repository) && (!wanted.contains(':') || wildcard(wanted_tag, tag))
    };
    // The daemon filters images, so names that do not match are filtered here.
    let rows = images.iter().flat_map(|image| view::image::rows(image, args.no_trunc, args.digests, now));
    let rows: Vec<Row> = rows
        .filter(|row| {
            let field = |k: &str| row.get(k).and_then(Value::as_str).unwrap_or_default();
            let (repository, tag) = (field("Repository"), field("Tag"));
            filters.any("reference", |r| named(repository, tag, r))
        })
        .collect();
    // As in Docker, `-q` prints an id once for each name.
    if args.digests { LISTING_DIGESTS } else { LISTING }.print(&rows, &args.list)
}

/// A shell pattern with `*` and `?`; `*` does not match a slash.
fn wildcard(pattern: &str, text: &str) -> bool {
    let (mut pattern, text) = (pattern.chars(), text);
    match pattern.next() {
        None => text.is_empty(),
        Some('*') => {
            let rest = pattern.as_str();
            let ends = text.char_indices().map(|(at, _)| at).chain([text.len()]);
            let reach = text.find('/').unwrap_or(text.len());
            ends.filter(|at| *at <= reach).any(|at| wildcard(rest, text.get(at..).unwrap_or_default()))
        }
        Some(wanted) => {
            let mut rest = text.chars();
            rest.next().is_some_and(|c| c == wanted || (wanted == '?' && c != '/'))
                && wildcard(pattern.as_str(), rest.as_str())
        }
    }
}

#[derive(Debug, Args)]
pub struct TagArgs {
    /// The image, by name or id
    source: String,
    /// The new tag
    #[arg(value_name = "NAME[:TAG]")]
    target: String,
}

/// `image tag` and `tag`.
pub async fn tag(rn: &Client, args: TagArgs) -> Result<(), Failure> {
    let (repository, tag) = match args.target.contains('@') {
        // The daemon reports the error.
        true => (args.target.as_str(), ""),
        false => view::image::split(&args.target),
    };
    rn.post(&["images", &args.source, "tag"]).query("repo", repository).query("tag", tag).done().await
}

/// The result of a removal, one line per name and image; `words` are the prefixes for both.
pub fn removal_lines(gone: &Value, words: (&str, &str)) -> Vec<String> {
    let line = |one: &Value| match (one["Untagged"].as_str(), one["Deleted"].as_str()) {
        (Some(name), _) => Some(format!("{}: {name}", words.0)),
        (None, Some(id)) => Some(format!("{}: {id}", words.1)),
        (None, None) => None,
    };
    gone.as_array().into_iter().flatten().filter_map(line).collect()
}

/// `image rm` and `rmi`.
pub async fn remove(rn: &Client, args: RemoveArgs) -> Result<(), Failure> {
    let mut failed = false;
    for key in &args.images {
        let asked = rn.delete(&["images", key]).flag("force", args.force).flag("noprune", args.no_prune);
        match asked.json::<Value>().await {
            Ok(gone) => {
                removal_lines(&gone, ("Untagged", "Deleted")).iter().for_each(|line| output::line(line))
            }
            Err(failure) => {
                error_line(&failure.to_string());
                failed = true;
            }
        }
    }
    if failed { Err(Failure::Code(1)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::wildcard;

    #[test]
    fn patterns() {
        for (pattern, text, want) in [
            ("web", "web", true),
            ("web", "webs", false),
            ("w*", "web", true),
            ("*", "a/b", false),
            ("*/b", "a/b", true),
            ("*b*", "abc", true),
            ("w?b", "web", true),
            ("", "", true),
        ] {
            assert_eq!(wildcard(pattern, text), want, "{pattern} {text}");
        }
    }
}
