//! What the forwarder needs of the host's resolv.conf (resolv.conf(5)).

use std::{
    net::{IpAddr, SocketAddr, SocketAddrV6},
    time::Duration,
};

/// Maximum number of servers to ask, in order.
pub const SERVERS: usize = 3;

/// The servers, and how patiently to ask them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// Without our own address, which would cause a loop.
    pub servers: Vec<SocketAddr>,
    /// `options timeout:N`: how long to wait for one server.
    pub timeout: Option<Duration>,
    /// `options attempts:N`: how often to go through the servers.
    pub attempts: Option<u8>,
}

impl ResolvConf {
    /// Reads the file's text. Like the C library, it skips what it does not understand, and has the same limits.
    pub fn parse(text: &str) -> Self {
        let mut conf = Self::default();
        for mut words in text.lines().map(str::split_whitespace) {
            match words.next() {
                Some("nameserver") => conf.servers.extend(words.next().and_then(server)),
                Some("options") => words.for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        conf.servers.retain(|server| server.ip() != IpAddr::V4(super::server::ADDR));
        conf.servers.truncate(SERVERS);
        conf
    }

    fn set(&mut self, option: &str) {
        match option.split_once(':').map(|(name, number)| (name, number.parse::<u64>())) {
            Some(("timeout", Ok(seconds))) => self.timeout = Some(Duration::from_secs(seconds.clamp(1, 30))),
            Some(("attempts", Ok(times))) => self.attempts = times.clamp(1, 5).try_into().ok(),
            _ => {}
        }
    }
}

fn server(word: &str) -> Option<SocketAddr> {
    let (addr, scope) = word.split_once('%').map_or((word, 0), |(addr, zone)| (addr, scope_id(zone)));
    Some(match addr.parse::<IpAddr>().ok()? {
        IpAddr::V4(addr) => SocketAddr::from((addr, 53)),
        IpAddr::V6(addr) => SocketAddrV6::new(addr, 53, 0, scope).into(),
    })
}

/// The index of a link-local address' interface, which is given by name or as a number (RFC 4007 section 11.2). 0 if there is
/// no such interface.
fn scope_id(zone: &str) -> u32 {
    nix::net::if_::if_nametoindex(zone).ok().or_else(|| zone.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_is_read_as_the_resolver_does() {
        let text = "# c\nsearch a\nnameserver 127.0.0.11\nnameserver 10.0.0.1\nnameserver x\nnameserver fe80::1%lo\n\
                    options timeout:1 ndots:2 attempts:x\nnameserver fe80::2%7\noptions timeout:99 attempts:3\n";
        let servers =
            ["10.0.0.1:53", "[fe80::1%1]:53", "[fe80::2%7]:53"].map(|server| server.parse().unwrap());
        let expected =
            ResolvConf { servers: servers.into(), timeout: Some(Duration::from_secs(30)), attempts: Some(3) };
        assert_eq!(ResolvConf::parse(text), expected);
    }
}
