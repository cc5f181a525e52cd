//! The certificate authority: issues certificates to new nodes with a join token, and renews those of members. The managers
//! sign them, or an external CA does.

mod cfssl;
pub(crate) mod external;
pub(crate) mod rotation;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use certs::{
    Identity, RootCa, RootCertificate, SharedIdentity, SigningRequest, Subject, clock,
    issue::{StateVersion, same_key_csr},
    possession,
    token::admitted_role,
};
use proto::{
    error::ApiError,
    model::{
        self, Availability, Cluster, ConditionCode, Level, Node, NodeId, NodeKey, NodeSpec, Role, Timestamp,
    },
    pb::{self, ca_server},
};
use tonic::{Request, Response, Status};

use crate::{
    api::auth::{self, Caller, Origin},
    control_loop::Plan,
    store::{
        Store,
        command::{Command, ObjectId},
        state::State,
    },
};

/// The CA service. Cheap to clone.
#[derive(Clone)]
pub struct Ca {
    store: Store,
    /// This manager's identity, which external CAs see.
    identity: SharedIdentity,
}

impl Ca {
    /// The CA of the cluster in `store`.
    pub fn new(store: Store, identity: SharedIdentity) -> Self {
        Self { store, identity }
    }

    async fn issue(
        &self,
        caller: &Caller,
        request: pb::IssueCertificateRequest,
    ) -> Result<pb::IssueCertificateReply, ApiError> {
        let issued = match request.token.is_empty() {
            true => self.renew(caller, &request).await?,
            false => self.admit(caller, &request).await?,
        };
        let Issued { node_id, role, cert_pem, cluster } = issued;
        Ok(pb::IssueCertificateReply {
            node_id: node_id.to_string(),
            role: pb::Role::from(role).into(),
            cert_pem,
            root_pem: cluster.root_ca.trusted_pem(),
            cluster_id: cluster.id.to_string(),
            has_vpn: cluster.wants_vpn() || cluster.vpn.is_some(),
            observed_addr: caller.remote.map(|r| r.ip().to_canonical().to_string()).unwrap_or_default(),
        })
    }

    /// Renews the certificate of the calling member.
    async fn renew(
        &self,
        caller: &Caller,
        request: &pb::IssueCertificateRequest,
    ) -> Result<Issued, ApiError> {
        // Checked first, so that strangers do not cause a round trip between managers.
        let id = member(caller)?;
        // Includes every acknowledged write, so that a node admitted by an earlier leader is known.
        let state = self.store.read_index().await?;
        let Some(cluster) = state.cluster.clone() else { return Err(not_ready()) };
        let role = renewing(&state, id, |id| self.store.counts_on(id))?;
        let signed = async {
            let record = key_record(&state, id, request)?;
            let cert_pem = self.sign(&cluster, &request.csr_pem, id, role, auth::version(&state)).await?;
            if let Some(record) = record {
                self.store.propose_one(record).await?;
            }
            Ok(cert_pem)
        }
        .await;
        self.note(&state, id, &signed).await;
        let cert_pem = signed?;
        if state.nodes.get(id).is_some_and(|n| n.role != role) {
            self.store.propose_one(Command::SetNodeRole { id: id.clone(), role }).await?;
        }
        Ok(Issued { node_id: id.clone(), role, cert_pem, cluster })
    }

    /// Issues the first certificate of a new node, if its token is valid.
    async fn admit(
        &self,
        caller: &Caller,
        request: &pb::IssueCertificateRequest,
    ) -> Result<Issued, ApiError> {
        // A leader that knows everything earlier leaders committed can decide by itself. So an invalid token costs no round
        // trip between managers, and a valid one costs a write.
        let state = match self.store.is_confirmed() {
            true => self.store.read(),
            false => self.store.read_index().await?,
        };
        let cluster = state.cluster.clone().ok_or_else(not_ready)?;
        let role = admitted_role(&request.token, &cluster.root_ca)?;
        if Level(request.level) < cluster.level {
            return Err(ApiError::precondition(format!(
                "this node is too old for the swarm, which is at level {}",
                cluster.level
            ))
            .help("upgrade rn on this node, then join again"));
        }
        let node_id = NodeId::random();
        // Signed before the node is created, so that a request that cannot be signed leaves no node behind.
        let early = self.sign(&cluster, &request.csr_pem, &node_id, role, StateVersion::default()).await?;
        // An external CA may take long; meanwhile the token or the root may have been replaced.
        admitted_role(&request.token, &self.store.read().cluster.as_ref().ok_or_else(not_ready)?.root_ca)?;
        let keys = vec![possession::requested_key(&request.csr_pem)?];
        let node = Node { keys, ..joined(&node_id, role, availability(request.availability)) };
        self.store.propose_one(Command::CreateNode(Box::new(node))).await?;
        tracing::info!(node = %node_id, %role, hostname = request.hostname, remote = ?caller.remote, "node joined");
        // Signed again, now with the version of the state that contains the node. Without that, managers that lag behind
        // would refuse the node for a moment.
        let version = auth::version(&self.store.read());
        let signed = self.sign(&cluster, &request.csr_pem, &node_id, role, version).await;
        Ok(Issued { node_id, role, cert_pem: signed.unwrap_or(early), cluster })
    }

