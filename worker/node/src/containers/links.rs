//! Links between containers on the default bridge (`--link`). There is no DNS for names on that bridge. A link adds a line
//! to the container's `/etc/hosts`, which is updated when the linked container starts again, and environment variables that
//! describe the linked container (moby `daemon/links`).

use std::{collections::BTreeSet, net::IpAddr};

use proto::{
    error::ApiError,
    model::{BRIDGE_NETWORK, ContainerId, Definition, Link, PortConfig, Protocol},
};
use runtime::{ContainerState, HostsEdit, Runtime};

use super::Containers;

/// What a container gets from its links.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Linked {
    /// Variables as `NAME=value`.
    pub(super) env: Vec<String>,
    /// Lines of `/etc/hosts`.
    pub(super) hosts: Vec<String>,
}

/// A linked container.
struct Target {
    name: String,
    hostname: String,
    addrs: Vec<IpAddr>,
    env: Vec<String>,
    ports: BTreeSet<(Protocol, u16)>,
}

/// Variables that are not passed on, because every container has its own.
const NOT_INHERITED: [&str; 4] = ["HOME", "HOSTNAME", "PATH", "TERM"];

impl Target {
    /// Docker's variables: for each port, for port ranges, and the linked container's own environment.
    fn variables(&self, parent: &str, alias: &str) -> Vec<String> {
        let prefix = alias.to_uppercase().replace('-', "_");
        let addr = self.addrs.iter().find(|addr| addr.is_ipv4()).or_else(|| self.addrs.first());
        let addr = addr.map(ToString::to_string).unwrap_or_default();
        let at = |(protocol, port): (Protocol, u16)| format!("{protocol}://{addr}:{port}");
        let of = |(protocol, port): (Protocol, u16)| {
            format!("{prefix}_PORT_{port}_{}", protocol.as_str().to_uppercase())
        };
        let ports: Vec<(Protocol, u16)> = self.ports.iter().copied().collect();
        let mut env: Vec<String> =
            ports.first().map(|port| format!("{prefix}_PORT={}", at(*port))).into_iter().collect();
        for port in &ports {
            let (name, (protocol, number)) = (of(*port), *port);
            env.extend([
                format!("{name}={}", at(*port)),
                format!("{name}_ADDR={addr}"),
                format!("{name}_PORT={number}"),
                format!("{name}_PROTO={protocol}"),
            ]);
        }
        for range in ports.chunk_by(|a, b| a.0 == b.0 && a.1.checked_add(1) == Some(b.1)) {
            if let [first, .., last] = range {
                let name = of(*first);
                env.extend([
                    format!("{name}_START={}", at(*first)),
                    format!("{name}_PORT_START={}", first.1),
                    format!("{name}_END={}", at(*last)),
                    format!("{name}_PORT_END={}", last.1),
                ]);
            }
        }
        env.push(format!("{prefix}_NAME=/{parent}/{alias}"));
        let own = self.env.iter().filter_map(|entry| entry.split_once('='));
        env.extend(
            own.filter(|(name, _)| !NOT_INHERITED.contains(name))
                .map(|(name, value)| format!("{prefix}_ENV_{name}={value}")),
        );
        env
    }

    /// Lines for the alias, the host name and the container's name.
    fn lines(&self, alias: &str) -> impl Iterator<Item = String> {
        let name = if self.name == alias { String::new() } else { format!(" {}", self.name) };
        self.addrs.iter().map(move |addr| format!("{addr} {alias} {}{name}", self.hostname))
    }
}

/// Collects what a starting container gets from its links.
///
/// # Errors
/// A linked container does not run, or is not on the default bridge.
pub(super) async fn linked(containers: &Containers, definition: &Definition) -> Result<Linked, ApiError> {
    let mut linked = Linked::default();
    for link in definition.links() {
        let id = link.container.parse::<ContainerId>().ok();
        if let Some(id) = &id {
            containers.await_start(id).await;
        }
        let target =
            target(containers, &link.container, &format!("/{}/{}", definition.name, link.alias)).await?;
        linked.env.extend(target.variables(&definition.name, &link.alias));
        linked.hosts.extend(target.lines(&link.alias));
    }
    Ok(linked)
}

