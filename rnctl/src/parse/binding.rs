//! `--publish` and `--expose` of containers: `[[address:][published]:]target[/protocol]`, with ranges on either side.

use std::net::{IpAddr, Ipv6Addr};

use proto::model::{MeshOptions, Port, PortConfig, PublishMode};

use super::port::publish;

/// Parses a `--publish` of a container; a range gives several ports. Docker's long form for services is accepted too.
pub fn bind(text: &str) -> Result<Vec<PortConfig>, String> {
    let (host_ip, ports) = if text.contains('=') { (None, text) } else { address(text)? };
    // `127.0.0.1::80`: any free port.
    let ports = ports.strip_prefix(':').unwrap_or(ports);
    let mut bound = publish(ports)?;
    // `8080-8082:80`: one free port of the range.
    if let [first, .., last] = bound.as_slice()
        && first.target == last.target
        && !ports.contains('=')
    {
        bound = vec![PortConfig { last_published: Some(last.published), ..first.clone() }];
    }
    if bound.iter().any(|port| port.mesh != MeshOptions::default()) {
        return Err(format!("{text:?}: for containers, from and host_ip are the only options of a port"));
    }
    let bind =
        |port: PortConfig| PortConfig { mode: PublishMode::Host, host_ip: host_ip.or(port.host_ip), ..port };
    Ok(bound.into_iter().map(bind).collect())
}

/// Splits off the address. IPv6 addresses should be in brackets; without them, Docker only accepts unambiguous ones.
fn address(text: &str) -> Result<(Option<IpAddr>, &str), String> {
    let invalid = |addr: &str| format!("invalid IP address: {addr}");
    if let Some((addr, ports)) = text.strip_prefix('[').and_then(|rest| rest.split_once("]:")) {
        let addr: Ipv6Addr = addr.parse().map_err(|_| invalid(addr))?;
        return Ok((Some(addr.into()), ports));
    }
    let colons = text.matches(':').count();
    let Some(at) = text.match_indices(':').nth(colons.saturating_sub(2)).filter(|_| colons >= 2) else {
        return Ok((None, text));
    };
    let (addr, ports) = (&text[..at.0], &text[at.0 + 1..]);
    match addr {
        "" => Ok((None, ports)),
        _ => Ok((Some(addr.parse().map_err(|_| invalid(addr))?), ports)),
    }
}

/// Parses an `--expose`: `80`, `80/udp`, `7000-7010`.
pub fn expose(text: &str) -> Result<Vec<(Port, String)>, String> {
    if text.contains([':', '=']) {
        return Err(format!("invalid port format for --expose: {text}"));
    }
    Ok(publish(text)?.into_iter().map(|p| (p.target, p.protocol.to_string())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(text: &str) -> String {
        let one = |p: PortConfig| {
            let ip = p.host_ip.map(|ip| ip.to_string()).unwrap_or_default();
            format!("{ip}|{}|{}/{}", p.host_port(), p.target, p.protocol)
        };
        match bind(text) {
            Ok(ports) => ports.into_iter().map(one).collect::<Vec<_>>().join(" "),
            Err(error) => error,
        }
    }

    #[test]
    fn all_forms() {
        for (text, want) in [
            ("80", "||80/tcp"),
            ("8080:80/udp", "|8080|80/udp"),
            ("127.0.0.1:8080:80", "127.0.0.1|8080|80/tcp"),
            ("127.0.0.1::80", "127.0.0.1||80/tcp"),
            ("8095-8097:80", "|8095-8097|80/tcp"),
            ("[::1]:8080:80", "::1|8080|80/tcp"),
            ("::1:8080:80", "::1|8080|80/tcp"),
            ("127.0.0.1:7000-7001:70-71", "127.0.0.1|7000|70/tcp 127.0.0.1|7001|71/tcp"),
            ("published=8080,target=80", "|8080|80/tcp"),
            ("published=8080,target=80,host_ip=10.0.0.5", "10.0.0.5|8080|80/tcp"),
            ("here:8080:80", "invalid IP address: here"),
            ("[1]:80:80", "invalid IP address: 1"),
        ] {
            assert_eq!(seen(text), want, "{text}");
        }
        assert_eq!(expose("7000-7001/udp"), Ok(vec![(7000, "udp".into()), (7001, "udp".into())]));
        assert!(expose("80:80").is_err());
    }
}