    async fn sign(
        &self,
        cluster: &Cluster,
        csr_pem: &str,
        node_id: &NodeId,
        role: Role,
        version: StateVersion,
    ) -> Result<String, ApiError> {
        let subject = Subject { node_id: node_id.clone(), role, cluster_id: cluster.id.clone() };
        sign(cluster, &self.identity.current(), csr_pem, subject, version).await
    }

    /// Sets or clears the condition that explains why a node gets no certificate.
    async fn note(&self, state: &State, id: &NodeId, signed: &Result<String, ApiError>) {
        let Some(node) = state.nodes.get(id) else { return };
        let (object, mut plan) = (ObjectId::Node(id.clone()), Plan::default());
        let said = signed.as_ref().map(|_| ()).map_err(|error| &error.message);
        plan.settle(object, &node.conditions, ConditionCode::CertificateNotIssued, said, Timestamp::now());
        for command in plan.commands {
            if let Err(error) = self.store.propose_one(command).await {
                tracing::debug!(node = %id, %error, "cannot store a condition of the node");
            }
        }
    }
}

/// A certificate, and the cluster from which it was issued.
struct Issued {
    node_id: NodeId,
    role: Role,
    cert_pem: String,
    cluster: Arc<Cluster>,
}

/// The calling member's id.
fn member(caller: &Caller) -> Result<&NodeId, ApiError> {
    match &caller.origin {
        Origin::Node { id, .. } => Ok(id),
        Origin::Local | Origin::Anonymous => Err(ApiError::denied(
            "a certificate can only be requested with a join token or with the node's present certificate",
        )
        .help("to get the token, on a manager: rnctl swarm join-token worker")),
    }
}

/// Checks that a renewal comes from the node itself, and returns the command that records its next key; none below the level
/// at which keys are recorded.
fn key_record(
    state: &State,
    id: &NodeId,
    request: &pb::IssueCertificateRequest,
) -> Result<Option<Command>, ApiError> {
    if state.level() < Level::NODE_KEYS {
        return Ok(None);
    }
    let (proven, key) = (NodeKey(request.current_key.clone()), possession::requested_key(&request.csr_pem)?);
    let is_known = state.nodes.get(id).is_some_and(|node| node.is_renewed_by(&proven));
    if !is_known || !possession::is_proven(&proven, &request.csr_pem, &request.proof) {
        return Err(ApiError::denied(format!(
            "a renewal for node {id} was refused: it is not signed by a key that the managers have certified"
        ))
        .help("if the node itself has asked, upgrade it, or let it leave the swarm and join again"));
    }
    Ok(Some(Command::AddNodeKey { id: id.clone(), proven, key }))
}

/// The role in a node's next certificate. `counted` tells whether Raft still counts the node as a manager.
fn renewing(state: &State, id: &NodeId, counted: impl Fn(&NodeId) -> bool) -> Result<Role, ApiError> {
    let Some(node) = state.nodes.get(id) else {
        return Err(ApiError::denied(format!("node {id} is not a node of this swarm"))
            .help("rnctl swarm leave --force on that node, then join again with a token"));
    };
    // A demoted manager keeps its role until it has left Raft, because managers do not talk to workers: with two managers,
    // the remaining one could not even commit the removal. The tables show the removal slightly before Raft does, hence both
    // conditions.
    Ok(if node.raft_id != 0 || counted(id) { Role::Manager } else { node.spec.role })
}

/// Whether managers with this state can sign certificates themselves.
pub fn has_key(state: &State) -> bool {
    state.cluster.as_ref().is_some_and(|cluster| !issuing(&cluster.root_ca).1.is_empty())
}

