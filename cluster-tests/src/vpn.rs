//! The paths inside a swarm's WireGuard.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{Host, wait};

/// Waits until `from` reaches the node `to` directly, or by a relay.
pub fn await_path(from: &Host, to: &str, is_relayed: bool) -> Result<()> {
    wait::until(&format!("{} has the right path to {to}", from.name), wait::SHORT, || {
        let facts: Value =
            serde_json::from_str(&from.raw(b"GET /rn/facts?probe=false HTTP/1.0\r\n\r\n")?.body)?;
        let paths = facts["Vpn"]["Paths"].as_array().context("no paths")?;
        let route = &paths.iter().find(|path| path["Hostname"] == to).context("no such peer")?["Route"];
        ensure!(route.is_object() && route["Relay"].is_string() == is_relayed, "{route}");
        Ok(())
    })
}
