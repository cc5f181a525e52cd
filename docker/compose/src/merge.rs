//! Merges files, and services with those that they extend, after they have been converted to their long form.

use std::{collections::HashSet, path::Path};

use serde_json::{Map, Value, json};

use crate::{
    Dialect,
    document::{Compose, Dependency},
};

/// The lists that a later file replaces, also by nothing.
const COMMANDS: [&str; 2] = ["command", "entrypoint"];

/// Merges `more` into `base` as Docker does. Services are merged field by field; networks, volumes, secrets and configs are
/// replaced as a whole. Of the extensions at top level, only those of the first file are kept.
pub(crate) fn as_docker(base: Compose, more: Compose) -> Result<Compose, serde_json::Error> {
    let mut made = base;
    for (name, service) in more.services {
        let merged = match made.services.remove(&name) {
            None => service,
            Some(before) => serde_json::from_value(service_over(
                serde_json::to_value(before)?,
                serde_json::to_value(service)?,
                Dialect::Docker,
            ))?,
        };
        made.services.insert(name, merged);
    }
    made.networks.extend(more.networks);
    made.volumes.extend(more.volumes);
    made.secrets.extend(more.secrets);
    made.configs.extend(more.configs);
    Ok(made)
}

/// Merges `more` into `base` as Compose does: all objects field by field.
pub(crate) fn as_compose(base: Value, more: Value) -> Value {
    by_key(base, more, |section, base, more| match section {
        "services" => by_key(base, more, |_, base, more| service_over(base, more, Dialect::Compose)),
        "secrets" | "configs" => by_key(base, more, |_, base, more| file_over(base, more)),
        "networks" => by_key(base, more, |_, base, more| network_over(base, more)),
        _ => deep(base, more),
    })
}

/// Removes from `base` what `marks` has as false, zero or empty. The long form leaves such values out, so they would replace
/// nothing.
pub(crate) fn clear(base: &mut Value, marks: &Value) {
    let Value::Object(marks) = marks else { return };
    let is_cleared = |key: &str| match marks.get(key) {
        None => false,
        Some(Value::Null) => COMMANDS.contains(&key),
        Some(Value::Array(words)) => COMMANDS.contains(&key) && words.is_empty(),
        Some(mark) => *mark == false || *mark == 0 || *mark == "",
    };
    match base {
        Value::Object(fields) => {
            fields.retain(|key, _| !is_cleared(key));
            for (key, value) in fields {
                clear(value, marks.get(key).unwrap_or(&Value::Null));
            }
        }
        // The short form of `depends_on`.
        Value::Array(names) => names.retain(|name| !name.as_str().is_some_and(is_cleared)),
        _ => {}
    }
}

/// Removes the sections, services and keys of a later file that have no value, as when their content is commented out.
pub(crate) fn drop_nulls(file: &mut Map<String, Value>) {
    file.retain(|_, section| !section.is_null());
    let Some(Value::Object(services)) = file.get_mut("services") else { return };
    services.retain(|_, service| !service.is_null());
    for service in services.values_mut().filter_map(Value::as_object_mut) {
        service.retain(|key, value| !value.is_null() || COMMANDS.contains(&key.as_str()));
    }
}

/// Takes the defaults out of a service's dependencies again, since only the keys that were written replace earlier ones.
pub(crate) fn restore_dependencies(service: &mut Value, written: &Value) {
    if let Some((all, written @ Value::Object(_))) =
        service.get_mut("depends_on").zip(written.get("depends_on"))
    {
        *all = replaced(long_dependencies(all.take()), written.clone());
    }
}

/// Merges two mappings; `both` merges the values of a key that both have.
fn by_key(base: Value, more: Value, both: impl Fn(&str, Value, Value) -> Value) -> Value {
    let mut base = object(base);
    for (key, value) in object(more) {
        let merged = match base.remove(&key) {
            Some(before) => both(&key, before, value),
            None => value,
        };
        base.insert(key, merged);
    }
    Value::Object(base)
}

/// A secret or config has one source, the later one.
fn file_over(base: Value, more: Value) -> Value {
    const SOURCES: [&str; 4] = ["file", "content", "environment", "external"];
    let mut base = object(base);
    if SOURCES.iter().any(|key| more.get(key).is_some()) {
        base.retain(|key, _| !SOURCES.contains(&key.as_str()));
    }
    deep(base.into(), more)
}

/// Pools of the same subnet are one.
fn network_over(base: Value, more: Value) -> Value {
    let mut network = deep(base, more);
    if let Some(Value::Array(pools)) = network.pointer_mut("/ipam/config") {
        for pool in std::mem::take(pools) {
            match pools.iter_mut().find(|earlier| earlier.get("subnet") == pool.get("subnet")) {
                Some(earlier) => *earlier = deep(earlier.take(), pool),
                None => pools.push(pool),
            }
        }
    }
    network
}

/// Merges two services.
pub(crate) fn service_over(base: Value, more: Value, dialect: Dialect) -> Value {
    by_key(base, more, |key, before, value| match dialect {
        Dialect::Docker => dockers_field(key, before, value),
        Dialect::Compose => composes_field(key, before, value),
    })
}

