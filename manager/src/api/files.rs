//! RPCs for secrets and configs.

use std::{borrow::Borrow, collections::BTreeMap, sync::Arc};

use proto::{
    error::{ApiError, Reason},
    model::{Config, ConfigId, FileSpec, Meta, Revision, Secret, SecretId},
    pb,
};

use super::{Api, Validated, idempotency::Attempt, validate};
use crate::store::{
    apply::file::{FileKind, holders},
    command::Command,
    state::State,
};

/// A kind of object that is served here.
pub(super) trait Served: FileKind<Id: Borrow<str>> {
    /// Maximum size in bytes.
    const MAX_DATA: usize;

    fn new(spec: FileSpec) -> Self;
    fn creation(self) -> Command;
    fn labelling(id: Self::Id, expect: Revision, labels: BTreeMap<String, String>) -> Command;
    fn removal(id: Self::Id) -> Command;
}

impl Served for Secret {
    const MAX_DATA: usize = Secret::MAX_DATA;

    fn new(spec: FileSpec) -> Self {
        Self { id: SecretId::random(), meta: Meta::default(), spec }
    }

    fn creation(self) -> Command {
        Command::CreateSecret(Box::new(self))
    }

    fn labelling(id: SecretId, expect: Revision, labels: BTreeMap<String, String>) -> Command {
        Command::SetSecretLabels { id, expect, labels }
    }

    fn removal(id: SecretId) -> Command {
        Command::RemoveSecret(id)
    }
}

impl Served for Config {
    const MAX_DATA: usize = Config::MAX_DATA;

    fn new(spec: FileSpec) -> Self {
        Self { id: ConfigId::random(), meta: Meta::default(), spec }
    }

    fn creation(self) -> Command {
        Command::CreateConfig(Box::new(self))
    }

    fn labelling(id: ConfigId, expect: Revision, labels: BTreeMap<String, String>) -> Command {
        Command::SetConfigLabels { id, expect, labels }
    }

    fn removal(id: ConfigId) -> Command {
        Command::RemoveConfig(id)
    }
}

impl Api {
    /// Creates a secret or a config.
    pub(super) async fn new_file<K: Served>(
        &self,
        attempt: &Attempt,
        spec: FileSpec,
    ) -> Result<Arc<K>, ApiError> {
        let id = self.once(attempt, self.judged(|state| creation::<K>(state, &spec))).await?;
        self.store.read().find::<K>(&id)
    }

    /// Lists those that match a request.
    pub(super) async fn files<K: Served>(
        &self,
        request: &pb::ListFilesRequest,
    ) -> Result<Vec<Arc<K>>, ApiError> {
        Ok(list(&*self.fresh().await?, request))
    }

    /// Replaces the labels if the object's version is still `version`. A spec that differs in anything else is refused.
    pub(super) async fn label_file<K: Served>(
        &self,
        attempt: &Attempt,
        key: &str,
        version: Revision,
        spec: FileSpec,
    ) -> Result<Arc<K>, ApiError> {
        let labelled = self.once(attempt, async {
            let object = self.fresh().await?.find::<K>(key)?;
            labelling(&*object, version, spec)
        });
        let id = labelled.await?;
        self.store.read().find::<K>(&id)
    }

    /// Removes a secret or config that no service uses.
    pub(super) async fn drop_file<K: Served>(
        &self,
        attempt: &Attempt,
        key: &str,
    ) -> Result<pb::RemoveReply, ApiError> {
        let removed = self.once(attempt, async {
            let state = self.fresh().await?;
            let object = state.find::<K>(key)?;
            if let Some(holders) = holders::<K>(&state, object.id()) {
                let (kind, name) = (K::NAME, &object.spec().name);
                let error = ApiError::invalid(format!("{kind} '{name}' is in use by {holders}"));
                return Err(error.because(Reason::InUse).help(format!(
                    "remove it from the service first: rnctl service update --{kind}-rm {name} SERVICE; or \
                     remove the service"
                )));
            }
            Ok((object.id_str().to_owned(), K::removal(object.id().clone())))
        });
        Ok(pb::RemoveReply { id: removed.await? })
    }
}

pub(super) fn creation<K: Served>(state: &State, spec: &FileSpec) -> Validated {
    validate::file::create::<K>(state, spec, K::MAX_DATA)?;
    let object = K::new(spec.clone());
    Ok((object.id_str().to_owned(), object.creation()))
}

pub(super) fn labelling<K: Served>(object: &K, version: Revision, spec: FileSpec) -> Validated {
    validate::file::update(object, &spec)?;
    Ok((object.id_str().to_owned(), K::labelling(object.id().clone(), version, spec.labels)))
}

fn list<K: Served>(state: &State, request: &pb::ListFilesRequest) -> Vec<Arc<K>> {
    let begins = |texts: &[String], with: &str| texts.is_empty() || texts.iter().any(|t| with.starts_with(t));
    let labelled = |labels: &BTreeMap<String, String>| {
        request.labels.iter().all(|wanted| match wanted.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|v| v == value),
            None => labels.contains_key(wanted),
        })
    };
    let wanted = |object: &&Arc<K>| {
        begins(&request.names, &object.spec().name)
            && begins(&request.ids, object.id_str())
            && labelled(&object.spec().labels)
    };
    K::rows(state).values().filter(wanted).cloned().collect()
}
