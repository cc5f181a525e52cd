//! Details of a service's spec that the model does not store, but that must be shown again as the client wrote them:
//! durations finer than a millisecond, networks in the place where old clients put them, and settings without effect.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    json::{empty, means_something},
    node::Platform,
    service::{patch::Patch, reach, spec::ServiceSpec},
    time,
};

/// These details.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Written {
    /// The networks were in the spec instead of the task template.
    #[serde(skip_serializing_if = "empty")]
    networks: bool,
    /// The image's platforms.
    #[serde(skip_serializing_if = "empty")]
    platforms: Vec<Platform>,
    /// Settings for SELinux, AppArmor and seccomp.
    #[serde(skip_serializing_if = "Value::is_null")]
    privileges: Value,
    /// The restart policy has a window of length zero.
    #[serde(skip_serializing_if = "empty")]
    no_window: bool,
    /// The labels of [`reach`], if the client wrote them in another form than we would.
    #[serde(skip_serializing_if = "empty")]
    labels: BTreeMap<String, String>,
    /// Durations in ns, by field.
    #[serde(skip_serializing_if = "empty")]
    spans: BTreeMap<String, i64>,
    /// All that differs beyond the fields above, which earlier releases read and write too.
    #[serde(skip_serializing_if = "empty")]
    rest: Patch,
}

/// The durations in a spec, by field.
fn spans(spec: &mut ServiceSpec) -> Vec<(&'static str, &mut i64)> {
    let mut all = Vec::new();
    if let Some(policy) = &mut spec.task_template.restart_policy {
        all.extend(policy.delay.as_mut().map(|delay| ("restart.delay", delay)));
        all.extend(policy.window.as_mut().map(|window| ("restart.window", window)));
    }
    if let Some(config) = &mut spec.update_config {
        all.extend([("update.delay", &mut config.delay), ("update.monitor", &mut config.monitor)]);
    }
    if let Some(config) = &mut spec.rollback_config {
        all.extend([("rollback.delay", &mut config.delay), ("rollback.monitor", &mut config.monitor)]);
    }
    all
}

impl Written {
    /// Extracts the details from a client's spec.
    pub(crate) fn of(spec: &mut ServiceSpec) -> Self {
        let is_fine = |nanos: i64| nanos % 1_000_000 != 0;
        let spans = spans(spec).into_iter().filter(|(_, nanos)| is_fine(**nanos));
        let spans = spans.map(|(name, nanos)| (name.to_owned(), *nanos)).collect();
        let task = &spec.task_template;
        let privileges = task.container_spec.as_ref().map(|c| c.privileges.clone()).unwrap_or_default();
        Self {
            no_window: task.restart_policy.as_ref().is_some_and(|policy| policy.window == Some(0)),
            networks: task.networks.is_empty() && !spec.networks.is_empty(),
            platforms: task.placement.as_ref().map(|p| p.platforms.clone()).unwrap_or_default(),
            privileges: if means_something(&privileges) { privileges } else { Value::Null },
            labels: reach::reworded(&spec.labels, spec.endpoint_spec.as_ref()),
            spans,
            rest: Patch::default(),
        }
    }

    /// The text to store, empty if there are no details. `plain` is what the model shows for the spec that was `sent`.
    pub(crate) fn stored(mut self, mut plain: ServiceSpec, sent: &ServiceSpec) -> String {
        self.clone().restore(&mut plain);
        let mut sent = json!(sent);
        if let Some(Value::Object(privileges)) = sent.pointer_mut("/TaskTemplate/ContainerSpec/Privileges") {
            // Docker always shows these.
            for (name, unset) in [
                ("CredentialSpec", Value::Null),
                ("SELinuxContext", Value::Null),
                ("NoNewPrivileges", false.into()),
            ] {
                privileges.entry(name).or_insert(unset);
            }
        }
        self.rest = Patch::between(&json!(plain), &sent);
        if self == Self::default() { String::new() } else { json!(self).to_string() }
    }

    /// Restores the details in a spec that is shown, as far as their meaning is still the same.
    pub(crate) fn show(text: &str, spec: &mut ServiceSpec) {
        let Ok(mut written) = serde_json::from_str::<Self>(text) else { return };
        let rest = std::mem::take(&mut written.rest);
        written.restore(spec);
        let mut shown = json!(spec);
        rest.apply(&mut shown);
        if let Ok(patched) = serde_json::from_value(shown) {
            *spec = patched;
        }
    }

    fn restore(self, spec: &mut ServiceSpec) {
        for (name, shown) in spans(spec) {
            let same =
                |nanos: &&i64| time::rounded(name, **nanos).is_ok_and(|span| time::nanos(span) == *shown);
            if let Some(nanos) = self.spans.get(name).filter(same) {
                *shown = *nanos;
            }
        }
        if let Some(policy) = spec.task_template.restart_policy.as_mut().filter(|_| self.no_window) {
            policy.window = policy.window.or(Some(0));
        }
        reach::as_written(self.labels, &mut spec.labels, spec.endpoint_spec.as_ref());
        if self.networks {
            spec.networks.clone_from(&spec.task_template.networks);
        }
        if let Some(placement) = &mut spec.task_template.placement {
            placement.platforms = self.platforms;
        }
        if let Some(container) = &mut spec.task_template.container_spec {
            container.privileges = self.privileges;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model;

    use super::*;

    #[test]
    fn what_was_written_is_read_again() {
        let body = json!({
            "Name": "web", "Labels": {"rn.publish.80": "prefer=local, host_ip=10.0.0.5", "rn.isolate": ""},
            "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]}, "Networks": [{"Target": "app"}], "UpdateConfig": {"Delay": 5, "Monitor": 300_000_000},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "x", "Privileges": {"SELinuxContext": {"Disable": true}, "NoNewPrivileges": false}},
                "Placement": {"Platforms": [{"Architecture": "x86_64", "OS": "linux"}]},
                "RestartPolicy": {"Delay": 5},
            },
        });
        let spec: ServiceSpec = serde_json::from_value(body.clone()).unwrap();
        let kept = model::ServiceSpec::try_from(spec).unwrap();
        let shown = serde_json::to_value(ServiceSpec::from(&kept)).unwrap();
        for pointer in [
            "/Networks",
            "/Labels",
            "/UpdateConfig/Delay",
            "/UpdateConfig/Monitor",
            "/TaskTemplate/ContainerSpec/Privileges",
            "/TaskTemplate/Placement/Platforms",
            "/TaskTemplate/RestartPolicy/Delay",
        ] {
            assert_eq!(shown.pointer(pointer), body.pointer(pointer), "{pointer}");
        }
        // If another client has changed a value, the new one is shown instead of the stored text.
        let mut changed = kept;
        changed.update.get_or_insert_default().delay = model::Millis(7);
        assert_eq!(ServiceSpec::from(&changed).update_config.unwrap().delay, 7_000_000);
    }
}
