//! Validates published ports, within a service and against other services.

use std::{collections::BTreeMap, net::Ipv6Addr};

use proto::{
    error::ApiError,
    model::{EndpointSpec, MeshOptions, Port, PortConfig, Protocol, PublishMode, ServiceId},
};

use crate::store::state::State;

/// Most ports of a service in the routing mesh, each of which takes elements of its own on every node.
const MOST_MESH_PORTS: usize = 8192;
/// A port with client affinity or a weight takes 1,024 slots instead of 16, and counts as this many.
const WITH_SLOTS: usize = 32;
/// From this length on, nodes handle consecutive ports that keep their numbers as one (`network::services::published`).
const RANGE: usize = 16;

/// Refuses more ports than the nodes can keep up to date.
fn number(object: &str, ports: &[PortConfig]) -> Result<(), ApiError> {
    let mut mesh: Vec<&PortConfig> = ports.iter().filter(|port| port.mode == PublishMode::Ingress).collect();
    mesh.sort_by_key(|port| (port.protocol, port.host_ip, port.published));
    let follows = |a: &&PortConfig, b: &&PortConfig| {
        (a.protocol, a.host_ip, &a.mesh, &a.from) == (b.protocol, b.host_ip, &b.mesh, &b.from)
            && (a.published, b.published) == (a.target, b.target)
            && a.published.checked_add(1) == Some(b.published)
    };
    let counted =
        mesh.chunk_by(follows).flat_map(|run| run.iter().take(if run.len() < RANGE { RANGE } else { 1 }));
    let cost =
        |port: &&PortConfig| if port.mesh.client_affinity || port.mesh.weight != 0 { WITH_SLOTS } else { 1 };
    if counted.map(cost).sum::<usize>() <= MOST_MESH_PORTS {
        return Ok(());
    }
    Err(ApiError::invalid(format!(
        "{object}: too many published ports: the routing mesh takes {MOST_MESH_PORTS} of a service, or {} with \
         affinity or weight",
        MOST_MESH_PORTS / WITH_SLOTS
    ))
    .help("a range with the same numbers on both sides, such as 20000-39999:20000-39999, counts as one port"))
}

/// Checks the ports of a service without regard to other services.
pub fn endpoint(object: &str, endpoint: &EndpointSpec) -> Result<(), ApiError> {
    number(object, &endpoint.ports)?;
    let mut before: BTreeMap<(Protocol, Port), Vec<&PortConfig>> = BTreeMap::new();
    for port in &endpoint.ports {
        if port.target == 0 {
            return Err(ApiError::invalid(format!(
                "{object}: a published port needs a target port between 1 and 65535"
            ))
            .help("write --publish published=8080,target=80"));
        }
        options(port).map_err(|(why, way_out)| {
            let number = if port.published == 0 { port.target } else { port.published };
            ApiError::invalid(format!("{object}: port {number}/{}: {why}", port.protocol)).help(way_out)
        })?;
        if port.published == 0 {
            continue;
        }
        let same = before.entry((port.protocol, port.published)).or_default();
        if same.iter().any(|other| other.overlaps(port)) {
            return Err(ApiError::invalid(format!(
                "{object}: duplicate published port {}/{}",
                port.published, port.protocol
            )));
        }
        let differs = |other: &&PortConfig| {
            (&other.mesh, &other.from, other.mode, other.target)
                != (&port.mesh, &port.from, port.mode, port.target)
        };
        if same.iter().any(differs) {
            return Err(ApiError::invalid(format!(
                "{object}: port {}/{} is published at several addresses with different options",
                port.published, port.protocol
            ))
            .help("use the same options for each address, or publish the port with another service there"));
        }
        same.push(port);
    }
    Ok(())
}

/// Checks the options of a port. An error consists of the reason and a solution.
fn options(port: &PortConfig) -> Result<(), (&'static str, &'static str)> {
    if port.host_ip == Some(Ipv6Addr::LOCALHOST.into()) {
        return Err(("ports cannot be published at ::1", "use 127.0.0.1"));
    }
    let mesh = &port.mesh;
    if port.mode == PublishMode::Host && *mesh != MeshOptions::default() {
        return Err((
            "interface, constraint, affinity, prefer and weight cannot be used with mode=host, which \
             publishes the port of one task on its own node",
            "leave them out, or use mode=ingress; in host mode, host_ip selects the address and --constraint the \
             nodes",
        ));
    }
    if port.host_ip.is_some() && !mesh.interface.is_empty() {
        return Err(("host_ip and interface cannot be combined", "use only one of them"));
    }
    if mesh.weight != 0 && port.published == 0 {
        return Err(("weight needs a published port", "add published=8080"));
    }
    Ok(())
}

/// Checks that no other service has one of the `wanted` ports.
///
/// Two services can publish the same port in host mode: the scheduler places their tasks on different nodes. A mesh port
/// is on every node, so it conflicts with both modes (swarmkit `checkPortConflicts`), unless the addresses differ or both
/// services share the port by weight.
pub fn conflict(
    state: &State,
    own: Option<&ServiceId>,
    object: &str,
    wanted: &[PortConfig],
) -> Result<(), ApiError> {
    for port in wanted {
        if let Some((holder, held)) = state.port_holder(port, own) {
            let name = state.services.get(holder).map_or(holder.as_str(), |s| s.spec.name.as_str());
            return Err(taken(object, port, name, held));
        }
    }
    Ok(())
}

