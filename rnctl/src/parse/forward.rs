//! The ports of `forward`.

use proto::model::Port;

/// A port of this machine, and the one in the container that it leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forwarded {
    /// 0 for any free one.
    pub local: Port,
    /// In the container.
    pub target: Port,
}

/// Parses `PORT`, `LOCAL:PORT` and `:PORT`.
pub fn forwarded(text: &str) -> Result<Forwarded, String> {
    let ports = text.strip_suffix("/tcp").unwrap_or(text);
    if ports.contains('/') {
        return Err("only TCP can be forwarded".into());
    }
    let (local, target) = ports.rsplit_once(':').unwrap_or((ports, ports));
    if local.contains([':', '.']) {
        return Err("write [LOCAL:]PORT, and the address to listen on with --address".into());
    }
    let invalid = |port: &str| format!("{port:?} is not a port from 1 to 65535");
    let target = target.parse().ok().filter(|port| *port > 0).ok_or_else(|| invalid(target))?;
    let local = if local.is_empty() { 0 } else { local.parse().map_err(|_| invalid(local))? };
    Ok(Forwarded { local, target })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_port_is_the_same_another_or_any() {
        for (text, local) in [("80", 80), ("8080:80", 8080), (":80", 0), ("0:80", 0), ("80/tcp", 80)] {
            assert_eq!(forwarded(text), Ok(Forwarded { local, target: 80 }), "{text}");
        }
        for bad in ["", "0", "80:", "80:0", "65536", "x:80", "53/udp", "127.0.0.1:80:80"] {
            assert!(forwarded(bad).is_err(), "{bad}");
        }
    }
}
