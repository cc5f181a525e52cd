//! Validation of containers started by hand, above all which options each network mode allows. The messages
//! are Docker's (moby `daemon/internal/runconfig`, `daemon/container_operations.go`).

use crate::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, Definition, EndpointSettings, HOST_NETWORK, NO_NETWORK, NetworkMode, OF_CONTAINER,
        Resources,
    },
    rules,
};

/// Validates the definition.
///
/// # Errors
/// An invalid name, options that exclude each other, or a spec that violates the common [`rules`].
pub fn check(definition: &Definition) -> Result<(), ApiError> {
    let name = &definition.name;
    if !name.is_empty() {
        check_name(name)?;
    }
    if definition.auto_remove && definition.restart != Default::default() {
        return Err(ApiError::invalid("conflicting options: cannot specify both --restart and --rm"));
    }
    let object = if name.is_empty() { "container".to_owned() } else { format!("container {name}") };
    check_networks(definition, &object)?;
    rules::policy::container(&object, definition)?;
    rules::image(&object, &definition.spec.image)?;
    rules::container(&object, &definition.spec, definition.is_on_host_network())?;
    rules::shares(&object, &definition.spec.machine.shares, &definition.limits)?;
    rules::resources(&object, &definition.limits, &Resources::default())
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

/// Refuses networks that exclude each other, and options that they do not support.
fn check_networks(definition: &Definition, object: &str) -> Result<(), ApiError> {
    let conflict = |what: &str| Err(ApiError::invalid(format!("conflicting options: {what}")));
    match definition.network_mode() {
        NetworkMode::Networks => {}
        NetworkMode::Container(container) => check_shared(definition, container)?,
        NetworkMode::Host if definition.networks.len() > 1 => {
            return conflict("cannot attach both user-defined and host networks");
        }
        NetworkMode::Host if definition.networks.iter().any(|n| !n.links.is_empty()) => {
            return conflict(
                "host type networking can't be used with links. This would result in undefined behavior",
            );
        }
        NetworkMode::None if definition.networks.len() > 1 => {
            return Err(ApiError::invalid(
                "container cannot be connected to multiple networks with one of the networks in private (none) mode",
            ));
        }
        NetworkMode::Host | NetworkMode::None => {}
    }
    for (i, endpoint) in definition.networks.iter().enumerate() {
        let network = &endpoint.network;
        if definition.networks[..i].iter().any(|other| other.network == *network) {
            return Err(ApiError::invalid(format!("network {network} is specified twice")));
        }
        check_endpoint(object, endpoint)?;
        if let Some(name) = endpoint.interface_name()
            && definition.networks[..i].iter().any(|other| other.interface_name() == Some(name))
        {
            return Err(rules::interface::taken(object, name));
        }
    }
    Ok(())
}

/// Refuses options that belong to the other container's network.
fn check_shared(definition: &Definition, container: &str) -> Result<(), ApiError> {
    let (spec, endpoints) = (&definition.spec, &definition.networks);
    let of_endpoint = |has: fn(&EndpointSettings) -> bool| endpoints.iter().any(has);
    let conflicts = [
        (endpoints.len() > 1, "cannot attach both user-defined and non-user-defined network-modes"),
        (!spec.hostname.is_empty() || !spec.domainname.is_empty(), "hostname and the network mode"),
        (
            of_endpoint(|e| !e.links.is_empty()),
            "container type network can't be used with links. This would result in undefined behavior",
        ),
        (spec.dns != Default::default(), "dns and the network mode"),
        (!spec.hosts.is_empty(), "custom host-to-IP mapping and the network mode"),
        (of_endpoint(|e| e.mac.is_some()), "mac-address and the network mode"),
        (!definition.ports.is_empty(), "port publishing and the container type network mode"),
        (!definition.exposed.is_empty(), "port exposing and the container type network mode"),
    ];
    if container.is_empty() {
        return Err(ApiError::invalid("invalid network mode: invalid container format container:<name|id>"));
    }
    match conflicts.iter().find(|(conflict, _)| *conflict) {
        Some((_, what)) => Err(ApiError::invalid(format!("conflicting options: {what}"))),
        None => Ok(()),
    }
}

/// Checks the options of one network.
fn check_endpoint(object: &str, endpoint: &EndpointSettings) -> Result<(), ApiError> {
    let EndpointSettings { network, aliases, addrs, link_local, driver_opts, .. } = endpoint;
    let is_bridge = network == BRIDGE_NETWORK;
    let has_none = matches!(network.as_str(), HOST_NETWORK | NO_NETWORK) || network.starts_with(OF_CONTAINER);
    if (is_bridge || has_none) && !addrs.is_empty() {
        return Err(ApiError::invalid(
            "user-specified IP address is supported on user-defined networks only",
        )
        .help("for instance: rnctl network create app; then --network app --ip …"));
    }
    if (is_bridge || has_none) && !aliases.is_empty() {
        return Err(ApiError::invalid("network-scoped aliases are only supported for user-defined networks")
            .help("for instance: rnctl network create app; then --network app --network-alias …"));
    }
    let of_interface = rules::interface::options(driver_opts)? != Default::default();
    if has_none && (!link_local.is_empty() || of_interface || endpoint.mac.is_some()) {
        return Err(ApiError::invalid(format!(
            "{object}: --mac-address, --link-local-ip and driver options cannot be used with network \
             {network}, where it has no interface of its own"
        )));
    }
    // An alias may be any text, but that of a link becomes part of a line in /etc/hosts.
    if let Some(link) = endpoint.links.iter().find(|link| link.alias.contains(char::is_control)) {
        return Err(ApiError::invalid(format!("{object}: invalid alias {:?} of a link", link.alias))
            .help("write it without line breaks or other control characters"));
    }
    link_local.iter().try_for_each(|addr| rules::interface::link_local(*addr))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::model::{ContainerId, ContainerSpec, PortConfig, RestartRule};

    fn on(networks: &[EndpointSettings]) -> Definition {
        let spec = ContainerSpec { image: "hello:1".into(), ..ContainerSpec::default() };
        Definition {
            name: "db".into(),
            spec,
            networks: networks.into(),
            ..Definition::new(ContainerId::random())
        }
    }

    fn endpoint(network: &str) -> EndpointSettings {
        EndpointSettings { network: network.into(), ..EndpointSettings::default() }
    }

    fn refused(definition: &Definition) -> String {
        check(definition).unwrap_err().message
    }

    fn with(mut definition: Definition, change: impl FnOnce(&mut ContainerSpec)) -> Definition {
        change(&mut definition.spec);
        definition
    }

    #[test]
    fn invalid_definition_is_refused_with_its_reason() {
        let on = |names: &[&str]| on(&names.iter().copied().map(endpoint).collect::<Vec<_>>());
        check(&on(&["app", "other"])).unwrap();
        check(&on(&["host"])).unwrap();
        check(&on(&["none"])).unwrap();
        check(&on(&["bridge"])).unwrap();
        let port = PortConfig { target: 80, ..PortConfig::default() };
        check(&Definition { ports: vec![port], ..on(&["none"]) }).unwrap();
        for (definition, words) in [
            (Definition { name: "-x".into(), ..on(&["app"]) }, "Invalid container name"),
            (Definition { name: "x".into(), ..on(&["app"]) }, "Invalid container name"),
            (on(&["app", "app"]), "network app is specified twice"),
            (on(&["host", "app"]), "both user-defined and host"),
            (on(&["none", "app"]), "private (none) mode"),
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
            let error = check(&definition).unwrap_err();
            assert!(error.message.contains(words), "{error}");
        }
    }

    #[test]
    fn shared_network_allows_no_network_options() {
        let shared = on(&[endpoint("container:web")]);
        check(&shared).unwrap();
        assert_eq!(shared.network_mode(), NetworkMode::Container("web"));
        type Change = fn(&mut Definition);
        let cases: [(Change, &str); 12] = [
            (|d| d.spec.hostname = "x".into(), "hostname and the network mode"),
            (|d| d.spec.dns.nameservers = vec![[9, 9, 9, 9].into()], "dns and the network mode"),
            (|d| d.spec.hosts = vec!["10.0.0.1 x".into()], "custom host-to-IP mapping and the network mode"),
            (
                |d| d.ports = vec![PortConfig::default()],
                "port publishing and the container type network mode",
            ),
            (
                |d| d.exposed = vec![PortConfig::default()],
                "port exposing and the container type network mode",
            ),
            (|d| d.networks[0].links = vec!["a:b".parse().unwrap()], "can't be used with links"),
            (
                |d| d.networks[0].mac = Some("02:00:00:00:00:01".parse().unwrap()),
                "mac-address and the network mode",
            ),
            (|d| d.networks[0].addrs = vec![[10, 0, 0, 1].into()], "user-defined networks only"),
            (|d| d.networks[0].aliases = vec!["a".into()], "only supported for user-defined networks"),
            (|d| d.networks[0].link_local = vec![[169, 254, 0, 1].into()], "no interface of its own"),
            (|d| d.networks.push(endpoint("app")), "cannot attach both"),
            (|d| d.networks[0].network = "container:".into(), "container:<name|id>"),
        ];
        for (change, words) in cases {
            let mut definition = shared.clone();
            change(&mut definition);
            assert!(refused(&definition).contains(words), "{words}: {}", refused(&definition));
        }
    }

    #[test]
    fn each_network_has_its_options() {
        let addr =
            |network: &str| EndpointSettings { addrs: vec![[10, 0, 0, 1].into()], ..endpoint(network) };
        let alias = |network: &str| EndpointSettings { aliases: vec!["a".into()], ..endpoint(network) };
        for network in ["bridge", "host", "none"] {
            assert!(refused(&on(&[addr(network)])).contains("user-specified IP address"), "{network}");
            assert!(refused(&on(&[alias(network)])).contains("network-scoped aliases"), "{network}");
        }
        check(&on(&[addr("app"), alias("more"), endpoint("bridge")])).unwrap();
        let mut host = on(&[endpoint("host")]);
        host.ports = vec![PortConfig::default()];
        check(&host).unwrap();
        host.networks[0].links = vec!["a:b".parse().unwrap()];
        assert!(refused(&host).contains("host type networking can't be used with links"));
        let linked =
            |link: &str| EndpointSettings { links: vec![link.parse().unwrap()], ..endpoint("bridge") };
        check(&on(&[linked("db:_db")])).unwrap();
        assert!(refused(&on(&[linked("db:a\n10.0.0.1 b")])).contains("invalid alias"));
        let odd = EndpointSettings { driver_opts: [("a".into(), "b".into())].into(), ..endpoint("app") };
        check(&on(&[odd])).unwrap();
        let named = |network: &str| EndpointSettings {
            driver_opts: [(rules::interface::NAME.into(), "lan0".into())].into(),
            ..endpoint(network)
        };
        assert!(refused(&on(&[named("app"), named("more")])).contains("lan0 is taken"));
    }
}
