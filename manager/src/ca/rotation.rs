//! Root CA rotation: how it begins and ends. In between, nodes renew their certificates by themselves, because theirs is not
//! from the newest root that they are told to trust.

use std::time::{Duration, SystemTime};

use certs::{
    CertError, JoinToken, RootCa, RootCertificate, RootDigest, Subject, issue::StateVersion, new_csr,
    rotation::MIN_ROOT_LIFE,
};
use proto::{
    error::ApiError,
    model::{Cluster, GivenRoot, RootRotation},
};

use super::{Ca, cfssl, external, sign};
use crate::{
    control_loop::Plan,
    store::{command::Command, state::State},
};

/// The new root.
enum Next {
    /// The managers will have its key.
    Own(RootCa),
    /// An external CA has its key.
    Elsewhere(RootCertificate),
}

impl Next {
    /// Generates a root, or uses the given one.
    fn new(cluster: &Cluster, given: Option<&GivenRoot>, now: SystemTime) -> Result<Self, ApiError> {
        let Some(given) = given else { return Ok(Self::Own(RootCa::create(now)?)) };
        let next = Self::read(given)?;
        let root = next.certificate();
        if root.public_key() == RootCertificate::from_pem(&cluster.root_ca.cert_pem)?.public_key() {
            return Err(ApiError::invalid("the new root CA has the same key as the current one")
                .help("specify one with another key, or none to create a new one"));
        }
        let life = root.not_after().duration_since(now).unwrap_or(Duration::ZERO);
        if life < MIN_ROOT_LIFE {
            return Err(ApiError::invalid(format!(
                "the new root CA expires in {} days: it must be valid for at least a year",
                life.as_secs() / 86_400
            )));
        }
        next.with_signer(cluster)
    }

    fn read(GivenRoot { cert_pem, key_pem }: &GivenRoot) -> Result<Self, ApiError> {
        let read = match key_pem.is_empty() {
            true => RootCertificate::from_pem(cert_pem).map(Self::Elsewhere),
            false => RootCa::from_pem(cert_pem, key_pem).map(Self::Own),
        };
        read.map_err(|e| ApiError::invalid(format!("the new root CA cannot be used: {e}")))
    }

    /// Refuses a root from which nobody could issue certificates.
    fn with_signer(self, cluster: &Cluster) -> Result<Self, ApiError> {
        if matches!(&self, Self::Elsewhere(root) if external::of_root(cluster, root).is_empty()) {
            return Err(ApiError::invalid(
                "without the root CA's key, an external CA that has the key is needed",
            )
            .help("add the external CA: --external-ca protocol=cfssl,url=URL; or the key: --ca-key FILE"));
        }
        Ok(self)
    }

    fn certificate(&self) -> &RootCertificate {
        match self {
            Self::Own(root) => root.certificate(),
            Self::Elsewhere(root) => root,
        }
    }

    /// The rotation to it; `cross_pem` is the new root signed by the current one.
    fn certified(&self, cross_pem: String) -> RootRotation {
        let key_pem = match self {
            Self::Own(root) => root.key_pem().to_owned(),
            Self::Elsewhere(_) => String::new(),
        };
        let cert_pem = self.certificate().pem().to_owned();
        RootRotation { cert_pem, key_pem, cross_pem, moved: Default::default() }
    }
}

/// Begins a rotation if the managers have the current root's key: to the given root or a generated one.
///
/// # Errors
/// The given root cannot be used.
pub fn begin(cluster: &Cluster, given: Option<&GivenRoot>) -> Result<RootRotation, ApiError> {
    let (current, now) = (&cluster.root_ca, SystemTime::now());
    let old = RootCa::from_pem(&current.cert_pem, &current.key_pem)?;
    let next = Next::new(cluster, given, now)?;
    Ok(next.certified(old.certify(next.certificate(), now)?))
}

/// The way back to the current root, if that is the given one.
fn staying(cluster: &Cluster, given: Option<&GivenRoot>) -> Result<Option<RootRotation>, ApiError> {
    let current = RootDigest::of_pem(&cluster.root_ca.cert_pem)?;
    let same = given.map(Next::read).transpose()?.filter(|next| next.certificate().digest() == current);
    let Some(same) = same else { return Ok(None) };
    // The stored text, since the given one may be wrapped differently.
    let cert_pem = cluster.root_ca.cert_pem.clone();
    Ok(Some(RootRotation { cert_pem, ..same.with_signer(cluster)?.certified(String::new()) }))
}

