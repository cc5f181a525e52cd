//! The requests of the OCI distribution specification, for one repository. No answer is read without a limit.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use http_auth::ChallengeParser;
use proto::parse::{Reference, reference::DEFAULT_REGISTRY};
use reqwest::{
    Body, RequestBuilder, Response, StatusCode, Url,
    header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RANGE, WWW_AUTHENTICATE},
};
use serde::{Deserialize, de::DeserializeOwned};

use super::{Credentials, Failure};
use crate::{archive::MAX_TEXT, digest_of, manifest};

/// Limit on an answer with a token. Tokens have a few kilobytes.
const MAX_TOKEN: u64 = 1 << 20;
/// So much of an error is read.
const MAX_ERROR: u64 = 64 << 10;
/// Time limit for an answer other than a blob, which could otherwise trickle for days.
const READING: Duration = Duration::from_secs(120);

type Result<T> = std::result::Result<T, Failure>;

/// What a session is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Pull,
    Push,
}

/// What the registry has asked for.
#[derive(PartialEq, Eq)]
enum Authorization {
    Nothing,
    Password,
    Token(String),
}

pub struct Client {
    http: reqwest::Client,
    /// `SCHEME://REGISTRY/v2/`
    root: Url,
    repository: String,
    pub credentials: Option<Credentials>,
    pub access: Access,
    authorization: Mutex<Authorization>,
}

impl Client {
    /// Greets the registry, and authenticates if it asks for that.
    pub async fn open(
        http: reqwest::Client,
        scheme: &str,
        image: &Reference,
        credentials: Option<&Credentials>,
        access: Access,
    ) -> Result<Self> {
        let host = if image.registry() == DEFAULT_REGISTRY { "index.docker.io" } else { image.registry() };
        let client = Self {
            http,
            root: format!("{scheme}://{host}/v2/").parse().map_err(|e| invalid("its address", e))?,
            repository: image.repository(),
            credentials: credentials.cloned(),
            access,
            authorization: Mutex::new(Authorization::Nothing),
        };
        client.authenticate(&client.http.get(client.root.clone()).send().await?).await?;
        Ok(client)
    }

    /// `http` or `https`.
    pub fn scheme(&self) -> &str {
        self.root.scheme()
    }

    /// A manifest unchanged, and its digest, which is verified.
    pub async fn manifest(&self, image: &Reference) -> Result<(Vec<u8>, String)> {
        let request = self.http.get(self.manifest_url(image)).header(ACCEPT, manifest::ACCEPTED.join(", "));
        let response = self.send(request).await?;
        let announced = response.headers().get("docker-content-digest").and_then(|value| value.to_str().ok());
        let announced = announced.filter(|digest| digest.starts_with("sha256:")).map(str::to_owned);
        let bytes = whole(response, "manifest", MAX_TEXT).await?;
        let digest = digest_of(&bytes);
        match image.digest().into_iter().chain(announced.as_deref()).find(|wanted| *wanted != digest) {
            Some(wanted) => Err(Failure::Invalid(format!(
                "its answer does not match the request: the manifest has digest {digest}, not {wanted}"
            ))),
            None => Ok((bytes, digest)),
        }
    }

