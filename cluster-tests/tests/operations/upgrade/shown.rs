//! What a daemon shows of the objects that it stores, and whether another one still shows all of it.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use cluster_tests::Host;
use serde_json::Value;

/// The lasting fields of objects, by `KIND NAME` and JSON pointer.
pub type Shown = BTreeMap<String, BTreeMap<String, Value>>;

/// The fields of a kind's `inspect` that come from what is stored.
fn lasting(kind: &str) -> &'static [&'static str] {
    match kind {
        "container" => &["/Id", "/Created", "/Path", "/Args", "/Config", "/HostConfig", "/Mounts"],
        "image" => &["/Id", "/RepoTags", "/Created", "/Config", "/RootFS"],
        "network" => &["/Id", "/Name", "/Driver", "/IPAM", "/Attachable", "/Internal", "/Options", "/Labels"],
        "volume" => &["/Name", "/Mountpoint", "/Labels", "/Options"],
        "service" => &["/ID", "/CreatedAt", "/Spec", "/Endpoint"],
        _ => &["/ID", "/CreatedAt", "/Spec"],
    }
}

/// Lets the paths of volumes begin at the host's directory, which is another one in each test.
fn shorten_paths(value: &mut Value) {
    match value {
        Value::String(text) => text.replace_range(..text.find("/data/volumes/").unwrap_or(0), ""),
        Value::Array(items) => items.iter_mut().for_each(shorten_paths),
        Value::Object(fields) => fields.values_mut().for_each(shorten_paths),
        _ => {}
    }
}

/// Inspects objects, each given as `KIND NAME`.
pub fn inspect(host: &Host, objects: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Shown> {
    let one = |object: &str| {
        let (kind, name) = object.split_once(' ').context("KIND NAME")?;
        let mut all: Value = serde_json::from_str(&host.rnctl(&[kind, "inspect", name])?)?;
        shorten_paths(&mut all);
        let field = |at: &&str| Some(((*at).to_owned(), all[0].pointer(at)?.clone()));
        Ok((object.to_owned(), lasting(kind).iter().filter_map(field).collect()))
    };
    objects.into_iter().map(|object| one(object.as_ref())).collect()
}

/// Takes out what format 1's version shows in a way of its own, and later ones as Docker does.
pub fn without_oddities(mut shown: Shown) -> Shown {
    fn forget(value: &mut Value, keys: &[&str]) {
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|key, _| !keys.contains(&key.as_str()));
        }
    }
    fn drop_items(list: Option<&mut Value>, is_odd: impl Fn(&Value) -> bool) {
        if let Some(items) = list.and_then(Value::as_array_mut) {
            items.retain(|item| !is_odd(item));
        }
    }
    let has = |value: &Value, part: &str| value.as_str().is_some_and(|text| text.contains(part));
    for (at, value) in shown.values_mut().flatten() {
        match at.as_str() {
            // The runtime's defaults.
            "/Config" => {
                forget(value, &["WorkingDir"]);
                drop_items(value.get_mut("Env"), |v| {
                    ["PATH=", "HOSTNAME=", "HOME="].iter().any(|name| has(v, name))
                });
            }
            "/Options" => forget(value, &["com.docker.network.driver.mtu"]),
            // Volumes as bind mounts, with the kernel's options.
            "/Mounts" => {
                value.as_array_mut().into_iter().flatten().for_each(|m| forget(m, &["Type", "Mode"]))
            }
            // Digests without their algorithm.
            "/RootFS" => forget(value, &["Layers"]),
            // Docker's list has no room for IPv6.
            "/Endpoint" => drop_items(value.get_mut("VirtualIPs"), |vip| has(&vip["Addr"], ":")),
            _ => {}
        }
    }
    shown
}

/// What `before` has and this host no longer shows. It may show more.
pub fn lost(before: &Shown, host: &Host) -> Result<Vec<String>> {
    let now = inspect(host, before.keys())?;
    let mut lost = Vec::new();
    for (object, fields) in before {
        for (at, value) in fields {
            let now = now[object].get(at).unwrap_or(&Value::Null);
            compare(&format!("{}: {object} {at}", host.name), value, now, &mut lost);
        }
    }
    Ok(lost)
}

fn compare(at: &str, before: &Value, now: &Value, lost: &mut Vec<String>) {
    match before {
        Value::Null => {}
        Value::String(text) if text.is_empty() => {}
        Value::Object(fields) => {
            fields.iter().for_each(|(key, value)| compare(&format!("{at}/{key}"), value, &now[key], lost));
        }
        Value::Array(items) => {
            let is_there = |item: &Value| {
                now.as_array().into_iter().flatten().any(|other| {
                    let mut lost = Vec::new();
                    compare(at, item, other, &mut lost);
                    lost.is_empty()
                })
            };
            let gone = items.iter().filter(|item| !is_there(item));
            lost.extend(gone.map(|item| format!("{at}: {item} is not in {now}")));
        }
        _ if before == now => {}
        _ => lost.push(format!("{at}: {before} is now {now}")),
    }
}
