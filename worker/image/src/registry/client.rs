//! The requests of the OCI distribution specification, for one purpose.

use parking_lot::Mutex;
use proto::parse::{Reference, reference::DEFAULT_REGISTRY};
use reqwest::{
    Body, RequestBuilder, Response, StatusCode, Url,
    header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RANGE},
};
use serde::Deserialize;

use super::{
    Credentials, Failure, RegistryConfig, SearchResult, answer,
    auth::Challenge,
    connection::Connection,
    retry::{Patience, Retries},
};
use crate::{ImageError, archive::MAX_TEXT, digest_of, manifest};

type Result<T> = std::result::Result<T, Failure>;

/// What a client is for: an image, or a registry (`host[:port]`) as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Access {
    Pull(Reference),
    Push(Reference),
    Login(String),
    Search(String),
}

impl Access {
    pub fn registry(&self) -> &str {
        match self {
            Self::Pull(image) | Self::Push(image) => image.registry(),
            Self::Login(registry) | Self::Search(registry) => registry,
        }
    }

    /// Docker Hub has other names on the network. Proxies and firewalls know dockerd's.
    fn host(&self) -> &str {
        match (self, self.registry()) {
            (Self::Search(_), DEFAULT_REGISTRY) => "index.docker.io",
            (_, DEFAULT_REGISTRY) => "registry-1.docker.io",
            (_, registry) => registry,
        }
    }

    /// What its token must allow. A push has one token for all requests: one for pulling alone grants nothing on a
    /// repository that does not exist yet.
    fn scope(&self) -> Option<String> {
        match self {
            Self::Pull(image) => Some(format!("repository:{}:pull", image.repository())),
            Self::Push(image) => Some(format!("repository:{}:pull,push", image.repository())),
            Self::Login(_) => None,
            Self::Search(_) => Some("registry:catalog:search".to_owned()),
        }
    }

    /// Where the paths of its requests begin, below `/v2/`.
    fn prefix(&self) -> String {
        match self {
            Self::Pull(image) | Self::Push(image) => image.repository() + "/",
            Self::Login(_) | Self::Search(_) => String::new(),
        }
    }
}

/// What the registry is shown.
enum Authorization {
    Nothing,
    Password,
    Token(String),
}

pub struct Client {
    connection: Connection,
    access: Access,
    credentials: Option<Credentials>,
    patience: Patience,
    authorization: Mutex<Authorization>,
    /// The one that the token service has issued.
    identity_token: Mutex<Option<String>>,
}

impl Client {
    /// Greets the registry, and authenticates if it asks for that.
    pub async fn open(
        config: &RegistryConfig,
        access: Access,
        credentials: Option<&Credentials>,
        patience: Patience,
    ) -> crate::Result<Self> {
        let connection = Connection::open(config, access.registry(), access.host()).await;
        let mut connection = connection.map_err(|failure| failure.explain_greeting(&access))?;
        // Searching is older than tokens.
        if matches!(access, Access::Search(_)) && credentials.and_then(Credentials::identity_token).is_none()
        {
            connection.challenge = Some(Challenge::Password);
        }
        let client = Self {
            connection,
            access,
            credentials: credentials.cloned(),
            patience,
            authorization: Mutex::new(Authorization::Nothing),
            identity_token: Mutex::default(),
        };
        if let Some(challenge) = &client.connection.challenge {
            client.retrying(|| client.authenticate(challenge)).await?;
        }
        Ok(client)
    }

