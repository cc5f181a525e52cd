//! `host-gateway` in extra hosts (`--add-host NAME:host-gateway`): the addresses at which a container reaches its host.

use std::net::IpAddr;

use proto::{model::ContainerSpec, rules::HOST_GATEWAY};

use crate::{
    defaults::CurrentDefaults,
    networks::LocalNetworks,
    tasks::{Network, NetworkError},
};

/// The host's address on Docker's default bridge, which many stack files spell out.
const USUAL_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(172, 17, 0, 1));

fn names_usual_address(spec: &ContainerSpec) -> bool {
    let spelt = USUAL_ADDRESS.to_string();
    let mut words = [&spec.hosts, &spec.env, &spec.command, &spec.args].into_iter().flatten();
    words.any(|word| word.contains(&spelt)) || spec.dns.nameservers.contains(&USUAL_ADDRESS)
}

/// Replaces `host-gateway` in a container's extra hosts. Asking for the addresses creates the default bridge.
pub(crate) async fn fill_in(spec: &mut ContainerSpec, network: &dyn Network) -> Result<(), NetworkError> {
    if is_asked(&spec.hosts) {
        spec.hosts = resolved(&spec.hosts, &network.host_gateways().await?);
    } else if names_usual_address(spec) {
        // A failure is logged, and the container may do without.
        _ = network.host_gateways().await;
    }
    Ok(())
}

/// Whether any of these lines contains it.
fn is_asked(hosts: &[String]) -> bool {
    hosts.iter().any(|line| line.split_whitespace().next() == Some(HOST_GATEWAY))
}

/// The lines with the addresses filled in, one line per address.
fn resolved(hosts: &[String], gateways: &[IpAddr]) -> Vec<String> {
    let one = |line: &String| match line.split_once(char::is_whitespace) {
        Some((HOST_GATEWAY, names)) => gateways.iter().map(|addr| format!("{addr} {names}")).collect(),
        _ => vec![line.clone()],
    };
    hosts.iter().flat_map(one).collect()
}

/// The addresses from the daemon's settings, else the host's own on the default bridge, which are reachable from every
/// network.
pub(crate) async fn addresses(
    networks: &LocalNetworks,
    defaults: &CurrentDefaults,
) -> Result<Vec<IpAddr>, NetworkError> {
    let given = defaults.borrow().host_gateway.clone();
    if !given.is_empty() {
        return Ok(given);
    }
    networks.default_gateways().await.map_err(|error| {
        tracing::warn!(%error, "the default bridge, for host-gateway");
        NetworkError::NoHostGateway
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_a_line() {
        let hosts = ["10.0.0.1 db".to_owned(), "host-gateway up host".to_owned()];
        let gateways = [IpAddr::from([172, 17, 0, 1]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 1])];
        assert!(is_asked(&hosts) && !is_asked(&hosts[..1]));
        assert_eq!(resolved(&hosts, &gateways), ["10.0.0.1 db", "172.17.0.1 up host", "fd00::1 up host"]);
    }
}
