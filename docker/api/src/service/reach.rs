//! Settings about reaching a service that Docker does not have, as labels of the service. Docker's clients and compose files
//! can set labels, and keep them when they change something else.
//!
//! ```text
//! label                                      value
//! rn.publish.8080, rn.publish.53/udp,        options of this published port, or range of ports:
//!   rn.publish.7000-7999                     from=10.0.0.0/8,affinity=client-ip
//! rn.publish.:80                             the same by the task's port, if the managers choose the published one
//! rn.isolate                                 true: no other service can open connections to its tasks on overlays
//! rn.allow-from                              only these can: api,label=tier=front
//! ```
//!
//! In the model these settings are fields, not labels.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{
        EndpointSpec, PUBLISH_LABEL as PUBLISH, PortConfig, PortOptions, PortSelector,
        policy::{ALLOW_FROM_LABEL as ALLOW_FROM, ISOLATE_LABEL as ISOLATE, Policy},
    },
};

use crate::service::endpoint;

type Labels = BTreeMap<String, String>;

/// Whether a label is about a published port.
pub fn is_of_port(key: &str) -> bool {
    key.starts_with(PUBLISH)
}

fn is_ours(key: &str) -> bool {
    let says_nothing = key == PUBLISH.trim_end_matches('.');
    key == ISOLATE || key == ALLOW_FROM || is_of_port(key) || says_nothing
}

/// The labels with such settings.
fn ours(labels: &Labels) -> Labels {
    labels.iter().filter(|(key, _)| is_ours(key)).map(|(k, v)| (k.clone(), v.clone())).collect()
}

/// Removes these labels from those of a service.
pub(crate) fn take(labels: &mut Labels) -> Labels {
    labels.extract_if(.., |key, _| is_ours(key)).collect()
}

/// Applies the labels.
///
/// # Errors
/// A label is not valid, names a port that is not published, or is about the same port as another one.
pub(crate) fn apply(labels: &Labels, endpoint: &mut EndpointSpec) -> Result<(), ApiError> {
    let callers = Policy::callers(labels).map_err(|invalid| ApiError::invalid(invalid.to_string()))?;
    endpoint.callers = callers.or(endpoint.callers.take());
    let mut before: Vec<(&str, PortSelector)> = Vec::new();
    for (key, value) in labels.iter().filter(|(key, _)| ![ISOLATE, ALLOW_FROM].contains(&key.as_str())) {
        let refuse = |why: String| ApiError::invalid(format!("label {key}={value}: {why}"));
        let selector = key.strip_prefix(PUBLISH).unwrap_or_default();
        let selector: PortSelector = selector.parse().map_err(refuse)?;
        let options: PortOptions = value.parse().map_err(refuse)?;
        if !endpoint.ports.iter().any(|port| selector.names(port)) {
            return Err(refuse("the service does not publish this port".into())
                .help(format!("publish it, or remove the label: docker service update --label-rm {key}")));
        }
        let both = |other: PortSelector| endpoint.ports.iter().any(|p| selector.names(p) && other.names(p));
        if let Some((other, _)) = before.iter().find(|(_, other)| both(*other)) {
            return Err(refuse(format!("label {other} is for the same port"))
                .help("put all options of a port into one label, and remove the other"));
        }
        before.push((key.as_str(), selector));
        let with = |port: &PortConfig| {
            if selector.names(port) { options.apply(port) } else { Ok(vec![port.clone()]) }
        };
        let ports: Result<Vec<_>, String> = endpoint.ports.iter().map(with).collect();
        endpoint.ports = ports.map_err(refuse)?.concat();
    }
    Ok(())
}

/// The labels for these settings.
pub fn labels(endpoint: &EndpointSpec) -> Labels {
    let mut labels = port_labels(&endpoint.ports);
    match endpoint.callers.as_deref() {
        None => {}
        Some([]) => _ = labels.insert(ISOLATE.into(), "true".into()),
        Some(callers) => {
            let callers: Vec<String> = callers.iter().map(ToString::to_string).collect();
            labels.insert(ALLOW_FROM.into(), callers.join(","));
        }
    }
    labels
}

/// The labels for the options of these ports.
pub fn port_labels(ports: &[PortConfig]) -> Labels {
    let mut options: BTreeMap<PortSelector, PortOptions> = BTreeMap::new();
    for port in ports {
        let said = options.entry(PortSelector::of(port)).or_default();
        said.addrs.extend(port.host_ip);
        said.mesh.clone_from(&port.mesh);
        said.from.clone_from(&port.from);
    }
    // Consecutive ports with the same options share a label.
    let mut selectors: Vec<(PortSelector, PortOptions)> = Vec::new();
    for (selector, said) in options.into_iter().filter(|(_, said)| *said != PortOptions::default()) {
        if let Some((before, same)) = selectors.last_mut()
            && *same == said
            && let Some(both) = before.joined(selector)
        {
            *before = both;
        } else {
            selectors.push((selector, said));
        }
    }
    selectors.into_iter().map(|(selector, said)| (format!("{PUBLISH}{selector}"), said.to_string())).collect()
}