impl Ca {
    /// Like [`begin`], wherever the keys are, and also for the current root ([`RootRotation::stays`]). External CAs are tested before anything changes.
    ///
    /// # Errors
    /// The given root cannot be used, or an external CA does not sign what it has to.
    pub async fn begin_rotation(
        &self,
        cluster: &Cluster,
        given: Option<&GivenRoot>,
    ) -> Result<RootRotation, ApiError> {
        let rotation = match staying(cluster, given)? {
            Some(rotation) => rotation,
            None if cluster.root_ca.key_pem.is_empty() => self.certified_elsewhere(cluster, given).await?,
            None => begin(cluster, given)?,
        };
        if rotation.key_pem.is_empty() {
            let own = self.identity.current();
            let (node_id, role, cluster_id) = (own.node_id().clone(), own.role(), own.cluster_id().clone());
            let (_, csr_pem) = new_csr()?;
            let mut after = cluster.clone();
            after.root_ca.begin_rotation(&rotation);
            let subject = Subject { node_id, role, cluster_id };
            sign(&after, &own, &csr_pem, subject, StateVersion::default()).await?;
        }
        Ok(rotation)
    }

    /// Begins a rotation if an external CA has the current root's key, and so has to cross-sign the new root.
    async fn certified_elsewhere(
        &self,
        cluster: &Cluster,
        given: Option<&GivenRoot>,
    ) -> Result<RootRotation, ApiError> {
        let now = SystemTime::now();
        let next = Next::new(cluster, given, now)?;
        let Next::Own(root) = &next else {
            return Err(ApiError::unsupported(
                "rotating from one external CA to a different external CA is not supported",
            )
            .help("first rotate to a root CA that the managers create: rnctl swarm ca --rotate"));
        };
        let old = RootCertificate::from_pem(&cluster.root_ca.cert_pem)?;
        let cas = external::of_root(cluster, &old);
        if cas.is_empty() {
            return Err(nobody_signs());
        }
        let check = |cross_pem: &str| match root.is_cross_trusted(&old, cross_pem, now)? {
            true => Ok(()),
            false => Err(CertError::NotAsAsked("it did not certify the next root CA".into())),
        };
        let request = cfssl::authority(&root.cross_request()?);
        let cross_pem = external::sign(&cas, &self.identity.current(), &request, check).await?;
        Ok(next.certified(cross_pem))
    }
}

/// Checks that certificates can be issued from each root of the swarm.
///
/// # Errors
/// The managers do not have a root's key, and no external CA issues from it.
pub fn check_signers(cluster: &Cluster) -> Result<(), ApiError> {
    let ca = &cluster.root_ca;
    let next = ca.rotation.iter().map(|next| (&next.cert_pem, &next.key_pem));
    for (cert_pem, key_pem) in std::iter::once((&ca.cert_pem, &ca.key_pem)).chain(next) {
        if key_pem.is_empty() && external::of_root(cluster, &RootCertificate::from_pem(cert_pem)?).is_empty()
        {
            return Err(nobody_signs());
        }
    }
    Ok(())
}

pub(super) fn nobody_signs() -> ApiError {
    ApiError::precondition(
        "the managers do not have the key of the swarm's root CA, and no external CA that has it is \
         configured",
    )
    .help("add one: rnctl swarm update --external-ca protocol=cfssl,url=URL")
}

