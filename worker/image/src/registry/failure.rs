//! Why a request to a registry has failed, and what users are told about it.

use std::{error::Error, io};

use proto::parse::Reference;
use reqwest::StatusCode;

use super::{Access, Credentials};
use crate::ImageError;

/// How many characters of a registry's own words are shown.
const MAX_QUOTE: usize = 500;

#[derive(Debug)]
pub enum Failure {
    /// No answer has come.
    Connection(reqwest::Error),
    /// An answer has begun, and not ended.
    Interrupted(String),
    /// An answer with an error status. `code` is one of the distribution specification's, or empty.
    Refused { status: StatusCode, code: String, message: String },
    /// An answer that breaks the protocol or a limit.
    Invalid(String),
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        if error.is_redirect() {
            Self::Invalid("it redirects too often".into())
        } else {
            Self::Connection(error)
        }
    }
}

impl Failure {
    pub fn interrupted(error: reqwest::Error) -> Self {
        Self::Interrupted(format!("its answer broke off: {}", innermost(&error)))
    }

    /// Whether the registry refused the credentials, or asks for some.
    pub fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Refused { status, code, .. }
            if matches!(status.as_u16(), 401 | 403) || matches!(code.as_str(), "UNAUTHORIZED" | "DENIED"))
    }

    /// Whether it is temporary, so that a retry makes sense.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Connection(_) | Self::Interrupted(_) => true,
            Self::Refused { status, code, .. } => {
                status.is_server_error()
                    || *status == StatusCode::TOO_MANY_REQUESTS
                    || code == "TOOMANYREQUESTS"
            }
            Self::Invalid(_) => false,
        }
    }

    /// An error message with the image, the problem, and what to do.
    pub fn explain(self, image: &Reference, credentials: Option<&Credentials>, access: Access) -> ImageError {
        let registry = image.registry();
        if self.is_unauthorized() {
            return ImageError::Registry { message: denied(image, credentials, access), denied: true };
        }
        let why = match self {
            Self::Connection(error) => {
                return ImageError::Registry { message: unreachable(registry, &error), denied: false };
            }
            Self::Refused { status, code, message } => match (access, code.as_str(), status.as_u16()) {
                (Access::Pull, "MANIFEST_UNKNOWN" | "NOT_FOUND", _) | (Access::Pull, "", 404) => {
                    return missing(image, "manifest unknown");
                }
                (Access::Pull, "NAME_UNKNOWN", _) => {
                    return missing(image, "repository name not known to registry");
                }
                (_, _, status) => format!("status {status}: {}", quoted(&message)),
            },
            Self::Interrupted(why) | Self::Invalid(why) => quoted(&why),
        };
        let message = match access {
            Access::Pull => format!("cannot pull {image} from registry {registry}: {why}"),
            Access::Push => format!("cannot push {image} to registry {registry}: {why}"),
        };
        ImageError::Registry { message, denied: false }
    }
}

/// A registry's words end up in terminals, logs and tasks' statuses, so they are cut to one short line.
fn quoted(text: &str) -> String {
    text.trim().chars().take(MAX_QUOTE).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn denied(image: &Reference, credentials: Option<&Credentials>, access: Access) -> String {
    let (name, registry) = (image.name(), image.registry());
    match (access, credentials) {
        (Access::Push, _) => {
            format!(
                "push access denied for {name}, repository does not exist or may require 'rnctl login {registry}'"
            )
        }
        (Access::Pull, None) => format!(
            "pull access denied for {name}, repository does not exist or may require 'rnctl login {registry}' (for a service: \
             then rnctl service update --with-registry-auth)"
        ),
        (Access::Pull, Some(Credentials { username, .. })) => format!(
            "pull access denied for {name}: registry {registry} does not accept the credentials of user {username:?}; \
             rnctl login {registry} replaces them (for a service: then rnctl service update --with-registry-auth)"
        ),
    }
}

fn unreachable(registry: &str, error: &reqwest::Error) -> String {
    let cause = innermost(error);
    if is_no_tls(cause) {
        format!(
            "registry {registry} does not use TLS; to allow that: rnd --insecure-registry {registry}, or \
             \"insecure-registries\" in daemon.json"
        )
    } else if cause.to_string().contains("CaUsedAsEndEntity") {
        format!(
            "registry {registry} uses a CA certificate as its own; create one without CA:TRUE (openssl req -x509 \
             -addext basicConstraints=critical,CA:FALSE …), or let this CA sign one"
        )
    } else {
        format!(
            "registry {registry} cannot be reached: {cause}; check that it runs and that this node can connect to it"
        )
    }
}

fn missing(image: &Reference, why: &str) -> ImageError {
    ImageError::NoSuchImage {
        image: image.to_string(),
        why: format!("{why}: registry {} has no such image", image.registry()),
    }
}

/// The innermost error has the actual problem; the outer ones only tell where in the library it occurred.
fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut cause = error;
    while let Some(inner) = cause.source().or_else(|| carried(cause)) {
        cause = inner;
    }
    cause
}

/// An `io::Error` can wrap another error that it does not report as its source.
fn carried<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    let inner: &(dyn Error + 'static) = error.downcast_ref::<io::Error>()?.get_ref()?;
    Some(inner)
}

/// Whether the server answered the TLS handshake with something else, usually plain HTTP.
fn is_no_tls(cause: &(dyn Error + 'static)) -> bool {
    let no_tls = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
    cause.downcast_ref() == Some(&no_tls)
}
