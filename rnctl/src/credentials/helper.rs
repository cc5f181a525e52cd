//! Docker's credential helpers: programs named `docker-credential-NAME` that keep credentials, or make them on demand.

use std::{
    collections::BTreeMap,
    io::Write,
    process::{Command, Stdio},
};

use docker_api::image::auth::AuthConfig;
use proto::model::RegistryAuth;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::exit::Failure;

/// What helpers print if they have nothing for a registry.
const NOT_FOUND: &str = "credentials not found in native keychain";

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Entry {
    #[serde(rename = "ServerURL")]
    server_url: String,
    username: String,
    secret: String,
}

pub struct Helper {
    program: String,
}

impl Helper {
    pub fn named(name: &str) -> Self {
        Self { program: format!("docker-credential-{name}") }
    }

    pub fn get(&self, address: &str) -> Result<Option<AuthConfig>, Failure> {
        let Entry { username, secret, .. } = self.ask("get", address)?;
        let auth = match username.as_str() {
            RegistryAuth::IDENTITY_TOKEN => AuthConfig { identitytoken: secret, ..AuthConfig::default() },
            _ => AuthConfig { username, password: secret, ..AuthConfig::default() },
        };
        Ok(Some(auth).filter(|auth| !auth.is_empty()))
    }

    /// The addresses for which it has credentials.
    pub fn list(&self) -> Result<Vec<String>, Failure> {
        Ok(self.ask::<BTreeMap<String, String>>("list", "")?.into_keys().collect())
    }

    pub fn store(&self, auth: &AuthConfig) -> Result<(), Failure> {
        let (username, secret) = match auth.identitytoken.as_str() {
            "" => (auth.username.clone(), auth.password.clone()),
            token => (RegistryAuth::IDENTITY_TOKEN.to_owned(), token.to_owned()),
        };
        let entry = Entry { server_url: auth.serveraddress.clone(), username, secret };
        self.run("store", &serde_json::to_string(&entry).map_err(|e| self.failed("store", e))?).map(drop)
    }

    pub fn erase(&self, address: &str) -> Result<(), Failure> {
        self.run("erase", address).map(drop)
    }

    /// The default if it has nothing.
    fn ask<T: DeserializeOwned + Default>(&self, verb: &str, input: &str) -> Result<T, Failure> {
        let Some(answer) = self.run(verb, input)? else { return Ok(T::default()) };
        // The parser's own message might quote a secret.
        go_json::from_slice(&answer).map_err(|_| self.failed(verb, "its answer is not the expected JSON"))
    }

    /// Its output; `None` if it has no credentials. Its standard error is ours, for questions such as a passphrase.
    fn run(&self, verb: &str, input: &str) -> Result<Option<Vec<u8>>, Failure> {
        let started =
            Command::new(&self.program).arg(verb).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.map_err(|error| {
            self.failed(verb, error)
                .with_help("install it, or remove it from credsStore and credHelpers in config.json")
        })?;
        if let Some(mut stdin) = child.stdin.take() {
            // A helper need not read its input.
            let _ = stdin.write_all(input.as_bytes());
        }
        let output = child.wait_with_output().map_err(|error| self.failed(verb, error))?;
        if output.status.success() {
            return Ok(Some(output.stdout));
        }
        match String::from_utf8_lossy(&output.stdout).trim() {
            NOT_FOUND if verb != "store" => Ok(None),
            "" => Err(self.failed(verb, output.status)),
            said => Err(self.failed(verb, said)),
        }
    }

    fn failed(&self, verb: &str, why: impl std::fmt::Display) -> Failure {
        Failure::local(format!("{} {verb}: {why}", self.program))
    }
}
