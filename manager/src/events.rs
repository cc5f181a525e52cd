//! Changes of the store as events for users: `rnctl events`. Pure.
//!
//! Events and attributes are named as in dockerd: `name`, and `<what>.old`, `<what>.new` for changes. Events are not stored,
//! and each manager reports them only to its own clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use proto::model::{Availability, EventKind, FileSpec, Network, Node, NodeState, Role, Service, ServiceMode};

use crate::store::{change::Edit, kind::Kind};

/// An object was created, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterEvent {
    /// What it is about.
    pub kind: EventKind,
    /// `create`, `update` or `remove`.
    pub action: &'static str,
    /// The object's id.
    pub id: String,
    /// Attributes of the event.
    pub attributes: BTreeMap<String, String>,
}

fn both<T>(edit: &Edit<T>) -> Option<(&T, &T)> {
    Some((edit.old.as_deref()?, edit.new.as_deref()?))
}

fn begin<K: Kind>(kind: EventKind, edit: &Edit<K>, name: &str) -> Option<ClusterEvent> {
    let id = edit.either()?.id().to_string();
    let action = match (&edit.old, &edit.new) {
        (None, Some(_)) => "create",
        (Some(_), Some(_)) => "update",
        (Some(_), None) => "remove",
        (None, None) => return None,
    };
    Some(ClusterEvent {
        kind,
        action,
        id,
        attributes: BTreeMap::from([("name".to_owned(), name.to_owned())]),
    })
}

impl ClusterEvent {
    /// Adds the old and the new value if they differ; returns whether they do.
    fn differs<T: PartialEq>(&mut self, what: &str, old: &T, new: &T, text: impl Fn(&T) -> String) -> bool {
        if old == new {
            return false;
        }
        self.attributes.insert(format!("{what}.old"), text(old));
        self.attributes.insert(format!("{what}.new"), text(new));
        true
    }
}

fn text<T: Display>(value: &T) -> String {
    value.to_string()
}

/// Events of a network: changes of its spec and of its subnets. Its first allocation is part of its creation.
pub(crate) fn network(edit: &Edit<Network>) -> Option<ClusterEvent> {
    let mut happened = begin(EventKind::Network, edit, &edit.either()?.spec.name)?;
    let Some((old, new)) = both(edit) else { return Some(happened) };
    let subnets = |network: &Network| {
        let subnets = network.allocation.iter().flat_map(|allocation| &allocation.subnets);
        subnets.map(|subnet| subnet.subnet.to_string()).collect::<Vec<_>>().join(",")
    };
    let is_resized =
        old.allocation.is_some() && happened.differs("subnets", &subnets(old), &subnets(new), text);
    (is_resized || old.spec != new.spec).then_some(happened)
}

/// Events of a node: changes of state, availability, role, name, labels and conditions.
pub(crate) fn node(edit: &Edit<Node>) -> Option<ClusterEvent> {
    let mut happened = begin(EventKind::Node, edit, edit.either()?.hostname())?;
    let Some((old, new)) = both(edit) else { return Some(happened) };
    let state = |state: &NodeState| {
        match state {
            NodeState::Unknown => "unknown",
            NodeState::Down => "down",
            NodeState::Ready => "ready",
            NodeState::Disconnected => "disconnected",
        }
        .to_owned()
    };
    let availability = |availability: &Availability| {
        match availability {
            Availability::Active => "active",
            Availability::Pause => "pause",
            Availability::Drain => "drain",
        }
        .to_owned()
    };
    let codes = |node: &Node| {
        let codes: BTreeSet<_> = node.conditions.iter().map(|c| c.kind.code().as_str()).collect();
        Vec::from_iter(codes).join(",")
    };
    let changed = [
        happened.differs("state", &old.status.state, &new.status.state, state),
        happened.differs("availability", &old.spec.availability, &new.spec.availability, availability),
        happened.differs("role", &old.role, &new.role, |role: &Role| role.as_str().to_owned()),
        happened.differs("conditions", &codes(old), &codes(new), text),
        old.spec != new.spec,
    ];
    changed.contains(&true).then_some(happened)
}

/// Events of a secret or a config.
pub(crate) fn file<K: Kind>(kind: EventKind, edit: &Edit<K>, spec: &FileSpec) -> Option<ClusterEvent> {
    begin(kind, edit, &spec.name)
}

