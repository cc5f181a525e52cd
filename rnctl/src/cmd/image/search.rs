//! `search`.

use clap::Args;
use docker_api::image::search::{FILTERS, SearchResult};

use crate::{
    api::Client,
    credentials,
    exit::Failure,
    output::{
        ellipsis,
        filter::Filters,
        listing::{ListFlags, Listing},
    },
    view::Object,
};

/// Flags of `search`.
#[derive(Debug, Args)]
pub struct SearchArgs {
    /// Show only some: stars=NUMBER, is-official=true|false
    #[arg(short, long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
    /// Most results to ask for, up to 100 [default: 25]
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u32>,
    /// Do not truncate descriptions
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    list: ListFlags,
    /// What to search for; REGISTRY/TERM for another registry than Docker Hub
    term: String,
}

const LISTING: Listing = Listing {
    table: "{{.Name}}\\t{{.Description}}\\t{{.StarCount}}\\t{{.IsOfficial}}",
    quiet: "{{.Name}}",
    configured: |_| None,
    headings: &[
        ("Name", "NAME"),
        ("Description", "DESCRIPTION"),
        ("StarCount", "STARS"),
        ("IsOfficial", "OFFICIAL"),
    ],
};

/// Docker truncates descriptions at this length.
const LENGTH: usize = 45;

/// Runs `search`.
pub async fn search(rn: &Client, args: SearchArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &FILTERS)?;
    let request = rn.get(&["images", "search"]).query("term", &args.term).query_opt("limit", args.limit);
    let auth = credentials::for_image(&args.term)?.unwrap_or_default();
    let found: Vec<SearchResult> =
        request.filters(&filters).header(credentials::HEADER, &auth).json().await?;
    let row = |one: SearchResult| {
        let description = one.description.replace(['\n', '\r', '\t'], " ");
        Object::default()
            .with("Name", one.name)
            .with("Description", if args.no_trunc { description } else { ellipsis(&description, LENGTH) })
            .with("StarCount", one.star_count.to_string())
            .with("IsOfficial", if one.is_official { "[OK]" } else { "" })
            .build()
    };
    LISTING.print(&found.into_iter().map(row).collect::<Vec<_>>(), &args.list)
}
