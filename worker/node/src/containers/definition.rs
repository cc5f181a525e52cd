//! Stored definitions of containers that users start by hand.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use concurrency::blocking;
use prost::Message;
use proto::{
    convert::Malformed,
    error::ApiError,
    exit_code,
    model::{
        ContainerId, ContainerSpec, EndpointSettings, MountKind, NetworkId, PortConfig, Resources, Shares,
        SubnetAddr, TaskId, Timestamp,
    },
    pb, rules,
};
use runtime::RuntimeError;

use super::policy::RestartRule;
use crate::internal;

/// A container as specified by a user, and the state that has to survive a restart of the daemon.
#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    /// Its id.
    pub id: ContainerId,
    /// Its name, unique on the machine.
    pub name: String,
    /// Time of creation.
    pub created_at: Timestamp,
    /// What to run.
    pub spec: ContainerSpec,
    /// Upper limits.
    pub limits: Resources,
    /// Its networks, in order.
    pub networks: Vec<EndpointSettings>,
    /// Published ports.
    pub ports: Vec<PortConfig>,
    /// Exposed ports (`--expose`); informational.
    pub exposed: Vec<PortConfig>,
    /// Restart policy.
    pub restart: RestartRule,
    /// Remove it when it ends (`--rm`).
    pub auto_remove: bool,
    /// Stopped by a user, or never started.
    pub stopped: bool,
    /// Its interfaces while it runs or is about to.
    pub interfaces: Vec<ContainerInterface>,
    /// The task that holds its addresses on the swarm's networks, if any.
    pub task: Option<TaskId>,
    /// Number of automatic restarts.
    pub restarts: u32,
    /// Why the last start failed.
    pub error: String,
    /// JSON: fields as the client wrote them, returned by `inspect`.
    pub as_written: String,
}

/// A container's interface on one of its networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerInterface {
    /// 0 for `eth0`, and so on.
    pub number: u32,
    /// The network, as in [`EndpointSettings::network`].
    pub network: String,
    /// Id and addresses on a local network. None for a swarm's network, whose managers hold the addresses.
    pub local: Option<(NetworkId, Vec<SubnetAddr>)>,
}

/// Changes to a definition; empty fields stay the same.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefinitionUpdate {
    /// CPUs in billionths of a CPU; 0 = unlimited.
    pub nano_cpus: Option<u64>,
    /// Memory in bytes; 0 = unlimited.
    pub memory_bytes: Option<u64>,
    /// Number of processes; 0 = unlimited.
    pub pids: Option<u64>,
    /// Further limits; unset ones stay the same.
    pub shares: Shares,
    /// Restart policy.
    pub restart: Option<RestartRule>,
}

impl Definition {
    /// Validates the definition.
    ///
    /// # Errors
    /// An invalid name, options that exclude each other, or a spec that violates the common [`rules`].
    pub fn check(&self) -> Result<(), ApiError> {
        let name = &self.name;
        if !name.is_empty() {
            check_name(name)?;
        }
        if self.auto_remove && self.restart != Default::default() {
            return Err(ApiError::invalid("conflicting options: cannot specify both --restart and --rm"));
        }
        let object = if name.is_empty() { "container".to_owned() } else { format!("container {name}") };
        self.check_networks(&object)?;
        rules::image(&object, &self.spec.image)?;
        rules::container(&object, &self.spec, self.is_on_host_network())?;
        rules::shares(&object, &self.spec.machine.shares, &self.limits)?;
        rules::resources(&object, &self.limits, &Resources::default())
    }

    /// The volumes that it mounts by name, which may be anonymous ones of other containers.
    pub(super) fn volumes(&self) -> BTreeSet<String> {
        let named = self
            .spec
            .mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty());
        named.map(|mount| mount.source.clone()).collect()
    }

    /// The exit code if its last start failed.
    pub fn not_started(&self) -> Option<i32> {
        (!self.error.is_empty()).then(|| exit_code::not_started(&self.error))
    }

    /// The error if it needs the swarm's networks and there is no swarm.
    pub(super) fn without_network(&self) -> ApiError {
        let names: Vec<&str> = self.networks.iter().map(|n| n.network.as_str()).collect();
        if names.is_empty() {
            return ApiError::precondition(format!(
                "container {} has no network: it was disconnected, or its networks belonged to a swarm that \
                 this node has left",
                self.name
            ))
            .help("create it again with --network");
        }
        ApiError::not_found(format!("network {} not found", names.join(", ")))
            .help("create it: rnctl network create; for attachable overlays, this node must be in a swarm")
    }
}

/// Checks a container's name.
///
/// # Errors
/// Docker's message.
pub fn check_name(name: &str) -> Result<(), ApiError> {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    let begins = |c: char| c.is_ascii_alphanumeric();
    if name.len() < 2 || !name.starts_with(begins) || !name.chars().all(good) {
        return Err(ApiError::invalid(format!(
            "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
        )));
    }
    Ok(())
}

