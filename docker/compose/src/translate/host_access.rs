//! `privileged` and `devices`. Docker's API has no fields for them, so they become labels of the service.

use crate::document::{Service, Texts};

const PRIVILEGED: &str = "rn.privileged";
const DEVICES: &str = "rn.devices";
const HOST_ACCESS: &str = "rn.host-access";

/// Adds the labels, unless the file sets them itself. Returns whether the service asks for anything.
pub(super) fn ask(name: &str, service: &Service, labels: &mut Texts, warnings: &mut Vec<String>) -> bool {
    // By their paths in the container, so that a later file replaces a device.
    let mut devices = Texts::new();
    for text in &service.devices {
        match device(text) {
            Some((target, entry)) => drop(devices.insert(target.to_owned(), entry)),
            // Docker deploys the file whatever is written here.
            None => warnings.push(format!(
                "service {name}: ignoring device {text}: write HOST[:CONTAINER[:PERMISSIONS]] with absolute paths"
            )),
        }
    }
    if !service.privileged && devices.is_empty() {
        return false;
    }
    let mut put = |key: &str, value: String| _ = labels.entry(key.to_owned()).or_insert(value);
    if service.privileged {
        put(PRIVILEGED, "true".into());
    }
    if !devices.is_empty() {
        put(DEVICES, Vec::from_iter(devices.into_values()).join(","));
    }
    // Docker runs the tasks without them, so a stack that works there must not wait for a node here.
    put(HOST_ACCESS, "preferred".into());
    true
}

/// A device's path in the container and its entry in the label; `None` if it is not valid.
fn device(text: &str) -> Option<(&str, String)> {
    let is_path = |path: &str| path.starts_with('/') && !path.contains(',');
    let is_access = |word: &str| {
        !word.is_empty()
            && word.len() == ['r', 'w', 'm'].iter().filter(|letter| word.contains(**letter)).count()
    };
    if proto::model::CdiName::parse(text).is_some() {
        return Some((text, text.to_owned()));
    }
    match *text.split(':').collect::<Vec<_>>() {
        [host] if is_path(host) => Some((host, text.to_owned())),
        [host, access] if is_path(host) && is_access(access) => Some((host, format!("{host}:{text}"))),
        [host, target] if is_path(host) && is_path(target) => Some((target, text.to_owned())),
        [host, target, access] if is_path(host) && is_path(target) && is_access(access) => {
            Some((target, text.to_owned()))
        }
        _ => None,
    }
}

/// The one warning about all services that ask.
pub(super) fn warning(services: &[&str]) -> Option<String> {
    (!services.is_empty()).then(|| {
        format!(
            "privileged and devices ({}) are only granted by nodes with the settings allow-privileged-services and \
             allow-service-devices",
            services.join(", ")
        )
    })
}
