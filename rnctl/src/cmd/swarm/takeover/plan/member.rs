//! A service, a container or a volume in a plan: how it moves, or why it cannot.

use std::collections::BTreeSet;

use proto::model::{HOST_NETWORK, Side};

use super::super::{
    objects::Object,
    record::{ContainerMove, MachineId, Record, ServiceMove, VolumeId},
    survey::Survey,
};

/// Each engine has these, and they join nobody by name.
pub const PREDEFINED_NETWORKS: [&str; 4] = [HOST_NETWORK, "bridge", "none", "ingress"];

/// What a plan is made from.
pub struct Situation<'a> {
    pub survey: &'a Survey,
    pub record: &'a Record,
    pub from: Side,
    pub to: Side,
    /// The names that the user has given to `--recreate`.
    pub recreate: &'a [String],
    /// Those that the other swarm does not have yet.
    pub objects: &'a [Object],
}

/// What two members may share, so that they have to move together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tie {
    Network(Option<MachineId>, String),
    Volume(VolumeId),
    /// Volumes of one name that nothing uses, on whichever machines.
    IdleVolume(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Service,
    Container,
    Volume,
}

pub enum Move {
    Service(ServiceMove),
    Container(ContainerMove),
    Volume(VolumeId),
}

pub struct Member {
    pub kind: Kind,
    pub name: String,
    /// Or its project of Compose.
    pub stack: Option<String>,
    pub title: String,
    pub summary: String,
    pub notes: Vec<String>,
    pub ties: BTreeSet<Tie>,
    /// The names of [`Object`]s.
    pub needs: BTreeSet<String>,
    pub volumes: BTreeSet<VolumeId>,
    /// It mounts the daemon's socket, and so may prune what is brought for others.
    pub controls_daemon: bool,
    pub moves: Result<Move, String>,
}

impl Member {
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name
            || self.stack.as_deref() == Some(name)
            || self.volumes.iter().any(|(_, volume)| volume == name)
    }

    /// Whether the takeover has brought it, or one of its volumes, to rn.
    pub fn is_recorded(&self, record: &Record) -> bool {
        let has_volume = record.groups.iter().any(|group| !group.all_volumes().is_disjoint(&self.volumes));
        let mut containers = record.groups.iter().flat_map(|group| &group.containers);
        has_volume
            || self.kind == Kind::Service && record.service(&self.name).is_some()
            || self.kind == Kind::Container && containers.any(|container| container.name == self.name)
    }
}

pub fn is_daemon_socket(path: &str) -> bool {
    path.ends_with("/docker.sock") || path.ends_with("/rn.sock")
}

/// Joins the members that share something, directly or through others.
pub fn connected(members: Vec<Member>) -> Vec<Vec<Member>> {
    let mut groups: Vec<Vec<Member>> = Vec::new();
    for mut member in members {
        member.ties.extend(member.volumes.iter().cloned().map(Tie::Volume));
        let is_tied =
            |group: &mut Vec<Member>| group.iter().any(|other| !other.ties.is_disjoint(&member.ties));
        let mut joined: Vec<Member> = groups.extract_if(.., is_tied).flatten().collect();
        joined.push(member);
        joined.sort_by(|a, b| (a.kind, &a.title).cmp(&(b.kind, &b.title)));
        groups.push(joined);
    }
    groups.sort_by_key(|group| {
        let is_last = group.iter().any(|member| member.controls_daemon);
        (is_last, group.first().map(|member| (member.kind, member.title.clone())))
    });
    groups
}
