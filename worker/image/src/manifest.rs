//! Image manifests and indexes (OCI image specification; Docker's schema 2 has the same fields).

use serde::Deserialize;

use crate::{ImageError, Result, config::architecture};

/// Media types of the manifests that we can read, for the `Accept` header.
pub const ACCEPTED: &[&str] = &[
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// What is taken for an architecture if it stands alone.
const ARCHITECTURES: [&str; 11] =
    ["386", "aarch64", "amd64", "arm", "arm64", "loong64", "ppc64le", "riscv64", "s390x", "x86-64", "x86_64"];

/// A reference to a blob or a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Descriptor {
    /// Media type of the target.
    pub media_type: String,
    /// Digest of the target, `sha256:…`.
    pub digest: String,
    /// Size of the target in bytes.
    pub size: u64,
    /// In an index: the platform of the target.
    pub platform: Option<Platform>,
    /// Annotations, which may contain its name.
    pub annotations: std::collections::BTreeMap<String, String>,
}

/// The platform of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// `amd64`, …
    pub architecture: String,
    /// `linux`.
    pub os: String,
    /// `v7`, …
    pub variant: String,
}

impl Platform {
    /// Parses `os/arch[/variant]`. Other names of an architecture become the usual one, and the variant that each machine of
    /// it has is left out, as in most images. Either `os` or `arch` alone will do.
    pub fn parse(text: &str) -> Result<Self> {
        let mut parts = text.split('/');
        match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some(os), Some(arch), variant, None) if !os.is_empty() && !arch.is_empty() => {
                let architecture = proto::model::go_arch(arch);
                let variant = match (architecture, variant.unwrap_or_default()) {
                    ("amd64", "v1") | ("arm64", "v8") => "",
                    (_, variant) => variant,
                };
                Ok(Self {
                    architecture: architecture.to_owned(),
                    os: os.to_owned(),
                    variant: variant.to_owned(),
                })
            }
            (Some("linux"), None, ..) => Ok(Self::own()),
            (Some(arch), None, ..) if ARCHITECTURES.contains(&arch) => Self::parse(&format!("linux/{arch}")),
            _ => Err(ImageError::Invalid(format!("{text:?} is not a platform: os/arch[/variant]"))),
        }
    }

    /// The platform of this machine.
    pub fn own() -> Self {
        Self { architecture: architecture().to_owned(), os: "linux".to_owned(), variant: String::new() }
    }
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        if self.variant.is_empty() { Ok(()) } else { write!(f, "/{}", self.variant) }
    }
}

/// An image's manifest, or an index of manifests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Manifest {
    /// An image.
    Image {
        /// Its configuration.
        config: Descriptor,
        /// Its layers, lowest first.
        layers: Vec<Descriptor>,
    },
    /// An index: one manifest per platform, or per image of an archive.
    Index(Vec<Descriptor>),
}

impl Manifest {
    /// Parses either form.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Either {
            #[serde(default)]
            schema_version: u32,
            config: Option<Descriptor>,
            layers: Option<Vec<Descriptor>>,
            manifests: Option<Vec<Descriptor>>,
        }
        let bad = |why: String| ImageError::BadImage(format!("unreadable image manifest: {why}"));
        let either: Either = go_json::from_slice(bytes).map_err(|e| bad(e.to_string()))?;
        match either {
            Either { manifests: Some(manifests), .. } => Ok(Self::Index(manifests)),
            Either { config: Some(config), layers: Some(layers), .. } => Ok(Self::Image { config, layers }),
            Either { schema_version: 1, .. } => {
                Err(bad("schema 1 is obsolete; push the image again with a current tool".to_owned()))
            }
            _ => Err(bad("it is neither an image nor an index".to_owned())),
        }
    }
}

/// The media type that a manifest declares; it is optional in OCI manifests.
pub fn media_type(bytes: &[u8]) -> String {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Form {
        media_type: Option<String>,
        manifests: Option<serde::de::IgnoredAny>,
    }
    let form = go_json::from_slice(bytes).unwrap_or(Form { media_type: None, manifests: None });
    let usual = match form.manifests {
        Some(_) => "application/vnd.oci.image.index.v1+json",
        None => "application/vnd.oci.image.manifest.v1+json",
    };
    form.media_type.unwrap_or_else(|| usual.to_owned())
}