    /// Makes attempts until one succeeds, or no other is worth it.
    pub async fn retrying<T, F>(&self, attempt: impl Fn() -> F) -> crate::Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut retries = Retries::new(self.patience);
        loop {
            let failure = match attempt().await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            retries.wait(self.access.registry(), failure).await.map_err(|failure| self.explain(failure))?;
        }
    }

    pub fn explain(&self, failure: Failure) -> ImageError {
        failure.explain(&self.access, self.credentials.as_ref())
    }

    /// Checks that the registry accepts the credentials. Returns the identity token, if one was issued.
    pub async fn login(&self) -> crate::Result<Option<String>> {
        self.retrying(|| self.send(self.get(""))).await?;
        Ok(self.identity_token.lock().take())
    }

    /// A manifest unchanged, and its digest, which is verified.
    pub async fn manifest(&self, image: &Reference) -> crate::Result<(Vec<u8>, String)> {
        self.retrying(|| async move {
            let request = self.get(&manifest_path(image)).header(ACCEPT, manifest::ACCEPTED.join(", "));
            let response = self.send(request).await?;
            let announced = response.headers().get("docker-content-digest").and_then(|v| v.to_str().ok());
            let announced = announced.filter(|digest| digest.starts_with("sha256:")).map(str::to_owned);
            let bytes = answer::whole(response, "manifest", MAX_TEXT).await?;
            let digest = digest_of(&bytes);
            match image.digest().into_iter().chain(announced.as_deref()).find(|wanted| *wanted != digest) {
                Some(wanted) => Err(Failure::Invalid(format!(
                    "its answer does not match the request: the manifest has digest {digest}, not {wanted}"
                ))),
                None => Ok((bytes, digest)),
            }
        })
        .await
    }

    /// A page of tags, and the query for the next one. Only the registry knows what that has to be.
    pub async fn tags(&self, query: &str) -> crate::Result<(Vec<String>, Option<String>)> {
        #[derive(Deserialize)]
        struct Page {
            tags: Option<Vec<String>>,
        }
        self.retrying(|| async move {
            let path = if query.is_empty() { "tags/list".to_owned() } else { format!("tags/list?{query}") };
            let response = self.send(self.get(&path)).await?;
            let link = response.headers().get("link").and_then(|link| link.to_str().ok());
            let next = link.and_then(|link| Some(link.split_once('?')?.1.split_once('>')?.0.to_owned()));
            Ok((
                answer::json::<Page>(response, "list of tags", MAX_TEXT).await?.tags.unwrap_or_default(),
                next,
            ))
        })
        .await
    }

    /// Repositories that match a term. Of the first API for registries, only this request is left.
    pub async fn search(&self, term: &str, limit: u32) -> crate::Result<Vec<SearchResult>> {
        #[derive(Deserialize)]
        struct Page {
            results: Option<Vec<Entry>>,
        }
        #[derive(Deserialize)]
        struct Entry {
            name: String,
            description: Option<String>,
            star_count: Option<u64>,
            is_official: Option<bool>,
        }
        let mut url = self.connection.root.clone();
        url.set_path("/v1/search");
        url.query_pairs_mut().append_pair("q", term).append_pair("n", &limit.to_string());
        let url = &url;
        let page = self.retrying(|| async move {
            let response = self.send(self.connection.http.get(url.clone())).await?;
            answer::json::<Page>(response, "list of results", MAX_TEXT).await
        });
        let found = page.await?.results.into_iter().flatten().map(|entry| SearchResult {
            name: entry.name,
            description: entry.description.unwrap_or_default(),
            stars: entry.star_count.unwrap_or_default(),
            is_official: entry.is_official.unwrap_or_default(),
        });
        Ok(found.collect())
    }

    /// Asks once for a blob from this offset. Returns the answer and where it begins: not all registries serve parts.
    pub async fn blob(&self, digest: &str, from: u64) -> Result<(Response, u64)> {
        let mut request = self.get(&format!("blobs/{digest}"));
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        let response = self.send(request).await?;
        let from = if response.status() == StatusCode::PARTIAL_CONTENT { from } else { 0 };
        Ok((response, from))
    }

    pub async fn has_blob(&self, digest: &str) -> crate::Result<bool> {
        self.retrying(|| async move {
            match self.send(self.connection.http.head(self.url(&format!("blobs/{digest}")))).await {
                Err(failure) if failure.is_not_found() => Ok(false),
                answer => answer.map(|_| true),
            }
        })
        .await
    }

    /// Uploads a blob in one piece, as containerd does: not all registries accept parts. `content` is called for each attempt.
    pub async fn put_blob(
        &self,
        digest: &str,
        size: u64,
        content: &(dyn Fn() -> Body + Sync),
    ) -> crate::Result<()> {
        self.retrying(|| async move {
            let begin = self.connection.http.post(self.url("blobs/uploads/")).header(CONTENT_LENGTH, 0);
            let begun = self.send(begin).await?;
            let location = begun.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            let location =
                location.ok_or_else(|| Failure::Invalid("it names no location for the upload".into()))?;
            let url =
                begun.url().join(location).map_err(|e| Failure::invalid("its location for the upload", e))?;
            let request = self.connection.uploads.put(url).query(&[("digest", digest)]);
            let request =
                request.header(CONTENT_LENGTH, size).header(CONTENT_TYPE, "application/octet-stream");
            match self.send(request.body(content())).await {
                // The token has expired since the upload was begun. The next attempt gets another, or the final refusal.
                Err(Failure::Refused(refusal)) if refusal.status == StatusCode::UNAUTHORIZED => {
                    Err(Failure::Interrupted(Failure::Refused(refusal).to_string()))
                }
                sent => sent.map(drop),
            }
        })
        .await
    }

    pub async fn put_manifest(&self, image: &Reference, media_type: &str, text: &[u8]) -> crate::Result<()> {
        let request = || self.connection.http.put(self.url(&manifest_path(image))).body(text.to_vec());
        self.retrying(|| self.send(request().header(CONTENT_TYPE, media_type))).await.map(drop)
    }

    fn url(&self, path: &str) -> String {
        format!("{}{}{path}", self.connection.root, self.access.prefix())
    }

    fn get(&self, path: &str) -> RequestBuilder {
        self.connection.http.get(self.url(path))
    }

    /// Returns the answer if it is a success. A token may expire during a pull, so a challenge gets a second attempt.
    async fn send(&self, request: RequestBuilder) -> Result<Response> {
        let again = request.try_clone();
        let mut response = self.authorized(request)?.send().await?;
        if let Some(again) = again
            && response.status() == StatusCode::UNAUTHORIZED
            && self.is_registry(response.url())
            && let Some(challenge) = Challenge::of(&response)
        {
            self.authenticate(&challenge).await?;
            response = self.authorized(again)?.send().await?;
        }
        answer::successful(response).await
    }

    /// Others, such as the storage that a registry sends us to, get no credentials. `reqwest` removes them from redirects.
    fn is_registry(&self, url: &Url) -> bool {
        url.origin() == self.connection.root.origin()
    }

    fn authorized(&self, request: RequestBuilder) -> Result<RequestBuilder> {
        let (http, request) = request.build_split();
        let request = request?;
        let is_registry = self.is_registry(request.url());
        let request = RequestBuilder::from_parts(http, request);
        Ok(match (&*self.authorization.lock(), &self.credentials) {
            (Authorization::Password, Some(credentials)) if is_registry => credentials.add_password(request),
            (Authorization::Token(token), _) if is_registry => request.bearer_auth(token),
            _ => request,
        })
    }

    /// Meets a challenge.
    async fn authenticate(&self, challenge: &Challenge) -> Result<()> {
        let credentials = self.credentials.as_ref();
        let new = match (credentials.and_then(Credentials::registry_token), challenge) {
            (Some(token), _) => Authorization::Token(token.to_owned()),
            (None, Challenge::Password) => Authorization::Password,
            (None, Challenge::Token(service)) => {
                let scope = self.access.scope();
                let grant = service.grant(&self.connection.http, scope.as_deref(), credentials).await?;
                *self.identity_token.lock() = grant.identity_token;
                Authorization::Token(grant.token)
            }
        };
        *self.authorization.lock() = new;
        Ok(())
    }
}

/// If the name has a digest, its tag is ignored.
fn manifest_path(image: &Reference) -> String {
    format!("manifests/{}", image.digest().or(image.tag()).unwrap_or("latest"))
}
