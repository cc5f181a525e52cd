//! Finds the way to a registry: verified TLS or, where the settings allow it, unverified TLS or plain HTTP.

use std::{net::SocketAddr, time::Duration};

use concurrency::blocking;
use proto::parse::reference::DEFAULT_REGISTRY;
use reqwest::{NoProxy, Proxy, Url};
use rustls::ClientConfig;

use super::{Failure, RegistryConfig, auth::Challenge, host_of, tls::Certificates};
use crate::ImageError;

/// Time limit for name, TCP and TLS together. A silent name server alone takes 5 s.
const CONNECT: Duration = Duration::from_secs(40);
/// Time limit without any data.
const IDLE: Duration = Duration::from_secs(60);
/// Time limit for the first answer, as in dockerd. A task waits this long before it uses the image that it has.
const GREETING: Duration = Duration::from_secs(15);

/// A registry that has answered.
pub struct Connection {
    pub http: reqwest::Client,
    /// Without a limit on silence: a registry answers only when it has all of a layer.
    pub uploads: reqwest::Client,
    /// `SCHEME://HOST/v2/`
    pub root: Url,
    pub challenge: Option<Challenge>,
}

impl Connection {
    /// Greets a registry at `host`. One that does not answer is not asked again: most likely its name is wrong.
    pub async fn open(config: &RegistryConfig, registry: &str, host: &str) -> Result<Self, Failure> {
        let mut addresses = Vec::new();
        if !config.is_insecure(registry) {
            let verified = tls(config, registry, true)?;
            let failure = match Self::greet(config, &verified, "https", host, &[]).await {
                Err(failure) if failure.may_lack_tls() && registry != DEFAULT_REGISTRY => failure,
                greeted => return greeted,
            };
            addresses = insecure_addresses(config, registry).await.ok_or(failure)?;
        }
        let unverified = tls(config, registry, false)?;
        match Self::greet(config, &unverified, "https", host, &addresses).await {
            Err(Failure::Connection(_)) => Self::greet(config, &unverified, "http", host, &addresses).await,
            greeted => greeted,
        }
    }

    /// With `addresses`, the host is not looked up again: another answer must not profit from what these are allowed.
    async fn greet(
        config: &RegistryConfig,
        tls: &ClientConfig,
        scheme: &str,
        host: &str,
        addresses: &[SocketAddr],
    ) -> Result<Self, Failure> {
        let root: Url = format!("{scheme}://{host}/v2/")
            .parse()
            .map_err(|error| Failure::invalid("its address", error))?;
        let builder = || match addresses {
            [] => builder(config, tls.clone()),
            _ => Ok(builder(config, tls.clone())?.resolve_to_addrs(host_of(host), addresses)),
        };
        let (http, uploads) = (builder()?.read_timeout(IDLE).build()?, builder()?.build()?);
        let challenge = Challenge::of(&http.get(root.clone()).timeout(GREETING).send().await?);
        Ok(Self { http, uploads, root, challenge })
    }
}

/// A client for servers that are no registries.
pub fn web_client(config: &RegistryConfig) -> Result<reqwest::Client, Failure> {
    let tls = blocking(|| Certificates::default().config(true))?;
    Ok(builder(config, tls)?.read_timeout(IDLE).build()?)
}

fn builder(config: &RegistryConfig, tls: ClientConfig) -> reqwest::Result<reqwest::ClientBuilder> {
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .connect_timeout(CONNECT)
        .user_agent(concat!("rn/", env!("CARGO_PKG_VERSION")));
    let proxies = &config.proxies;
    for proxy in proxies.https.iter().map(Proxy::https).chain(proxies.http.iter().map(Proxy::http)) {
        builder = builder.proxy(proxy?.no_proxy(NoProxy::from_string(&proxies.exceptions())));
    }
    Ok(builder)
}

fn tls(config: &RegistryConfig, registry: &str, verify: bool) -> Result<ClientConfig, ImageError> {
    let names = || std::iter::once(registry).chain(registry.strip_suffix(":443"));
    let dirs = config.certs_dirs.iter().flat_map(|dir| names().map(|name| dir.join(name)));
    blocking(|| match Certificates::read(dirs) {
        // dockerd does not read the files of an insecure registry, so wrong ones must not matter.
        Err(_) if !verify => Certificates::default().config(verify),
        read => read?.config(verify),
    })
}

/// The addresses of a registry's name that may be used without TLS, if it has any.
async fn insecure_addresses(config: &RegistryConfig, registry: &str) -> Option<Vec<SocketAddr>> {
    let found = tokio::net::lookup_host((host_of(registry), 0)).await.ok()?;
    let insecure: Vec<_> = found.filter(|address| config.is_insecure_address(address.ip())).collect();
    (!insecure.is_empty()).then_some(insecure)
}
