//! Merges several files as Docker's loader does, after they have been converted to their long form.

use serde_json::{Map, Value};

use crate::document::Compose;

/// Merges `more` into `base`. Services are merged field by field; networks, volumes, secrets and configs are replaced as a
/// whole. Of the extensions at top level, only those of the first file are kept.
pub(crate) fn over(base: Compose, more: Compose) -> Result<Compose, serde_json::Error> {
    let mut made = base;
    for (name, service) in more.services {
        let merged = match made.services.remove(&name) {
            None => service,
            Some(before) => serde_json::from_value(service_over(
                serde_json::to_value(before)?,
                serde_json::to_value(service)?,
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

fn service_over(base: Value, more: Value) -> Value {
    let (Value::Object(mut base), Value::Object(more)) = (base, more) else { return Value::Null };
    for (key, value) in more {
        let before = base.remove(&key);
        let merged = match (key.as_str(), before) {
            (_, None) => value,
            ("command" | "entrypoint", Some(_)) => value,
            ("ulimits", Some(before)) => replaced(before, value),
            ("ports", Some(before)) => keyed(before, value, port_key),
            ("secrets" | "configs", Some(before)) => keyed(before, value, |v| text(v, "source")),
            ("volumes", Some(before)) => keyed(before, value, |v| text(v, "target")),
            ("networks", Some(before)) => networks(before, value),
            ("logging", Some(before)) => logging(before, value),
            (_, Some(before)) => deep(before, value),
        };
        base.insert(key, merged);
    }
    Value::Object(base)
}

/// Merges mappings by key and appends lists. Any other value is replaced, unless the new one is empty.
fn deep(base: Value, more: Value) -> Value {
    match (base, more) {
        (Value::Object(mut base), Value::Object(more)) => {
            for (key, value) in more {
                let merged = match base.remove(&key) {
                    Some(before) => deep(before, value),
                    None => value,
                };
                base.insert(key, merged);
            }
            Value::Object(base)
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
