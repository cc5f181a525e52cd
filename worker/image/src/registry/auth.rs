//! Credentials, the challenges of registries, and their token services.

use http_auth::ChallengeParser;
use proto::model::RegistryAuth;
use reqwest::{
    RequestBuilder, Response, Url,
    header::{CONTENT_TYPE, WWW_AUTHENTICATE},
};
use serde::Deserialize;

use super::{Failure, answer};

/// Limit on an answer with a token. Tokens have a few kilobytes.
const MAX_TOKEN: u64 = 1 << 20;
/// Our name for token services, which only log it.
const CLIENT_ID: &str = "rn";

/// What proves to a registry who asks.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user's name, or the kind of a token as in [`RegistryAuth`].
    pub username: String,
    /// The password or the token.
    pub password: String,
}

impl Credentials {
    /// `None` if they are empty.
    pub fn new(RegistryAuth { username, password, .. }: RegistryAuth) -> Option<Self> {
        (!username.is_empty()).then_some(Self { username, password })
    }

    pub(super) fn identity_token(&self) -> Option<&str> {
        (self.username == RegistryAuth::IDENTITY_TOKEN).then_some(&self.password)
    }

    pub(super) fn registry_token(&self) -> Option<&str> {
        (self.username == RegistryAuth::REGISTRY_TOKEN).then_some(&self.password)
    }

    /// `None` for a token.
    pub(super) fn user(&self) -> Option<&str> {
        self.identity_token().or(self.registry_token()).is_none().then_some(&self.username)
    }

    pub(super) fn add_password(&self, request: RequestBuilder) -> RequestBuilder {
        match self.user() {
            Some(user) => request.basic_auth(user, Some(&self.password)),
            None => request,
        }
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
    }
}

/// What a registry asks for.
pub enum Challenge {
    Password,
    Token(TokenService),
}

impl Challenge {
    /// The challenge in an answer. If there are several, that for a token.
    pub fn of(response: &Response) -> Option<Self> {
        let headers = response.headers().get_all(WWW_AUTHENTICATE);
        let service = headers.iter().find_map(|header| TokenService::named_by(header.to_str().ok()?));
        service.map(Self::Token).or_else(|| headers.iter().next().map(|_| Self::Password))
    }
}

/// Where a registry's tokens are issued.
pub struct TokenService {
    realm: String,
    service: Option<String>,
}

/// The answer of a token service.
pub struct Grant {
    pub token: String,
    /// To be stored in place of the password; only some services issue one.
    pub identity_token: Option<String>,
}

impl TokenService {
    fn named_by(header: &str) -> Option<Self> {
        let mut challenges = ChallengeParser::new(header).map_while(Result::ok);
        let bearer = challenges.find(|challenge| challenge.scheme.eq_ignore_ascii_case("bearer"))?;
        let parameter = |name: &str| {
            let found = bearer.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_unescaped())
        };
        Some(Self { realm: parameter("realm")?, service: parameter("service") })
    }

    /// Asks for a token. One without a scope is for a login.
    pub async fn grant(
        &self,
        http: &reqwest::Client,
        scope: Option<&str>,
        credentials: Option<&Credentials>,
    ) -> Result<Grant, Failure> {
        #[derive(Deserialize)]
        struct Answer {
            token: Option<String>,
            access_token: Option<String>,
            refresh_token: Option<String>,
        }
        let asking = async {
            let response = answer::successful(self.request(http, scope, credentials)?.send().await?).await?;
            let Answer { token, access_token, refresh_token } =
                answer::json(response, "token", MAX_TOKEN).await?;
            let token = token.into_iter().chain(access_token).find(|token| !token.is_empty());
            let token = token.ok_or_else(|| Failure::Invalid("it has sent no token".into()))?;
            Ok(Grant { token, identity_token: refresh_token.filter(|token| !token.is_empty()) })
        };
        asking.await.map_err(|failure| Failure::TokenService(self.realm.clone(), Box::new(failure)))
    }

    fn request(
        &self,
        http: &reqwest::Client,
        scope: Option<&str>,
        credentials: Option<&Credentials>,
    ) -> Result<RequestBuilder, Failure> {
        let realm: Url = self.realm.parse().map_err(|error| Failure::invalid("its address", error))?;
        let given = [("scope", scope), ("service", self.service.as_deref())];
        let mut fields: Vec<_> = given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        let Some(credentials) = credentials else { return Ok(http.get(realm).query(&fields)) };
        // An identity token is a refresh token of OAuth 2.
        if let Some(token) = credentials.identity_token() {
            fields.extend([
                ("grant_type", "refresh_token"),
                ("refresh_token", token),
                ("client_id", CLIENT_ID),
            ]);
            let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
            return Ok(http.post(realm).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form));
        }
        fields.push(("account", &credentials.username));
        if scope.is_none() {
            fields.extend([("offline_token", "true"), ("client_id", CLIENT_ID)]);
        }
        Ok(credentials.add_password(http.get(realm).query(&fields)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_printed() {
        let text = format!("{:?}", Credentials { username: "alice".into(), password: "secret".into() });
        assert!(text.contains("alice") && !text.contains("secret"), "{text}");
    }
}
