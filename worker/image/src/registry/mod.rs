//! Pulls images from registries, and pushes them.
//!
//! The first part of an image's name is its registry. Connections use TLS. Plain HTTP, and certificates that cannot be
//! verified, are accepted only on loopback addresses and for `insecure-registries`, as in dockerd. For images of Docker Hub,
//! the mirrors (`registry-mirrors`) are asked first; they never get the credentials for Docker Hub.

use std::{
    collections::BTreeMap,
    fs,
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, PoisonError},
    time::Duration,
};

use concurrency::KeyedLocks;
use ipnet::IpNet;
use proto::parse::{Reference, reference::DEFAULT_REGISTRY};
use reqwest::{Certificate, NoProxy, Proxy};

use self::{
    client::{Access, Client},
    failure::Failure,
};
use crate::{ImageError, ImageStore, Result, UnpackLimit, manifest};

mod blob;
mod client;
mod failure;
mod mirror;
mod proxy;
mod pull;
mod push;

pub use super::manifest::Platform;
pub use mirror::Mirror;
pub use proxy::Proxies;
pub use pull::{Progress, Pulled};
pub use push::Pushed;

/// Time limit for connecting, including the DNS look-up.
const CONNECT: Duration = Duration::from_secs(5);
/// Time limit without any data.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a request about a manifest.
const QUESTION: Duration = Duration::from_secs(20);
/// Limit on the tags of a repository, whose pages might never end.
const MAX_TAGS: usize = 100_000;

/// Settings for registries.
#[derive(Debug, Clone, Default)]
pub struct RegistryConfig {
    /// Registries (`host[:port]`) and subnets that may be used without TLS, besides loopback addresses.
    pub insecure: Vec<String>,
    /// Mirrors of Docker Hub, in the order in which they are asked.
    pub mirrors: Vec<Mirror>,
    /// Directory with CA certificates: `<directory>/<registry>/*.crt`.
    pub certs_dir: PathBuf,
    /// HTTP proxies.
    pub proxies: Proxies,
}

impl RegistryConfig {
    /// Whether plain HTTP is allowed for this registry.
    pub fn is_insecure(&self, registry: &str) -> bool {
        let host = host_of(registry);
        let addr: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
        host == "localhost"
            || addr.is_some_and(|addr| addr.is_loopback())
            || self.insecure.iter().any(|entry| match entry.parse::<IpNet>() {
                Ok(net) => addr.is_some_and(|addr| net.contains(&addr)),
                Err(_) => entry == registry || entry == host,
            })
            || self.mirrors.iter().any(|mirror| mirror.is_plain && mirror.registry == registry)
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

/// User name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// User name.
    pub username: String,
    /// Password, or a token instead of it.
    pub password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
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

/// The client for registries, with the store for pulled images.
#[derive(Debug)]
pub struct Registries {
    store: Arc<ImageStore>,
    /// Settings for new connections.
    config: std::sync::Mutex<Arc<RegistryConfig>>,
    /// Serialises pulls of the same name; later ones find the image already here.
    locks: KeyedLocks<String>,
    /// How layers (by diff id) are stored in registries, for all that were pulled or pushed since the daemon started. With
    /// it, a layer need not be compressed again just to find out that a registry has it.
    blobs: std::sync::Mutex<BTreeMap<String, LayerDescriptor>>,
}

/// A layer in the form that registries have.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LayerDescriptor {
    media_type: String,
    digest: String,
    size: u64,
}

/// A session with a registry about one image.
struct Session {
    client: Client,
    /// The image.
    image: Reference,
    /// Maximum size of a blob.
    limit: UnpackLimit,
}

impl Registries {
    /// Creates a client that pulls into this store.
    pub fn new(store: Arc<ImageStore>, config: RegistryConfig) -> Self {
        let config = std::sync::Mutex::new(Arc::new(config));
        Self { store, config, locks: KeyedLocks::default(), blobs: std::sync::Mutex::default() }
    }

    /// Changes the settings for new connections.
    pub fn configure(&self, config: RegistryConfig) {
        *self.config.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }

