//! Commands for secrets and configs. Their content never changes, only their labels.

use std::collections::BTreeMap;

use proto::model::{Config, ContainerSpec, FileReference, FileSpec, Revision, Secret};

use super::{Applying, in_sequence, refuse};
use crate::store::{
    command::{Outcome, Rejected},
    kind::Kind,
    state::{State, Table},
};

/// A kind of object that containers see as a file.
pub trait FileKind: Kind<Rows = Table<Self>> {
    /// The user's settings.
    fn spec(&self) -> &FileSpec;
    /// The user's settings, mutable.
    fn spec_mut(&mut self) -> &mut FileSpec;
    /// The objects of this kind that a container's spec refers to.
    fn references(spec: &ContainerSpec) -> &[FileReference<Self::Id>];
}

impl FileKind for Secret {
    fn spec(&self) -> &FileSpec {
        &self.spec
    }

    fn spec_mut(&mut self) -> &mut FileSpec {
        &mut self.spec
    }

    fn references(spec: &ContainerSpec) -> &[FileReference<Self::Id>] {
        &spec.secrets
    }
}

impl FileKind for Config {
    fn spec(&self) -> &FileSpec {
        &self.spec
    }

    fn spec_mut(&mut self) -> &mut FileSpec {
        &mut self.spec
    }

    fn references(spec: &ContainerSpec) -> &[FileReference<Self::Id>] {
        &spec.configs
    }
}

/// Names the services that use the object, as part of a message; `None` if there are none.
pub fn holders<K: FileKind>(state: &State, id: &K::Id) -> Option<String> {
    let names = |spec: &ContainerSpec| K::references(spec).iter().any(|r| r.id.as_ref() == Some(id));
    let services = state.services.values().filter(|s| names(&s.spec.task.container));
    let services: Vec<&str> = services.map(|s| s.spec.name.as_str()).collect();
    let word = if services.len() == 1 { "service" } else { "services" };
    (!services.is_empty()).then(|| format!("the following {word}: {}", services.join(", ")))
}

/// The first reference of a container's spec to an object that does not exist.
pub fn missing<'a, K: FileKind>(state: &State, spec: &'a ContainerSpec) -> Option<&'a FileReference<K::Id>> {
    K::references(spec).iter().find(|r| r.id.as_ref().is_none_or(|id| K::rows(state).get(id).is_none()))
}

impl Applying<'_> {
    pub(super) fn create_file<K: FileKind>(&mut self, object: &K) -> Outcome {
        if K::rows(self.state).get(object.id()).is_some() {
            return refuse(format!("{} {} exists already", K::NAME, object.id()));
        }
        self.name_is_free::<K>(&object.spec().name)?;
        self.create(object.clone());
        Ok(())
    }

    pub(super) fn set_labels<K: FileKind>(
        &mut self,
        id: &K::Id,
        expect: Revision,
        labels: &BTreeMap<String, String>,
    ) -> Outcome {
        let object = self.found::<K>(id)?;
        in_sequence(|| format!("{} {}", K::NAME, object.spec().name), expect, object.meta().version)?;
        self.update(object, |o| o.spec_mut().labels.clone_from(labels));
        Ok(())
    }

    pub(super) fn remove_file<K: FileKind>(&mut self, id: &K::Id) -> Outcome {
        let object = self.found::<K>(id)?;
        if let Some(holder) = holders::<K>(self.state, id) {
            return Err(Rejected::InUse { object: format!("{} '{}'", K::NAME, object.spec().name), holder });
        }
        self.forget(object);
        Ok(())
    }

    /// Refuses a container's spec that refers to a missing secret or config.
    pub(super) fn files_exist<K: FileKind>(&self, spec: &ContainerSpec) -> Outcome {
        match missing::<K>(self.state, spec) {
            Some(reference) => Err(Rejected::NotFound(format!("{} {}", K::NAME, reference.name))),
            None => Ok(()),
        }
    }
}
