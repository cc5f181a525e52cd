//! Images.

pub mod auth;
pub mod distribution;
pub mod push;
pub mod search;

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{ImageView, LayerStep, PullProgress, Timestamp},
};
use serde_json::{Value, json};

use crate::{
    request::{filters::Filters, version::ApiVersion},
    time,
};

/// Filters of `GET /images/json`.
pub const FILTERS: [&str; 6] = ["before", "dangling", "label", "reference", "since", "until"];

/// Filters of `POST /images/prune`.
pub const PRUNE_FILTERS: [&str; 4] = ["dangling", "until", "label", "label!"];

/// Before this version, an image without a name was listed as `<none>:<none>`.
const NAMELESS: ApiVersion = ApiVersion::minor(43);

/// Before this version, `Containers` of a listed image is -1.
const COUNTS_CONTAINERS: ApiVersion = ApiVersion::minor(51);

fn document(image: &ImageView) -> Value {
    crate::json::image_document(&image.config_json)
}

fn labels(document: &Value) -> BTreeMap<String, String> {
    let labels = document["config"]["Labels"].as_object();
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    labels.into_iter().flatten().map(|(k, v)| (k.clone(), text(v))).collect()
}

/// An entry of `GET /images/json`.
pub fn summary(image: &ImageView, version: ApiVersion) -> Value {
    let is_nameless = image.tags.is_empty() && image.digests.is_empty();
    let or_none = |list: &[String], none: &str| match is_nameless && version < NAMELESS {
        true => vec![none.to_owned()],
        false => list.to_vec(),
    };
    let document = document(image);
    json!({
        "Id": image.id,
        "ParentId": document["parent"].as_str().unwrap_or_default(),
        "RepoTags": or_none(&image.tags, "<none>:<none>"),
        "RepoDigests": or_none(&image.digests, "<none>@<none>"),
        "Created": image.created_at / 1000,
        "Size": image.size,
        "VirtualSize": image.size,
        "SharedSize": -1,
        "Labels": Some(labels(&document)).filter(|labels| !labels.is_empty()),
        "Containers": -1,
    })
}

/// Whether an image matches the filters. `bounds`: when the images in `before` and `since` were made.
///
/// # Errors
/// `dangling` is not a boolean, or `until` not a time.
pub fn matches(
    image: &ImageView,
    filters: &Filters,
    bounds: (Option<u64>, Option<u64>),
) -> Result<bool, ApiError> {
    let until = filters.values("until").map(|text| time::timestamp("until", text));
    let until = until.collect::<Result<Vec<_>, _>>()?.into_iter().min();
    let dangling = filters.switch("dangling")?;
    Ok(dangling.is_none_or(|wanted| wanted == image.tags.is_empty())
        && filters.labels("label", &labels(&document(image)))
        && filters.any("reference", |pattern| {
            image.tags.iter().chain(&image.digests).any(|tag| names(pattern, tag))
        })
        && until.is_none_or(|until| image.created_at < until / 1_000_000)
        && bounds.0.is_none_or(|before| image.created_at < before)
        && bounds.1.is_none_or(|since| image.created_at > since))
}

/// An entry of the list, with only those of its names that the filter `reference` asks for.
pub fn listed(mut image: ImageView, containers: usize, filters: &Filters, version: ApiVersion) -> Value {
    for all in [&mut image.tags, &mut image.digests] {
        all.retain(|name| filters.any("reference", |pattern| names(pattern, name)));
    }
    let mut shown = summary(&image, version);
    if version >= COUNTS_CONTAINERS {
        shown["Containers"] = containers.into();
    }
    shown
}

/// Whether a pattern matches a name, with or without its tag.
fn names(pattern: &str, tag: &str) -> bool {
    let name = tag.split_once('@').map_or(tag, |(name, _)| name);
    let bare = match name.rsplit_once(':') {
        Some((bare, tag)) if !tag.contains('/') => bare,
        _ => name,
    };
    let short = pattern.strip_prefix("docker.io/").map(|rest| rest.strip_prefix("library/").unwrap_or(rest));
    let pattern = short.unwrap_or(pattern);
    fits(pattern.as_bytes(), name.as_bytes()) || fits(pattern.as_bytes(), bare.as_bytes())
}

