//! `--wireguard` of `swarm init` and `swarm update`.

use std::time::{Duration, Instant};

use docker_api::swarm::wireguard::Wireguard;

use crate::{api::Client, exit::Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than it takes until a node that has died is down, and no longer waited for.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);

/// Waits until all nodes that are up have changed over.
pub(super) async fn await_switch(rn: &Client) -> Result<(), Failure> {
    let (mut waiting, mut since) = (Vec::new(), Instant::now());
    loop {
        let status = rn.get(&["rn", "wireguard"]).json::<Wireguard>().await;
        match status {
            Ok(status) if !status.switching => return Ok(()),
            Ok(status) if status.waiting != waiting => (waiting, since) = (status.waiting, Instant::now()),
            // This manager and the leader each take their turn.
            _ if since.elapsed() < STALL_TIMEOUT => {}
            Err(failure) => return Err(failure),
            Ok(status) => {
                let lines = String::from_iter(waiting.iter().map(|line| format!("\n  {line}")));
                return Err(Failure::local(format!("not all nodes have changed over:{lines}")).with_help(format!(
                    "traffic goes on, and so does the change once this is mended; to call it off: rnctl swarm update --wireguard={}",
                    !status.enabled
                )));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