/// Ends a rotation once every node has a certificate from the new root.
pub fn plan(state: &State) -> Plan {
    let mut plan = Plan::default();
    let rotation = state.cluster.as_ref().and_then(|c| c.root_ca.rotation.clone());
    let Some(next) = rotation else { return plan };
    if state.nodes.values().any(|node| !next.moved.contains(&node.id)) {
        return plan;
    }
    let tokens = || -> Result<Command, CertError> {
        let digest = RootDigest::of_pem(&next.cert_pem)?;
        let token = || JoinToken::generate(digest).map(|t| t.to_string());
        Ok(Command::FinishRootRotation { root: digest.to_string(), worker: token()?, manager: token()? })
    };
    match tokens() {
        Ok(command) => plan.push(command),
        Err(error) => tracing::error!(%error, "cannot complete the rotation of the root CA"),
    }
    plan
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::{self, Timestamp};

    use super::*;
    use crate::{store::command::Outcome, tests::fixture};

    fn external(ca_cert: &str) -> model::ExternalCa {
        model::ExternalCa { url: "https://ca/sign".into(), ca_cert: ca_cert.into(), ..Default::default() }
    }

    fn rooted() -> State {
        let root = RootCa::create(SystemTime::now()).unwrap();
        let mut cluster = fixture::cluster();
        cluster.root_ca = model::RootCa {
            cert_pem: root.cert_pem().into(),
            key_pem: root.key_pem().into(),
            ..model::RootCa::default()
        };
        cluster.spec.external_cas = vec![external("")];
        let mut state = State::default();
        state.put(cluster);
        state
    }

    fn apply(state: &mut State, command: Command) -> Outcome {
        fixture::apply(state, vec![command], Timestamp(1)).remove(0)
    }

    #[test]
    fn a_rotation_ends_when_every_node_has_moved() {
        let mut state = rooted();
        let nodes = [fixture::node("n1"), fixture::node("n2")];
        nodes.iter().for_each(|n| state.put(n.clone()));
        let before = state.cluster.as_ref().unwrap().root_ca.clone();
        let next = begin(state.cluster.as_ref().unwrap(), None).unwrap();
        let digest = RootDigest::of_pem(&next.cert_pem).unwrap().to_string();
        assert!(apply(&mut state, Command::BeginRootRotation(Box::new(next.clone()))).is_ok());
        let during = state.cluster.as_ref().unwrap().root_ca.clone();
        assert!(during.cert_pem == before.cert_pem && during.trusted_pem().contains(&next.cert_pem));
        for node in &nodes {
            assert_eq!(plan(&state).commands, []);
            let early = Command::FinishRootRotation {
                root: digest.clone(),
                worker: String::new(),
                manager: String::new(),
            };
            assert!(apply(&mut state, early).is_err(), "a node would be locked out");
            let other = Command::MoveToRoot { id: node.id.clone(), root: "other".into() };
            assert!(apply(&mut state, other).is_err());
            let moved = Command::MoveToRoot { id: node.id.clone(), root: digest.clone() };
            assert!(apply(&mut state, moved).is_ok());
        }
        let [finish] = &plan(&state).commands[..] else { panic!("it is done") };
        assert!(apply(&mut state, finish.clone()).is_ok());
        let after = state.cluster.as_ref().unwrap().root_ca.clone();
        assert_eq!((after.cert_pem.as_str(), after.rotation), (next.cert_pem.as_str(), None));
        assert_eq!(
            certs::token::admitted_role(&after.worker_token, &state.cluster.as_ref().unwrap().root_ca),
            Ok(model::Role::Worker)
        );
        assert_eq!(plan(&state).commands, []);
        let external = &state.cluster.as_ref().unwrap().spec.external_cas[0];
        assert_eq!(external.ca_cert, before.cert_pem, "it has the old root's key, not the next one's");
    }

    #[test]
    fn shared_keys_follow_the_root_and_nodes_a_step_apart_understand_each_other() {
        let mut state = rooted();
        let mut fill = |bytes: &mut [u8]| rand::fill(bytes);
        let (network_keys, key_clock) = crate::keys::initial(0, &mut fill);
        let ids = ["n1", "n2"].map(fixture::node_id);
        let member = |n: u16| model::VpnMember { number: model::VpnNumber(n), is_inside: true };
        let vpn = model::Vpn {
            members: [(ids[0].clone(), member(1)), (ids[1].clone(), member(2))].into(),
            ..Default::default()
        };
        let (level, cluster) = (model::Level::KEY_RENEWAL, Cluster::clone(state.cluster.as_ref().unwrap()));
        state.put(Cluster {
            network_keys: network_keys.clone(),
            key_clock,
            level,
            vpn: Some(vpn.clone()),
            ..cluster
        });
        let report = |state: &mut State, name: &str| {
            let key_clock = state.cluster.as_ref().unwrap().awaited_key_clock();
            let description = Some(model::NodeDescription { key_clock, ..Default::default() });
            state.put(model::Node { description, ..fixture::node(name) });
        };
        ["n1", "n2"].into_iter().for_each(|name| report(&mut state, name));
        let mut next = begin(state.cluster.as_ref().unwrap(), None).unwrap();
        next.moved = ids.clone().into();
        apply(&mut state, Command::BeginRootRotation(Box::new(next))).unwrap();
        let finish = plan(&state).commands.remove(0);
        apply(&mut state, finish).unwrap();

        let pair = |state: &State| crate::vpn::table(state, &ids[0]).unwrap().peers.remove(0);
        let accepts = |peer: &model::VpnPeer, key| peer.key == key || peer.other_key == Some(key);
        let (lost, mut keys) = (pair(&state).key, crate::keys::KeyManager::new(crate::keys::ROTATION));
        while state.cluster.as_ref().unwrap().is_rotating() {
            let before = pair(&state);
            for name in ["n1", "n2"] {
                assert_eq!(keys.plan(&state, Timestamp(1), &mut fill).commands, [], "it waits for {name}");
                report(&mut state, name);
            }
            let step = keys.plan(&state, Timestamp(1), &mut fill).commands.remove(0);
            apply(&mut state, step.clone()).unwrap();
            assert!(apply(&mut state, step).is_err(), "a second leader has planned the same");
            // The other loop has planned this from an old state.
            apply(&mut state, Command::SetVpn(Some(vpn.clone()))).unwrap();
            assert!(accepts(&before, pair(&state).key) && accepts(&pair(&state), before.key));
        }
        assert!(!accepts(&pair(&state), lost));
        assert!(state.cluster.as_ref().unwrap().network_keys.iter().all(|key| !network_keys.contains(key)));
    }

    #[test]
    fn a_root_that_is_brought_along_must_last_and_be_another() {
        let state = rooted();
        let cluster = state.cluster.as_ref().unwrap();
        let current = &cluster.root_ca;
        let refused = |cert: &str, key: &str| {
            let given = GivenRoot { cert_pem: cert.into(), key_pem: key.into() };
            begin(cluster, Some(&given)).unwrap_err().message
        };
        assert!(refused(&current.cert_pem, "").contains("same key as the current one"));
        assert!(refused(&current.cert_pem, &current.key_pem).contains("same key as the current one"));
        assert!(refused("nonsense", &current.key_pem).contains("cannot be used"));
        let other = RootCa::create_until(SystemTime::now(), SystemTime::now() + MIN_ROOT_LIFE / 2).unwrap();
        assert!(refused(other.cert_pem(), other.key_pem()).contains("a year"));
    }

    #[test]
    fn a_root_without_its_key_needs_an_external_ca_that_issues_by_it() {
        let state = rooted();
        let mut cluster = Cluster::clone(state.cluster.as_ref().unwrap());
        let next = RootCa::create(SystemTime::now()).unwrap();
        let given = GivenRoot { cert_pem: next.cert_pem().into(), key_pem: String::new() };
        // An external CA without a certificate of its own issues from the current root.
        for cas in [vec![], vec![external("")], vec![external("cacert")]] {
            cluster.spec.external_cas = cas;
            assert!(begin(&cluster, Some(&given)).unwrap_err().message.contains("external CA"));
        }
        cluster.spec.external_cas = vec![external(next.cert_pem())];
        let rotation = begin(&cluster, Some(&given)).unwrap();
        assert_eq!((rotation.cert_pem.as_str(), rotation.key_pem.as_str()), (next.cert_pem(), ""));
        let old = RootCertificate::from_pem(&cluster.root_ca.cert_pem).unwrap();
        assert!(next.is_cross_trusted(&old, &rotation.cross_pem, SystemTime::now()).unwrap());

        cluster.root_ca.rotation = Some(Box::new(rotation));
        assert_eq!(check_signers(&cluster), Ok(()));
        cluster.spec.external_cas.clear();
        assert_eq!(check_signers(&cluster), Err(nobody_signs()));
        cluster.root_ca.rotation = None;
        assert_eq!(check_signers(&cluster), Ok(()), "the managers have the key of this one");
    }
}