async fn target(containers: &Containers, id: &str, seen_as: &str) -> Result<Target, ApiError> {
    let seen = containers.find(id).and_then(|id| containers.watch(&id));
    let Some(seen) = seen else {
        return Err(ApiError::precondition(format!("Cannot link to {seen_as}: No such container: {id}"))
            .help("create the container again without the link"));
    };
    let definition = seen.borrow().definition.clone();
    let made = containers
        .in_runtime(&definition.id)
        .filter(|container| matches!(container.state, ContainerState::Running { .. }));
    let Some(made) = made else {
        return Err(ApiError::precondition(format!(
            "Cannot link to a non running container: /{} AS {seen_as}",
            definition.name
        ))
        .help(format!("start it first: rnctl start {}", definition.name)));
    };
    let Some(addrs) = on_bridge(&definition) else {
        return Err(ApiError::precondition(format!(
            "Cannot link to /{}, as it does not belong to the default network",
            definition.name
        )));
    };
    // Invalid ports in an image are ignored.
    let image = containers.0.runtime.resolve_image(&made.record.image_id).await.ok();
    let exposed = image.map(|image| image.document.config.exposed_ports).unwrap_or_default();
    let of_image = exposed.keys().filter_map(|text| PortConfig::exposed(text).ok());
    let ports = definition.ports.iter().chain(&definition.exposed).cloned().chain(of_image);
    Ok(Target {
        name: definition.name.clone(),
        hostname: made.record.hostname,
        addrs,
        env: made.record.env,
        ports: ports.map(|port| (port.protocol, port.target)).collect(),
    })
}

/// Updates the address of a container for all containers that are linked to it.
pub(super) async fn update_linkers(containers: &Containers, definition: &Definition) {
    let Some(addrs) = on_bridge(definition) else { return };
    for parent in containers.statuses() {
        let to_it = |link: &&Link| link.container == definition.id.as_str();
        let aliases = parent.definition.links().iter().filter(to_it).map(|link| &link.alias);
        let point = |alias: &String| {
            addrs.iter().map(|addr| HostsEdit::Point(alias.clone(), *addr)).collect::<Vec<_>>()
        };
        let edits: Vec<HostsEdit> = aliases.flat_map(point).collect();
        if !edits.is_empty() && parent.active {
            // A container that is not created yet gets the address when it is.
            let _ = containers.0.runtime.edit_resolution(&parent.definition.id, edits, false).await;
        }
    }
}

/// A container's addresses on the default bridge; none if it is not on it.
fn on_bridge(definition: &Definition) -> Option<Vec<IpAddr>> {
    let interface = definition.interfaces.iter().find(|i| i.network == BRIDGE_NETWORK)?;
    let (_, addrs) = interface.local.as_ref()?;
    Some(addrs.iter().map(|addr| addr.addr).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_and_lines_are_dockers() {
        let target = Target {
            name: "db".into(),
            hostname: "0123456789ab".into(),
            addrs: vec![IpAddr::from([172, 17, 0, 2]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 2])],
            env: vec!["PATH=/bin".into(), "HOSTNAME=x".into(), "USER=me".into()],
            ports: [(Protocol::Udp, 53), (Protocol::Tcp, 81), (Protocol::Tcp, 80)].into(),
        };
        let env = target.variables("web", "my-db");
        let want = "MY_DB_PORT=tcp://172.17.0.2:80
MY_DB_PORT_80_TCP=tcp://172.17.0.2:80
MY_DB_PORT_80_TCP_ADDR=172.17.0.2
MY_DB_PORT_80_TCP_PORT=80
MY_DB_PORT_80_TCP_PROTO=tcp
MY_DB_PORT_81_TCP=tcp://172.17.0.2:81
MY_DB_PORT_81_TCP_ADDR=172.17.0.2
MY_DB_PORT_81_TCP_PORT=81
MY_DB_PORT_81_TCP_PROTO=tcp
MY_DB_PORT_53_UDP=udp://172.17.0.2:53
MY_DB_PORT_53_UDP_ADDR=172.17.0.2
MY_DB_PORT_53_UDP_PORT=53
MY_DB_PORT_53_UDP_PROTO=udp
MY_DB_PORT_80_TCP_START=tcp://172.17.0.2:80
MY_DB_PORT_80_TCP_PORT_START=80
MY_DB_PORT_80_TCP_END=tcp://172.17.0.2:81
MY_DB_PORT_80_TCP_PORT_END=81
MY_DB_NAME=/web/my-db
MY_DB_ENV_USER=me";
        assert_eq!(env.join("\n"), want);
        let lines: Vec<String> = target.lines("my-db").collect();
        assert_eq!(lines, ["172.17.0.2 my-db 0123456789ab db", "fd00::2 my-db 0123456789ab db"]);
        assert_eq!(target.lines("db").next().as_deref(), Some("172.17.0.2 db 0123456789ab"));
    }
}
