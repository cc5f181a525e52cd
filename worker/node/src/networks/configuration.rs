//! Configuration networks (`--config-only`): options and subnets that other local networks refer to by name. Pure.

use std::sync::Arc;

use proto::{
    error::{ApiError, Reason},
    model::{Network, NetworkSpec},
};

use super::Networks;

/// The spec, completed by its configuration network.
pub(super) fn configured(spec: NetworkSpec, networks: &Networks) -> Result<NetworkSpec, ApiError> {
    let Some(name) = spec.config_from.clone() else { return Ok(spec) };
    let is_it = |n: &&Arc<Network>| n.spec.is_configuration() && n.spec.name == name;
    let Some(configuration) = networks.values().find(is_it) else {
        // Docker's message.
        let missing = format!("network {}: configuration network {name:?} does not exist", spec.name);
        return Err(ApiError::not_found(missing).help(format!(
            "create it on each node that needs the network: rnctl network create --config-only [OPTIONS] \
             {name}"
        )));
    };
    let network = spec.name.clone();
    spec.configured_by(&configuration.spec).map_err(|error| {
        let error = error.of(&network);
        ApiError { message: format!("{} (by configuration network {name})", error.message), ..error }
    })
}

/// Refuses to remove a configuration network that is in use.
pub(super) fn unused(network: &Network, networks: &Networks) -> Result<(), ApiError> {
    let name = &network.spec.name;
    let refers = |n: &&Arc<Network>| n.spec.config_from.as_ref() == Some(name);
    match networks.values().find(refers).filter(|_| network.spec.is_configuration()) {
        Some(user) => Err(ApiError::denied(format!("configuration network {name:?} is in use"))
            .because(Reason::InUse)
            .help(format!("first remove network {}, or the containers on it", user.spec.name))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{IpamConfig, Meta, NetworkDriver, NetworkId};

    use super::*;

    fn network(spec: NetworkSpec) -> Arc<Network> {
        let id = NetworkId::of_machine();
        Arc::new(Network { id, meta: Meta::default(), spec, allocation: None, conditions: Vec::new() })
    }

    fn referring(driver: &str) -> NetworkSpec {
        let driver = NetworkDriver::parse(driver, &Default::default()).unwrap();
        NetworkSpec { name: "lan".into(), driver, config_from: Some("mine".into()), ..NetworkSpec::default() }
    }

    #[test]
    fn a_network_has_the_options_and_subnets_of_its_configuration() {
        let options = [("parent".to_owned(), "eth0".to_owned())].into();
        let subnet = IpamConfig { subnet: Some("10.5.0.0/24".parse().unwrap()), ..IpamConfig::default() };
        let mine = network(NetworkSpec {
            name: "mine".into(),
            driver: NetworkDriver::configuration(options).unwrap(),
            ipam: vec![subnet.clone()],
            labels: [("a".to_owned(), "b".to_owned())].into(),
            ipv6: false,
            ..NetworkSpec::default()
        });
        let networks = Networks::from([(mine.id.clone(), mine.clone())]);
        let made = configured(referring("macvlan"), &networks).unwrap();
        assert_eq!((made.driver.parent(), &made.ipam, made.ipv6), (Some("eth0"), &vec![subnet], false));
        assert_eq!((made.labels["a"].as_str(), made.config_from.as_deref()), ("b", Some("mine")));

        let other = configured(referring("bridge"), &networks).unwrap();
        assert_eq!((other.driver.options().len(), other.options().len()), (0, 1), "shown, without an effect");
        let nowhere = configured(referring("macvlan"), &Networks::new()).unwrap_err();
        assert!(nowhere.message.contains("configuration network \"mine\" does not exist"), "{nowhere}");

        assert_eq!(unused(&mine, &networks), Ok(()));
        let made = network(made);
        let networks = Networks::from([(mine.id.clone(), mine.clone()), (made.id.clone(), made.clone())]);
        assert!(unused(&mine, &networks).unwrap_err().message.contains("\"mine\" is in use"));
        assert_eq!(unused(&made, &networks), Ok(()));
    }
}
