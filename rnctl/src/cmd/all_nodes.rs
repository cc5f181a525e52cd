//! Asks many nodes through a manager, so that one that does not answer delays no other.

use std::{pin::pin, time::Duration};

use docker_api::node::DockerNode;
use futures::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use crate::{
    api::Client,
    exit::Failure,
    output::{
        emit,
        listing::{ListFlags, Listing, Row},
    },
};

/// How long a table waits for more rows after the first answer, to be sorted and aligned.
const GATHER: Duration = Duration::from_secs(1);
/// How long a node may take that has accepted a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A node of the swarm.
#[derive(Clone)]
pub struct Node {
    pub id: String,
    /// Its host name.
    pub name: String,
    /// A client of its daemon.
    pub rn: Client,
}

impl Node {
    /// Limits the time for an answer, and makes sure that an error names this node.
    pub async fn answer<T>(&self, answer: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let node = format!("node {}", self.name);
        match timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(failure)) if failure.to_string().contains(&node) => Err(failure),
            Ok(Err(failure)) => Err(Failure::local(format!("{node}: {failure}"))),
            Err(_) => Err(Failure::local(format!("{node} does not answer within {ANSWER_TIMEOUT:?}"))),
        }
    }
}

/// All nodes, by name.
///
/// # Errors
/// The daemon is not a manager, or cannot pass requests to nodes.
pub async fn list(rn: &Client) -> Result<Vec<Node>, Failure> {
    rn.needs_forwarding()?;
    let node =
        |node: DockerNode| Node { rn: rn.on_node(&node.id), id: node.id, name: node.description.hostname };
    let mut nodes: Vec<Node> =
        rn.get(&["nodes"]).json::<Vec<DockerNode>>().await?.into_iter().map(node).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(nodes)
}

/// Prints one list with the rows of all nodes. Those of slow nodes are appended as they arrive.
///
/// # Errors
/// One for each node that has not answered.
pub async fn print(
    nodes: &[Node],
    listing: &Listing,
    flags: &ListFlags,
    rows_of: impl AsyncFn(&Node) -> Result<Vec<Row>, Failure>,
) -> Result<(), Failure> {
    let rows_of = &rows_of;
    let ask = async |(place, node): (usize, &Node)| (place, node.answer(rows_of(node)).await);
    let at_once = nodes.first().map_or(1, |node| node.rn.parallel_requests());
    let mut answers = pin!(stream::iter(nodes.iter().enumerate()).map(ask).buffer_unordered(at_once));
    let (mut rows, mut failures, mut printed) = (Vec::new(), Vec::new(), 0);
    loop {
        let mut batch = Vec::from_iter(answers.next().await);
        batch.extend(answers.by_ref().take_until(sleep(GATHER)).collect::<Vec<_>>().await);
        batch.sort_by_key(|(place, _)| *place);
        let is_last = batch.is_empty();
        for (_, answer) in batch {
            match answer {
                Ok(more) => rows.extend(more),
                Err(failure) => failures.push(failure),
            }
        }
        // Headings wait for the first rows, which decide the widths.
        if is_last || !rows.is_empty() {
            for line in listing.render(&rows, flags)?.split_inclusive('\n').skip(printed) {
                emit(line);
                printed += 1;
            }
        }
        if is_last {
            return Failure::all(failures);
        }
    }
}