    fn config(&self) -> Arc<RegistryConfig> {
        Arc::clone(&self.config.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Asks the registry for the digest of a name. `service create` pins the image to it.
    pub async fn resolve(&self, image: &Reference, credentials: Option<&Credentials>) -> Result<Resolved> {
        let mut failures = mirror::Failures::default();
        for mirrored in self.config().mirrored(image) {
            match self.resolve_there(&mirrored, None).await {
                Ok(resolved) => return Ok(resolved),
                Err(error) => failures.add(&mirrored, &error),
            }
        }
        self.resolve_there(image, credentials).await.map_err(|error| failures.beside(error))
    }

    async fn resolve_there(&self, image: &Reference, credentials: Option<&Credentials>) -> Result<Resolved> {
        let asking = async {
            let session = self.open(image, credentials, Access::Pull).await?;
            let (bytes, digest) = session.manifest(image).await?;
            let platforms = match manifest::Manifest::parse(&bytes)? {
                manifest::Manifest::Index(list) => {
                    list.into_iter().filter_map(|d| d.platform).filter(|p| p.os != "unknown").collect()
                }
                // For a single-platform image, the platform is in its configuration.
                manifest::Manifest::Image { config, .. } => {
                    let text = self.configuration(&session, &config).await?;
                    serde_json::from_slice::<Platform>(&text)
                        .into_iter()
                        .filter(|p| !p.os.is_empty())
                        .collect()
                }
            };
            let size = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            Ok(Resolved { digest, media_type: manifest::media_type(&bytes), size, platforms })
        };
        in_time(image, asking).await
    }

    /// All images of a repository, by their tags. The tag of `image` does not matter.
    pub async fn tags(&self, image: &Reference, credentials: Option<&Credentials>) -> Result<Vec<Reference>> {
        let mut failures = mirror::Failures::default();
        for mirrored in self.config().mirrored(image) {
            match self.tags_there(&mirrored, image, None).await {
                Ok(tags) => return Ok(tags),
                Err(error) => failures.add(&mirrored, &error),
            }
        }
        self.tags_there(image, image, credentials).await.map_err(|error| failures.beside(error))
    }

    /// The same, from the registry or mirror that has the repository under the name `there`.
    async fn tags_there(
        &self,
        there: &Reference,
        image: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<Reference>> {
        let asking = async {
            let session = self.open(there, credentials, Access::Pull).await?;
            let (mut tags, mut last) = (BTreeMap::<String, Reference>::new(), None::<String>);
            loop {
                let page =
                    session.client.tags(last.as_deref()).await.map_err(|error| session.explain(error))?;
                last = page.last().cloned();
                let known = tags.len();
                for tag in page {
                    let named = format!("{}:{tag}", image.name()).parse()?;
                    tags.insert(tag, named);
                    if tags.len() > MAX_TAGS {
                        let why = format!("it lists more than {MAX_TAGS} tags; pull them by name");
                        return Err(session.explain(Failure::Invalid(why)));
                    }
                }
                // The end, or a registry that sends all tags each time.
                if tags.len() == known {
                    return Ok(tags.into_values().collect());
                }
            }
        };
        in_time(there, asking).await
    }

    /// Checks credentials with a registry.
    pub async fn login(&self, registry: &str, credentials: &Credentials) -> Result<()> {
        // The image need not exist. The registry's answer still shows whether it accepts the credentials.
        let image: Reference = match registry {
            "" | DEFAULT_REGISTRY => "rn/login-check".parse()?,
            registry => format!("{registry}/rn/login-check").parse()?,
        };
        let session = self.open(&image, Some(credentials), Access::Pull).await?;
        match session.client.manifest(&image).await {
            Err(error) if error.is_unauthorized() => Err(ImageError::Registry {
                message: format!(
                    "login attempt to {}://{}/v2/ failed with status: 401 Unauthorized",
                    session.client.scheme(),
                    image.registry()
                ),
                denied: true,
            }),
            Err(Failure::Refused { status, .. }) if status.is_client_error() => Ok(()),
            Err(error) => Err(session.explain(error)),
            Ok(_) => Ok(()),
        }
    }

    /// Finds out whether the registry uses TLS, and authenticates.
    async fn open(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
        access: Access,
    ) -> Result<Session> {
        let opening = async {
            let http = self.http(image.registry(), Some(IDLE_TIMEOUT))?;
            let open = |scheme| Client::open(http.clone(), scheme, image, credentials, access);
            match open("https").await {
                // No TLS there: try plain HTTP, if allowed.
                Err(Failure::Connection(_)) if self.config().is_insecure(image.registry()) => {
                    open("http").await
                }
                opened => opened,
            }
        };
        let client = opening.await.map_err(|error| error.explain(image, credentials, access))?;
        Ok(Session { client, image: image.clone(), limit: self.store.limit })
    }

    fn http(&self, registry: &str, silence: Option<Duration>) -> reqwest::Result<reqwest::Client> {
        // The HTTP client uses the process-wide crypto provider. We set the same one everywhere, so it is no error if it is
        // set already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let config = self.config();
        let mut builder = reqwest::Client::builder()
            .danger_accept_invalid_certs(config.is_insecure(registry))
            .tls_certs_merge(self.authorities(registry)?)
            .connect_timeout(CONNECT)
            .user_agent(concat!("rn/", env!("CARGO_PKG_VERSION")));
        if let Some(silence) = silence {
            builder = builder.read_timeout(silence);
        }
        let Proxies { http, https, .. } = &config.proxies;
        for proxy in https.iter().map(Proxy::https).chain(http.iter().map(Proxy::http)) {
            builder = builder.proxy(proxy?.no_proxy(NoProxy::from_string(&config.proxies.exceptions())));
        }
        builder.build()
    }

    fn authorities(&self, registry: &str) -> reqwest::Result<Vec<Certificate>> {
        let dir = self.config().certs_dir.join(registry);
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.path().extension().is_some_and(|e| e == "crt"))
            .filter_map(|entry| fs::read(entry.path()).ok())
            .map(|pem| Certificate::from_pem(&pem))
            .collect()
    }
}

impl Session {
    async fn manifest(&self, image: &Reference) -> Result<(Vec<u8>, String)> {
        self.client.manifest(image).await.map_err(|error| self.explain(error))
    }

    fn explain(&self, error: Failure) -> ImageError {
        error.explain(&self.image, self.client.credentials.as_ref(), self.client.access)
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
                "old.lan".into(),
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

    #[test]
    fn a_password_is_not_printed() {
        let text = format!("{:?}", Credentials { username: "me".into(), password: "secret".into() });
        assert!(text.contains("me") && !text.contains("secret"), "{text}");
    }
}
