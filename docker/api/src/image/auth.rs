//! Registry credentials, as clients send them.

use base64::{
    Engine,
    alphabet::URL_SAFE,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use proto::model::RegistryAuth;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::json::empty;

/// The header with the credentials.
pub const HEADER: &str = "X-Registry-Auth";

/// Docker Hub. Clients name it by an old address, `index.docker.io/v1/`.
const DOCKER_HUB: &str = "docker.io";

/// Accepts base64 with and without padding, since clients send both.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Credentials for a registry: the body of `POST /auth`, and the content of the header in base64.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "lowercase")]
pub struct AuthConfig {
    /// User name.
    pub username: String,
    /// The password.
    pub password: String,
    /// The registry; empty for Docker Hub.
    pub serveraddress: String,
    /// A token for the registry's token service, in place of the password.
    #[serde(skip_serializing_if = "empty")]
    pub identitytoken: String,
    /// A token for the registry itself.
    #[serde(skip_serializing_if = "empty")]
    pub registrytoken: String,
}

impl std::fmt::Debug for AuthConfig {
    // Passwords must not get into logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AuthConfig").field("serveraddress", &self.serveraddress).finish_non_exhaustive()
    }
}

/// Parses a header. As in Docker, one that cannot be read counts as empty: clients send `null` and worse.
pub(crate) fn decode<T: DeserializeOwned + Default>(text: &str) -> T {
    BASE64.decode(text).ok().and_then(|json| crate::json::read(&json).ok()).unwrap_or_default()
}

/// The text of a header with credentials.
pub fn encode(credentials: &impl Serialize) -> String {
    BASE64.encode(serde_json::to_vec(credentials).unwrap_or_default())
}

/// Parses the header [`HEADER`]; `None` if it has no credentials.
pub fn header(text: &str) -> Option<AuthConfig> {
    Some(decode(text)).filter(|auth: &AuthConfig| !auth.is_empty())
}

/// The registry (`host[:port]`) in an address as users and programs write it.
pub fn registry(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match address.split('/').next().unwrap_or_default() {
        "" | "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

impl AuthConfig {
    /// Whether it has neither a user nor a token.
    pub fn is_empty(&self) -> bool {
        self.username.is_empty() && self.identitytoken.is_empty() && self.registrytoken.is_empty()
    }

    /// The registry's host, with its port if it has one.
    pub fn registry(&self) -> &str {
        registry(&self.serveraddress)
    }
}

impl From<AuthConfig> for RegistryAuth {
    fn from(auth: AuthConfig) -> Self {
        let server = auth.registry().to_owned();
        let (username, password) = match auth {
            _ if !auth.registrytoken.is_empty() => (Self::REGISTRY_TOKEN.to_owned(), auth.registrytoken),
            _ if !auth.identitytoken.is_empty() => (Self::IDENTITY_TOKEN.to_owned(), auth.identitytoken),
            _ => (auth.username, auth.password),
        };
        Self { server, username, password }
    }
}

/// The answer to `POST /auth`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AuthStatus {
    /// A message for the user.
    pub status: String,
    /// What the registry has issued to be stored in place of the password, or empty.
    pub identity_token: String,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_header_is_read_with_and_without_padding() {
        let json = br#"{"username":"a","password":"b","serveraddress":"https://reg.example:5000/v1/"}"#;
        let text = base64::engine::general_purpose::URL_SAFE.encode(json);
        for text in [text.as_str(), text.trim_end_matches('=')] {
            let auth = header(text).unwrap();
            assert_eq!((auth.username.as_str(), auth.registry()), ("a", "reg.example:5000"));
        }
        for empty in ["", "e30=", "%", "eA==", "bnVsbA=="] {
            assert_eq!(header(empty), None, "{empty}");
        }
        let token = AuthConfig { identitytoken: "x".into(), ..AuthConfig::default() };
        assert_eq!(header(&encode(&token)), Some(token));
    }

    #[test]
    fn dockers_own_registry_has_many_names() {
        for address in ["", "https://index.docker.io/v1/", "docker.io", "registry-1.docker.io"] {
            let auth = AuthConfig { serveraddress: address.into(), ..AuthConfig::default() };
            assert_eq!(auth.registry(), "docker.io", "{address}");
        }
    }
}