fn composes_field(key: &str, before: Value, value: Value) -> Value {
    let target = |v: &Value| text(v, if v.get("target").is_some() { "target" } else { "source" });
    let path_in = |dir: &str, v: &Value| Path::new(dir).join(target(v)).display().to_string();
    let tmpfs_path =
        |v: &Value| v.as_str().and_then(|text| text.split(':').next()).unwrap_or_default().to_owned();
    // Without the target: a swarm cannot publish a port twice.
    let port = |v: &Value| {
        format!("{} {} {}", port_key(v), text(v, "protocol").replace("tcp", ""), text(v, "host_ip"))
    };
    match key {
        "healthcheck" | "environment" => replaced(before, value),
        "depends_on" => deep(long_dependencies(before), long_dependencies(value)),
        "ports" => keyed(before, value, port),
        "secrets" => keyed(before, value, |v| path_in("/run/secrets", v)),
        "configs" => keyed(before, value, |v| path_in("/", v)),
        "tmpfs" => keyed(before, value, tmpfs_path),
        "networks" => without_repeats(deep(before, value)),
        "command" | "entrypoint" => value,
        // The last of them counts, so its place matters.
        "label_file" | "devices" => deep(before, value),
        _ => without_repeats(dockers_field(key, before, value)),
    }
}

fn long_dependencies(value: Value) -> Value {
    let Value::Array(names) = value else { return value };
    names.iter().filter_map(Value::as_str).map(|name| (name, json!(Dependency::default()))).collect()
}

fn without_repeats(value: Value) -> Value {
    match value {
        Value::Object(map) => map.into_iter().map(|(key, value)| (key, without_repeats(value))).collect(),
        Value::Array(items) => {
            let mut seen = HashSet::new();
            items.iter().filter(|item| seen.insert(*item)).cloned().collect()
        }
        value => value,
    }
}

fn dockers_field(key: &str, before: Value, value: Value) -> Value {
    match key {
        "command" | "entrypoint" => value,
        "ulimits" => replaced(before, value),
        "ports" => keyed(before, value, port_key),
        "secrets" | "configs" => keyed(before, value, |v| text(v, "source")),
        "volumes" => keyed(before, value, |v| text(v, "target")),
        "networks" => networks(before, value),
        "logging" => logging(before, value),
        _ => deep(before, value),
    }
}

/// Merges mappings by key and appends lists. Any other value is replaced, unless the new one is empty.
fn deep(base: Value, more: Value) -> Value {
    match (base, more) {
        (base @ Value::Object(_), more @ Value::Object(_)) => {
            by_key(base, more, |_, base, more| deep(base, more))
        }
        (Value::Array(mut base), Value::Array(more)) => {
            base.extend(more);
            Value::Array(base)
        }
        (base, Value::Null) => base,
        (_, more) => more,
    }
}

fn object(value: Value) -> Map<String, Value> {
    if let Value::Object(map) = value { map } else { Map::new() }
}

/// Replaces values by key.
fn replaced(base: Value, more: Value) -> Value {
    let mut base = object(base);
    base.extend(object(more));
    Value::Object(base)
}

fn text(value: &Value, key: &str) -> String {
    value.get(key).and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// Ports are identified by their published port, or by their target if the managers choose the published port.
fn port_key(port: &Value) -> String {
    let number = |key: &str| port.get(key).and_then(Value::as_u64).unwrap_or_default();
    match number("published") {
        0 => format!("any {:05} {}", number("target"), text(port, "protocol")),
        published => format!("{published:05}"),
    }
}

/// Merges lists whose items have a key, and sorts them by it; later items replace earlier ones.
fn keyed(base: Value, more: Value, key: impl Fn(&Value) -> String) -> Value {
    let items =
        [base, more].into_iter().filter_map(|v| if let Value::Array(items) = v { Some(items) } else { None });
    let merged: std::collections::BTreeMap<String, Value> =
        items.flatten().map(|item| (key(&item), item)).collect();
    Value::Array(merged.into_values().collect())
}

/// Merges options by name. Aliases are always those of `more`; `driver_opts` are those of `base` if it has any.
fn networks(base: Value, more: Value) -> Value {
    let mut base = object(base);
    for (name, value) in object(more) {
        let merged = match (base.remove(&name), value) {
            (Some(before @ Value::Object(_)), Value::Object(value)) => {
                let mut made = object(before);
                made.remove("aliases");
                for (key, value) in value {
                    if key != "driver_opts" || !made.contains_key(&key) {
                        made.insert(key, value);
                    }
                }
                Value::Object(made)
            }
            (Some(before), Value::Null) => before,
            (_, value) => value,
        };
        base.insert(name, merged);
    }
    Value::Object(base)
}

/// Options are merged if both have the same driver or only one names a driver.
fn logging(base: Value, more: Value) -> Value {
    let (before, now) = (text(&base, "driver"), text(&more, "driver"));
    if before == now || before.is_empty() || now.is_empty() { deep(base, more) } else { more }
}
