//! What a node asks its managers outside of its session.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant, SystemTime},
};

use certs::{Connector, Identity, SharedIdentity, Target, UnlockKey, join, transport::explain};
use manager::ca;
use membership::{Claim, ClaimQuestion, table_outside};
use proto::{
    error::{ApiError, Kind, Reason},
    model::{Millis, VpnStage, VpnTable},
    pb::{self, claim_request::Standing, control_client::ControlClient, dispatcher_client::DispatcherClient},
};
use tokio::time::timeout;
use tonic::transport::Channel;
use worker::managers::ask_any;

use crate::{COMMAND_TIMEOUT, LocalManager, REQUEST_TIMEOUT};

/// How long a start on the node's own machine waits for the answer to its claim. That is a little more than a challenge takes.
const RESIDENT_TIMEOUT: Duration = Duration::from_millis(1500);

/// A node, and some of its managers.
#[derive(Clone)]
pub struct Asker {
    pub identity: SharedIdentity,
    pub managers: BTreeSet<SocketAddr>,
}

impl Asker {
    /// For an identity that nothing else uses yet.
    pub fn new(identity: Identity, managers: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self { identity: SharedIdentity::new(identity), managers: managers.into_iter().collect() }
    }

    async fn ask<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<(SocketAddr, T), ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        ask_any(&self.identity, self.managers.clone(), call).await
    }

    /// The first that accepts a connection.
    pub async fn find_manager(&self) -> Option<SocketAddr> {
        self.ask(async |_| Ok(())).await.ok().map(|(addr, ())| addr)
    }

    pub async fn new_certificate(&self) -> Result<Identity, ApiError> {
        let current = self.identity.current();
        Ok(self.ask(|channel| join::renew(channel, &current)).await?.1)
    }

    /// Other managers refuse one with an invalid certificate, and if all have one there is nobody to ask. So a manager with
    /// the root's key signs its own; otherwise an external CA may help.
    pub async fn renew(&self, local: &LocalManager) -> Result<(), ApiError> {
        let current = self.identity.current();
        let is_valid = current.peer().is_valid_at(SystemTime::now());
        let renewed = match local.state().filter(|_| !is_valid) {
            Some(state) => match ca::renew_own(&state, &current).await {
                Err(_) if !ca::has_key(&state) => self.new_certificate().await?,
                renewed => renewed?,
            },
            None => self.new_certificate().await?,
        };
        tracing::info!(role = %renewed.role(), "certificate renewed");
        self.identity.replace(renewed);
        Ok(())
    }

    /// The key that the managers lock their disks with, if any, and the manager that has told it.
    pub async fn unlock_key(&self) -> Result<(SocketAddr, Option<UnlockKey>), ApiError> {
        self.ask(async |channel| {
            let reply = ControlClient::new(channel).get_unlock_key(pb::GetUnlockKeyRequest {}).await?;
            Ok(UnlockKey::parse_optional(&reply.get_ref().key)?)
        })
        .await
    }

    /// None if the swarm has no WireGuard.
    pub async fn table(&self) -> Result<Option<VpnTable>, ApiError> {
        let answer = self.ask(async |channel| {
            let mut dispatcher = DispatcherClient::new(channel);
            let reply = timeout(REQUEST_TIMEOUT, dispatcher.get_vpn(pb::GetVpnRequest {})).await;
            let reply = reply
                .map_err(|_| ApiError::unavailable("no manager has sent this node's peers for WireGuard"))?;
            let table = reply.map_err(|status| explain(&status))?.into_inner().table;
            Ok(table.map(VpnTable::try_from).transpose()?)
        });
        Ok(answer.await?.1)
    }

    /// The table that a node without a session needs to get one.
    pub async fn newer_table(&self, known: VpnTable) -> Result<VpnTable, ApiError> {
        match self.table().await {
            Ok(Some(table)) => Ok(table),
            // The swarm has left WireGuard. Until there is a session, only the table knows where the managers are now.
            Ok(None) => Ok(VpnTable { stage: VpnStage::Leaving, ..table_outside(known) }),
            // Its agent then asks outside too, is refused, and ends its tasks.
            Err(error) if error.kind == Kind::Removed => Ok(table_outside(known)),
            Err(error) => Err(error),
        }
    }

    /// Asks the managers to delete this node, because it could not start as a manager. Workers have no right to that.
    pub async fn withdraw(&self) {
        let request = pb::RemoveRequest { key: self.identity.current().node_id().to_string(), force: true };
        let remove = async |channel| Ok(ControlClient::new(channel).remove_node(request.clone()).await?);
        if !matches!(timeout(COMMAND_TIMEOUT, self.ask(remove)).await, Ok(Ok(_))) {
            tracing::warn!("the managers still list this node");
        }
    }

    pub async fn claim(mut self, question: ClaimQuestion, hostname: String) -> Claim {
        let ClaimQuestion { standing, original, deferred_since, .. } = question;
        self.managers.extend(original);
        // The managers would not answer. On the node's own machine, the member renews it.
        if standing == Standing::Moved && !self.identity.current().peer().is_valid_at(SystemTime::now()) {
            let _ = timeout(REQUEST_TIMEOUT, self.renew(&LocalManager::default())).await;
        }
        let since = deferred_since.unwrap_or_else(Instant::now);
        let request =
            pb::ClaimRequest { standing: standing.into(), hostname, waited: Millis::from(since.elapsed()).0 };
        let answer = self.ask(async |channel| {
            DispatcherClient::new(channel).claim(request.clone()).await.map_err(|status| explain(&status))
        });
        let limit = if standing == Standing::Resident { RESIDENT_TIMEOUT } else { REQUEST_TIMEOUT };
        let open = match timeout(limit, answer).await {
            Ok(Ok((_, reply))) if reply.get_ref().granted => return Claim::Granted,
            Ok(Ok(_)) => return Claim::Deferred(since),
            Ok(Err(error)) if error.is(Reason::Cloned) => return Claim::Refused(error),
            Ok(Err(error)) if matches!(error.kind, Kind::Denied | Kind::Removed) => Claim::Denied,
            _ => Claim::Unanswered,
        };
        self.meet_original(original).await.map_or(open, Claim::Refused)
    }

    /// Without a leader, it is proof enough that a manager has this node's certificate while none runs here.
    async fn meet_original(&self, original: Option<SocketAddr>) -> Option<ApiError> {
        let (addr, node) = (original?, self.identity.current().node_id().clone());
        let connector = Connector::member(self.identity.clone());
        let original = Target::manager_node(addr, node.clone());
        timeout(RESIDENT_TIMEOUT, connector.connect(original)).await.ok()?.ok()?;
        Some(ApiError::precondition(format!("node {node} already runs at {}", addr.ip())))
    }
}
