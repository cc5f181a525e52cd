//! Pulls images from registries, and pushes them.
//!
//! The first part of an image's name is its registry. Connections use TLS. Plain HTTP, and certificates that cannot be
//! verified, are accepted only on loopback addresses and for `insecure-registries`, as in dockerd. For images of Docker Hub,
//! the mirrors (`registry-mirrors`) are asked first.

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use concurrency::KeyedLocks;
use ipnet::IpNet;
use proto::parse::{Reference, reference::DEFAULT_REGISTRY};

use self::{
    client::{Access, Client},
    failure::Failure,
    mirror::Source,
    retry::Patience,
};
use crate::{ImageError, ImageStore, Result, manifest};

mod answer;
mod auth;
mod blob;
mod client;
mod connection;
mod download;
mod failure;
mod mirror;
mod proxy;
mod pull;
mod push;
mod retry;
mod tls;

pub use super::manifest::Platform;
pub use auth::Credentials;
pub use download::Download;
pub use mirror::Mirror;
pub use proxy::Proxies;
pub use pull::{Progress, Pulled};
pub use push::Pushed;

/// Time limit for a question about a name, which may take requests to three hosts.
const QUESTION: Duration = Duration::from_secs(45);
/// Limit on the tags of a repository, whose pages might never end.
const MAX_TAGS: usize = 100_000;

/// Settings for registries.
#[derive(Debug, Clone, Default)]
pub struct RegistryConfig {
    /// Registries (`host[:port]`) and subnets that may be used without TLS, besides loopback addresses.
    pub insecure: Vec<String>,
    /// Mirrors of Docker Hub, in the order in which they are asked.
    pub mirrors: Vec<Mirror>,
    /// Directories like `/etc/docker/certs.d`, with the certificates for each registry in a directory of its name.
    pub certs_dirs: Vec<PathBuf>,
    /// HTTP proxies.
    pub proxies: Proxies,
}

impl RegistryConfig {
    /// Whether plain HTTP is allowed for this registry, whatever its name resolves to.
    pub fn is_insecure(&self, registry: &str) -> bool {
        let host = host_of(registry);
        let is_named = |entry: &String| {
            let entry = entry.split_once("://").map_or(entry.as_str(), |(_, rest)| rest);
            entry == registry || entry == host
        };
        host == "localhost"
            || host.trim_matches(['[', ']']).parse().is_ok_and(|addr| self.is_insecure_address(addr))
            || self.insecure.iter().any(is_named)
            || self.mirrors.iter().any(|mirror| mirror.is_plain && mirror.registry == registry)
    }

    fn is_insecure_address(&self, addr: IpAddr) -> bool {
        let mut subnets = self.insecure.iter().filter_map(|entry| entry.parse::<IpNet>().ok());
        addr.is_loopback() || subnets.any(|subnet| subnet.contains(&addr))
    }

    /// The names of a Docker Hub image on each mirror.
    fn mirrored(&self, image: &Reference) -> Vec<Reference> {
        let mirrors = self.mirrors.iter().filter(|_| image.registry() == DEFAULT_REGISTRY);
        mirrors.map(|mirror| image.at(&mirror.registry)).collect()
    }
}

/// `host` of `host[:port]`; an IPv6 address keeps its brackets.
fn host_of(registry: &str) -> &str {
    match registry.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => host,
        _ => registry,
    }
}

/// What a registry says about an image name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// The digest that the name currently stands for.
    pub digest: String,
    /// The media type of the manifest: an image, or an index for several platforms.
    pub media_type: String,
    /// The size of the manifest in bytes.
    pub size: u64,
    /// The platforms for which the image is available.
    pub platforms: Vec<Platform>,
}

/// A repository that a registry has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchResult {
    /// Its name.
    pub name: String,
    /// A line about it.
    pub description: String,
    /// How many users have marked it.
    pub stars: u64,
    /// Whether the registry itself maintains it.
    pub is_official: bool,
}

/// The client for registries, with the store for pulled images.
#[derive(Debug)]
pub struct Registries {
    store: Arc<ImageStore>,
    /// Settings for new connections.
    config: parking_lot::Mutex<Arc<RegistryConfig>>,
    /// Serialises pulls of the same name; later ones find the image already here.
    locks: KeyedLocks<String>,
    /// How layers (by diff id) are stored in registries, for all that were pulled or pushed since the daemon started. With
    /// it, a layer need not be compressed again just to find out that a registry has it.
    blobs: parking_lot::Mutex<BTreeMap<String, LayerDescriptor>>,
}

/// A layer as registries have it: compressed by gzip, the only way that Docker's manifest format allows.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LayerDescriptor {
    digest: String,
    size: u64,
}

impl Registries {
    /// Creates a client that pulls into this store.
    pub fn new(store: Arc<ImageStore>, config: RegistryConfig) -> Self {
        let config = parking_lot::Mutex::new(Arc::new(config));
        Self { store, config, locks: KeyedLocks::default(), blobs: parking_lot::Mutex::default() }
    }

    /// Changes the settings for new connections.
    pub fn configure(&self, config: RegistryConfig) {
        *self.config.lock() = Arc::new(config);
    }

    fn config(&self) -> Arc<RegistryConfig> {
        Arc::clone(&self.config.lock())
    }

    /// Asks the registry for the digest of a name. `service create` pins the image to it.
    pub async fn resolve(&self, image: &Reference, credentials: Option<&Credentials>) -> Result<Resolved> {
        self.ask_in_turn(image, credentials, |source| self.resolve_at(source)).await
    }

