//! `POST /build`, as for Docker's classic builder without BuildKit: options, credentials and progress.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{BuildOptions, BuildProgress, Payload, RegistryAuth},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{
    container::create,
    file::Data,
    image::{
        self,
        auth::{self, AuthConfig},
    },
    request::query::Query,
};

/// The header with the client's credentials for all registries.
pub const REGISTRIES: &str = "X-Registry-Config";

/// Our header with the secrets of a build, encoded like the other.
pub const SECRETS: &str = "rn-build-secrets";

/// A parameter in JSON; the default if it is missing.
fn in_json<T: DeserializeOwned + Default>(query: &Query, name: &str) -> Result<T, ApiError> {
    let text = match query.text(name) {
        "" => return Ok(T::default()),
        text => text,
    };
    go_json::from_slice(text).map_err(|error| ApiError::invalid(format!("invalid {name}: {error}")))
}

/// The texts that are not empty.
fn non_empty<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<String> {
    texts.filter(|text| !text.is_empty()).map(str::to_owned).collect()
}

/// `HostConfig` of the containers that run the steps.
fn host_config(query: &Query) -> Result<Value, ApiError> {
    let number = |name: &str| Ok::<i64, ApiError>(query.number(name)?.unwrap_or_default());
    Ok(json!({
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
    }))
}

/// The error for Docker's clients before version 23, which have BuildKit's built in.
fn no_session_context() -> ApiError {
    ApiError::unsupported(
        "rn reads no build context from a session: set DOCKER_BUILDKIT=0, or use docker buildx or rnctl build",
    )
}

/// Parses the header [`SECRETS`].
pub fn secrets(text: &str) -> BTreeMap<String, Payload> {
    let all: BTreeMap<String, Data> = auth::decode(text);
    all.into_iter().map(|(id, data)| (id, Payload(data.0))).collect()
}

/// Reads the query and the header [`REGISTRIES`].
///
/// # Errors
/// Names the parameter that is not valid or not supported.
pub fn options(query: &Query, header: &str) -> Result<BuildOptions, ApiError> {
    match query.text("version") {
        // A client that asks for BuildKit understands the classic builder's answer too.
        "" | "1" | "2" if query.text("remote") != "client-session" => {}
        "" | "1" | "2" => return Err(no_session_context()),
        other => return Err(ApiError::invalid(format!("invalid version {other:?}"))),
    }
    if query.flag("squash") {
        return Err(ApiError::invalid("squash is only supported with experimental mode").help("leave it out"));
    }
    if !in_json::<Vec<Value>>(query, "outputs")?.is_empty() {
        return Err(ApiError::unsupported(
            "outputs require BuildKit; to export the built image: docker save",
        ));
    }
    if !matches!(query.text("isolation"), "" | "default") {
        return Err(ApiError::invalid("invalid isolation: linux only supports 'default'"));
    }
    let container = json!({
        "Image": "scratch", "Entrypoint": [""], "Healthcheck": {"Test": ["NONE"]},
        "HostConfig": host_config(query)?,
    });
    Ok(BuildOptions {
        names: non_empty(query.texts("t")),
        remote: query.text("remote").to_owned(),
        dockerfile: query.text("dockerfile").to_owned(),
        target: query.text("target").to_owned(),
        args: in_json(query, "buildargs")?,
        labels: in_json(query, "labels")?,
        container: create::read(container, "")?.definition,
        no_cache: query.flag("nocache"),
        cache_from: in_json(query, "cachefrom")?,
        pull: query.flag("pull"),
        platform: query.text("platform").to_owned(),
        credentials: registries(header),
        secrets: BTreeMap::new(),
    })
}

/// The lines for the client. A `quiet` one gets only the image's id, or the error.
pub fn progress(progress: BuildProgress, quiet: bool) -> Vec<Value> {
    let line = |text: String| json!({ "stream": text });
    match progress {
        BuildProgress::Failed(error, code) => {
            // With its help: Docker's clients show nothing but the message.
            let message = error.to_string();
            let mut detail = json!({ "message": message });
            if let Some(code) = code {
                detail["code"] = code.into();
            }
            vec![json!({"errorDetail": detail, "error": message})]
        }
        BuildProgress::Built(id, _) if quiet => vec![line(format!("{id}\n"))],
        _ if quiet => Vec::new(),
        BuildProgress::Built(id, names) => {
            let built = line(format!("Successfully built {:.12}\n", id.trim_start_matches("sha256:")));
            let tagged = names.iter().map(|name| line(format!("Successfully tagged {name}\n")));
            [json!({"aux": {"ID": id}}), built].into_iter().chain(tagged).collect()
        }
        BuildProgress::Staged(id) => vec![json!({"aux": {"ID": id}})],
        BuildProgress::Output(text) => vec![line(text)],
        // Red, as in Docker.
        BuildProgress::Stderr(text) => vec![line(format!("\u{1b}[91m{text}\u{1b}[0m"))],
        BuildProgress::Pull(progress) => image::progress(progress),
    }
}

/// Parses the header: credentials by registry.
pub(crate) fn registries(text: &str) -> BTreeMap<String, RegistryAuth> {
    let all: BTreeMap<String, AuthConfig> = auth::decode(text);
    // If the value has no address, use the key.
    let named = all.into_iter().map(|(address, auth)| {
        let auth = AuthConfig {
            serveraddress: if auth.serveraddress.is_empty() { address } else { auth.serveraddress.clone() },
            ..auth
        };
        (auth.registry().to_owned(), auth.into())
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use base64::{Engine, engine::general_purpose};

    fn read(query: &[(&str, &str)]) -> Result<BuildOptions, ApiError> {
        let query = query.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        options(&Query::new(query.collect()), "")
    }

    #[test]
    fn options_are_read_from_the_query() {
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
        assert!(request.no_cache && request.pull);
        let spec = &request.container.spec;
        assert!(spec.hosts[0].contains("1.2.3.4"));
        assert_eq!((spec.machine.shares.cpu_shares, spec.ulimits[0].name.as_str()), (512, "nofile"));
        for bad in [("remote", "client-session"), ("squash", "1"), ("buildargs", "x"), ("shmsize", "x")] {
            assert!(read(&[bad]).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn credentials_are_found_by_their_registry() {
        let text = general_purpose::URL_SAFE.encode(br#"{"reg:5000":{"username":"a","password":"b"}}"#);
        assert_eq!(registries(&text)["reg:5000"].username, "a");
        assert!(["", "%", "bnVsbA=="].iter().all(|text| registries(text).is_empty()), "the last is null");
    }
}
