//! Parses amounts: memory, CPUs, durations, limits.

use proto::{
    model::{Millis, Ulimit},
    parse::billionths,
    rules::{self, capability::Capability},
};

use super::{keyval, refusal};

pub use proto::parse::{duration::millis as duration, size::bytes as memory};

/// Seconds between the stop signal and SIGKILL; a negative number means no limit.
pub fn stop_timeout(text: &str) -> Result<Millis, String> {
    let seconds: i64 =
        text.parse().map_err(|_| format!("invalid number of seconds {text:?}: -1 waits without a limit"))?;
    Ok(u64::try_from(seconds).map_or(Millis::UNLIMITED, |seconds| Millis(seconds.saturating_mul(1000))))
}

/// A number of CPUs such as `0.5` or `2`, in billionths.
pub fn cpus(text: &str) -> Result<u64, String> {
    billionths(text).map_err(|e| format!("invalid number of CPUs: {e}"))
}

/// A signal, by name or number; returned as given.
pub fn signal(text: &str) -> Result<String, String> {
    rules::stop_signal(text).map_err(refusal)?;
    Ok(text.to_owned())
}

/// A capability, by its full name as Docker's client writes it: what one has added the other finds.
pub fn capability(text: &str) -> Result<String, String> {
    rules::capability::check(text).map_err(refusal)?;
    Ok(match rules::capability::find(text) {
        Some(Capability::One(name)) => name.to_owned(),
        Some(Capability::All) | None => "ALL".to_owned(),
    })
}

/// A search domain.
pub fn search_domain(text: &str) -> Result<String, String> {
    let text = text.trim();
    rules::search_domain(text).map_err(refusal)?;
    Ok(text.to_owned())
}

/// An option of the resolver.
pub fn resolver_option(text: &str) -> Result<String, String> {
    rules::resolver_option(text).map_err(refusal)?;
    Ok(text.to_owned())
}

/// `key=value` of a kernel parameter. The daemon checks whether it is allowed.
pub fn sysctl(text: &str) -> Result<(String, String), String> {
    let (key, value) = keyval::strict_pair(text)?;
    rules::sysctl::check(&key, &value, false).map_err(refusal)?;
    Ok((key, value))
}

/// `--tail`: a number of lines. As in Docker, anything else means all, which is -1 in the API.
pub fn tail(text: &str) -> Result<i64, !> {
    Ok(text.parse().unwrap_or(-1).max(-1))
}

/// `name=soft[:hard]`; -1 for unlimited.
pub fn ulimit(text: &str) -> Result<Ulimit, String> {
    let limit: Ulimit = text.parse()?;
    rules::ulimit(&limit).map_err(refusal)?;
    Ok(limit)
}

/// `host:ip` or `host=ip`, converted to a line for `/etc/hosts`.
pub fn host(text: &str) -> Result<String, String> {
    let (name, addr) = text
        .split_once('=')
        .or_else(|| text.split_once(':'))
        .filter(|(name, addr)| !name.is_empty() && !addr.is_empty() && !name.contains(char::is_whitespace))
        .ok_or_else(|| format!("bad format for add-host: {text:?}: write host:ip"))?;
    if addr == rules::HOST_GATEWAY {
        return Ok(format!("{addr} {name}"));
    }
    let addr = addr.trim_start_matches('[').trim_end_matches(']');
    let addr: std::net::IpAddr =
        addr.parse().map_err(|_| format!("invalid IP address in add-host: {addr:?}"))?;
    Ok(format!("{addr} {name}"))
}

/// What `--host-rm` names: a host, wherever it stands in lines of /etc/hosts, or beside one address alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRemoval {
    name: String,
    addr: Option<String>,
}

/// Parses one `--host-rm`: `host` or `host:ip`.
pub fn host_removal(text: &str) -> Result<HostRemoval, String> {
    if !text.is_empty() && !text.contains([':', '=', ' ']) {
        return Ok(HostRemoval { name: text.to_owned(), addr: None });
    }
    let line = host(text)?;
    let (addr, name) = line.split_once(' ').unwrap_or_default();
    Ok(HostRemoval { name: name.to_owned(), addr: Some(addr.to_owned()) })
}