/// Events of a service: changes of its spec, and of the state of its update.
pub(crate) fn service(edit: &Edit<Service>) -> Option<ClusterEvent> {
    let mut happened = begin(EventKind::Service, edit, &edit.either()?.spec.name)?;
    let Some((old, new)) = both(edit) else { return Some(happened) };
    let progress = |service: &Service| service.update_status.as_ref().map(|status| status.state);
    // A state that is removed is no event: the spec has changed, or a paused update continues and soon has a state again.
    let reached = progress(new).filter(|state| progress(old) != Some(*state));
    if old.spec == new.spec && reached.is_none() {
        return None;
    }
    if let Some(state) = reached {
        let before = progress(old).map(|state| ("updatestate.old".to_owned(), state.as_str().to_owned()));
        happened.attributes.extend(before);
        happened.attributes.insert("updatestate.new".into(), state.as_str().into());
    }
    let (before, after) = (&old.spec, &new.spec);
    happened.differs("image", &before.task.container.image, &after.task.container.image, text);
    if let (ServiceMode::Replicated(before), ServiceMode::Replicated(after)) = (&before.mode, &after.mode) {
        happened.differs("replicas", before, after, text);
    }
    Some(happened)
}

/// A command changes one address at most.
pub(crate) fn floating_address(edit: &Edit<proto::model::Cluster>) -> Option<ClusterEvent> {
    let (old, new) = both(edit).map(|(old, new)| (&old.floating_addresses, &new.floating_addresses))?;
    let created = new.keys().find(|addr| !old.contains_key(addr)).map(|addr| ("create", addr));
    let removed = old.keys().find(|addr| !new.contains_key(addr)).map(|addr| ("remove", addr));
    let (action, addr) = created.or(removed)?;
    Some(ClusterEvent { kind: EventKind::Address, action, id: addr.to_string(), attributes: BTreeMap::new() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::sync::Arc;

    use proto::model::{Revision, UpdateState, UpdateStatus};

    use super::*;
    use crate::store::{change::Change, fixtures};

    fn event(change: &Change) -> Option<ClusterEvent> {
        change.event()
    }

    #[test]
    fn users_hear_of_what_they_or_the_world_did() {
        let old = fixtures::node(1);
        let created = event(&Change::Node(Edit { old: None, new: Some(Arc::new(old.clone())) })).unwrap();
        assert_eq!(
            (created.kind, created.action, created.id),
            (EventKind::Node, "create", old.id.to_string())
        );
        let mut new = old.clone();
        new.meta.version = Revision(99);
        let edit = |new: &Node| {
            Change::Node(Edit { old: Some(Arc::new(old.clone())), new: Some(Arc::new(new.clone())) })
        };
        assert_eq!(event(&edit(&new)), None, "our own bookkeeping");
        new.status.state = NodeState::Down;
        new.spec.availability = Availability::Drain;
        let happened = event(&edit(&new)).unwrap();
        assert_eq!(happened.action, "update");
        assert_eq!(happened.attributes["state.new"], "down");
        assert_eq!(
            (
                happened.attributes["availability.old"].as_str(),
                happened.attributes["availability.new"].as_str()
            ),
            ("active", "drain")
        );

        let old = fixtures::network(1);
        let gone = event(&Change::Network(Edit { old: Some(Arc::new(old.clone())), new: None })).unwrap();
        assert_eq!((gone.action, gone.attributes["name"].as_str()), ("remove", old.spec.name.as_str()));
    }

    #[test]
    fn a_services_update_says_what_is_new() {
        let old = fixtures::service(1, &[], vec![]);
        let mut new = old.clone();
        let edit = |new: &Service| {
            Change::Service(Edit { old: Some(Arc::new(old.clone())), new: Some(Arc::new(new.clone())) })
        };
        new.allocation = None;
        assert_eq!(event(&edit(&new)).map(|h| h.action), None, "an allocation is ours");
        new.spec.mode = ServiceMode::Replicated(77);
        new.spec.task.container.image = "other:2".into();
        let happened = event(&edit(&new)).unwrap();
        assert_eq!(happened.attributes["replicas.new"], "77");
        assert_eq!(happened.attributes["image.new"], "other:2");
    }

    #[test]
    fn an_update_says_how_far_it_is() {
        let in_state = |state: Option<UpdateState>| {
            let update_status = state.map(|state| UpdateStatus { state, ..UpdateStatus::default() });
            Some(Arc::new(Service { update_status, ..fixtures::service(1, &[], vec![]) }))
        };
        let told = |old, new| {
            let happened = event(&Change::Service(Edit { old: in_state(old), new: in_state(new) }))?;
            let of = |key: &str| happened.attributes.get(key).cloned().unwrap_or_default();
            Some((of("updatestate.old"), of("updatestate.new")))
        };
        let text = |old: &str, new: &str| Some((old.to_owned(), new.to_owned()));
        let (updating, paused) = (Some(UpdateState::Updating), Some(UpdateState::Paused));
        assert_eq!(told(None, updating), text("", "updating"));
        assert_eq!(told(updating, Some(UpdateState::Completed)), text("updating", "completed"));
        assert_eq!(told(updating, paused), text("updating", "paused"));
        assert_eq!(told(updating, updating), None, "only its message or number of slots");
        assert_eq!(told(paused, None), None, "it continues");
    }
}
