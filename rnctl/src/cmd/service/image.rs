//! Determines the digest of a service's image, and the credentials for pulling it.

use clap::{Args, ValueEnum};
use docker_api::{image::distribution::DistributionInspect, node::Platform};
use proto::parse::reference::Reference;
use serde_json::Value;

pub use crate::credentials::{HEADER as AUTH, for_image as credentials};
use crate::{
    api::Client,
    exit::Failure,
    output::error_line,
    parse::image::{tagged, without_digest},
};

/// When the registry is asked for the digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Resolve {
    /// Each time
    Always,
    /// If the image's name has changed
    Changed,
    /// Let each node ask by itself
    Never,
}

/// Flags about the image.
#[derive(Debug, Args)]
pub struct ImageFlags {
    /// Send the credentials for the image's registry to the nodes
    #[arg(long)]
    with_registry_auth: bool,
    /// Do not ask the registry for the image's digest; the same as --resolve-image never
    #[arg(long)]
    no_resolve_image: bool,
    /// When to ask the registry for the image's digest; all tasks then run that image
    #[arg(long, value_enum, default_value = "changed")]
    resolve_image: Resolve,
}

/// Changes to a spec.
#[derive(Debug, Default)]
pub struct Pinned {
    /// The image with its digest; `None` to leave it unchanged.
    pub image: Option<String>,
    /// The image's platforms, if the registry has named them.
    pub platforms: Vec<Platform>,
    /// The credentials in the format of the header [`AUTH`]; `None` to leave them unchanged.
    pub auth: Option<String>,
}

impl ImageFlags {
    /// Asks the registry if needed. `changed`: whether `image` is new. If the registry does not answer, this is only a
    /// warning.
    pub async fn pin(&self, rn: &Client, image: &str, changed: bool) -> Result<Pinned, Failure> {
        let name = if changed { tagged(image) } else { without_digest(image).to_owned() };
        let mut pinned = Pinned { image: changed.then(|| name.clone()), ..Pinned::default() };
        if self.with_registry_auth {
            pinned.auth = credentials(image)?;
        }
        let ask = !self.no_resolve_image
            && match self.resolve_image {
                Resolve::Always => true,
                Resolve::Changed => changed,
                Resolve::Never => false,
            };
        if ask && let Some((image, platforms)) = resolved(rn, &name, pinned.auth.as_deref()).await {
            (pinned.image, pinned.platforms) = (Some(image), platforms);
        }
        Ok(pinned)
    }

    /// Whether to ask for the digest even if the image's name has not changed.
    pub fn asks_again(&self) -> bool {
        self.with_registry_auth || (!self.no_resolve_image && self.resolve_image == Resolve::Always)
    }
}

/// The image with its current digest, so that all nodes run the same one, and its platforms. `None` if it does not come from a
/// registry, or, with a warning, if the registry does not answer.
pub async fn resolved(rn: &Client, image: &str, auth: Option<&str>) -> Option<(String, Vec<Platform>)> {
    let reference: Reference = image.parse().ok()?;
    if reference.digest().is_some() {
        return Some((image.to_owned(), Vec::new()));
    }
    if !reference.names_registry() && is_own(rn, image).await {
        return None;
    }
    let asked = rn.get(&["distribution", image, "json"]);
    let asked = match auth {
        Some(auth) => asked.header(AUTH, auth),
        None => asked,
    };
    let why = match asked.json::<DistributionInspect>().await {
        Ok(answer) if answer.descriptor.digest.is_empty() => {
            Failure::local("the registry does not say its digest")
        }
        Ok(DistributionInspect { descriptor, platforms }) => {
            let platforms = platforms.into_iter().map(|p| {
                // Docker's managers would find no node for `arm`, since nodes call it `armv7l`.
                let architecture = if p.architecture == "arm" { String::new() } else { p.architecture };
                Platform { architecture, os: p.os }
            });
            return Some((format!("{}@{}", reference.tagged(), descriptor.digest), platforms.collect()));
        }
        Err(failure) => failure,
    };
    // Docker's message.
    error_line(&format!(
        "image {image} could not be accessed on a registry to record\nits digest. Each node will access {image} independently,\npossibly leading to different nodes running different\nversions of the image.\n"
    ));
    error_line(&format!("({why})\n"));
    None
}

/// Whether the image exists here but not in a registry: it was imported, loaded or built.
async fn is_own(rn: &Client, image: &str) -> bool {
    let here = rn.get(&["images", image, "json"]).object().await;
    here.is_ok_and(|here| here.get("RepoDigests").and_then(Value::as_array).is_none_or(Vec::is_empty))
}
