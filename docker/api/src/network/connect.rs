//! Connecting containers to networks and disconnecting them.

use proto::{
    convert::{parse_all, parse_opt},
    error::ApiError,
    model::EndpointSettings,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{container::config::Endpoint, json};

impl Endpoint {
    /// The settings of this endpoint on a network.
    ///
    /// # Errors
    /// An address or a link is not valid.
    pub fn on(self, network: String) -> Result<EndpointSettings, ApiError> {
        if self.ipam.v6.parse::<std::net::IpAddr>().is_ok_and(|addr| addr.to_canonical().is_ipv4()) {
            return Err(ApiError::invalid(format!("invalid IPv6 address: {}", self.ipam.v6))
                .help("give it with --ip"));
        }
        let addrs: Vec<_> = [self.ipam.v4, self.ipam.v6].into_iter().filter(|a| !a.is_empty()).collect();
        Ok(EndpointSettings {
            network,
            aliases: self.aliases,
            addrs: parse_all("endpoint addrs", &addrs)?,
            mac: parse_opt("endpoint mac", &self.mac)?,
            gateway_priority: self.gateway_priority,
            links: parse_all("endpoint links", &self.links)?,
            link_local: parse_all("endpoint link-local addresses", &self.ipam.link_local)?,
            driver_opts: self.driver_opts,
        })
    }
}

/// The body of `POST /networks/{id}/connect`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Connect {
    /// The container, by name or id.
    pub container: String,
    /// Settings of its endpoint.
    pub endpoint_config: Endpoint,
}

impl Connect {
    /// Reads the body.
    ///
    /// # Errors
    /// The container is missing, or a field has a wrong type; names the field.
    pub fn read(body: Value) -> Result<Self, ApiError> {
        let connect: Self = json::typed(body)?;
        check(&connect.container)?;
        Ok(connect)
    }
}

/// The body of `POST /networks/{id}/disconnect`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Disconnect {
    /// The container, by name or id.
    pub container: String,
    /// Also if the container does not run, or does not exist any more.
    pub force: bool,
}

impl Disconnect {
    /// Checks that a container is named.
    ///
    /// # Errors
    /// None is.
    pub fn check(&self) -> Result<(), ApiError> {
        check(&self.container)
    }
}

fn check(container: &str) -> Result<(), ApiError> {
    match container {
        "" => Err(ApiError::invalid("Container must be given: its name or its id")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn read(body: &str) -> Result<Connect, ApiError> {
        Connect::read(json::read(body.as_bytes())?)
    }

    #[test]
    fn what_compose_and_the_client_send_is_read() {
        let body = r#"{"Container":"n1","EndpointConfig":{"IPAMConfig":{"IPv4Address":"1.2.3.4"},"Aliases":["a"],"Links":[]}}"#;
        let connect = read(body).unwrap();
        assert_eq!(connect.container, "n1");
        let on = connect.endpoint_config.on("app".into()).unwrap();
        assert_eq!((on.addrs, on.aliases), (vec![[1, 2, 3, 4].into()], vec!["a".to_owned()]));
        let bare = read(r#"{"Container":"n1","EndpointConfig":null}"#).unwrap();
        assert!(bare.endpoint_config.on("app".into()).unwrap().addrs.is_empty());
    }

    #[test]
    fn what_is_not_done_is_named() {
        for (body, words) in [
            (r#"{}"#, "Container must be given"),
            (r#"{"Container":7}"#, "Container: invalid type"),
            (r#"{"Container":"a","EndpointConfig":{"Aliases":"x"}}"#, "EndpointConfig.Aliases: invalid type"),
            (r#"{"Container":"a","EndpointConfig":{"Links":"b"}}"#, "EndpointConfig.Links: invalid type"),
        ] {
            let error = read(body).unwrap_err();
            assert!(error.message.contains(words), "{body}: {error}");
        }
    }
}