/// The manifest for a platform: the one whose variant fits best. Attestations are skipped.
pub fn select<'a>(manifests: &'a [Descriptor], wanted: &Platform) -> Result<&'a Descriptor> {
    let usual = match wanted.architecture.as_str() {
        "arm64" => "v8",
        "arm" => "v7",
        _ => "v1",
    };
    let narrower = match (wanted.architecture.as_str(), wanted.variant.as_str()) {
        ("amd64", "") => "386",
        ("arm64", "") => "arm",
        _ => "",
    };
    let rank = |d: &Descriptor| match &d.platform {
        Some(p) if p.os != wanted.os => None,
        Some(p) if p.architecture == wanted.architecture => match p.variant.as_str() {
            variant if variant == wanted.variant => Some(0),
            _ if !wanted.variant.is_empty() => None,
            variant => Some(if variant == usual { 1 } else { 2 }),
        },
        Some(p) if p.architecture == narrower => Some(if p.variant == "v7" { 3 } else { 4 }),
        Some(_) => None,
        // Some tools omit it.
        None => Some(5),
    };
    let ranked = manifests.iter().filter_map(|d| Some((rank(d)?, d)));
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, best)| best).ok_or_else(|| {
        let there: Vec<String> = manifests
            .iter()
            .filter_map(|d| d.platform.as_ref())
            .filter(|p| p.os != "unknown")
            .map(Platform::to_string)
            .collect();
        ImageError::BadImage(format!(
            "no matching manifest for {wanted} in the manifest list entries (there are: {})",
            if there.is_empty() { "none".to_owned() } else { there.join(", ") }
        ))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn the_best_platform_is_chosen() {
        let entry = |platform: &str| Descriptor {
            digest: platform.to_owned(),
            platform: Some(Platform::parse(platform).unwrap()),
            ..Descriptor::default()
        };
        let list: Vec<Descriptor> = [
            "unknown/unknown",
            "linux/arm/v6",
            "linux/arm/v7",
            "linux/amd64",
            "linux/arm64/v8",
            "windows/amd64",
        ]
        .map(entry)
        .into();
        for (wanted, want) in [
            ("linux/amd64", Some("linux/amd64")),
            ("linux/arm64", Some("linux/arm64/v8")),
            ("linux/arm", Some("linux/arm/v7")),
            ("linux/arm/v6", Some("linux/arm/v6")),
            ("linux/arm/v5", None),
            ("linux/s390x", None),
        ] {
            let found = select(&list, &Platform::parse(wanted).unwrap());
            assert_eq!(found.ok().map(|d| d.digest.as_str()), want, "{wanted}");
        }
        assert_eq!(
            select(&list[..3], &Platform::parse("linux/arm64").unwrap()).unwrap().digest,
            "linux/arm/v7"
        );
        let error = select(&list, &Platform::parse("linux/s390x").unwrap()).unwrap_err().to_string();
        assert!(
            error.contains("no matching manifest for linux/s390x") && error.contains("linux/arm/v7"),
            "{error}"
        );
    }

    #[test]
    fn a_platform_of_several_names_is_one() {
        let entry = |variant: &str| Descriptor {
            platform: Some(Platform {
                architecture: "arm64".to_owned(),
                os: "linux".to_owned(),
                variant: variant.to_owned(),
            }),
            ..Descriptor::default()
        };
        for wanted in ["linux/arm64", "linux/arm64/v8", "linux/aarch64"] {
            let wanted = Platform::parse(wanted).unwrap();
            assert_eq!(wanted.to_string(), "linux/arm64");
            assert!(["", "v8"].iter().all(|variant| select(&[entry(variant)], &wanted).is_ok()));
        }
        assert_eq!(Platform::parse("x86_64").unwrap().to_string(), "linux/amd64");
        assert!(Platform::parse("nope").is_err());
    }

    #[test]
    fn either_kind_is_read() {
        let image = br#"{"schemaVersion":2,"config":{"digest":"sha256:c","size":1},"layers":[{"digest":"sha256:l","size":2}]}"#;
        assert!(
            matches!(Manifest::parse(image).unwrap(), Manifest::Image { layers, .. } if layers.len() == 1)
        );
        let index =
            br#"{"schemaVersion":2,"manifests":[{"digest":"sha256:m","size":1,"annotations":{"a":"b"}}]}"#;
        assert!(matches!(Manifest::parse(index).unwrap(), Manifest::Index(list) if list.len() == 1));
        assert!(Manifest::parse(br#"{"schemaVersion":1}"#).unwrap_err().to_string().contains("schema 1"));
        assert!(Manifest::parse(b"{}").is_err());
    }
}