/// Supports `*` and `?`, which do not match a slash.
fn fits(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern, text) {
        ([], []) => true,
        ([b'*', rest @ ..], _) => {
            let end = text.iter().position(|b| *b == b'/').unwrap_or(text.len());
            (0..=end).any(|n| text.get(n..).is_some_and(|text| fits(rest, text)))
        }
        ([b'?', rest @ ..], [first, more @ ..]) => *first != b'/' && fits(rest, more),
        ([a, rest @ ..], [b, more @ ..]) => a == b && fits(rest, more),
        _ => false,
    }
}

/// `GET /images/{name}/json`.
pub fn inspect(image: &ImageView) -> Value {
    let document = document(image);
    let text = |key: &str| document[key].as_str().unwrap_or_default();
    let mut config = json!({
        "Hostname": "", "Domainname": "", "User": "", "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
        "Tty": false, "OpenStdin": false, "StdinOnce": false, "Env": null, "Cmd": null, "Image": "", "Volumes": null,
        "WorkingDir": "", "Entrypoint": null, "OnBuild": null, "Labels": null,
    });
    if let (Some(fields), Some(own)) = (config.as_object_mut(), document["config"].as_object()) {
        fields.extend(own.clone());
    }
    let last = document["history"].as_array().and_then(|h| h.last()).cloned().unwrap_or_default();
    json!({
        "Id": image.id,
        "RepoTags": image.tags,
        "RepoDigests": image.digests,
        "Parent": text("parent"),
        "Comment": last["comment"].as_str().unwrap_or_default(),
        "Created": if text("created").is_empty() { time::rfc3339(Timestamp(image.created_at)) } else { text("created").into() },
        "Container": text("container"),
        // Never null, because docker-compose 1 reads fields of it.
        "ContainerConfig": document.get("container_config").cloned().unwrap_or_else(|| json!({})),
        "DockerVersion": "",
        "Author": text("author"),
        "Config": config,
        "Architecture": text("architecture"),
        "Variant": text("variant"),
        "Os": text("os"),
        "Size": image.size,
        "VirtualSize": image.size,
        "GraphDriver": {"Name": "overlayfs", "Data": null},
        "RootFS": {"Type": "layers", "Layers": document["rootfs"]["diff_ids"]},
        "Metadata": {"LastTagTime": time::NEVER},
    })
}

/// `GET /images/{name}/history`, newest step first; `sizes` are those of the layers, topmost first.
pub fn history(image: &ImageView, sizes: &[u64]) -> Vec<Value> {
    let document = document(image);
    let mut sizes = sizes.iter().copied();
    let steps = document["history"].as_array().cloned().unwrap_or_default();
    let shown = steps.iter().rev().enumerate().map(|(n, step)| {
        let text = |key: &str| step[key].as_str().unwrap_or_default();
        let empty = step["empty_layer"].as_bool().unwrap_or_default();
        let created = time::timestamp("created", text("created")).unwrap_or_default();
        json!({
            "Id": if n == 0 { image.id.as_str() } else { "<missing>" },
            "Created": created / 1_000_000_000,
            "CreatedBy": text("created_by"),
            "Tags": if n == 0 && !image.tags.is_empty() { json!(image.tags) } else { Value::Null },
            "Size": if empty { 0 } else { sizes.next().unwrap_or_default() },
            "Comment": text("comment"),
        })
    });
    shown.collect()
}

/// The answer to a removal.
pub fn removed(untagged: &[String], deleted: &[String]) -> Vec<Value> {
    let untagged = untagged.iter().map(|name| json!({ "Untagged": name }));
    untagged.chain(deleted.iter().map(|id| json!({ "Deleted": id }))).collect()
}

/// Combines `fromImage` (or `repo`) and `tag` to a name; `tag` may be a digest, and replaces one that the name has.
pub fn name(given: &str, tag: &str) -> String {
    let (named, digest) = given.split_at(given.find('@').unwrap_or(given.len()));
    let repository =
        named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(named, |(name, _)| name);
    match tag {
        "" => given.to_owned(),
        digest if digest.contains(':') => format!("{repository}@{digest}"),
        tag => format!("{repository}:{tag}{digest}"),
    }
}

