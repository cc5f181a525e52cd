//! Why a request to a registry has failed, and what users are told about it.

use std::{error::Error, fmt, io, time::Duration};

use proto::parse::Reference;
use reqwest::StatusCode;
use rustls::CertificateError;

use super::{Access, Credentials, retry::Outlook};
use crate::ImageError;

/// How many characters of a registry's own words are shown.
const MAX_QUOTE: usize = 500;

#[derive(Debug)]
pub enum Failure {
    /// No answer has come.
    Connection(reqwest::Error),
    /// An answer has begun, and not ended as it should.
    Interrupted(String),
    Refused(Refusal),
    /// An answer that breaks the protocol or a limit.
    Invalid(String),
    /// Not the registry has failed, but its token service at this address.
    TokenService(String, Box<Failure>),
    /// This machine has failed.
    Local(ImageError),
}

/// An answer with an error status.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    /// One of the distribution specification's or of OAuth's, or empty.
    pub code: String,
    pub message: String,
    pub retry_after: Option<Duration>,
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        if error.is_redirect() {
            Self::Invalid("it redirects too often".into())
        } else if error.is_builder() {
            Self::invalid("the request", innermost(&error))
        } else {
            Self::Connection(error)
        }
    }
}

impl From<ImageError> for Failure {
    fn from(error: ImageError) -> Self {
        Self::Local(error)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Only the host: the rest of an address may be a secret.
            Self::Connection(error) => {
                let host = error.url().and_then(|url| url.host_str()).unwrap_or("the server");
                write!(f, "no answer from {host}: {}", innermost(error))
            }
            Self::Interrupted(why) | Self::Invalid(why) => f.write_str(&quoted(why)),
            Self::Refused(refusal) => {
                write!(f, "status {}: {}", refusal.status.as_u16(), refusal.words())?;
                refusal.retry_after.map_or(Ok(()), |pause| write!(f, "; try again in {} s", pause.as_secs()))
            }
            Self::TokenService(realm, failure) => write!(f, "its token service {}: {failure}", quoted(realm)),
            Self::Local(error) => write!(f, "{error}"),
        }
    }
}

impl Refusal {
    /// `code: message` as dockerd writes it, which programs look for: `toomanyrequests`, `denied`, `unauthorized`.
    fn words(&self) -> String {
        let code = match (self.code.as_str(), self.status.as_u16()) {
            ("", 401) => "unauthorized".to_owned(),
            ("", 403) => "denied".to_owned(),
            ("", 429) => "toomanyrequests".to_owned(),
            (code, _) => code.to_lowercase().replace('_', " "),
        };
        match (code.as_str(), self.message.trim()) {
            ("", "") => self.status.canonical_reason().unwrap_or_default().to_owned(),
            ("", words) | (words, "") => quoted(words),
            (code, message) => quoted(&format!("{code}: {message}")),
        }
    }
}

impl Failure {
    pub fn interrupted(error: reqwest::Error) -> Self {
        Self::Interrupted(format!("its answer broke off: {}", innermost(&error)))
    }

    pub fn invalid(what: &str, error: impl fmt::Display) -> Self {
        Self::Invalid(format!("{what} is not valid: {error}"))
    }

    /// Whether the registry itself has answered 404.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.status == StatusCode::NOT_FOUND)
    }

    /// Whether the server might answer to unverified TLS, or to plain HTTP.
    pub fn may_lack_tls(&self) -> bool {
        let Self::Connection(error) = self else { return false };
        let cause = innermost(error);
        let is_closed = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        cause.is::<rustls::Error>() || cause.downcast_ref().is_some_and(is_closed)
    }

    fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            Self::TokenService(_, failure) => failure.refusal(),
            _ => None,
        }
    }

    /// The refusal, if it is one of the credentials or asks for some.
    fn denial(&self) -> Option<&Refusal> {
        self.refusal().filter(|Refusal { status, code, .. }| {
            matches!(status.as_u16(), 401 | 403)
                || status.is_client_error()
                    && matches!(code.as_str(), "UNAUTHORIZED" | "DENIED" | "invalid_grant")
        })
    }

    pub fn retry_after(&self) -> Option<Duration> {
        self.refusal()?.retry_after
    }

    pub fn outlook(&self) -> Outlook {
        match self {
            Self::Connection(error) if innermost(error).is::<rustls::Error>() => Outlook::Final,
            Self::Connection(_) => Outlook::Outage,
            Self::Interrupted(_) => Outlook::Glitch,
            Self::Refused(Refusal { status, code, .. }) => match (status.as_u16(), code.as_str()) {
                (408 | 429 | 502..=504, _) | (_, "TOOMANYREQUESTS") => Outlook::Outage,
                (500.., _) => Outlook::Glitch,
                _ => Outlook::Final,
            },
            Self::TokenService(_, failure) => failure.outlook(),
            Self::Invalid(_) | Self::Local(_) => Outlook::Final,
        }
    }

    /// An error message with what was tried, the problem, and what to do.
    pub fn explain(self, access: &Access, credentials: Option<&Credentials>) -> ImageError {
        let registry = access.registry();
        if let Some(refusal) = self.denial() {
            return ImageError::Registry { message: denied(refusal, access, credentials), denied: true };
        }
        let message = match (self, access) {
            (Self::Local(error), _) => return error,
            (Self::Refused(refusal), Access::Pull(image)) if refusal.status == StatusCode::NOT_FOUND => {
                return missing(image, &refusal);
            }
            (failure, Access::Pull(image)) => {
                format!("cannot pull {image} from registry {registry}: {failure}")
            }
            (failure, Access::Push(image)) => {
                format!("cannot push {image} to registry {registry}: {failure}")
            }
            (failure, Access::Login(_)) => format!("cannot log in to registry {registry}: {failure}"),
            (failure, Access::Search(_)) => format!("cannot search registry {registry}: {failure}"),
        };
        ImageError::Registry { message, denied: false }
    }

    /// The same for the first request, whose failure is most often one of the settings.
    pub fn explain_greeting(self, access: &Access) -> ImageError {
        match self {
            Self::Connection(error) => {
                ImageError::Registry { message: unreachable(access.registry(), &error), denied: false }
            }
            other => other.explain(access, None),
        }
    }
}

