//! The query of `POST /build`, and the credentials sent with it.

use std::collections::BTreeMap;

use base64::Engine;
use proto::error::ApiError;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{
    container::fields::{HOST_CONFIG, refuse_others},
    image::auth::{AuthConfig, BASE64},
    request::query::Query,
};

/// The header with the client's credentials for all registries.
pub const REGISTRIES: &str = "X-Registry-Config";

/// The options of a build.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BuildRequest {
    /// Names for the image.
    pub names: Vec<String>,
    /// Path of the Dockerfile in the context; empty for `Dockerfile`.
    pub dockerfile: String,
    /// The last stage to build; empty for all.
    pub target: String,
    /// Values for `ARG`; `None` for the instruction's default.
    pub args: BTreeMap<String, Option<String>>,
    /// Labels for the image.
    pub labels: BTreeMap<String, String>,
    /// `HostConfig` of the containers that run the steps.
    pub host_config: Value,
    /// Do not use the build cache.
    pub no_cache: bool,
    /// Use only the cache of these images; empty for all that were built here.
    pub cache_from: Vec<String>,
    /// Always pull base images.
    pub pull: bool,
    /// Print only the image's id.
    pub quiet: bool,
}

/// A parameter in JSON; the default if it is missing.
fn in_json<T: DeserializeOwned + Default>(query: &Query, name: &str) -> Result<T, ApiError> {
    let text = match query.text(name) {
        "" => return Ok(T::default()),
        text => text,
    };
    let value: Option<T> =
        serde_json::from_str(text).map_err(|error| ApiError::invalid(format!("invalid {name}: {error}")))?;
    Ok(value.unwrap_or_default())
}

/// The texts that are not empty.
fn non_empty<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<String> {
    texts.filter(|text| !text.is_empty()).map(str::to_owned).collect()
}

/// `HostConfig` of the containers that run the steps.
fn host_config(query: &Query) -> Result<Value, ApiError> {
    let number = |name: &str| Ok::<i64, ApiError>(query.number(name)?.unwrap_or_default());
    let config = json!({
        "NetworkMode": query.text("networkmode"),
        "ExtraHosts": non_empty(query.texts("extrahosts").flat_map(|hosts| hosts.split(','))),
        "SecurityOpt": non_empty(query.texts("securityopt")),
        "CgroupParent": query.text("cgroupparent"),
        "ShmSize": number("shmsize")?,
        "Memory": number("memory")?,
        "MemorySwap": number("memswap")?,
        "CpuShares": number("cpushares")?,
        "CpuPeriod": number("cpuperiod")?,
        "CpuQuota": number("cpuquota")?,
        "CpusetCpus": query.text("cpusetcpus"),
        "CpusetMems": query.text("cpusetmems"),
        "Ulimits": in_json::<Vec<Value>>(query, "ulimits")?,
    });
    refuse_others("HostConfig.", Some(&config), &HOST_CONFIG)?;
    Ok(config)
}

impl BuildRequest {
    /// Reads the query.
    ///
    /// # Errors
    /// Names the parameter that is not valid or not supported.
    pub fn read(query: &Query) -> Result<Self, ApiError> {
        if query.text("version") == "2" {
            return Err(ApiError::unsupported("rn has no BuildKit").help(
                "use DOCKER_BUILDKIT=0 docker build; or docker buildx create, and load the image that it \
                 builds",
            ));
        }
        for (name, instead) in [
            ("remote", "send the files as the build context"),
            ("squash", "leave it out"),
            ("outputs", "to export the built image: docker save"),
        ] {
            if query.flag(name) {
                return Err(ApiError::unsupported(format!("{name} is not supported by rn; {instead}")));
            }
        }
        if !matches!(query.text("isolation"), "" | "default") {
            return Err(ApiError::invalid("invalid isolation: linux only supports 'default'"));
        }
        Ok(Self {
            names: non_empty(query.texts("t")),
            dockerfile: query.text("dockerfile").to_owned(),
            target: query.text("target").to_owned(),
            args: in_json(query, "buildargs")?,
            labels: in_json(query, "labels")?,
            host_config: host_config(query)?,
            no_cache: query.flag("nocache"),
            cache_from: in_json(query, "cachefrom")?,
            pull: query.flag("pull"),
            quiet: query.flag("q"),
        })
    }
}

/// Parses the header: credentials by registry.
///
/// # Errors
/// The header is not valid.
pub fn registries(text: &str) -> Result<BTreeMap<String, AuthConfig>, ApiError> {
    if text.is_empty() {
        return Ok(BTreeMap::new());
    }
    let wrong = |error: &str| ApiError::invalid(format!("invalid {REGISTRIES} header: {error}"));
    let decoded = BASE64.decode(text).map_err(|error| wrong(&error.to_string()))?;
    let all: BTreeMap<String, AuthConfig> =
        crate::json::read(&decoded).map_err(|error| wrong(&error.message))?;
    // If the value has no address, use the key.
    let named = all.into_iter().map(|(address, auth)| {
        let auth = AuthConfig {
            serveraddress: if auth.serveraddress.is_empty() { address } else { auth.serveraddress.clone() },
            ..auth
        };
        (auth.registry().to_owned(), auth)
    });
    Ok(named.collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use base64::engine::general_purpose;

    fn read(query: &[(&str, &str)]) -> Result<BuildRequest, ApiError> {
        let query = query.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        BuildRequest::read(&Query::new(query.collect()))
    }

    #[test]
    fn what_clients_ask_for_is_read() {
        let request = read(&[
            ("t", "app:1"),
            ("t", "app:2"),
            ("buildargs", r#"{"A":"b","C":null}"#),
            ("extrahosts", "a:1.2.3.4"),
            ("cpushares", "512"),
            ("ulimits", r#"[{"Name":"nofile","Soft":42,"Hard":42}]"#),
            ("remote", ""),
            ("nocache", "1"),
            ("pull", "true"),
        ])
        .unwrap();
        assert_eq!(request.names, ["app:1", "app:2"]);
        assert_eq!((request.args["A"].as_deref(), request.args["C"].as_deref()), (Some("b"), None));
        assert!(request.no_cache && request.pull && !request.quiet);
        let host = &request.host_config;
        assert_eq!((&host["ExtraHosts"], &host["CpuShares"]), (&json!(["a:1.2.3.4"]), &json!(512)));
        assert_eq!(host["Ulimits"][0]["Name"], "nofile");
        for bad in [
            ("version", "2"),
            ("remote", "https://x"),
            ("buildargs", "x"),
            ("shmsize", "x"),
            ("cgroupparent", "x"),
        ] {
            assert!(read(&[bad]).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn credentials_are_found_by_their_registry() {
        let text = general_purpose::URL_SAFE.encode(br#"{"reg:5000":{"username":"a","password":"b"}}"#);
        assert_eq!(registries(&text).unwrap()["reg:5000"].username, "a");
        assert!(registries("").unwrap().is_empty() && registries("%").is_err());
    }
}
