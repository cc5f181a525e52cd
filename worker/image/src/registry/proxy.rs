//! HTTP proxies for connections to registries.

use std::fmt;

/// Proxies by the scheme of the request. Their URLs may contain a password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    /// Proxy for `http://`.
    pub http: Option<String>,
    /// Proxy for `https://`.
    pub https: Option<String>,
    /// Comma-separated exceptions: hosts, domains (with their subdomains), addresses and subnets, or `*` for all. Loopback
    /// addresses never use a proxy.
    pub except: String,
}

impl Proxies {
    /// The exceptions in the HTTP client's form. `*.x` and `.x` mean the same in Docker.
    pub(super) fn exceptions(&self) -> String {
        let words = self.except.split(',').map(str::trim).filter(|word| !word.is_empty());
        let words =
            words.map(|word| word.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(word));
        let loopback = ["localhost", "127.0.0.0/8", "::1"];
        words.chain(loopback).collect::<Vec<_>>().join(",")
    }

    /// A proxy's URL with the password hidden, as Docker shows it.
    pub fn shown(url: &str) -> String {
        let (scheme, rest) = url.split_once("://").map_or(("", url), |(scheme, rest)| (scheme, rest));
        let begin = if scheme.is_empty() { String::new() } else { format!("{scheme}://") };
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        // Find the password even if it is not escaped correctly.
        match rest[..end].rfind('@').or_else(|| rest.rfind('@')) {
            Some(at) => format!("{begin}xxxxx:xxxxx{}", &rest[at..]),
            None => url.to_owned(),
        }
    }
}

impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |url: &Option<String>| url.as_deref().map(Self::shown);
        f.debug_struct("Proxies")
            .field("http", &shown(&self.http))
            .field("https", &shown(&self.https))
            .field("except", &self.except)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_not_shown() {
        for (url, shown) in [
            ("http://me:pa/ss@proxy:3128", "http://xxxxx:xxxxx@proxy:3128"),
            ("http://me:p%40ss@proxy:3128/x@y", "http://xxxxx:xxxxx@proxy:3128/x@y"),
            ("me:secret@proxy", "xxxxx:xxxxx@proxy"),
            ("http://proxy:3128", "http://proxy:3128"),
        ] {
            assert_eq!(Proxies::shown(url), shown);
        }
        let proxies = Proxies { http: Some("http://me:secret@proxy".into()), ..Proxies::default() };
        assert!(!format!("{proxies:?}").contains("secret"));
    }

    #[test]
    fn exceptions_are_dockers_and_this_machine() {
        let proxies =
            Proxies { except: "*.test.example.com, .example.org,10.0.0.0/8,*".into(), ..Proxies::default() };
        assert_eq!(
            proxies.exceptions(),
            ".test.example.com,.example.org,10.0.0.0/8,*,localhost,127.0.0.0/8,::1"
        );
    }
}