/// A registry's words end up in terminals, logs and tasks' statuses, so they are cut to one short line.
fn quoted(text: &str) -> String {
    text.trim().chars().take(MAX_QUOTE).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Begins with dockerd's words.
fn denied(refusal: &Refusal, access: &Access, credentials: Option<&Credentials>) -> String {
    let (registry, words) = (access.registry(), refusal.words());
    let advice = match credentials.map(Credentials::user) {
        None => format!("log in with rnctl login {registry}"),
        Some(None) => format!("a token was sent, which rnctl login {registry} replaces"),
        Some(Some(user)) => {
            format!("the credentials of user {user:?} were sent, which rnctl login {registry} replaces")
        }
    };
    let guess = "repository does not exist or may require";
    match access {
        Access::Pull(image) => format!(
            "pull access denied for {}, {guess} 'docker login': {words}; {advice} (for a service: then rnctl \
             service update --with-registry-auth)",
            image.name()
        ),
        Access::Push(image) => {
            format!("push access denied for {}, {guess} authorization: {words}; {advice}", image.name())
        }
        Access::Login(_) => {
            format!("login attempt to {registry} failed with status: {}: {words}", refusal.status)
        }
        Access::Search(_) => format!("cannot search registry {registry}: {words}; {advice}"),
    }
}

fn unreachable(registry: &str, error: &reqwest::Error) -> String {
    use rustls::{AlertDescription as Alert, Error as Tls, InvalidMessage};
    let (cause, dir) = (innermost(error), format!("/etc/rn/certs.d/{registry}"));
    let unknown = format!(
        "registry {registry} has a certificate signed by unknown authority; copy the CA's certificate, or a \
         self-signed one, to {dir}/ca.crt"
    );
    match cause.downcast_ref::<Tls>() {
        // The answer to the handshake is something else, usually plain HTTP.
        Some(Tls::InvalidMessage(InvalidMessage::InvalidContentType)) => format!(
            "registry {registry} does not use TLS (server gave HTTP response to HTTPS client); to allow that: rnd \
             --insecure-registry {registry}, or \"insecure-registries\" in daemon.json"
        ),
        Some(Tls::InvalidCertificate(CertificateError::UnknownIssuer)) => unknown,
        Some(Tls::InvalidCertificate(why)) if why.to_string().contains("CaUsedAsEndEntity") => unknown,
        Some(Tls::InvalidCertificate(why)) => {
            format!("registry {registry} has an invalid certificate: {why}")
        }
        Some(Tls::AlertReceived(Alert::CertificateRequired | Alert::BadCertificate | Alert::UnknownCA)) => {
            format!(
                "registry {registry} requires a client certificate that it trusts; copy it to {dir}/client.cert, and its \
             key to client.key"
            )
        }
        // The library's type for this is private.
        _ if cause.to_string().starts_with("tunnel error") => format!(
            "registry {registry} cannot be reached through the daemon's proxy: {cause}; check what the proxy allows, or \
             except the registry with \"no-proxy\""
        ),
        _ => format!(
            "registry {registry} cannot be reached: {cause}; check that it runs and that this node can connect to it"
        ),
    }
}

fn missing(image: &Reference, refusal: &Refusal) -> ImageError {
    let why = match refusal.code.as_str() {
        "NAME_UNKNOWN" => "repository name not known to registry",
        "BLOB_UNKNOWN" => "blob unknown",
        _ => "manifest unknown",
    };
    ImageError::NoSuchImage {
        image: image.to_string(),
        why: format!("{why}: registry {} has no such image", image.registry()),
    }
}

/// The innermost error has the actual problem; the outer ones only tell where in the library it occurred.
fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut cause = error;
    while let Some(inner) = carried(cause).or_else(|| cause.source()) {
        cause = inner;
    }
    cause
}

/// An `io::Error` can wrap another error that it does not report as its source.
fn carried<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    let inner: &(dyn Error + 'static) = error.downcast_ref::<io::Error>()?.get_ref()?;
    Some(inner)
}
