//! Warnings for commands that cut off the nodes behind NAT.

use crate::{api::Client, output};

#[derive(Debug, Clone, Copy)]
pub enum Change<'a> {
    /// Of the node with this id.
    Demotion(&'a str),
    Removal(&'a str),
    Leave,
    Autolock,
}

/// Silent if the daemon cannot tell, as dockerd and earlier releases cannot.
pub async fn warn(rn: &Client, change: Change<'_>) {
    if !rn.is_rnd() {
        return;
    }
    let request = rn.get(&["rn", "wireguard", "warnings"]);
    let request = match change {
        Change::Demotion(node) => request.query("before", "demote").query("node", node),
        Change::Removal(node) => request.query("before", "remove").query("node", node),
        Change::Leave => request.query("before", "remove"),
        Change::Autolock => request.query("before", "autolock"),
    };
    for warning in request.json::<Vec<String>>().await.unwrap_or_default() {
        output::error_line(&format!("WARNING: {warning}"));
    }
}