    /// The configuration of a package for one platform, such as a plugin, without its layers.
    pub async fn configuration_of(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<u8>> {
        let ask = |source: Source| async move {
            let client = self.open(&source, Patience::SHORT).await?;
            match manifest::Manifest::parse(&client.manifest(&source.image).await?.0)? {
                manifest::Manifest::Image { config, .. } => self.configuration(&client, &config).await,
                manifest::Manifest::Index(_) => {
                    Err(crate::ImageError::BadImage(format!("{image} is an image for several platforms")))
                }
            }
        };
        self.ask_in_turn(image, credentials, ask).await
    }

    async fn resolve_at(&self, source: Source) -> Result<Resolved> {
        let asking = async {
            let client = self.open(&source, Patience::SHORT).await?;
            let (bytes, digest) = client.manifest(&source.image).await?;
            let platforms = match manifest::Manifest::parse(&bytes)? {
                manifest::Manifest::Index(list) => {
                    list.into_iter().filter_map(|d| d.platform).filter(|p| p.os != "unknown").collect()
                }
                // For a single-platform image, the platform is in its configuration.
                manifest::Manifest::Image { config, .. } => {
                    let text = self.configuration(&client, &config).await?;
                    go_json::from_slice::<Platform>(&text).into_iter().filter(|p| !p.os.is_empty()).collect()
                }
            };
            let size = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            Ok(Resolved { digest, media_type: manifest::media_type(&bytes), size, platforms })
        };
        in_time(&source.image, asking).await
    }

    /// All images of a repository, by their tags. The tag of `image` does not matter.
    pub async fn tags(&self, image: &Reference, credentials: Option<&Credentials>) -> Result<Vec<Reference>> {
        self.ask_in_turn(image, credentials, |source| self.tags_at(source, image)).await
    }

    async fn tags_at(&self, source: Source, image: &Reference) -> Result<Vec<Reference>> {
        let asking = async {
            let client = self.open(&source, Patience::SHORT).await?;
            let (mut tags, mut query) = (BTreeMap::<String, Reference>::new(), String::new());
            loop {
                let (page, next) = client.tags(&query).await?;
                let known = tags.len();
                for tag in page {
                    let named = format!("{}:{tag}", image.name()).parse()?;
                    tags.insert(tag, named);
                    if tags.len() > MAX_TAGS {
                        let why = format!("it lists more than {MAX_TAGS} tags; pull them by name");
                        return Err(client.explain(Failure::Invalid(why)));
                    }
                }
                // A registry may send the same page each time.
                match next.filter(|_| tags.len() > known) {
                    Some(next) => query = next,
                    None => return Ok(tags.into_values().collect()),
                }
            }
        };
        in_time(&source.image, asking).await
    }

    /// Checks credentials with a registry. Returns the identity token, if it issues one to use in place of the password.
    pub async fn login(&self, registry: &str, credentials: Option<&Credentials>) -> Result<Option<String>> {
        let access = Access::Login(checked(registry)?);
        Client::open(&self.config(), access, credentials, Patience::SHORT).await?.login().await
    }

    /// Searches Docker Hub, or the registry that the term begins with, for at most `limit` repositories.
    pub async fn search(
        &self,
        term: &str,
        limit: u32,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<SearchResult>> {
        let (registry, term) = match term.split_once('/') {
            Some(("library", rest)) => (DEFAULT_REGISTRY, rest),
            Some(("index.docker.io", rest)) => (DEFAULT_REGISTRY, rest),
            Some((first, rest)) if first == "localhost" || first.contains(['.', ':']) => (first, rest),
            _ => (DEFAULT_REGISTRY, term),
        };
        let access = Access::Search(checked(registry)?);
        Client::open(&self.config(), access, credentials, Patience::SHORT).await?.search(term, limit).await
    }

    /// A client for pulling. A mirror is not waited for: there are others to ask.
    async fn open(&self, source: &Source, patience: Patience) -> Result<Client> {
        let patience = if source.is_mirror { Patience::SHORT } else { patience };
        let access = Access::Pull(source.image.clone());
        Client::open(&self.config(), access, source.credentials.as_ref(), patience).await
    }
}

/// A registry's name becomes part of addresses and paths.
fn checked(registry: &str) -> Result<String> {
    let is_plain = registry.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:[]".contains(&byte));
    match is_plain && !registry.starts_with('.') && !host_of(registry).is_empty() {
        true => Ok(registry.to_owned()),
        false => Err(ImageError::Invalid(format!("{registry:?} is not a registry: write HOST[:PORT]"))),
    }
}

/// Limits how long a registry may take to answer a question.
async fn in_time<T>(image: &Reference, asking: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(QUESTION, asking).await.unwrap_or_else(|_| {
        let message =
            format!("registry {} cannot be reached: no answer within {QUESTION:?}", image.registry());
        Err(ImageError::Registry { message, denied: false })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_for_loopback_and_what_the_settings_name() {
        let config = RegistryConfig {
            insecure: vec![
                "reg.lan:5000".into(),
                "http://old.lan".into(),
                "10.77.0.0/16".into(),
                "fd77::/64".into(),
            ],
            ..RegistryConfig::default()
        };
        for yes in [
            "localhost:5000",
            "127.0.0.1:5000",
            "127.9.9.9",
            "[::1]:5000",
            "reg.lan:5000",
            "old.lan:1",
            "old.lan",
            "10.77.3.4:5000",
            "[fd77::5]:443",
        ] {
            assert!(config.is_insecure(yes), "{yes}");
        }
        for no in [
            "docker.io",
            "reg.lan:5001",
            "reg.lan",
            "10.78.0.1:5000",
            "[fd78::5]:443",
            "localhost.example:5000",
        ] {
            assert!(!config.is_insecure(no), "{no}");
        }
    }
}