impl HostRemoval {
    /// Takes the name out of the line; whether a name is left there.
    pub fn take_from(&self, line: &mut String) -> bool {
        let words: Vec<&str> = line.split_whitespace().collect();
        let here = self.addr.is_none() || self.addr.as_deref() == words.first().copied();
        let left = |(n, word): &(usize, &str)| *n == 0 || !here || *word != self.name;
        let left: Vec<&str> = words.iter().copied().enumerate().filter(left).map(|(_, word)| word).collect();
        let (is_shorter, has_names) = (left.len() < words.len(), left.len() > 1);
        if is_shorter {
            *line = left.join(" ");
        }
        has_names || !is_shorter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_numbers() {
        assert_eq!(cpus("0.5"), Ok(500_000_000));
        assert_eq!(cpus("2"), Ok(2_000_000_000));
        assert_eq!(cpus("0.001"), Ok(1_000_000));
        for bad in ["", "-1", "half", "0.0000000001"] {
            assert!(cpus(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn stop_timeouts() {
        assert_eq!((stop_timeout("0"), stop_timeout("10")), (Ok(Millis(0)), Ok(Millis(10_000))));
        assert_eq!((stop_timeout("-1"), stop_timeout("-7")), (Ok(Millis::UNLIMITED), Ok(Millis::UNLIMITED)));
        for bad in ["", "10s", "1.5", "soon"] {
            assert!(stop_timeout(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn numbers_of_lines() {
        assert_eq!((tail("all"), tail("10"), tail("-1"), tail("-5")), (Ok(-1), Ok(10), Ok(-1), Ok(-1)));
        assert_eq!((tail("few"), tail("")), (Ok(-1), Ok(-1)));
    }

    #[test]
    fn limits_and_hosts() {
        assert!(ulimit("nofile=10:20").is_ok_and(|u| (u.soft, u.hard) == (10, 20)));
        assert!(ulimit("nproc=5").is_ok_and(|u| (u.soft, u.hard) == (5, 5)));
        for bad in ["nofile", "=1", "nofile=a", "nofile=20:10", "nofile=-1:5", "nosuch=1", "nofile=-2"] {
            assert!(ulimit(bad).is_err(), "{bad}");
        }
        assert_eq!(host("db:10.0.0.1"), Ok("10.0.0.1 db".into()));
        assert_eq!(host("db:fd00::1"), Ok("fd00::1 db".into()));
        assert_eq!(host("db=[fd00::1]"), Ok("fd00::1 db".into()));
        assert_eq!(host("up:host-gateway"), Ok("host-gateway up".into()));
        for bad in ["db", "db:", ":10.0.0.1", "db:x", "a b:10.0.0.1"] {
            assert!(host(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn hosts_go_by_name_or_with_their_address() {
        let left = |text: &str| {
            let gone = host_removal(text).unwrap_or_else(|e| panic!("{text}: {e}"));
            let mut lines = ["10.0.0.1 db", "10.0.0.2 db  cache", "fd00::1 db"].map(str::to_owned).to_vec();
            lines.retain_mut(|line| gone.take_from(line));
            lines.join(", ")
        };
        assert_eq!(left("db"), "10.0.0.2 cache");
        assert_eq!(left("cache"), "10.0.0.1 db, 10.0.0.2 db, fd00::1 db");
        assert_eq!(left("db:fd00::1"), "10.0.0.1 db, 10.0.0.2 db  cache");
        assert_eq!(left("web"), "10.0.0.1 db, 10.0.0.2 db  cache, fd00::1 db");
        for bad in ["", "db:", ":10.0.0.1", "a b"] {
            assert!(host_removal(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn words_that_the_rules_know() {
        assert_eq!(signal("sigint"), Ok("sigint".into()));
        assert!(signal("SIGNOPE").is_err_and(|e| e.contains("SIGTERM")));
        assert_eq!(capability("net_admin"), Ok("CAP_NET_ADMIN".into()));
        assert_eq!(capability("all"), Ok("ALL".into()));
        assert!(capability("NOPE").is_err());
        assert_eq!(search_domain(" corp.example "), Ok("corp.example".into()));
        assert!(search_domain("a b").is_err() && search_domain("").is_err());
        assert!(resolver_option("ndots:1 debug").is_err() && resolver_option("").is_err());
        assert_eq!(sysctl("net.core.somaxconn=9"), Ok(("net.core.somaxconn".into(), "9".into())));
        assert!(sysctl("net.core.somaxconn").is_err() && sysctl("vm.swappiness=1").is_err());
    }
}