/// Renews a manager's own certificate with the cluster's key in its copy of the state, once the old one is not valid. Other
/// managers would refuse the connection, and if all have expired nobody else could sign. Without the key, an external CA may
/// do it.
///
/// # Errors
/// The node is not a manager in this state, or nobody signs.
pub async fn renew_own(state: &State, current: &Identity) -> Result<Identity, ApiError> {
    let Some(cluster) = &state.cluster else { return Err(not_ready()) };
    let id = current.node_id();
    let stays = !cluster.removed_nodes.contains(id) && state.nodes.get(id).is_some_and(|n| n.raft_id != 0);
    if !stays {
        return Err(ApiError::denied(format!("node {id} is not a manager of this swarm")));
    }
    // A new key could not be recorded without the others.
    let csr_pem = same_key_csr(current)?;
    let subject = Subject { node_id: id.clone(), role: Role::Manager, cluster_id: cluster.id.clone() };
    let cert_pem = match has_key(state) {
        true => issue(cluster, &csr_pem, &subject, auth::version(state))?,
        false => sign(cluster, current, &csr_pem, subject, auth::version(state)).await?,
    };
    Ok(current.with_certificate(&cluster.root_ca.trusted_pem(), &cert_pem)?)
}

/// The root from which certificates are issued now, and its key if the managers have it.
fn issuing(ca: &model::RootCa) -> (&str, &str) {
    match &ca.rotation {
        None => (&ca.cert_pem, &ca.key_pem),
        Some(next) => (&next.cert_pem, &next.key_pem),
    }
}

/// Appends the cross-signed certificate during a root rotation, so that nodes that know only the old root accept the
/// certificate.
fn chained(leaf: String, ca: &model::RootCa) -> String {
    match &ca.rotation {
        None => leaf,
        Some(next) => format!("{}\n{}", leaf.trim_end(), next.cross_pem),
    }
}

/// Has a certificate signed by an external CA, if the swarm has one for its root, else by the managers' key. `own`
/// authenticates this manager.
pub(crate) async fn sign(
    cluster: &Cluster,
    own: &Identity,
    csr_pem: &str,
    subject: Subject,
    version: StateVersion,
) -> Result<String, ApiError> {
    let root = RootCertificate::from_pem(issuing(&cluster.root_ca).0)?;
    let cas = external::of_root(cluster, &root);
    if cas.is_empty() {
        return issue(cluster, csr_pem, &subject, version);
    }
    let wanted = SigningRequest::new(csr_pem, subject, version)?;
    let check = |pem: &str| wanted.check(pem, &root, SystemTime::now());
    let leaf = external::sign(&cas, own, &cfssl::node(&wanted), check).await?;
    Ok(chained(leaf, &cluster.root_ca))
}

/// Signs a certificate with the managers' key.
pub(crate) fn issue(
    cluster: &Cluster,
    csr_pem: &str,
    subject: &Subject,
    version: StateVersion,
) -> Result<String, ApiError> {
    let (cert_pem, key_pem) = issuing(&cluster.root_ca);
    if key_pem.is_empty() {
        return Err(rotation::nobody_signs());
    }
    let now = SystemTime::now();
    let life = clock::validity(Duration::from(cluster.spec.cert_expiry), now);
    let leaf = RootCa::from_pem(cert_pem, key_pem)?.issue_as_of(csr_pem, subject, version, life, now)?;
    Ok(chained(leaf, &cluster.root_ca))
}

/// A new node, of which nothing is known until its first session.
pub fn joined(id: &NodeId, role: Role, availability: Availability) -> Node {
    Node::new(id.clone(), NodeSpec { role, availability, ..NodeSpec::default() })
}

fn availability(wire: i32) -> Availability {
    match pb::Availability::try_from(wire) {
        Ok(pb::Availability::Pause) => Availability::Pause,
        Ok(pb::Availability::Drain) => Availability::Drain,
        Ok(pb::Availability::Active | pb::Availability::Unspecified) | Err(_) => Availability::Active,
    }
}

pub(crate) fn not_ready() -> ApiError {
    ApiError::unavailable("this manager does not know the swarm yet").help("try again in a second")
}

#[tonic::async_trait]
impl ca_server::Ca for Ca {
    async fn get_root_ca(
        &self,
        _: Request<pb::GetRootCaRequest>,
    ) -> Result<Response<pb::GetRootCaReply>, Status> {
        let state = self.store.read();
        let cluster = state.cluster.as_ref().ok_or_else(not_ready)?;
        Ok(Response::new(pb::GetRootCaReply { cert_pem: cluster.root_ca.cert_pem.clone() }))
    }

    async fn issue_certificate(
        &self,
        request: Request<pb::IssueCertificateRequest>,
    ) -> Result<Response<pb::IssueCertificateReply>, Status> {
        let caller = Caller::of(&request)?;
        Ok(Response::new(self.issue(&caller, request.into_inner()).await?))
    }
}