/// The progress of a pull, one value per line.
pub fn progress(progress: PullProgress) -> Vec<Value> {
    match progress {
        PullProgress::Started { what, from } => {
            vec![json!({"status": format!("Pulling from {from}"), "id": what})]
        }
        PullProgress::Layer { id, step } => {
            let (words, detail) = match step {
                LayerStep::Waiting => ("Pulling fs layer", json!({})),
                LayerStep::Exists => ("Already exists", json!({})),
                LayerStep::Downloading { current, total } => {
                    ("Downloading", json!({"current": current, "total": total}))
                }
                LayerStep::Downloaded => ("Download complete", json!({})),
                LayerStep::Complete => ("Pull complete", json!({})),
            };
            vec![json!({"status": words, "progressDetail": detail, "id": id})]
        }
        PullProgress::Done { digest, newer, name } => {
            let end = match newer {
                true => format!("Status: Downloaded newer image for {name}"),
                false => format!("Status: Image is up to date for {name}"),
            };
            vec![json!({"status": format!("Digest: {digest}")}), json!({ "status": end })]
        }
    }
}

/// An error in a stream that has already begun.
pub fn failure(error: &ApiError) -> Value {
    let mut detail = json!({ "message": error.message });
    if let Some(help) = &error.help {
        detail["help"] = help.as_str().into();
    }
    json!({"errorDetail": detail, "error": error.message})
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn image() -> ImageView {
        ImageView {
            id: "sha256:abc".into(),
            tags: vec!["reg/app:1".into()],
            created_at: 5000,
            size: 30,
            config_json: json!({
                "created": "2024-01-01T00:00:00Z", "os": "linux", "config": {"Labels": {"a": "b"}, "Cmd": ["x"]},
                "history": [{"created": "2024-01-01T00:00:00Z", "created_by": "one"}, {"created_by": "two", "empty_layer": true}],
            })
            .to_string(),
            ..Default::default()
        }
    }

    #[test]
    fn filters_choose() {
        for (filters, expected) in [
            (r#"{"reference":["reg/app"]}"#, true),
            (r#"{"reference":["reg/*:1"]}"#, true),
            (r#"{"reference":["*"]}"#, false),
            (r#"{"reference":["reg/ap?"]}"#, true),
            (r#"{"dangling":["true"]}"#, false),
            (r#"{"label":["a=b"],"dangling":["0"]}"#, true),
            (r#"{"until":["4"]}"#, false),
        ] {
            let filters = Filters::parse(filters).unwrap();
            assert_eq!(matches(&image(), &filters, (None, None)).unwrap(), expected, "{filters:?}");
        }
        assert!(!matches(&image(), &Filters::default(), (Some(5000), None)).unwrap());
    }

    #[test]
    fn steps_without_a_layer_have_no_size() {
        let steps = history(&image(), &[30]);
        assert_eq!(
            (&steps[0]["CreatedBy"], &steps[0]["Size"], &steps[0]["Id"]),
            (&json!("two"), &json!(0), &json!("sha256:abc"))
        );
        assert_eq!((&steps[1]["Size"], &steps[1]["Id"]), (&json!(30), &json!("<missing>")));
    }

    #[test]
    fn reference_filter_takes_canonical_names() {
        assert!(names("docker.io/library/busy*", "busybox:1") && names("docker.io/me/app:2", "me/app:2"));
        assert!(!names("docker.io/library/app", "me/app:2"));
    }

    #[test]
    fn names_without_a_tag_are_as_the_version_has_them() {
        let bare = ImageView { tags: Vec::new(), ..image() };
        assert_eq!(summary(&bare, ApiVersion::minor(41))["RepoTags"], json!(["<none>:<none>"]));
        assert_eq!(summary(&bare, ApiVersion::minor(47))["RepoTags"], json!([]));
        assert_eq!(
            (name("a", "1"), name("a", "sha256:1"), name("a", "")),
            ("a:1".into(), "a@sha256:1".into(), "a".into())
        );
        assert_eq!((name("r:5/a:2", "1"), name("r:5/a", "1")), ("r:5/a:1".into(), "r:5/a:1".into()));
        assert_eq!(inspect(&image())["Config"]["Cmd"], json!(["x"]));
    }
}
