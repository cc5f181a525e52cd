//! Registry credentials: those in rnctl's `config.json` or, for registries that it does not know, those in Docker's. Either
//! file may leave them to credential helpers.

mod file;
mod helper;

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    path::Path,
};

use docker_api::image::auth::{self, AuthConfig};

use self::file::ConfigFile;
use crate::{
    config,
    exit::Failure,
    output::error_line,
    parse::image::{DEFAULT_REGISTRY, registry},
};

/// The header for credentials, in lower case as in the crate `http`.
pub const HEADER: &str = "x-registry-auth";

/// The user's credentials. A registry is `host[:port]`.
pub struct Credentials {
    environment: Option<ConfigFile>,
    own: ConfigFile,
    dockers: Option<ConfigFile>,
}

impl Credentials {
    /// Reads the files; a missing one is empty.
    pub fn load() -> Result<Self, Failure> {
        let Some(path) = config::path() else {
            return Err(Failure::local("cannot store credentials: neither RN_CONFIG nor HOME is set"));
        };
        let own = ConfigFile::load(path).map_err(|error| {
            Failure::local(error.to_string())
                .with_help("correct the file, or remove it and log in again: rnctl login")
        })?;
        // As with Docker's client, `--config` with an empty directory means no credentials.
        let dockers = config::dockers_path().filter(|path| !config::is_dir_given() && *path != own.path());
        let ignored = |error| error_line(&format!("WARNING: Docker's credentials are ignored: {error}"));
        Ok(Self {
            environment: ConfigFile::of_environment(),
            own,
            dockers: dockers.and_then(|path| ConfigFile::load(path).map_err(ignored).ok()),
        })
    }

    fn files(&self) -> impl Iterator<Item = &ConfigFile> {
        self.environment.iter().chain(iter::once(&self.own)).chain(&self.dockers)
    }

    /// The credentials for a registry. A helper that fails is only a warning, since the image may be public.
    pub fn get(&self, registry: &str) -> Option<AuthConfig> {
        let found = self.files().find_map(|file| {
            let helped =
                file.helper(registry).and_then(|helper| helper.get(&key(registry)).unwrap_or_else(warn));
            helped.or_else(|| file.get(registry))
        });
        found.map(|auth| AuthConfig { serveraddress: key(registry), ..auth })
    }

    /// The credentials for all registries, by Docker's names for them. A build may need any.
    pub fn all(&self) -> BTreeMap<String, AuthConfig> {
        let addresses = self.files().flat_map(|file| {
            let stored = file.default_helper().map(|helper| helper.list().unwrap_or_else(warn));
            file.addresses().chain(stored.unwrap_or_default())
        });
        let registries: BTreeSet<String> =
            addresses.map(|address| auth::registry(&address).to_owned()).collect();
        registries.iter().filter_map(|registry| Some((key(registry), self.get(registry)?))).collect()
    }

    /// Stores credentials with the registry's helper. Without one, or if Docker's fails, they go into rnctl's file, whose path
    /// is returned.
    pub fn put(&mut self, auth: &AuthConfig) -> Result<Option<&Path>, Failure> {
        let registry = auth.registry();
        let dockers = self.dockers.as_ref().and_then(|file| file.helper(registry));
        let is_stored = match (self.own.helper(registry), dockers) {
            (Some(own), _) => own.store(auth).map(|()| true)?,
            (None, Some(dockers)) => dockers.store(auth).map_or_else(warn, |()| true),
            (None, None) => false,
        };
        match is_stored {
            true => self.own.remove(registry).map(|_| None),
            false => self.own.put(auth).map(|()| Some(self.own.path())),
        }
    }

    /// Removes the credentials for a registry wherever [`Credentials::get`] looks; returns whether there were any. A failure
    /// with Docker's is only a warning.
    pub fn remove(&mut self, registry: &str) -> Result<bool, Failure> {
        let own = remove_from(&mut self.own, registry)?;
        let dockers =
            self.dockers.as_mut().is_some_and(|file| remove_from(file, registry).unwrap_or_else(warn));
        Ok(own || dockers)
    }
}

/// Removes an entry from a file and from its helper; returns whether there was one.
fn remove_from(file: &mut ConfigFile, registry: &str) -> Result<bool, Failure> {
    let removed = file.remove(registry)?;
    match file.helper(registry) {
        Some(helper) if helper.get(&key(registry))?.is_some() => helper.erase(&key(registry)).map(|()| true),
        _ => Ok(removed),
    }
}

fn warn<T: Default>(failure: Failure) -> T {
    error_line(&format!("WARNING: {failure}"));
    T::default()
}

/// Docker's name for a registry: in its file, for helpers and in requests.
pub fn key(registry: &str) -> String {
    if registry == DEFAULT_REGISTRY { "https://index.docker.io/v1/" } else { registry }.to_owned()
}

/// The credentials for an image's registry, in the format of [`HEADER`].
///
/// # Errors
/// The file with the credentials cannot be read.
pub fn for_image(image: &str) -> Result<Option<String>, Failure> {
    Ok(Credentials::load()?.get(registry(image)).as_ref().map(auth::encode))
}