impl From<&Definition> for pb::ContainerDefinition {
    fn from(d: &Definition) -> Self {
        Self {
            id: d.id.to_string(),
            name: d.name.clone(),
            created_at: d.created_at.0,
            spec: Some((&d.spec).into()),
            limits: Some(d.limits.into()),
            networks: d.networks.iter().cloned().map(Into::into).collect(),
            ports: d.ports.iter().map(Into::into).collect(),
            exposed: d.exposed.iter().map(Into::into).collect(),
            restart: d.restart.to_string(),
            auto_remove: d.auto_remove,
            stopped: d.stopped,
            task_id: d.task.as_ref().map(ToString::to_string).unwrap_or_default(),
            restarts: d.restarts,
            error: d.error.clone(),
            interfaces: d.interfaces.iter().map(Into::into).collect(),
            as_written: d.as_written.clone(),
        }
    }
}

impl From<&ContainerInterface> for pb::ContainerInterface {
    fn from(i: &ContainerInterface) -> Self {
        let (network_id, addrs) = match &i.local {
            Some((id, addrs)) => (id.to_string(), addrs.iter().map(ToString::to_string).collect()),
            None => Default::default(),
        };
        Self { number: i.number, network: i.network.clone(), network_id, addrs }
    }
}

impl TryFrom<pb::ContainerInterface> for ContainerInterface {
    type Error = ApiError;

    fn try_from(p: pb::ContainerInterface) -> Result<Self, ApiError> {
        let invalid = |e: &dyn std::fmt::Display| ApiError::invalid(e.to_string());
        let local = match p.network_id.as_str() {
            "" => None,
            id => {
                let addrs = p.addrs.iter().map(|a| a.parse().map_err(|e| invalid(&e)));
                Some((id.parse().map_err(|e| invalid(&e))?, addrs.collect::<Result<_, _>>()?))
            }
        };
        Ok(Self { number: p.number, network: p.network, local })
    }
}

impl TryFrom<pb::ContainerDefinition> for Definition {
    type Error = ApiError;

    fn try_from(p: pb::ContainerDefinition) -> Result<Self, ApiError> {
        let invalid = |e: &dyn std::fmt::Display| ApiError::invalid(e.to_string());
        let spec = p.spec.ok_or_else(|| ApiError::invalid("a container needs a specification"))?;
        let networks: Result<_, Malformed> = p.networks.into_iter().map(TryInto::try_into).collect();
        let ports: Result<_, Malformed> = p.ports.into_iter().map(TryInto::try_into).collect();
        let exposed: Result<_, Malformed> = p.exposed.into_iter().map(TryInto::try_into).collect();
        let id = if p.id.is_empty() { Ok(ContainerId::random()) } else { p.id.parse() };
        let task = (!p.task_id.is_empty()).then(|| p.task_id.parse()).transpose();
        Ok(Self {
            id: id.map_err(|e| invalid(&e))?,
            name: p.name,
            created_at: Timestamp(p.created_at),
            spec: spec.try_into()?,
            limits: p.limits.map(Into::into).unwrap_or_default(),
            networks: networks?,
            ports: ports?,
            exposed: exposed?,
            interfaces: p.interfaces.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            restart: p.restart.parse().map_err(|e| invalid(&e))?,
            auto_remove: p.auto_remove,
            stopped: p.stopped,
            task: task.map_err(|e| invalid(&e))?,
            restarts: p.restarts,
            error: p.error,
            as_written: p.as_written,
        })
    }
}

/// The directory `<data root>/definitions`: one file per container, replaced atomically.
#[derive(Debug, Clone)]
pub(super) struct Definitions(PathBuf);

impl Definitions {
    /// Opens or creates the directory.
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        durable::sweep(&dir)?;
        Ok(Self(dir))
    }

    /// All definitions. Damaged files are set aside and logged.
    pub(super) fn all(&self) -> io::Result<Vec<Definition>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            if path.extension().is_some() {
                continue;
            }
            let kept = durable::load_or_set_aside(&path, |bytes| {
                // For those of earlier versions. If the disk is full already, the writer is told.
                read(bytes).inspect(|_| _ = durable::reserve(&path, bytes.len(), durable::PRIVATE))
            });
            let kept = kept.map_err(io::Error::other)?;
            all.extend(kept.or_tell(|aside| {
                tracing::error!(
                    "{aside}; a container's definition is lost, so it cannot be started: create it again \
                     with rnctl run"
                );
            }));
        }
        Ok(all)
    }

    /// Stores a definition. One that was stored before can be changed on a full disk, so that its container can be stopped.
    pub(super) fn save(&self, definition: &Definition) -> Result<(), ApiError> {
        let bytes = pb::ContainerDefinition::from(definition).encode_to_vec();
        let path = self.path(&definition.id);
        let saved = blocking(|| durable::save_and_reserve(&path, &bytes, durable::PRIVATE));
        Ok(saved.map_err(RuntimeError::io("write", &path))?)
    }

    /// Deletes a definition.
    pub(super) fn forget(&self, id: &ContainerId) -> io::Result<()> {
        blocking(|| durable::remove_reserved(&self.path(id)))
    }

    fn path(&self, id: &ContainerId) -> PathBuf {
        self.0.join(id.as_str())
    }
}

