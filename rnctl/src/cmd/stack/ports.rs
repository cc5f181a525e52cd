//! Moves published ports between the services of a stack: the service that has a port is updated before the one that gets it.

use std::collections::BTreeSet;

use docker_api::service::{Service, endpoint::PortConfig, spec::ServiceSpec};

/// Numbers and protocols, without the ports that the managers choose.
fn numbers(ports: &[PortConfig]) -> BTreeSet<(u32, &str)> {
    let fixed = ports.iter().filter(|p| p.published_port != 0);
    fixed
        .map(|p| (p.published_port, if p.protocol.is_empty() { "tcp" } else { p.protocol.as_str() }))
        .collect()
}

fn wanted(spec: &ServiceSpec) -> BTreeSet<(u32, &str)> {
    spec.endpoint_spec.as_ref().map(|endpoint| numbers(&endpoint.ports)).unwrap_or_default()
}

/// Whether another service already publishes a port of `spec`.
pub(super) fn takes_from(spec: &ServiceSpec, other: &Service) -> bool {
    spec.name != other.spec.name && !wanted(spec).is_disjoint(&wanted(&other.spec))
}

/// Moves services behind those whose ports they take, but never before one that they `wait_for`. `there` are the stack's
/// services so far.
pub(super) fn in_order<T>(
    mut open: Vec<(T, ServiceSpec)>,
    there: &[Service],
    wait_for: impl Fn(&T, &T) -> bool,
) -> Vec<(T, ServiceSpec)> {
    let mut ordered = Vec::with_capacity(open.len());
    while !open.is_empty() {
        let is_open = |other: &Service| open.iter().any(|(_, spec)| spec.name == other.spec.name);
        let is_next = |(step, spec): &(T, ServiceSpec)| {
            !there.iter().any(|other| takes_from(spec, other) && is_open(other))
                && !open.iter().any(|(other, _)| wait_for(step, other))
        };
        // If all wait for each other, they share a port or exchange two, and the order does not matter.
        let next = open.iter().position(is_next).unwrap_or(0);
        ordered.push(open.remove(next));
    }
    ordered
}

/// Whether another service still holds a port of `spec` that it no longer publishes: the managers release it a moment after
/// the update.
pub(super) fn is_held_over(spec: &ServiceSpec, there: &[Service]) -> bool {
    let wanted_here = wanted(spec);
    there.iter().filter(|other| other.spec.name != spec.name).any(|other| {
        let published = wanted(&other.spec);
        numbers(&other.endpoint.ports)
            .iter()
            .any(|port| wanted_here.contains(port) && !published.contains(port))
    })
}

#[cfg(test)]
mod tests {
    use docker_api::service::endpoint::EndpointSpec;

    use super::*;

    fn ports(numbers: &[u32]) -> Vec<PortConfig> {
        numbers.iter().map(|n| PortConfig { published_port: *n, ..PortConfig::default() }).collect()
    }

    fn spec(name: &str, numbers: &[u32]) -> ServiceSpec {
        let endpoint = EndpointSpec { ports: ports(numbers), ..EndpointSpec::default() };
        ServiceSpec { name: name.into(), endpoint_spec: Some(endpoint), ..ServiceSpec::default() }
    }

    fn service(name: &str, numbers: &[u32]) -> Service {
        Service { spec: spec(name, numbers), ..Service::default() }
    }

    #[test]
    fn who_gives_up_a_port_comes_first() {
        let order = |open: &[(&str, &[u32])], there: &[(&str, &[u32])]| {
            let open = open.iter().map(|(name, numbers)| (name.to_string(), spec(name, numbers))).collect();
            let there: Vec<Service> = there.iter().map(|(name, numbers)| service(name, numbers)).collect();
            in_order(open, &there, |step, other| step == "waits" && other == "a")
                .into_iter()
                .map(|(name, _)| name)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let there: [(&str, &[u32]); 3] = [("a", &[1]), ("b", &[2]), ("c", &[3])];
        assert_eq!(order(&[("a", &[1]), ("b", &[2]), ("c", &[0])], &there), "a b c");
        assert_eq!(order(&[("a", &[2]), ("b", &[3]), ("c", &[])], &there), "c b a");
        assert_eq!(order(&[("a", &[2]), ("b", &[1]), ("c", &[3])], &there), "c a b", "an exchange");
        assert_eq!(order(&[("a", &[3]), ("b", &[])], &there), "a b", "c is not deployed");
        assert_eq!(order(&[("a", &[2]), ("waits", &[]), ("b", &[])], &there), "b a waits");
    }

    #[test]
    fn ports_are_released_after_an_update() {
        let mut web = service("web", &[]);
        web.endpoint.ports = ports(&[8080]);
        let there = [web, service("gateway", &[])];
        assert!(is_held_over(&spec("gateway", &[8080]), &there));
        assert!(!is_held_over(&spec("gateway", &[80]), &there));
        let mut web = service("web", &[8080]);
        web.endpoint.ports = ports(&[8080]);
        assert!(!is_held_over(&spec("gateway", &[8080]), &[web]), "a conflict that does not pass");
    }
}
