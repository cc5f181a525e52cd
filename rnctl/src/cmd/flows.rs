//! `flows`: who connects to whom, names that did not resolve, and dropped packets.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use clap::{Args, ValueEnum};
use docker_api::{
    flows::{Crossing, Flows},
    time::parse_time,
};
use proto::model::Timestamp;

use crate::{
    api::Client,
    exit::Failure,
    output::{self, table, time},
};

/// Between two requests of `--follow`, each of which goes to all nodes.
const INTERVAL: Duration = Duration::from_secs(2);

/// A published port on the Internet refuses scanners all day.
const MAX_CLIENTS: usize = 20;

pub const DEFAULT_MINUTES: u64 = 10;

/// Flags of `flows`.
#[derive(Debug, Args)]
#[command(
    after_help = "A manager adds up all nodes, any other node shows its own. The first table counts TCP:

  OPENED    the connection was established
  REFUSED   nobody listens on the port, no task is ready, or --allow-from excludes the caller
  FAILED    no answer: it timed out, was unreachable, or the client gave up

The second has all protocols: connections to the outside, and those that rules have refused or audited."
)]
pub struct FlowsArgs {
    /// After the table, keep printing what is new
    #[arg(short, long)]
    follow: bool,
    /// Only the last minutes, up to 1h; or 'all' for everything since the daemons' start [default: 10m; with --format json: all]
    #[arg(long, value_name = "DURATION", value_parser = window)]
    since: Option<Window>,
    /// The form of the output
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Minutes; none for everything.
#[derive(Debug, Clone, Copy)]
struct Window(Option<u64>);

fn window(text: &str) -> Result<Window, String> {
    if text == "all" {
        return Ok(Window(None));
    }
    match proto::parse::duration::millis(text)?.0.div_ceil(60_000) {
        minutes @ 1..=60 => Ok(Window(Some(minutes))),
        _ => Err("the nodes remember up to 1h; 'all' shows the totals".into()),
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Table,
    Json,
}

/// `flows`.
pub async fn run(rn: &Client, args: FlowsArgs) -> Result<(), Failure> {
    rn.needs_rnd("\"flows\"")?;
    let ask = async || rn.get(&["rn", "flows"]).json::<Flows>().await;
    // Programs subtract one answer from the next, so they get totals unless they ask for less.
    let Window(minutes) =
        args.since.unwrap_or(Window(matches!(args.format, Format::Table).then_some(DEFAULT_MINUTES)));
    let first: Flows = rn.get(&["rn", "flows"]).query_opt("minutes", minutes).json().await?;
    let totals = if args.follow && minutes.is_some() { Some(ask().await?) } else { None };
    print(&first, args.format, tables);
    if !args.follow {
        return Ok(());
    }
    let mut before = totals.unwrap_or(first);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = ask().await?;
        let new = now.since(before);
        if new != Flows::default() {
            print(&new, args.format, lines);
        }
        before = now;
    }
}

fn print(flows: &Flows, format: Format, text: fn(&Flows, Timestamp) -> String) {
    match format {
        Format::Json => output::line(&serde_json::json!(flows).to_string()),
        Format::Table => output::emit(&text(flows, Timestamp::now())),
    }
    for (gaps, what) in [(&flows.unanswered, "is left out"), (&flows.uncounted, "counts no connections")] {
        for gap in gaps {
            output::error_line(&format!("WARNING: {} {what}: {}", gap.node, gap.error));
        }
    }
}

/// The connections, and the other tables if they have rows.
fn tables(all: &Flows, now: Timestamp) -> String {
    let aligned = |heading: &str, rows: Vec<String>| table::align(&[vec![heading.to_owned()], rows].concat());
    let flows = all.flows.iter().map(|f| {
        let ports: Vec<_> = f.ports.iter().map(u16::to_string).collect();
        format!("{}\t{}\t{}\t{}\t{}\t{}", f.from, f.to, f.opened, f.refused, f.failed, ports.join(","))
    });
    let mut tables = vec![aligned("FROM\tTO\tOPENED\tREFUSED\tFAILED\tPORTS", flows.collect())];
    if !all.crossings.is_empty() {
        tables.push(crossings(&all.crossings, now));
    }
    if !all.unresolved.is_empty() {
        let names = all.unresolved.iter().map(|u| {
            let ago = time::ago(parse_time(&u.last_seen), now);
            format!("{}\t{}\t{}\t{}\t{ago}", u.from, u.name, u.cause, u.count)
        });
        tables.push(aligned("FROM\tUNRESOLVED NAME\tCAUSE\tQUERIES\tLAST SEEN", names.collect()));
    }
    if !all.drops.is_empty() {
        let drops = all.drops.iter().map(|d| format!("{}\t{}\t{}", d.node, d.reason, d.packets));
        tables.push(aligned("NODE\tDROP REASON\tPACKETS", drops.collect()));
    }
    tables.join("\n")
}

/// The table, and below it how to allow what was not.
fn crossings(all: &[Crossing], now: Timestamp) -> String {
    let (mut clients, mut shown): (Vec<_>, Vec<_>) = all.iter().partition(|seen| seen.from.is_outside());
    clients.sort_by_key(|seen| Reverse(seen.count));
    let more = clients.len().saturating_sub(MAX_CLIENTS);
    shown.extend(clients.into_iter().take(MAX_CLIENTS));
    let rows = shown.iter().map(|seen| {
        let addresses = Vec::from_iter(seen.addresses.iter().map(ToString::to_string)).join(",");
        let (ago, service) = (time::ago(parse_time(&seen.last_seen), now), seen.service());
        format!(
            "{}\t{}\t{service}\t{}\t{}\t{ago}\t{addresses}",
            seen.source(),
            seen.destination(),
            seen.verdict,
            seen.count
        )
    });
    let heading = "SOURCE\tDESTINATION\tPORT\tVERDICT\tCOUNT\tLAST SEEN\tADDRESSES".to_owned();
    let mut text = table::align(&Vec::from_iter([heading].into_iter().chain(rows)));
    if more > 0 {
        text += &format!("and {more} more clients from outside: see --format json\n");
    }
    let advice: BTreeSet<&String> =
        shown.iter().map(|seen| &seen.help).filter(|help| !help.is_empty()).collect();
    text.extend(advice.into_iter().map(|help| format!("  {help}\n")));
    text
}

/// A line for each change.
fn lines(new: &Flows, now: Timestamp) -> String {
    let flows = new.flows.iter().map(|f| {
        let counts = [(f.opened, "opened"), (f.refused, "refused"), (f.failed, "failed")];
        let counts: Vec<_> =
            counts.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{n} {what}")).collect();
        format!("{} -> {}: {}", f.from, f.to, counts.join(", "))
    });
    let names = new
        .unresolved
        .iter()
        .map(|u| format!("{} -> {}: {} unresolved ({})", u.from, u.name, u.count, u.cause));
    let crossings = new.crossings.iter().map(|seen| {
        format!(
            "{} -> {}, {}: {} {}",
            seen.source(),
            seen.destination(),
            seen.service(),
            seen.count,
            seen.verdict
        )
    });
    let drops = new.drops.iter().map(|d| format!("node {}: {} dropped ({})", d.node, d.packets, d.reason));
    let second = time::rfc3339(Timestamp(now.0 - now.0 % 1000));
    flows.chain(crossings).chain(names).chain(drops).map(|line| format!("{second} {line}\n")).collect()
}
