//! Formats ports.

use std::net::IpAddr;

use docker_api::service::endpoint;
use proto::{
    error::ApiError,
    model::{PortConfig, PublishMode},
};

/// Parses ports from the API.
///
/// # Errors
/// One of them is not valid.
pub fn typed(ports: &[endpoint::PortConfig]) -> Result<Vec<PortConfig>, ApiError> {
    ports.iter().cloned().map(TryInto::try_into).collect()
}

/// The address of a published port; `*` for all.
fn place(port: &PortConfig) -> String {
    match port.host_ip {
        None => "*".to_owned(),
        Some(IpAddr::V4(addr)) => addr.to_string(),
        Some(IpAddr::V6(addr)) => format!("[{addr}]"),
    }
}

/// The published ports of a service: `*:8080->80/tcp`; consecutive ones are combined to `*:8080-8082->80-82/tcp`.
pub fn ingress(ports: &[PortConfig]) -> String {
    let mut ports: Vec<_> =
        ports.iter().filter(|p| p.mode == PublishMode::Ingress && p.published != 0).collect();
    ports.sort_by_key(|p| (p.host_ip, p.protocol, p.published, p.target));
    let mut runs: Vec<(&PortConfig, &PortConfig)> = Vec::new();
    for port in ports {
        match runs.last_mut() {
            Some((_, last)) if follows(last, port) => *last = port,
            _ => runs.push((port, port)),
        }
    }
    let range = |a: u16, b: u16| if a == b { a.to_string() } else { format!("{a}-{b}") };
    let text = |(a, b): (&PortConfig, &PortConfig)| {
        let (published, target) = (range(a.published, b.published), range(a.target, b.target));
        format!("{}:{published}->{target}/{}", place(a), a.protocol)
    };
    runs.into_iter().map(text).collect::<Vec<_>>().join(", ")
}

fn follows(last: &PortConfig, port: &PortConfig) -> bool {
    (last.host_ip, last.protocol) == (port.host_ip, port.protocol)
        && last.published.checked_add(1) == Some(port.published)
        && last.target.checked_add(1) == Some(port.target)
}

/// The published ports of a task in host mode: `*:80->80/tcp`.
pub fn host(ports: &[PortConfig]) -> String {
    ports
        .iter()
        .filter(|p| p.published != 0)
        .map(|p| format!("*:{}->{}/{}", p.published, p.target, p.protocol))
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use proto::model::Protocol;

    use super::*;

    fn port(published: u16, target: u16, protocol: Protocol) -> PortConfig {
        PortConfig { published, target, protocol, ..PortConfig::default() }
    }

    #[test]
    fn neighbours_fold() {
        let ports = [
            port(8082, 82, Protocol::Tcp),
            port(8080, 80, Protocol::Tcp),
            port(8081, 81, Protocol::Tcp),
            port(8081, 81, Protocol::Udp),
            port(9000, 90, Protocol::Tcp),
            PortConfig { mode: PublishMode::Host, ..port(80, 80, Protocol::Tcp) },
        ];
        assert_eq!(ingress(&ports), "*:8080-8082->80-82/tcp, *:9000->90/tcp, *:8081->81/udp");
        let at = |addr: [u8; 4], port| PortConfig { host_ip: Some(addr.into()), ..port };
        let web = port(80, 80, Protocol::Tcp);
        assert_eq!(ingress(&[at([10, 0, 0, 5], web.clone()), web]), "*:80->80/tcp, 10.0.0.5:80->80/tcp");
        assert_eq!(ingress(&[]), "");
        assert_eq!(ingress(&[port(65535, 65535, Protocol::Tcp)]), "*:65535->65535/tcp");
    }
}
