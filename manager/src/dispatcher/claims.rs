//! Decides whether a machine may run as a node, before it starts to and when it registers.

use std::{net::IpAddr, time::Duration};

use proto::{
    error::ApiError,
    model::{Node, NodeId, NodeState},
    pb::{self, claim_request::Standing},
};
use tokio::time::{Instant, sleep};

use super::{
    GRACE_PERIODS, Nodes, clones, grace,
    holder::{CHALLENGE_TIME, Claimant},
    service::gone,
    sessions::Presence,
};

/// A node that has moved waits until its old machine has been silent for so many heartbeats. That machine may only be restarting
/// its daemon. One more, and the node would be down and lose its tasks.
const SILENT_PERIODS: u64 = GRACE_PERIODS - 1;
/// How often the answer to a challenge is looked for.
const ANSWER_POLL: Duration = Duration::from_millis(20);

impl Nodes {
    /// Whether the caller may start as node `id` now.
    ///
    /// # Errors
    /// Another machine runs as that node.
    pub(super) async fn claim(
        &self,
        id: &NodeId,
        remote: Option<IpAddr>,
        request: &pb::ClaimRequest,
    ) -> Result<bool, ApiError> {
        let state = self.store.read();
        let node = state.nodes.get(id).ok_or_else(|| gone(id))?;
        if request.standing() == Standing::Refused {
            return Err(self.refuse(node, remote, &request.hostname));
        }
        self.challenge(node, Claimant::default(), remote, &request.hostname).await?;
        let sessions = self.sessions();
        Ok(match sessions.presence(id) {
            _ if request.standing() == Standing::Resident => true,
            Presence::Here => {
                let last_period = Instant::now() + grace(&state, GRACE_PERIODS - SILENT_PERIODS);
                sessions.deadline_of(id).is_none_or(|deadline| deadline <= last_period)
            }
            Presence::Silent | Presence::Left => true,
            Presence::Awaited | Presence::Unheard => {
                node.status.state == NodeState::Down
                    || Duration::from_millis(request.waited) >= grace(&state, SILENT_PERIODS)
            }
        })
    }

    /// Finds out whether the holder of the node's session is still there.
    ///
    /// # Errors
    /// It is, and was before `rival`, which calls from `remote`.
    pub(super) async fn challenge(
        &self,
        node: &Node,
        rival: Claimant,
        remote: Option<IpAddr>,
        hostname: &str,
    ) -> Result<(), ApiError> {
        let began = Instant::now();
        let Some((session, number)) = self.sessions().challenge(&node.id, rival, began) else {
            return Ok(());
        };
        while began.elapsed() < CHALLENGE_TIME {
            sleep(ANSWER_POLL).await;
            let holder = self.sessions().listening_holder(&node.id, session.as_str());
            match holder {
                Some(holder) if holder.answered >= number => return Err(self.refuse(node, remote, hostname)),
                Some(_) => {}
                None => break,
            }
        }
        Ok(())
    }

    fn refuse(&self, node: &Node, remote: Option<IpAddr>, hostname: &str) -> ApiError {
        if let Some(addr) = remote {
            let until = Instant::now() + clones::MEMORY;
            self.sessions().clones.note(&node.id, addr, hostname, until);
            self.deadlines.notify_one();
        }
        clones::refusal(node)
    }
}
