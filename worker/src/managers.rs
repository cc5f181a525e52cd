//! Where this node's managers are, and the one way to ask any of them.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use certs::{Connector, SharedIdentity, Target};
use futures::{StreamExt, stream};
use gossip::PeerView;
use membership::{ManagerList, Scope};
use parking_lot::{Mutex, MutexGuard};
use proto::{
    error::{ApiError, Kind, Reason},
    model::NodeId,
    pb,
};
use tokio::sync::watch;
use tonic::transport::Channel;

/// A restore tries every node of its backup.
const CONNECTIONS_AT_ONCE: usize = 256;

/// Clones share the list.
#[derive(Clone, Default)]
pub struct Managers {
    list: Arc<Mutex<ManagerList>>,
    view: Arc<Mutex<Option<watch::Receiver<Arc<PeerView>>>>>,
}

impl Managers {
    pub fn given(given: Vec<SocketAddr>) -> Self {
        let managers = Self::default();
        managers.list().given = given;
        managers
    }

    pub fn list(&self) -> MutexGuard<'_, ManagerList> {
        self.list.lock()
    }

    /// Takes the managers of a session message for `me`.
    pub fn learn(&self, me: &NodeId, session: &pb::SessionMessage) {
        let others = session.managers.iter().filter(|manager| manager.node_id != me.as_str());
        self.list().listed =
            others.filter_map(|m| Some((m.node_id.parse().ok()?, m.addr.parse().ok()?))).collect();
    }

    pub(crate) fn listen(&self, view: watch::Receiver<Arc<PeerView>>) {
        *self.view.lock() = Some(view);
    }

    fn view(&self) -> Arc<PeerView> {
        self.view.lock().as_ref().map(|view| view.borrow().clone()).unwrap_or_default()
    }

    /// The last address of a node in gossip.
    pub fn hint(&self, node: &NodeId) -> Option<IpAddr> {
        self.view().nodes.get(node).map(|fact| fact.gossip_addr.ip())
    }

    pub fn addresses(&self, scope: Scope) -> BTreeSet<SocketAddr> {
        let view = self.view();
        self.list()
            .addresses(scope, |node| Some(view.nodes.get(node).filter(|fact| fact.alive)?.gossip_addr.ip()))
    }
}

/// The first answer to `call`, and who has given it. All are dialled at once, since those that are down would use up the time. They
/// are called one after the other, since a call may change something.
///
/// # Errors
/// The managers have removed this node, or know another machine as it. Otherwise the last error.
pub async fn ask_any<T, F: Future<Output = Result<T, ApiError>>>(
    identity: &SharedIdentity,
    managers: BTreeSet<SocketAddr>,
    call: impl Fn(Channel) -> F,
) -> Result<(SocketAddr, T), ApiError> {
    let dial = |addr| {
        let connector = Connector::member(identity.clone());
        async move { (addr, connector.connect(Target::manager(addr)).await) }
    };
    let mut connections = stream::iter(managers).map(dial).buffer_unordered(CONNECTIONS_AT_ONCE);
    let mut unreachable = ApiError::unavailable("no manager is known");
    let mut refusal = None;
    while let Some((addr, connection)) = connections.next().await {
        match connection.map(&call) {
            Err(error) => unreachable = error.into(),
            Ok(answer) => match answer.await {
                Ok(answer) => return Ok((addr, answer)),
                Err(error) if error.kind == Kind::Removed || error.is(Reason::Cloned) => return Err(error),
                Err(error) => refusal = Some(error),
            },
        }
    }
    Err(refusal.unwrap_or(unreachable))
}
