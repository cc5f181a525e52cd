//! Containers started by hand, as they are stored.

use super::{Malformed, Result, into_all, need, parse, parse_all, parse_opt, text, texts, try_all};
use crate::{
    exit_code,
    model::{ContainerInterface, ContainerSpec, Definition, StartFailure, Timestamp, UNCONFINED},
    pb,
};

impl From<Definition> for pb::ContainerDefinition {
    fn from(mut m: Definition) -> Self {
        // The empty name stands for the default profile; see `apparmor_of`.
        m.spec.machine.confinement.apparmor.get_or_insert_default();
        let (error, exit_code) = m.failure.map(|f| (f.message, f.exit_code)).unwrap_or_default();
        Self {
            id: m.id.to_string(),
            name: m.name,
            created_at: m.created_at.0,
            spec: Some(m.spec.into()),
            limits: Some(m.limits.into()),
            networks: into_all(m.networks),
            ports: into_all(m.ports),
            exposed: into_all(m.exposed),
            restart: m.restart.to_string(),
            auto_remove: m.auto_remove,
            stopped: m.stopped,
            task_id: text(&m.task),
            restarts: m.restarts,
            error,
            exit_code,
            interfaces: into_all(m.interfaces),
            as_written: m.as_written,
            image_id: m.image_id,
        }
    }
}

impl TryFrom<pb::ContainerDefinition> for Definition {
    type Error = Malformed;

    fn try_from(p: pb::ContainerDefinition) -> Result<Self> {
        let mut interfaces = try_all(p.interfaces)?;
        // Format 1 has no list of interfaces: a container with a task has one on each of its networks.
        if !p.task_id.is_empty() && interfaces.is_empty() {
            for (number, on) in (0..).zip(&p.networks) {
                interfaces.push(ContainerInterface { number, network: on.network.clone(), local: None });
            }
        }
        let exit_code = if p.exit_code == 0 { legacy_exit_code(&p.error) } else { p.exit_code };
        let mut spec: ContainerSpec = need("container spec", p.spec)?.try_into()?;
        spec.machine.confinement.apparmor = apparmor_of(spec.machine.confinement.apparmor);
        Ok(Self {
            id: parse("container id", &p.id)?,
            name: p.name,
            created_at: Timestamp(p.created_at),
            spec,
            limits: p.limits.map(Into::into).unwrap_or_default(),
            networks: try_all(p.networks)?,
            ports: try_all(p.ports)?,
            exposed: try_all(p.exposed)?,
            interfaces,
            restart: parse("restart", &p.restart)?,
            auto_remove: p.auto_remove,
            stopped: p.stopped,
            task: parse_opt("task_id", &p.task_id)?,
            restarts: p.restarts,
            failure: (!p.error.is_empty()).then_some(StartFailure { message: p.error, exit_code }),
            as_written: p.as_written,
            image_id: p.image_id,
        })
    }
}

/// Earlier releases ran all containers without AppArmor, and did not store whether one had asked for that. These stay as they are.
fn apparmor_of(stored: Option<String>) -> Option<String> {
    Some(stored.unwrap_or_else(|| UNCONFINED.to_owned())).filter(|name| !name.is_empty())
}

/// Earlier releases stored only the text of a failed start. This is the exit code that they showed for it.
fn legacy_exit_code(error: &str) -> i32 {
    let error = error.to_lowercase();
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
    if says(&["executable file not found", "no such file or directory"]) {
        exit_code::NOT_FOUND
    } else if says(&["permission denied", "is a directory", "exec format error"]) {
        exit_code::CANNOT_RUN
    } else {
        exit_code::NOT_STARTED
    }
}

impl From<ContainerInterface> for pb::ContainerInterface {
    fn from(m: ContainerInterface) -> Self {
        let (network_id, addrs) =
            m.local.map(|(id, addrs)| (id.to_string(), texts(addrs))).unwrap_or_default();
        Self { number: m.number, network: m.network, network_id, addrs }
    }
}

impl TryFrom<pb::ContainerInterface> for ContainerInterface {
    type Error = Malformed;

    fn try_from(p: pb::ContainerInterface) -> Result<Self> {
        let addrs = parse_all("interface addrs", &p.addrs)?;
        let local = parse_opt("interface network_id", &p.network_id)?.map(|id| (id, addrs));
        Ok(Self { number: p.number, network: p.network, local })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ContainerId;

    #[test]
    fn frozen_failure_has_its_own_exit_code() {
        let mut stored = pb::ContainerDefinition::from(Definition::new(ContainerId::random()));
        prost::Message::merge(&mut stored, &b"\x6a\x11permission denied\x80\x01\x80\x01"[..]).unwrap();
        let read = Definition::try_from(stored.clone()).unwrap();
        assert_eq!(read.failure, Some(StartFailure { message: "permission denied".into(), exit_code: 128 }));
        assert_eq!(pb::ContainerDefinition::from(read), stored);
    }

    #[test]
    fn container_of_an_earlier_release_stays_without_apparmor() {
        let new = Definition::new(ContainerId::random());
        let mut stored = pb::ContainerDefinition::from(new.clone());
        assert_eq!(Definition::try_from(stored.clone()), Ok(new.clone()));
        stored.spec = Some(new.spec.into());
        let read = Definition::try_from(stored).unwrap();
        assert_eq!(read.spec.machine.confinement.apparmor.as_deref(), Some(UNCONFINED));
    }

    #[test]
    fn failure_stored_without_exit_code_keeps_the_one_it_had() {
        for (error, code) in [
            ("exec: \"x\": executable file not found in $PATH", Some(127)),
            ("exec: \"/x\": no such file or directory", Some(127)),
            ("exec: \"/etc/passwd\": permission denied", Some(126)),
            ("exec: \"/etc\": is a directory", Some(126)),
            ("exec: \"/x\": exec format error", Some(126)),
            ("failed to chdir \"/x\": Not a directory", Some(128)),
            ("network app not found", Some(128)),
            ("", None),
        ] {
            let stored = Definition::new(ContainerId::random()).into();
            let read = Definition::try_from(pb::ContainerDefinition { error: error.into(), ..stored });
            assert_eq!(read.map(|d| d.failure.map(|f| f.exit_code)), Ok(code), "{error}");
        }
    }
}
