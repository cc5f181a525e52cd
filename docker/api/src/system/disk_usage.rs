//! `GET /system/df`.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{ContainerView, ImageView, Timestamp, Volume},
};
use serde_json::{Map, Value, json};

use crate::{container, image, request::version::ApiVersion, volume};

/// Since this version, clients can choose what to list.
const CHOICE: ApiVersion = ApiVersion::minor(42);

/// Since this version, the daemon does the sums.
const SUMS: ApiVersion = ApiVersion::minor(52);

/// What the client wants to have listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectTypes {
    /// Containers.
    pub containers: bool,
    /// Images, and the total size of all layers.
    pub images: bool,
    /// Volumes.
    pub volumes: bool,
    /// The build cache, which is always empty.
    pub builds: bool,
}

impl ObjectTypes {
    /// From the parameter `type`, which may be repeated; everything without it.
    ///
    /// # Errors
    /// A type is unknown.
    pub fn of<'a>(types: impl Iterator<Item = &'a str>, version: ApiVersion) -> Result<Self, ApiError> {
        let types: Vec<&str> = types.filter(|_| version >= CHOICE).collect();
        let all = types.is_empty();
        let mut wanted = Self { containers: all, images: all, volumes: all, builds: all };
        for kind in types {
            match kind {
                "container" => wanted.containers = true,
                "image" => wanted.images = true,
                "volume" => wanted.volumes = true,
                "build-cache" => wanted.builds = true,
                other => {
                    return Err(ApiError::invalid(format!("unknown object type: {other}"))
                        .help("the types are container, image, volume and build-cache"));
                }
            }
        }
        Ok(wanted)
    }
}

/// The data for the answer.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DiskUsage {
    /// Containers, with their sizes.
    pub containers: Option<Vec<ContainerView>>,
    /// Images, with the digests and sizes of their layers.
    pub images: Option<Vec<(ImageView, Vec<(String, u64)>)>>,
    /// Number of containers per image id.
    pub users: BTreeMap<String, usize>,
    /// Volumes, with their sizes.
    pub volumes: Option<Vec<(Volume, u64)>>,
    /// Whether the build cache was asked for.
    pub builds: bool,
}

/// The objects of one kind, and their sums.
#[derive(Default)]
struct Section {
    items: Vec<Value>,
    active: usize,
    size: u64,
    reclaimable: u64,
}

impl Section {
    /// Adds an object. `size` is what its removal would free.
    fn with(mut self, (item, size, in_use): (Value, u64, bool)) -> Self {
        self.items.push(item);
        self.active += usize::from(in_use);
        self.size += size;
        self.reclaimable += if in_use { 0 } else { size };
        self
    }
}

/// The answer in JSON, without what was not asked for. With `verbose`, the objects stand beside their sums.
pub fn usage(usage: &DiskUsage, version: ApiVersion, verbose: bool, now: Timestamp) -> Value {
    let images = usage.images.as_ref().map(|all| images(all, &usage.users, version));
    let containers = usage.containers.as_ref().map(|all| {
        let one = |c: &ContainerView| {
            (container::summary(c, &[], now, version), c.size.unwrap_or_default().0, c.run.state.is_active())
        };
        all.iter().map(one).fold(Section::default(), Section::with)
    });
    let volumes = usage.volumes.as_ref().map(|all| {
        let one = |(volume, size): &(Volume, u64)| {
            let mut shown = volume::volume(volume);
            shown["UsageData"] = json!({"Size": size, "RefCount": volume.users.len()});
            (shown, *size, !volume.users.is_empty())
        };
        all.iter().map(one).fold(Section::default(), Section::with)
    });
    let mut fields = Map::new();
    if let Some(images) = &images {
        fields.insert("LayersSize".into(), images.size.into());
    }
    if usage.builds && version < CHOICE {
        fields.insert("BuilderSize".into(), 0.into());
    }
    for (list, sums, section) in [
        ("Images", "ImageUsage", images),
        ("Containers", "ContainerUsage", containers),
        ("Volumes", "VolumeUsage", volumes),
        ("BuildCache", "BuildCacheUsage", usage.builds.then(Section::default)),
    ] {
        let Some(Section { items, active, size, reclaimable }) = section else { continue };
        if version >= SUMS {
            let mut shown = json!({
                "TotalCount": items.len(), "ActiveCount": active, "TotalSize": size, "Reclaimable": reclaimable,
            });
            if verbose && !items.is_empty() {
                shown["Items"] = items.clone().into();
            }
            fields.insert(sums.into(), shown);
        }
        fields.insert(list.into(), items.into());
    }
    fields.into()
}

