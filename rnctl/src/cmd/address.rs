//! `address`.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use docker_api::{
    address::{Address, AddressCreated, AddressSpec, Candidate, CandidateState},
    node::DockerNode,
};
use proto::error::ApiError;

use super::args::{InspectArgs, echo_each, names};
use crate::{
    api::Client,
    exit::Failure,
    output::{
        self,
        listing::{ListFlags, Listing, Row},
    },
    view::Object,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Nodes that have not begun to take an address after so long will not.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a node's hook is waited for.
const HOOK_TIMEOUT: Duration = Duration::from_secs(100);

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an address that one node at a time holds
    Create(CreateArgs),
    /// List floating addresses with their holders
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// Show each node's part in floating addresses
    #[command(mut_args(names("ADDRESS", "Floating addresses")))]
    Inspect(InspectArgs),
    /// Hand an address over to another node; open connections go on
    Move {
        /// The floating address
        address: String,
        /// Its next holder, by name or id
        node: String,
    },
    /// Remove floating addresses
    #[command(visible_alias = "remove")]
    Rm {
        /// Floating addresses
        #[arg(value_name = "ADDRESS", required = true)]
        addresses: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// A free IPv4 or IPv6 address of the nodes' LAN, or one that their address-hook moves
    address: String,
    /// Only nodes that meet this may hold it, such as node.labels.edge==true; may be repeated
    #[arg(long, value_name = "EXPR")]
    constraint: Vec<String>,
    /// Do not wait until a node holds it
    #[arg(short, long)]
    detach: bool,
}

const LISTING: Listing = Listing {
    table: "{{.Address}}\\t{{.Holder}}\\t{{.Standby}}\\t{{.Constraints}}",
    quiet: "{{.Address}}",
    configured: |_| None,
    headings: &[
        ("Address", "ADDRESS"),
        ("Holder", "HOLDER"),
        ("Standby", "STANDBY"),
        ("Constraints", "CONSTRAINTS"),
    ],
};

pub async fn run(rn: &Client, command: Command) -> Result<(), Failure> {
    rn.needs_rnd("a floating address")?;
    match command {
        Command::Create(args) => create(rn, args).await,
        Command::Ls(flags) => {
            let addresses: Vec<Address> = rn.get(&["rn", "addresses"]).json().await?;
            addresses.iter().for_each(warn);
            LISTING.print(&Vec::from_iter(addresses.iter().map(row)), &flags)
        }
        Command::Inspect(args) => {
            args.print(async |address| rn.get(&["rn", "addresses", address]).object().await).await
        }
        Command::Move { address, node } => move_to(rn, &address, &node).await,
        Command::Rm { addresses } => {
            echo_each(&addresses, async |address| rn.delete(&["rn", "addresses", address]).done().await).await
        }
    }
}

fn warn(address: &Address) {
    address.warnings.iter().for_each(|warning| output::error_line(&format!("WARNING: {warning}")));
}

fn row(address: &Address) -> Row {
    let standby = address.nodes.iter().filter(|node| node.state == CandidateState::Standby);
    Object::default()
        .with("Address", address.address.as_str())
        .with("Holder", address.holder.as_str())
        .with("Standby", Vec::from_iter(standby.map(|node| node.hostname.as_str())).join(","))
        .with("Constraints", address.constraints.join(","))
        .build()
}

async fn create(rn: &Client, CreateArgs { address, constraint, detach }: CreateArgs) -> Result<(), Failure> {
    let spec = AddressSpec { address: address.clone(), constraints: constraint };
    let created: AddressCreated = rn.post(&["rn", "addresses"]).body(&spec).json().await?;
    created.warnings.iter().for_each(|warning| output::error_line(&format!("WARNING: {warning}")));
    if !detach && let Err(obstacles) = await_holder(rn, &address, |_| true).await? {
        let error = ApiError::precondition(format!("{address} was created, but no node holds it{obstacles}"));
        return Err(error
            .help(format!("a node takes it as soon as it can; to remove it: rnctl address rm {address}"))
            .into());
    }
    output::line(&address);
    Ok(())
}

async fn move_to(rn: &Client, address: &str, node: &str) -> Result<(), Failure> {
    let next: DockerNode = rn.get(&["nodes", node]).json().await?;
    let ask = async || rn.post(&["rn", "addresses", address, "move"]).query("node", node).done().await;
    let is_next = |candidate: &Candidate| candidate.id == next.id;
    let is_ready = |seen: &Address| {
        !seen.holder.is_empty()
            && seen.nodes.iter().any(|node| is_next(node) && node.state != CandidateState::Unable)
    };
    // The holder refuses a node that is not ready, as one that has just been activated. The managers' refusal need not wait for that.
    if !is_ready(&rn.get(&["rn", "addresses", address]).json().await?) {
        ask().await?;
        await_state(rn, address, is_ready).await?;
    }
    ask().await?;
    if let Err(obstacles) = await_holder(rn, address, is_next).await? {
        let error = ApiError::precondition(format!("node {node} has not taken {address}{obstacles}"));
        return Err(error.help("rnctl address ls shows who holds it, and who can").into());
    }
    output::line(address);
    Ok(())
}

/// Waits until one of these nodes is the only holder. If none becomes that, the inner error has a line for each obstacle.
async fn await_holder(
    rn: &Client,
    address: &str,
    is_wanted: impl Fn(&Candidate) -> bool,
) -> Result<Result<(), String>, Failure> {
    let is_held = |seen: &Address| {
        let holders = seen
            .nodes
            .iter()
            .filter(|node| matches!(node.state, CandidateState::Holding | CandidateState::Yielding));
        matches!(Vec::from_iter(holders)[..], [only] if is_wanted(only))
    };
    let seen = await_state(rn, address, is_held).await?;
    warn(&seen);
    let hindered = seen.nodes.iter().filter(|node| is_wanted(node) && !node.message.is_empty());
    Ok(if is_held(&seen) {
        Ok(())
    } else {
        Err(hindered.map(|node| format!("\n  {}: {}", node.hostname, node.message)).collect())
    })
}

/// Returns the last state, whether it is the wanted one or not.
async fn await_state(
    rn: &Client,
    address: &str,
    is_reached: impl Fn(&Address) -> bool,
) -> Result<Address, Failure> {
    let begun = Instant::now();
    loop {
        let seen: Address = rn.get(&["rn", "addresses", address]).json().await?;
        let is_under_way = |node: &Candidate| {
            matches!(node.state, CandidateState::Acquiring | CandidateState::Yielding)
                && node.message.is_empty()
        };
        let limit = if seen.nodes.iter().any(is_under_way) { HOOK_TIMEOUT } else { ELECTION_TIMEOUT };
        if is_reached(&seen) || begun.elapsed() > limit {
            return Ok(seen);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
