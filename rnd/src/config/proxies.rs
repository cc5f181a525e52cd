//! Proxies for access to registries, from the settings or the daemon's environment.

use image::Proxies;
use serde::Deserialize;

use super::{Refused, network::NetworkKeys, refuse};

/// The key `proxies` in dockerd's file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct ProxyKeys {
    http_proxy: Option<String>,
    https_proxy: Option<String>,
    no_proxy: Option<String>,
}

impl NetworkKeys {
    /// Moves the values of the key `proxies` to the separate settings.
    pub(super) fn unfold_proxies(&mut self) -> Result<(), Refused> {
        let inner = std::mem::take(&mut self.proxies);
        for (key, outer, inner) in [
            ("http-proxy", &mut self.http_proxy, inner.http_proxy),
            ("https-proxy", &mut self.https_proxy, inner.https_proxy),
            ("no-proxy", &mut self.no_proxy, inner.no_proxy),
        ] {
            let inner = inner.filter(|text| !text.is_empty());
            if outer.is_some() && inner.is_some() {
                return Err(refuse(key, "it is set twice: inside and outside of \"proxies\""));
            }
            *outer = outer.take().or(inner);
        }
        Ok(())
    }

    /// The proxies for registries. Like dockerd, takes missing ones from the environment.
    pub fn proxies(&self, environment: impl Fn(&str) -> Option<String>) -> Result<Proxies, Refused> {
        let of = |key: &'static str, said: &Option<String>| match said {
            Some(url) => {
                let uri =
                    url.parse::<http::Uri>().ok().filter(|uri| uri.host().is_some_and(|h| !h.is_empty()));
                let known = |uri: &http::Uri| matches!(uri.scheme_str(), None | Some("http" | "https"));
                match uri.filter(known) {
                    Some(_) => Ok(Some(url.clone())),
                    None => Err(refuse(key, "it must be like http://proxy.example.com:3128")),
                }
            }
            None => {
                let upper = key.replace('-', "_").to_ascii_uppercase();
                let found = environment(&upper).or_else(|| environment(&upper.to_ascii_lowercase()));
                Ok(found.filter(|url| !url.is_empty()))
            }
        };
        let except =
            self.no_proxy.clone().or_else(|| environment("NO_PROXY")).or_else(|| environment("no_proxy"));
        Ok(Proxies {
            http: of("http-proxy", &self.http_proxy)?,
            https: of("https-proxy", &self.https_proxy)?,
            except: except.unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn proxies_come_from_the_settings_or_else_from_the_environment() {
        let environment = |name: &str| match name {
            "HTTPS_PROXY" => Some("http://env:1".to_owned()),
            "no_proxy" => Some("a.example".to_owned()),
            _ => None,
        };
        let mut twice = Vec::new();
        let said = serde_json::from_str(r#"{"proxies": {"http-proxy": "http://said:2"}}"#).unwrap();
        let keys_of = NetworkKeys::merge(NetworkKeys::default(), said, &mut twice).unwrap();
        let proxies = keys_of.proxies(environment).unwrap();
        assert_eq!(
            (proxies.http.as_deref(), proxies.https.as_deref()),
            (Some("http://said:2"), Some("http://env:1"))
        );
        assert_eq!(proxies.except, "a.example");
        let bad = NetworkKeys { https_proxy: Some("ftp://x".into()), ..NetworkKeys::default() };
        assert_eq!(bad.proxies(environment).unwrap_err().key, "https-proxy");
    }
}