/// `held` is the same port as `holder` publishes it.
fn taken(object: &str, port: &PortConfig, holder: &str, held: &PortConfig) -> ApiError {
    let mode = if held.mode == PublishMode::Ingress { "an ingress" } else { "a host-mode" };
    ApiError::conflict(format!(
        "{object}: port {}/{} is already in use by service {holder:?} as {mode} port",
        port.published, port.protocol
    ))
    .help(format!(
        "choose another published port, or free it: rnctl service update --publish-rm {} {holder}",
        held.target
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::{error::Kind, model::PortOptions};

    use super::*;
    use crate::api::validate::service::tests::service;

    fn port(published: u16, mode: PublishMode) -> PortConfig {
        PortConfig { target: 80, published, mode, ..PortConfig::default() }
    }

    fn holding(ports: Vec<PortConfig>) -> (State, ServiceId) {
        let mut holder = service("web");
        holder.spec.endpoint.ports = ports;
        let id = holder.id.clone();
        let mut state = State::default();
        state.put(holder);
        (state, id)
    }

    #[test]
    fn mesh_ports_are_taken_for_all_and_host_ports_for_the_mesh_only() {
        use PublishMode::{Host, Ingress};
        for (held, wanted, clash) in
            [(Ingress, Ingress, true), (Ingress, Host, true), (Host, Ingress, true), (Host, Host, false)]
        {
            let (state, id) = holding(vec![port(8080, held)]);
            let result = conflict(&state, None, "service api", &[port(8080, wanted)]);
            assert_eq!(result.is_err(), clash, "{held:?} {wanted:?}");
            assert_eq!(
                conflict(&state, Some(&id), "service web", &[port(8080, wanted)]),
                Ok(()),
                "its own ports"
            );
        }
    }

    #[test]
    fn too_many_mesh_ports_are_refused_but_a_range_counts_as_one() {
        let check = |count: u16, shift: u16, client_affinity| {
            let mesh = MeshOptions { client_affinity, ..MeshOptions::default() };
            let one =
                |n| PortConfig { target: n + shift, mesh: mesh.clone(), ..port(n, PublishMode::Ingress) };
            let spec = EndpointSpec { ports: (1..=count).map(one).collect(), ..EndpointSpec::default() };
            endpoint("service sip", &spec).map_err(|error| error.message)
        };
        for (count, shift, affinity) in [(8192, 1, false), (256, 1, true), (60_000, 0, true)] {
            assert_eq!(check(count, shift, affinity), Ok(()));
        }
        assert!(check(8193, 1, false).unwrap_err().contains("takes 8192"));
        assert!(check(257, 1, true).unwrap_err().contains("256 with affinity"));
    }

    #[test]
    fn the_holder_is_named() {
        let held = port(8080, PublishMode::Ingress);
        let (state, _) = holding(vec![held.clone()]);
        let wanted = PortConfig { target: held.target + 1, ..held.clone() };
        let error = conflict(&state, None, "service api", &[wanted]).unwrap_err();
        assert_eq!(error.kind, Kind::Conflict);
        let way_out = format!("rnctl service update --publish-rm {} web", held.target);
        assert!(error.help.is_some_and(|help| help.ends_with(&way_out)), "the holder's target port");
        assert!(
            error.message.contains("port 8080/tcp is already in use by service \"web\" as an ingress port")
        );
        let udp = PortConfig { protocol: Protocol::Udp, ..port(8080, PublishMode::Ingress) };
        assert_eq!(
            conflict(&state, None, "service api", &[udp]),
            Ok(()),
            "another protocol is another space"
        );
    }

    #[test]
    fn ports_of_one_service() {
        let check = |ports| {
            let spec = EndpointSpec { ports, ..EndpointSpec::default() };
            endpoint("service web", &spec).map_err(|e| e.message)
        };
        let refused = |ports, words: &str| {
            let why = check(ports).unwrap_err();
            assert!(why.contains(words), "{why}");
        };
        use PublishMode::{Host, Ingress};
        assert_eq!(check(vec![port(8080, Ingress), port(8081, Ingress)]), Ok(()));
        refused(vec![port(8080, Ingress), port(8080, Ingress)], "8080/tcp");
        // The managers choose two different numbers.
        assert_eq!(check(vec![port(0, Ingress), port(0, Ingress)]), Ok(()));
        refused(vec![PortConfig { target: 0, ..port(1, Ingress) }], "target");

        let with =
            |port: PortConfig, options: &str| options.parse::<PortOptions>().unwrap().apply(&port).unwrap();
        assert_eq!(check(with(port(80, Ingress), "host_ip=10.0.0.5,host_ip=fd00::5,prefer=local")), Ok(()));
        assert_eq!(check(with(port(80, Host), "host_ip=10.0.0.5")), Ok(()));
        refused(with(port(80, Host), "affinity=client-ip"), "with mode=host");
        refused(with(port(80, Ingress), "host_ip=::1"), "::1");
        refused(with(port(80, Ingress), "host_ip=10.0.0.5,interface=eth0"), "host_ip and interface");
        refused(with(port(0, Ingress), "weight=3"), "needs a published port");
        let mut differ = with(port(80, Ingress), "host_ip=10.0.0.5");
        differ.extend(with(port(80, Ingress), "host_ip=10.0.0.6,prefer=local"));
        refused(differ, "with different options");
    }

    #[test]
    fn services_share_a_port_at_different_addresses_or_by_weight() {
        let with = |options: &str| {
            options.parse::<PortOptions>().unwrap().apply(&port(80, PublishMode::Ingress)).unwrap()
        };
        for (held, wanted, fine) in [
            ("host_ip=10.0.0.5", "host_ip=10.0.0.6", true),
            ("host_ip=10.0.0.5", "", false),
            ("weight=9", "weight=1", true),
            ("weight=9", "", false),
        ] {
            let (state, _) = holding(with(held));
            assert_eq!(conflict(&state, None, "service api", &with(wanted)).is_ok(), fine, "{held} {wanted}");
        }
    }
}
