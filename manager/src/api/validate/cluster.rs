//! Validates the cluster's settings, at `swarm init` and later.

use ipnet::IpNet;
use proto::{
    error::ApiError,
    model::{ClusterSpec, Millis, Port, WIREGUARD_LABEL, policy::SwarmPolicy},
    rules::network::overlap,
};

use crate::ca::external::endpoint;

/// The longest prefix of an overlay's IPv4 subnet. Each subnet needs four addresses for itself.
pub const MAX_SUBNET_SIZE: u8 = 29;

/// Limits that tests change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Minimum validity of node certificates. 1 h as in Swarm: with less, nodes would be locked out by a short outage of
    /// the managers.
    pub min_cert_expiry: Millis,
}

impl Default for Limits {
    fn default() -> Self {
        Self { min_cert_expiry: Millis::secs(3600) }
    }
}

/// Checks the settings that `swarm update` can change.
pub fn spec(spec: &ClusterSpec, limits: Limits) -> Result<(), ApiError> {
    if spec.name != "default" {
        return Err(ApiError::invalid(format!(
            "invalid swarm name {:?}: the name is always \"default\"",
            spec.name
        )));
    }
    super::labels("the swarm", &spec.labels)?;
    if let Some(value) = spec.labels.get(WIREGUARD_LABEL).filter(|value| value.parse::<bool>().is_err()) {
        return Err(ApiError::invalid(format!("the swarm: label {WIREGUARD_LABEL}={value}: true or false")));
    }
    SwarmPolicy::default_clients(&spec.labels).map_err(|invalid| invalid.of("the swarm"))?;
    let (heartbeat, election) = (spec.heartbeat_tick, spec.ticks().election_timeout().0);
    if heartbeat == 0 || election < heartbeat.saturating_mul(2) {
        return Err(ApiError::invalid(format!(
            "raft election timeout ({election} ms) must be at least twice the raft heartbeat ({heartbeat} ms), and \
             neither may be 0"
        ))
        .help("use at least six times the heartbeat, so that lost packets do not cause elections"));
    }
    if spec.dispatcher_heartbeat < Millis(100) {
        return Err(ApiError::invalid(format!(
            "dispatcher heartbeat period of {} ms is too short: the minimum is 100 ms",
            spec.dispatcher_heartbeat.0
        ))
        .help("the default is --dispatcher-heartbeat 5s"));
    }
    if spec.cert_expiry < limits.min_cert_expiry {
        return Err(ApiError::invalid(format!(
            "certificate validity of {} is too short: minimum certificate expiry time is {}",
            span(spec.cert_expiry),
            span(limits.min_cert_expiry)
        ))
        .help("the default is --cert-expiry 2160h"));
    }
    spec.external_cas.iter().try_for_each(|ca| endpoint(&ca.url).map(drop))?;
    let driver = spec
        .log_driver
        .as_ref()
        .map_or(Ok(()), |driver| driver.check_name().and_then(|()| driver.check().map(drop)));
    driver.map_err(|e| ApiError { message: format!("log driver of the swarm: {}", e.message), ..e })
}

/// A duration as users write it, in the largest unit that divides it.
fn span(time: Millis) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    match units.into_iter().find(|(n, _)| time.0 >= *n && time.0.is_multiple_of(*n)) {
        Some((n, unit)) => format!("{}{unit}", time.0 / n),
        None => format!("{}ms", time.0),
    }
}

/// Checks the settings that are fixed at `swarm init`.
pub fn addressing(pools: &[IpNet], subnet_size: u8, data_path_port: Port) -> Result<(), ApiError> {
    if !(1024..=49151).contains(&data_path_port) {
        return Err(ApiError::invalid(format!(
            "data path port {data_path_port} is out of range: it must be between 1024 and 49151"
        )));
    }
    for (i, pool) in pools.iter().enumerate() {
        if pool.addr().is_ipv6() {
            return Err(ApiError::invalid(format!("default address pool {pool} is IPv6: pools are IPv4"))
                .help(
                    "leave it out: IPv6 subnets are taken from a random unique local prefix of the swarm",
                ));
        }
        if *pool != pool.trunc() {
            return Err(ApiError::invalid(format!(
                "invalid default address pool {pool}: the host part is not zero; it should be {}",
                pool.trunc()
            )));
        }
        if subnet_size < pool.prefix_len() || subnet_size > MAX_SUBNET_SIZE {
            return Err(ApiError::invalid(format!(
                "subnet size /{subnet_size} does not match the default address pool {pool}: it must be \
                 between {} and {MAX_SUBNET_SIZE}",
                pool.prefix_len()
            ))
            .help("set it with --default-addr-pool-mask-length"));
        }
        if let Some(other) = pools[..i].iter().find(|other| overlap(other, pool)) {
            return Err(ApiError::invalid(format!("default address pools {other} and {pool} overlap")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::{ExternalCa, LogDriver};

    use super::*;

    #[test]
    fn defaults_are_valid() {
        assert_eq!(spec(&ClusterSpec::default(), Limits::default()), Ok(()));
        assert_eq!(addressing(&["10.0.0.0/8".parse().unwrap()], 24, 4789), Ok(()));
        for (heartbeat_tick, election_tick) in [(1, 10), (150, 10), (1, 900), (2, 3)] {
            let dockers = ClusterSpec { heartbeat_tick, election_tick, ..ClusterSpec::default() };
            assert_eq!(spec(&dockers, Limits::default()), Ok(()));
        }
    }

    #[test]
    fn bad_settings_are_refused_with_the_reason() {
        let with = |change: fn(&mut ClusterSpec)| {
            let mut s = ClusterSpec::default();
            change(&mut s);
            spec(&s, Limits::default()).unwrap_err().message
        };
        assert!(with(|s| s.name = "mine".into()).contains("default"));
        assert!(with(|s| s.election_tick = s.heartbeat_tick).contains("election"));
        assert!(with(|s| s.dispatcher_heartbeat = Millis(1)).contains("heartbeat"));
        assert!(with(|s| s.cert_expiry = Millis::secs(60)).contains("1h"));
        for url in ["ca.example", "http://ca.example/sign", "https://", "https://me:secret@ca.example/sign"] {
            let external = ExternalCa { url: url.into(), ..ExternalCa::default() };
            let spec_with = ClusterSpec { external_cas: vec![external], ..ClusterSpec::default() };
            assert!(spec(&spec_with, Limits::default()).unwrap_err().message.contains("https://"), "{url}");
        }
        let unknown =
            with(|s| s.log_driver = Some(LogDriver { name: "nosuch".into(), ..LogDriver::default() }));
        assert!(unknown.starts_with("log driver of the swarm") && unknown.contains("nosuch"), "{unknown}");
    }

    #[test]
    fn pools_are_disjoint_and_large_enough() {
        let refused = |pools: &[&str], size: u8, port: u16| {
            let pools: Vec<IpNet> = pools.iter().map(|p| p.parse().unwrap()).collect();
            addressing(&pools, size, port).unwrap_err().message
        };
        assert!(refused(&["10.0.0.0/8"], 24, 80).contains("1024"));
        assert!(refused(&["10.0.0.1/8"], 24, 4789).contains("10.0.0.0/8"));
        assert!(refused(&["10.0.0.0/25"], 24, 4789).contains("subnet size"));
        assert!(refused(&["10.0.0.0/8"], 30, 4789).contains("subnet size"));
        assert!(refused(&["10.0.0.0/8", "10.20.0.0/16"], 24, 4789).contains("overlap"));
        assert!(refused(&["fd00::/48"], 64, 4789).contains("IPv6"));
    }
}
