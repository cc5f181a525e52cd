//! Where the rules of a border can hold.

use crate::{
    error::ApiError,
    model::{
        Definition, NetworkDriver, NetworkMode, NetworkSpec, PUBLISH_LABEL, PortSelector,
        policy::{ALLOW_FROM_LABEL, Policy},
    },
};

/// Checks the rules of a container that is started by hand, as far as that is possible without its networks.
pub(super) fn container(object: &str, definition: &Definition) -> Result<(), ApiError> {
    let policy = Policy::of_container(&definition.spec.labels).map_err(|invalid| invalid.of(object))?;
    match definition.network_mode() {
        NetworkMode::Host => on_host_network(object, &policy)?,
        NetworkMode::Container(other) if let Some(rule) = some_rule(&policy) => {
            return Err(ApiError::invalid(format!(
                "{object}: {rule} cannot hold in the network of container {other}"
            ))
            .help(format!("give the rule to {other}")));
        }
        NetworkMode::Container(_) | NetworkMode::None | NetworkMode::Networks => {}
    }
    for (selector, _) in &policy.clients {
        let may_name = |port| selector.names_bound(port);
        if !definition.ports.iter().any(may_name) {
            let error = format!(
                "{object}: label {PUBLISH_LABEL}{selector}: the container does not publish this port"
            );
            return Err(ApiError::invalid(error).help("publish it, or leave the label out"));
        }
        // The port would be open if the machine chose another number.
        let is_chosen = definition.ports.iter().any(|port| may_name(port) && port.last_published.is_some());
        if is_chosen && matches!(selector, PortSelector::Published(_)) {
            let error =
                format!("{object}: label {PUBLISH_LABEL}{selector}: the port's number is not certain");
            return Err(
                ApiError::invalid(error).help(format!("name the container's port, as in {PUBLISH_LABEL}:80"))
            );
        }
    }
    Ok(())
}

/// The name of one of its rules.
fn some_rule(policy: &Policy) -> Option<&'static str> {
    let of_callers = policy.callers.as_ref().map(|_| ALLOW_FROM_LABEL);
    policy.egress_label().or(of_callers).or(policy.clients.first().map(|_| "a port's option from"))
}

/// Refuses all rules, since nothing lies between such a container and the machine's network.
///
/// # Errors
/// It has some.
pub fn on_host_network(object: &str, policy: &Policy) -> Result<(), ApiError> {
    let Some(rule) = some_rule(policy) else { return Ok(()) };
    Err(ApiError::invalid(format!(
        "{object}: {rule} cannot hold in the host network, which only the host's firewall can restrict"
    ))
    .help("use an overlay or a bridge network, or leave the rule out"))
}

/// Refuses a network on which a rule could not hold.
///
/// # Errors
/// The rule and the network.
pub fn on_network(object: &str, policy: &Policy, network: &NetworkSpec) -> Result<(), ApiError> {
    let name = &network.name;
    let is_overlay = matches!(network.driver, NetworkDriver::Overlay(_));
    if policy.callers.is_some() && !is_overlay {
        return Err(ApiError::invalid(format!(
            "{object}: network {name} is not an overlay, so its callers are not known"
        ))
        .help("leave out --isolate and --allow-from, or use an overlay network"));
    }
    let is_filtered = is_overlay || matches!(network.driver, NetworkDriver::Bridge(_));
    if let Some(rule) = policy.egress_label().filter(|_| !is_filtered) {
        return Err(ApiError::invalid(format!(
            "{object}: {rule} cannot hold on network {name}, whose packets do not pass the machine's firewall"
        ))
        .help("use an overlay or a bridge network, or leave the rule out"));
    }
    Ok(())
}