/// A layer counts once in the total, and is only freed with an image that has it alone.
fn images(
    all: &[(ImageView, Vec<(String, u64)>)],
    users: &BTreeMap<String, usize>,
    version: ApiVersion,
) -> Section {
    let mut layers = BTreeMap::<&str, (u64, usize)>::new();
    for (digest, size) in all.iter().flat_map(|(_, layers)| distinct(layers)) {
        layers.entry(digest).or_insert((size, 0)).1 += 1;
    }
    let is_shared = |digest: &str| layers.get(digest).is_some_and(|(_, images)| *images > 1);
    let one = |(image, own): &(ImageView, Vec<(String, u64)>)| {
        let shared = distinct(own).into_iter().filter(|(digest, _)| is_shared(digest));
        let shared: u64 = shared.map(|(_, size)| size).sum();
        let users = users.get(&image.id).copied().unwrap_or_default();
        let mut shown = image::summary(image, version);
        (shown["Containers"], shown["SharedSize"]) = (users.into(), shared.into());
        (shown, image.size.saturating_sub(shared), users > 0)
    };
    let size = layers.values().map(|(size, _)| size).sum();
    Section { size, ..all.iter().map(one).fold(Section::default(), Section::with) }
}

/// The layers without duplicates within an image.
fn distinct(layers: &[(String, u64)]) -> BTreeMap<&str, u64> {
    layers.iter().map(|(digest, size)| (digest.as_str(), *size)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn what_images_share_is_counted_once() {
        let image = |id: &str| ImageView { id: id.into(), size: 30, ..Default::default() };
        let layer = |name: &str, size| (name.to_owned(), size);
        let all = DiskUsage {
            images: Some(vec![
                (image("a"), vec![layer("base", 20), layer("one", 10)]),
                (image("b"), vec![layer("base", 20), layer("two", 5), layer("two", 5)]),
            ]),
            users: [("a".to_owned(), 2)].into(),
            ..DiskUsage::default()
        };
        let json = usage(&all, ApiVersion::NEWEST, false, Timestamp(0));
        let sums = json!({"TotalCount": 2, "ActiveCount": 1, "TotalSize": 35, "Reclaimable": 10});
        assert_eq!(json["ImageUsage"], sums);
        assert!(usage(&all, ApiVersion::minor(51), true, Timestamp(0)).get("ImageUsage").is_none());
        assert_eq!(json["LayersSize"], 35);
        assert_eq!(
            (&json["Images"][0]["SharedSize"], &json["Images"][0]["Containers"]),
            (&json!(20), &json!(2))
        );
        assert!(json.get("Containers").is_none() && json.get("BuildCache").is_none());
    }

    #[test]
    fn a_client_chooses() {
        let wanted = ObjectTypes::of(["image", "volume"].into_iter(), ApiVersion::NEWEST).unwrap();
        assert_eq!(wanted, ObjectTypes { containers: false, images: true, volumes: true, builds: false });
        assert!(ObjectTypes::of(["image"].into_iter(), ApiVersion::minor(41)).unwrap().containers);
        assert!(ObjectTypes::of(["x"].into_iter(), ApiVersion::NEWEST).is_err());
    }
}