    /// A page of tags, from after `last`.
    pub async fn tags(&self, last: Option<&str>) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Page {
            tags: Option<Vec<String>>,
        }
        let request = self.http.get(self.url("tags/list")).query(&[("last", last)]);
        let page: Page = json(self.send(request).await?, "list of tags", MAX_TEXT).await?;
        Ok(page.tags.unwrap_or_default())
    }

    /// Asks for a blob from this offset. Returns the answer and where it begins: not all registries serve parts.
    pub async fn blob(&self, digest: &str, from: u64) -> Result<(Response, u64)> {
        let mut request = self.http.get(self.url(&format!("blobs/{digest}")));
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        let response = self.send(request).await?;
        let from = if response.status() == StatusCode::PARTIAL_CONTENT { from } else { 0 };
        Ok((response, from))
    }

    pub async fn has_blob(&self, digest: &str) -> Result<bool> {
        match self.send(self.http.head(self.url(&format!("blobs/{digest}")))).await {
            Err(Failure::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Uploads a blob in one piece, as containerd does: not all registries accept parts. The content is sent with `http`, if given.
    pub async fn put_blob(
        &self,
        http: Option<&reqwest::Client>,
        digest: &str,
        size: u64,
        content: Body,
    ) -> Result<()> {
        let begun = self.send(self.http.post(self.url("blobs/uploads/")).header(CONTENT_LENGTH, 0)).await?;
        let location = begun.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        let location =
            location.ok_or_else(|| Failure::Invalid("it names no location for the upload".into()))?;
        let url = begun.url().join(location).map_err(|e| invalid("its location for the upload", e))?;
        let request = http.unwrap_or(&self.http).put(url).query(&[("digest", digest)]);
        let request = request.header(CONTENT_LENGTH, size).header(CONTENT_TYPE, "application/octet-stream");
        self.send(request.body(content)).await.map(drop)
    }

    pub async fn put_manifest(&self, image: &Reference, media_type: &str, text: Vec<u8>) -> Result<()> {
        self.send(self.http.put(self.manifest_url(image)).header(CONTENT_TYPE, media_type).body(text))
            .await
            .map(drop)
    }

    fn url(&self, path: &str) -> String {
        format!("{}{}/{path}", self.root, self.repository)
    }

    /// If the name has a digest, its tag is ignored.
    fn manifest_url(&self, image: &Reference) -> String {
        self.url(&format!("manifests/{}", image.digest().or(image.tag()).unwrap_or("latest")))
    }

    /// Returns the answer if it is a success. A token may expire during a pull, so a challenge gets a second attempt.
    async fn send(&self, request: RequestBuilder) -> Result<Response> {
        let again = request.try_clone();
        let mut response = self.authorized(request)?.send().await?;
        if let Some(again) = again
            && response.status() == StatusCode::UNAUTHORIZED
            && self.is_registry(response.url())
            && self.authenticate(&response).await?
        {
            response = self.authorized(again)?.send().await?;
        }
        successful(response).await
    }

    /// Others, such as the storage that a registry sends us to, get no credentials. `reqwest` removes them from redirects.
    fn is_registry(&self, url: &Url) -> bool {
        url.origin() == self.root.origin()
    }

    fn authorized(&self, request: RequestBuilder) -> Result<RequestBuilder> {
        let (http, request) = request.build_split();
        let request = request?;
        let is_registry = self.is_registry(request.url());
        let request = RequestBuilder::from_parts(http, request);
        Ok(match &*self.authorization.lock().unwrap_or_else(PoisonError::into_inner) {
            Authorization::Password if is_registry => self.with_password(request),
            Authorization::Token(token) if is_registry => request.bearer_auth(token),
            _ => request,
        })
    }

    fn with_password(&self, request: RequestBuilder) -> RequestBuilder {
        match &self.credentials {
            Some(Credentials { username, password }) => request.basic_auth(username, Some(password)),
            None => request,
        }
    }

    /// Meets the challenge in an answer, if it has one. Returns whether there is something new to show.
    async fn authenticate(&self, response: &Response) -> Result<bool> {
        let new = match token_service(response) {
            Some((realm, service)) => Authorization::Token(self.token(&realm, service.as_deref()).await?),
            None if response.headers().contains_key(WWW_AUTHENTICATE) && self.credentials.is_some() => {
                Authorization::Password
            }
            None => return Ok(false),
        };
        let mut current = self.authorization.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = *current != new;
        *current = new;
        Ok(is_new)
    }

    async fn token(&self, realm: &str, service: Option<&str>) -> Result<String> {
        #[derive(Deserialize)]
        struct Grant {
            token: Option<String>,
            access_token: Option<String>,
        }
        let actions = if self.access == Access::Push { "pull,push" } else { "pull" };
        let scope = format!("repository:{}:{actions}", self.repository);
        let realm: Url = realm.parse().map_err(|e| invalid("the address of its token service", e))?;
        let request = self.http.get(realm).query(&[("scope", Some(scope.as_str())), ("service", service)]);
        let response =
            successful(self.with_password(request).send().await?).await.map_err(|mut failure| {
                // Token services refuse credentials with all kinds of statuses.
                let is_final = !failure.is_passing();
                if let Failure::Refused { status, .. } = &mut failure
                    && is_final
                {
                    *status = StatusCode::UNAUTHORIZED;
                }
                failure
            })?;
        let Grant { token, access_token } = json(response, "token", MAX_TOKEN).await?;
        let token = token.into_iter().chain(access_token).find(|token| !token.is_empty());
        token.ok_or_else(|| Failure::Invalid("its token service has sent no token".into()))
    }
}

/// The realm and the service of an answer's challenge for a token.
fn token_service(response: &Response) -> Option<(String, Option<String>)> {
    let headers = response.headers().get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let mut challenges =
        headers.flat_map(|header| ChallengeParser::new(header).map_while(|parsed| parsed.ok()));
    let bearer = challenges.find(|challenge| challenge.scheme.eq_ignore_ascii_case("bearer"))?;
    let parameter = |name: &str| {
        bearer
            .params
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.to_unescaped())
    };
    Some((parameter("realm")?, parameter("service")))
}

fn invalid(what: &str, error: impl std::fmt::Display) -> Failure {
    Failure::Invalid(format!("{what} is not valid: {error}"))
}

/// Turns an error status into a failure.
async fn successful(response: Response) -> Result<Response> {
    #[derive(Deserialize)]
    struct Errors {
        errors: Vec<Reason>,
    }
    #[derive(Deserialize)]
    struct Reason {
        code: String,
        message: Option<String>,
    }
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    // The status says enough if the rest is lost.
    let body = beginning(response, MAX_ERROR).await.unwrap_or_default();
    let (code, message) =
        match serde_json::from_slice(&body).ok().and_then(|all: Errors| all.errors.into_iter().next()) {
            Some(Reason { code, message }) => (code.clone(), message.unwrap_or(code)),
            None => (String::new(), String::from_utf8_lossy(&body).into_owned()),
        };
    Err(Failure::Refused { status, code, message })
}

async fn json<T: DeserializeOwned>(response: Response, what: &str, limit: u64) -> Result<T> {
    serde_json::from_slice(&whole(response, what, limit).await?)
        .map_err(|e| invalid(&format!("its {what}"), e))
}

async fn whole(response: Response, what: &str, limit: u64) -> Result<Vec<u8>> {
    let body = beginning(response, limit).await?;
    if body.len() as u64 > limit {
        return Err(Failure::Invalid(format!("its {what} is larger than {} MiB", limit >> 20)));
    }
    Ok(body)
}

/// Reads until the answer ends or is longer than `limit`.
async fn beginning(mut response: Response, limit: u64) -> Result<Vec<u8>> {
    let reading = async {
        let mut body = Vec::new();
        while body.len() as u64 <= limit
            && let Some(chunk) = response.chunk().await.map_err(Failure::interrupted)?
        {
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    };
    let late = |_| Failure::Interrupted(format!("its answer did not end within {READING:?}"));
    tokio::time::timeout(READING, reading).await.map_err(late)?
}
