//! Joining a swarm. Nothing is stored on this node until the managers have accepted it, except an unanswered request, which
//! can be continued later.

use std::{net::SocketAddr, time::Duration};

use certs::{Connector, JoinToken, SharedIdentity, Target, join, transport::DialOptions};
use docker_api::swarm::membership::{Join, JoinRequest};
use manager::run::Start;
use proto::{
    error::ApiError,
    model::Role,
    pb::{self, control_client::ControlClient},
};

use super::{Member, Membership, NodeContext, RESIGN, addresses::manager_addr, role};

/// How long `swarm join` waits for the first session (as Docker's client).
const FIRST_SESSION: Duration = Duration::from_secs(20);

/// A node that the managers have accepted, but that is not a member yet.
pub struct Admitted {
    membership: Membership,
    identity: SharedIdentity,
    managers: Vec<SocketAddr>,
}

impl NodeContext {
    /// Checks whether a manager can be reached, without asking it for anything.
    ///
    /// # Errors
    /// None can be reached.
    pub async fn knock(&self, request: &JoinRequest) -> Result<(), ApiError> {
        let manager = manager_addr(request.remote_addrs.first().map_or("", String::as_str))?;
        Connector::unverified()?.connect(Target::manager(manager)).await?;
        Ok(())
    }

    /// Asks the managers to accept this node. Stores nothing.
    ///
    /// # Errors
    /// They do not answer or refuse, or this node's settings make it impossible.
    pub async fn ask_in(&self, request: &JoinRequest) -> Result<Admitted, ApiError> {
        let request = Join::try_from(request.clone())?;
        let token: JoinToken = request.token.parse()?;
        let managers = request.remote_addrs.iter().map(|a| manager_addr(a)).collect::<Result<Vec<_>, _>>()?;
        let Some(first) = managers.first().copied() else {
            return Err(ApiError::invalid(
                "swarm join needs the address of a manager: rnctl swarm join --token TOKEN HOST:PORT",
            ));
        };
        // Problems with our own addresses must be found before the managers create the node.
        let early = self.addresses(
            &request.advertise_addr,
            &request.listen_addr,
            &request.data_path_addr,
            Some(first),
        )?;
        self.can_gossip(&early)?;
        let joined = join::join(
            first,
            &token,
            request.availability.into(),
            &self.machine.hostname,
            DialOptions::default(),
        )
        .await?;
        let membership = match joined.observed_addr {
            Some(seen) if request.advertise_addr.is_empty() && !seen.is_loopback() => Membership {
                advertise_addr: SocketAddr::new(seen, early.advertise_addr.port()),
                data_path_addr: if request.data_path_addr.is_empty() { seen } else { early.data_path_addr },
                ..early
            },
            _ => early,
        };
        Ok(Admitted { membership, identity: SharedIdentity::new(joined.identity), managers })
    }

    /// Makes this node a member.
    ///
    /// # Errors
    /// The member cannot be started. Everything is undone then, also on the managers.
    pub async fn enter(&self, admitted: Admitted) -> Result<Member, ApiError> {
        let Admitted { membership, identity, managers } = admitted;
        let begun = async {
            // If the swarm uses autolock, a manager's files are encrypted from the beginning.
            let lock = match identity.current().role() {
                Role::Manager => role::unlock_key(&managers, &identity).await?,
                Role::Worker => None,
            };
            let files = self.certificates().with_unlock(lock);
            self.begin(membership, identity.clone(), files, Start::Joining(managers.clone())).await
        };
        let member = match begun.await {
            Ok(member) => member,
            Err(error) => {
                take_back(&managers, &identity).await;
                return Err(error);
            }
        };
        let mut status = member.worker.watch_status();
        let session = status.wait_for(|s| s.synced);
        match tokio::time::timeout(FIRST_SESSION, session).await {
            Ok(_) => Ok(member),
            Err(_) => {
                let error = member.worker.status().error;
                // Not undone: as in Docker, the node is a member and keeps trying.
                tracing::warn!(%error, "joined, but no session with a manager yet");
                Ok(member)
            }
        }
    }

    /// Stores a request that the managers have not answered, until the node joins or leaves.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep_join(&self, request: &JoinRequest) -> Result<(), ApiError> {
        self.keep(&self.paths.join_request(), request)
    }

    /// The stored request, if any.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn kept_join(&self) -> Result<Option<JoinRequest>, ApiError> {
        let kept =
            durable::load_as(&self.paths.join_request(), |text| serde_json::from_slice::<JoinRequest>(text));
        kept.map_err(super::unreadable)
    }
}

/// Asks the managers to delete this node, because it could not start as a manager. Workers have no right to ask for that,
/// and cannot fail this way.
async fn take_back(managers: &[SocketAddr], identity: &SharedIdentity) {
    if identity.current().role() != Role::Manager {
        return;
    }
    let key = identity.current().node_id().to_string();
    for manager in managers {
        let asked = async {
            let channel = Connector::member(identity.clone()).connect(Target::manager(*manager)).await?;
            let request = pb::RemoveRequest { key: key.clone(), force: true };
            ControlClient::new(channel).remove_node(request).await.map_err(ApiError::from)
        };
        match tokio::time::timeout(RESIGN, asked).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => tracing::warn!(%error, "the managers still list this node"),
            Err(_) => tracing::warn!(%manager, "the managers still list this node: no answer"),
        }
    }
}
