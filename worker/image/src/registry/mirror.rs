//! Mirrors of Docker Hub: for its images they are asked first.

use std::{fmt, str::FromStr};

use proto::parse::Reference;

use super::{Credentials, Registries, host_of};
use crate::ImageError;

/// A mirror of Docker Hub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    url: String,
    /// The registry part of the names of its images.
    pub(super) registry: String,
    /// The user configured it with `http://`.
    pub(super) is_plain: bool,
}

impl FromStr for Mirror {
    type Err = String;

    /// `https://HOST[:PORT]`, or the same with `http`.
    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("{text:?} is not like https://mirror.example.com:5000");
        let (is_plain, rest) = match text.split_once("://") {
            Some(("https", rest)) => (false, rest),
            Some(("http", rest)) => (true, rest),
            _ => return Err(bad()),
        };
        let host = rest.strip_suffix('/').unwrap_or(rest);
        // TLS is always tried first, so `http://` only means port 80. A name without a dot needs a port too, or it would be
        // taken for a folder instead of a registry.
        let registry = match host_of(host) == host {
            true if is_plain => format!("{host}:80"),
            true if !host.contains('.') => format!("{host}:443"),
            _ => host.to_owned(),
        };
        match format!("{registry}/any").parse::<Reference>() {
            Ok(image) if image.registry() == registry => {
                Ok(Self { url: text.to_owned(), registry, is_plain })
            }
            _ => Err(bad()),
        }
    }
}

impl fmt::Display for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// A registry or a mirror that may have an image.
pub(super) struct Source {
    /// The image's name there.
    pub image: Reference,
    pub credentials: Option<Credentials>,
    pub is_mirror: bool,
}

impl Registries {
    /// Asks the image's mirrors, then its registry, until one has the answer. dockerd sends the credentials for Docker Hub
    /// to all mirrors; here only those get them that refuse to work without.
    pub(super) async fn ask_in_turn<T, F>(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
        ask: impl Fn(Source) -> F,
    ) -> crate::Result<T>
    where
        F: Future<Output = crate::Result<T>>,
    {
        let mut failures = Failures::default();
        for mirrored in self.config().mirrored(image) {
            let source = |credentials| Source { image: mirrored.clone(), credentials, is_mirror: true };
            let mut answer = ask(source(None)).await;
            if credentials.is_some() && matches!(answer, Err(ImageError::Registry { denied: true, .. })) {
                answer = ask(source(credentials.cloned())).await;
            }
            match answer {
                // If the disk is full, asking another registry does not help.
                Err(error) if !matches!(error, ImageError::Io { .. }) => failures.add(&mirrored, &error),
                answer => return answer,
            }
        }
        let source = Source { image: image.clone(), credentials: credentials.cloned(), is_mirror: false };
        ask(source).await.map_err(|error| failures.beside(error))
    }
}

/// The mirrors that failed to provide an image, each with the reason.
#[derive(Debug, Default)]
struct Failures(Vec<String>);

impl Failures {
    /// `image` is the image's name on the mirror.
    fn add(&mut self, image: &Reference, error: &ImageError) {
        let mirror = image.registry();
        let why = match error {
            // Its advice to log in there would not help.
            ImageError::Registry { denied: true, .. } => {
                "access denied; mirrors get the credentials for Docker Hub".to_owned()
            }
            error => error.to_string(),
        };
        tracing::warn!(%image, "mirror {mirror}: {why}");
        self.0.push(format!("; mirror {mirror}: {why}"));
    }

    /// Adds the failures of the mirrors to the error of the registry itself.
    fn beside(self, error: ImageError) -> ImageError {
        let before = self.0.concat();
        match error {
            ImageError::Registry { message, denied } => {
                ImageError::Registry { message: message + &before, denied }
            }
            ImageError::NoSuchImage { image, why } => ImageError::NoSuchImage { image, why: why + &before },
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::RegistryConfig;

    #[test]
    fn docker_hubs_images_have_names_at_its_mirrors() {
        let urls = ["https://mirror.lan/", "http://mirror.lan", "https://mirror", "http://[fd00::1]:5000"];
        let mirrors = urls.map(|url| url.parse::<Mirror>().unwrap()).to_vec();
        let config = RegistryConfig { mirrors, ..RegistryConfig::default() };
        let names = |image: &str| -> Vec<String> {
            config.mirrored(&image.parse().unwrap()).iter().map(ToString::to_string).collect()
        };
        assert_eq!(
            names("web:1"),
            [
                "mirror.lan/library/web:1",
                "mirror.lan:80/library/web:1",
                "mirror:443/library/web:1",
                "[fd00::1]:5000/library/web:1"
            ]
        );
        assert_eq!(names("docker.io/team/web")[0], "mirror.lan/team/web:latest");
        assert!(names("ghcr.io/team/web").is_empty());
        let insecure = ["mirror.lan", "mirror.lan:80", "mirror:443", "[fd00::1]:5000"];
        assert_eq!(insecure.map(|registry| config.is_insecure(registry)), [false, true, false, true]);
    }

    #[test]
    fn mirror_must_be_a_registry_url() {
        for text in
            ["mirror.lan", "ftp://mirror.lan", "https://", "https://mirror.lan/hub", "https://a:b@mirror.lan"]
        {
            assert!(text.parse::<Mirror>().is_err(), "{text}");
        }
    }

    #[test]
    fn an_error_names_all_who_were_asked() {
        let mut failures = Failures::default();
        let refused = |denied| ImageError::Registry { message: "refused".to_owned(), denied };
        failures.add(&"a.lan/library/web".parse().unwrap(), &refused(false));
        failures.add(&"b.lan/library/web".parse().unwrap(), &refused(true));
        let missing = ImageError::NoSuchImage { image: "web".to_owned(), why: "manifest unknown".to_owned() };
        assert_eq!(
            failures.beside(missing).to_string(),
            "No such image: web: manifest unknown; mirror a.lan: refused; \
             mirror b.lan: access denied; mirrors get the credentials for Docker Hub"
        );
        assert_eq!(Failures::default().beside(refused(false)).to_string(), "refused");
    }
}
