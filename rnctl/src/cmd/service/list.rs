//! `service ls`.

use docker_api::service::Service;

use crate::{
    api::Client,
    cmd::args::TruncatedListArgs,
    exit::Failure,
    output::{filter::Filters, listing::ListFlags},
    view::{self, service::LISTING},
};

/// Since this version, the daemon reports how many tasks a service has.
const STATUS: u32 = 41;

pub async fn run(rn: &Client, args: TruncatedListArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &["id", "name", "mode", "label"])?
        .one_of("mode", &["replicated", "global", "replicated-job", "global-job"])?;
    rn.needs(STATUS, "\"service ls\"")?;
    let services = rn.get(&["services"]).filters(&filters).flag("status", true).json().await?;
    // Scripts use the output of `-q`, so it has full ids.
    print(services, args.no_trunc || args.list.quiet, &args.list)
}

/// Prints services, sorted by name.
///
/// # Errors
/// The format is not valid.
pub fn print(mut services: Vec<Service>, whole_ids: bool, flags: &ListFlags) -> Result<(), Failure> {
    services.sort_by_cached_key(|service| view::natural(&service.spec.name));
    let rows = services.iter().map(|service| view::service::row(service, whole_ids));
    LISTING.print(&rows.collect::<Result<Vec<_>, _>>()?, flags)
}
