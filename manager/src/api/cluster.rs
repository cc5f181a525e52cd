//! RPCs for the cluster object.

use certs::{JoinToken, RootDigest};
use proto::{
    error::ApiError,
    model::{Cluster, ClusterSpec, GivenRoot, KeyRenewal, Level, Revision, RootCa, RootRotation, UnlockKey},
    pb,
};

use super::{Api, idempotency::Attempt, validate};
use crate::{
    ca::rotation,
    level,
    store::{command::Command, seal, state::State},
    term::no_longer_leads,
};

impl Api {
    /// The cluster without its secrets, except for the join tokens, which `swarm join-token` needs.
    pub(super) async fn cluster(&self) -> Result<Cluster, ApiError> {
        shown(&*self.fresh().await?)
    }

    /// The key that unlocks the managers' disks; empty if autolock is off.
    pub(super) async fn unlock_key(&self) -> Result<UnlockKey, ApiError> {
        Ok(known(&*self.fresh().await?)?.unlock_key.clone())
    }

    /// Raises the level at once, even if it is held, and returns it. Repeating that changes nothing.
    pub(super) async fn raised_level(&self) -> Result<Level, ApiError> {
        if let Some(next) = level::next(&*self.fresh().await?)? {
            self.store.propose_one(Command::RaiseLevel(next)).await?;
        }
        Ok(self.store.read().level())
    }

    /// Changes the settings (if the cluster's version is still the requested one), the join tokens, the unlock key and
    /// the root CA, as requested.
    pub(super) async fn set_cluster(
        &self,
        attempt: &Attempt,
        request: pb::UpdateClusterRequest,
    ) -> Result<Cluster, ApiError> {
        let key_before = known(&self.store.read())?.unlock_key.clone();
        // Check everything first, so that a refused request changes nothing.
        let autolock = match &request.spec {
            Some(spec) => spec.autolock,
            None => known(&self.store.read())?.spec.autolock,
        };
        if request.rotate_unlock_key && !autolock {
            return Err(ApiError::precondition("autolock is off: there is no unlock key")
                .help("turn it on, and get the key: rnctl swarm update --autolock"));
        }
        let spec = request.spec.map(ClusterSpec::from);
        if let Some(spec) = &spec {
            validate::cluster::spec(spec, self.limits)?;
            let state = self.store.read();
            crate::vpn::check(&Cluster { spec: spec.clone(), ..known(&state)?.clone() }, &state)?;
        }
        let rotation = match self.next_root(spec.as_ref(), request.rotate_root).await {
            // When this is repeated, an earlier attempt may already have begun the rotation. Step 4 finds that out.
            Err(refusal) if !attempt.is_again() => return Err(refusal),
            rotation => rotation.transpose(),
        };
        if let Some(spec) = spec {
            let autolock = spec.autolock;
            let command = Command::SetClusterSpec { expect: Revision(request.version), spec };
            self.step(attempt, 1, async { Ok(command) }).await?;
            let locked = !known(&self.store.read())?.unlock_key.0.is_empty();
            let key = match (autolock, locked) {
                (true, false) => Some(seal::new_unlock_key()?),
                (false, true) => Some(UnlockKey::default()),
                (true, true) | (false, false) => None,
            };
            if let Some(key) = key {
                self.step(attempt, 2, async { Ok(Command::SetUnlockKey(key)) }).await?;
            }
        }
        if request.rotate_unlock_key {
            self.step(attempt, 3, async { Ok(Command::SetUnlockKey(seal::new_unlock_key()?)) }).await?;
        }
        if let Some(rotation) = rotation {
            let begun = async { Ok(Command::BeginRootRotation(Box::new(rotation?))) };
            self.step(attempt, 4, begun).await?;
        }
        if request.rotate_worker_token || request.rotate_manager_token {
            let state = self.store.read();
            let digest = RootDigest::of_pem(&known(&state)?.root_ca.cert_pem)?;
            let token = |wanted: bool| match wanted {
                true => JoinToken::generate(digest).map(|t| Some(t.to_string())),
                false => Ok(None),
            };
            let command = Command::SetJoinTokens {
                worker: token(request.rotate_worker_token)?,
                manager: token(request.rotate_manager_token)?,
            };
            self.step(attempt, 5, async { Ok(command) }).await?;
        }
        // An earlier attempt may have changed the key.
        if let Some(replica) = &self.replica
            && (attempt.is_again() || known(&self.store.read())?.unlock_key != key_before)
        {
            replica.all_locked().await?;
        }
        shown(&self.store.read())
    }

    /// Applies one step of a change that has several. A repeated attempt skips the steps that were applied.
    async fn step(
        &self,
        attempt: &Attempt,
        step: u8,
        plan: impl Future<Output = Result<Command, ApiError>>,
    ) -> Result<(), ApiError> {
        let attempt = attempt.step(step);
        let changed = self.once(&attempt, async {
            let command = plan.await?;
            Ok((known(&self.store.read())?.id.to_string(), command))
        });
        changed.await.map(drop)
    }

    /// Prepares the requested rotation of the root CA, with the swarm's new settings. If none is requested, it checks
    /// that certificates can still be issued with these settings.
    async fn next_root(
        &self,
        spec: Option<&ClusterSpec>,
        wanted: Option<pb::RotateRoot>,
    ) -> Result<Option<RootRotation>, ApiError> {
        let with_spec = |state: &State| -> Result<Cluster, ApiError> {
            let now = known(state)?;
            Ok(Cluster { spec: spec.unwrap_or(&now.spec).clone(), ..now.clone() })
        };
        let Some(pb::RotateRoot { cert_pem, key_pem }) = wanted else {
            self.judged(|state| rotation::check_signers(&with_spec(state)?)).await?;
            return Ok(None);
        };
        let given = GivenRoot { cert_pem, key_pem };
        let given = Some(&given).filter(|given| **given != GivenRoot::default());
        let ca = self.ca.as_ref().ok_or_else(no_longer_leads)?;
        let cluster = with_spec(&*self.fresh().await?)?;
        ca.begin_rotation(&cluster, given).await.map(Some)
    }
}

fn known(state: &State) -> Result<&Cluster, ApiError> {
    state.cluster.as_deref().ok_or_else(|| ApiError::unavailable("this manager does not know the swarm yet"))
}

fn shown(state: &State) -> Result<Cluster, ApiError> {
    let cluster = known(state)?;
    let rotation = cluster.root_ca.rotation.as_ref();
    let rotation = rotation.map(|r| Box::new(RootRotation { key_pem: String::new(), ..(**r).clone() }));
    Ok(Cluster {
        root_ca: RootCa { key_pem: String::new(), rotation, ..cluster.root_ca.clone() },
        network_keys: Vec::new(),
        vpn: cluster.vpn.clone().map(|vpn| proto::model::Vpn { secret: Default::default(), ..vpn }),
        key_renewal: cluster.key_renewal.map(|renewal| KeyRenewal { other_secret: None, ..renewal }),
        unlock_key: UnlockKey::default(),
        ..cluster.clone()
    })
}