fn read(bytes: &[u8]) -> Result<Definition, ApiError> {
    let message = pb::ContainerDefinition::decode(bytes).map_err(internal)?;
    let mut definition = Definition::try_from(message)?;
    // Format 1 has no list of interfaces: a container with a task has one on each of its networks.
    if definition.task.is_some() && definition.interfaces.is_empty() {
        let interface = |(number, on): (u32, &EndpointSettings)| ContainerInterface {
            number,
            network: on.network.clone(),
            local: None,
        };
        definition.interfaces = (0..).zip(&definition.networks).map(interface).collect();
    }
    Ok(definition)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn on(networks: &[&str]) -> Definition {
        let networks =
            networks.iter().map(|n| pb::EndpointSettings { network: (*n).into(), ..Default::default() });
        let wire = pb::ContainerDefinition {
            name: "db".into(),
            spec: Some(ContainerSpec { image: "hello:1".into(), ..ContainerSpec::default() }.into()),
            networks: networks.collect(),
            ..Default::default()
        };
        Definition::try_from(wire).unwrap()
    }

    fn with(mut definition: Definition, change: impl FnOnce(&mut ContainerSpec)) -> Definition {
        change(&mut definition.spec);
        definition
    }

    #[test]
    fn what_cannot_be_is_refused_with_its_reason() {
        on(&["app", "other"]).check().unwrap();
        on(&["host"]).check().unwrap();
        on(&["none"]).check().unwrap();
        on(&["bridge"]).check().unwrap();
        let port = PortConfig { target: 80, ..PortConfig::default() };
        for (definition, words) in [
            (Definition { name: "-x".into(), ..on(&["app"]) }, "Invalid container name"),
            (Definition { name: "x".into(), ..on(&["app"]) }, "Invalid container name"),
            (on(&["app", "app"]), "network app is specified twice"),
            (on(&["host", "app"]), "both user-defined and host"),
            (on(&["none", "app"]), "private (none) mode"),
            (Definition { ports: vec![port], ..on(&["none"]) }, "without a network"),
            (
                Definition { auto_remove: true, restart: RestartRule::Always, ..on(&["app"]) },
                "--restart and --rm",
            ),
            (
                with(on(&["host"]), |s| drop(s.sysctls.insert("net.core.somaxconn".into(), "9".into()))),
                "host network namespace",
            ),
            (
                with(on(&["app"]), |s| drop(s.sysctls.insert("vm.swappiness".into(), "9".into()))),
                "whole machine",
            ),
            (with(on(&["app"]), |s| s.cap_add = vec!["NOPE".into()]), "unknown capability"),
            (with(on(&["app"]), |s| s.image = "UPPER:1".into()), "must be lowercase"),
            (with(on(&["app"]), |s| s.command = vec![String::new()]), "no command specified"),
            (
                Definition { limits: Resources { memory_bytes: 1, ..Resources::default() }, ..on(&["app"]) },
                "4 MiB",
            ),
        ] {
            let error = definition.check().unwrap_err();
            assert!(error.message.contains(words), "{error}");
        }
    }

    #[test]
    fn a_definition_outlives_the_daemon_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let definitions = Definitions::open(dir.path().join("definitions")).unwrap();
        let definition = Definition {
            restart: RestartRule::OnFailure(Some(3)),
            task: Some(TaskId::random()),
            restarts: 2,
            interfaces: vec![
                ContainerInterface { number: 0, network: "app".into(), local: None },
                ContainerInterface {
                    number: 2,
                    network: "bridge".into(),
                    local: Some((NetworkId::of_machine(), vec!["172.17.0.2/16".parse().unwrap()])),
                },
            ],
            ..on(&["app", "bridge"])
        };
        definitions.save(&definition).unwrap();
        let (garbage, zeros) = (dir.path().join("definitions/garbage"), dir.path().join("definitions/zeros"));
        std::fs::write(&garbage, b"\xff\xff").unwrap();
        std::fs::write(&zeros, [0; 64]).unwrap();
        assert_eq!(
            definitions.all().unwrap(),
            [definition.clone()],
            "what cannot be read keeps nothing else away"
        );
        assert!(!garbage.exists() && garbage.with_extension("damaged").exists(), "set aside");
        assert!(!zeros.exists() && zeros.with_extension("damaged").exists(), "set aside");
        definitions.forget(&definition.id).unwrap();
        definitions.forget(&definition.id).unwrap();
        assert_eq!(definitions.all().unwrap(), []);
    }
}