/// The labels in the form that [`labels`] writes; `None` if they are not valid.
fn canonical(said: &Labels, endpoint: Option<&endpoint::EndpointSpec>) -> Option<Labels> {
    let mut endpoint = EndpointSpec::try_from(endpoint.cloned().unwrap_or_default()).ok()?;
    apply(said, &mut endpoint).ok()?;
    Some(labels(&endpoint))
}

/// The labels, if the user wrote them in another form than [`labels`] would.
pub(crate) fn reworded(labels: &Labels, endpoint: Option<&endpoint::EndpointSpec>) -> Labels {
    let said = ours(labels);
    if said.is_empty() || canonical(&said, endpoint).is_none_or(|same| same == said) {
        Labels::new()
    } else {
        said
    }
}

/// Restores the user's form of the labels, if their meaning is still the same.
pub(crate) fn as_written(said: Labels, shown: &mut Labels, endpoint: Option<&endpoint::EndpointSpec>) {
    if !said.is_empty() && canonical(&said, endpoint) == Some(ours(shown)) {
        take(shown);
        shown.extend(said);
    }
}

/// The ports that a daemon reports, with the settings from the service's labels. Labels that are not valid are ignored,
/// since another daemon may allow them.
///
/// # Errors
/// A port is not valid.
pub fn ports(shown: &[endpoint::PortConfig], labels: &Labels) -> Result<Vec<PortConfig>, ApiError> {
    let ports: Vec<PortConfig> = shown.iter().cloned().map(TryInto::try_into).collect::<Result<_, _>>()?;
    let mut endpoint = EndpointSpec { ports, ..EndpointSpec::default() };
    for (key, value) in labels.iter().filter(|(key, _)| is_of_port(key)) {
        let one = Labels::from([(key.clone(), value.clone())]);
        let mut with = endpoint.clone();
        if apply(&one, &mut with).is_ok() {
            endpoint = with;
        }
    }
    Ok(endpoint.ports)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::Port;

    use super::*;

    fn published(ports: &[(Port, Port)]) -> EndpointSpec {
        let port = |(published, target): &(Port, Port)| PortConfig {
            published: *published,
            target: *target,
            ..PortConfig::default()
        };
        EndpointSpec { ports: ports.iter().map(port).collect(), ..EndpointSpec::default() }
    }

    fn said(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn labels_say_what_is_so_and_are_written_again() {
        let mut endpoint = published(&[(8080, 80), (7000, 7000), (7001, 7001), (7002, 7002), (0, 443)]);
        let labels_of = said(&[
            ("rn.publish.8080", "host_ip=10.0.0.5,host_ip=fd00::5,affinity=client-ip"),
            ("rn.publish.7000-7001", "prefer=local"),
            ("rn.publish.:443", "interface=eth1"),
            ("rn.allow-from", "api,label=tier=front"),
        ]);
        apply(&labels_of, &mut endpoint).unwrap();
        assert_eq!(endpoint.ports.len(), 6, "one for each address");
        assert!(endpoint.ports[1].mesh.client_affinity && endpoint.ports[3].mesh.prefer_local);
        assert!(!endpoint.ports[4].mesh.prefer_local);
        assert_eq!(endpoint.callers.as_ref().unwrap().len(), 2);
        assert_eq!(labels(&endpoint), labels_of);
        assert_eq!(labels(&published(&[(80, 80)])), Labels::new());
        let mut isolated = published(&[]);
        apply(&said(&[("rn.isolate", "")]), &mut isolated).unwrap();
        assert_eq!(isolated.callers, Some(vec![]));
        assert_eq!(labels(&isolated), said(&[("rn.isolate", "true")]));
    }

    #[test]
    fn a_label_that_says_nothing_that_can_be_is_refused_by_name() {
        for (key, value, words) in [
            ("rn.publish.81", "prefer=local", "does not publish this port"),
            ("rn.publish.80/udp", "prefer=local", "does not publish this port"),
            ("rn.publish.80", "prefer=remote", "local or none"),
            ("rn.publish.web", "prefer=local", "it must end in a published port"),
            ("rn.publish", "prefer=local", "it must end in a published port"),
            ("rn.isolate", "maybe", "true or false"),
            ("rn.allow-from", "a b", "write SERVICE"),
        ] {
            let error = apply(&said(&[(key, value)]), &mut published(&[(80, 80)])).unwrap_err();
            assert!(error.message.contains(words) && error.message.contains(key), "{error}");
        }
        let twice = said(&[("rn.publish.80", "prefer=local"), ("rn.publish.80-81", "weight=3")]);
        let error = apply(&twice, &mut published(&[(80, 80), (81, 81)])).unwrap_err();
        assert!(error.message.contains("label rn.publish.80 is for the same port"), "{error}");
        let mut others = said(&[("rn.publisher", "x"), ("rn.publish.80", "prefer=local")]);
        assert_eq!((take(&mut others).len(), others.len()), (1, 1), "a label of the user's own");
    }

    #[test]
    fn ports_in_lists_have_their_addresses() {
        let shown = endpoint::PortConfig::all(&published(&[(80, 80), (81, 81)]).ports);
        let labels = said(&[("rn.publish.80", "host_ip=10.0.0.5"), ("rn.publish.9", "x"), ("other", "y")]);
        let ports = ports(&shown, &labels).unwrap();
        assert_eq!((ports[0].host_ip, ports[1].host_ip), (Some([10, 0, 0, 5].into()), None));
    }
}
