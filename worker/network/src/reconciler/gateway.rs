//! The gateway bridge's subnets and the workloads' host numbers in them. Stored, because running containers keep their
//! addresses when the daemon restarts. No container outlives a reboot, so changes of the numbers go to the exec root, where
//! a container's start does not wait for a disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

use ipam::{
    AllocatedSubnet,
    network::{DOCKERS_POOLS, Pool},
    pool::carve,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use kernel::{
    Kernel, Ns, Scope,
    facts::{addresses, routed_subnets},
};
use proto::model::WorkloadId;
use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::{
    Config,
    chosen_gateway::{ChosenGateway, hosts},
};
use crate::{
    desired::{GatewaySettings, GatewaySubnets},
    error::NetworkError,
};

#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    subnets: GatewaySubnets,
    /// The last assigned number, after which the next search starts, so that addresses are not reused at once.
    last: u32,
    numbers: BTreeMap<WorkloadId, u32>,
}

pub(super) struct GatewayStore {
    path: PathBuf,
    stored: Stored,
    settings: GatewaySettings,
    /// Range of the assignable numbers: first, and last plus one.
    range: (u32, u32),
    /// Reserved numbers in that range.
    kept: BTreeSet<u32>,
}

const FILE: &str = "gateway.json";

/// The file that is written when the subnets are chosen.
fn lasting(config: &Config) -> PathBuf {
    config.state_dir.join(FILE)
}

/// The file with the current numbers.
fn current(config: &Config) -> PathBuf {
    config.netns_dir.with_file_name(FILE)
}

fn failed(path: &Path, error: impl ToString) -> NetworkError {
    NetworkError::State { path: path.to_owned(), reason: error.to_string() }
}

impl Stored {
    fn empty(subnets: GatewaySubnets) -> Self {
        Self { subnets, last: 1, numbers: BTreeMap::new() }
    }

    fn load(path: &Path) -> Result<Option<Self>, NetworkError> {
        let kept = durable::load_or_set_aside(path, |text| serde_json::from_slice(text));
        let kept = kept.map_err(|e| failed(path, e))?;
        Ok(kept.or_tell(|aside| {
            tracing::warn!("{aside}; running tasks get new addresses on the gateway bridge")
        }))
    }

    fn save(&self, path: &Path) -> Result<(), NetworkError> {
        let text = serde_json::to_vec(self).map_err(|e| failed(path, e))?;
        durable::save(path, &text, durable::PRIVATE).map_err(|e| failed(path, e))
    }
}

impl GatewayStore {
    /// Loads the stored subnets, or chooses new ones; `bridge` is the device.
    pub fn open(config: &Config, bridge: &str, kernel: &dyn Kernel) -> Result<Self, NetworkError> {
        let Config { state_dir: dir, pools, .. } = config;
        let chosen = config.gateway.as_deref().and_then(ChosenGateway::of);
        std::fs::create_dir_all(dir).map_err(|e| failed(dir, e))?;
        durable::sweep(dir).map_err(|e| failed(dir, e))?;
        let path = current(config);
        let latest = Stored::load(&path)?;
        let kept = Stored::load(&lasting(config))?;
        // From a version that had only this file. They would come back after each reboot.
        let has_numbers = kept.as_ref().is_some_and(|kept| !kept.numbers.is_empty());
        let kept = kept.map(|kept| latest.filter(|latest| latest.subnets == kept.subnets).unwrap_or(kept));
        let stands = |stored: &Stored| match &chosen {
            Some(chosen) => chosen.subnets == stored.subnets,
            None => !stored.numbers.is_empty() || is_of(pools, stored.subnets.v4),
        };
        if let Some(stored) = kept.filter(stands) {
            let store = Self::new(path, stored, chosen);
            return if has_numbers { store.saved(config) } else { Ok(store) };
        }
        let subnets = match &chosen {
            Some(chosen) => chosen.subnets,
            None => {
                let own = kernel.observe(&Scope::links([bridge.to_owned()]));
                let own = own.map_err(|e| NetworkError::Host(e.into()))?;
                let used = subnets_in_use(own.link(&Ns::Host, bridge).map(|link| link.index))?;
                let v4 = first_free(pools, &used).ok_or(NetworkError::NoGatewaySubnet)?;
                GatewaySubnets { v4, v6: unique_local() }
            }
        };
        Self::new(path, Stored::empty(subnets), chosen).saved(config)
    }

    /// Writes both files, the lasting one without numbers.
    fn saved(self, config: &Config) -> Result<Self, NetworkError> {
        self.stored.save(&self.path)?;
        Stored::empty(self.stored.subnets).save(&lasting(config))?;
        Ok(self)
    }

    fn new(path: PathBuf, stored: Stored, chosen: Option<ChosenGateway>) -> Self {
        match chosen {
            Some(ChosenGateway { settings, range, kept, .. }) => Self { path, stored, settings, range, kept },
            None => {
                let (settings, range) = (GatewaySettings::default(), hosts(stored.subnets.v4));
                Self { path, stored, settings, range, kept: BTreeSet::from([settings.own]) }
            }
        }
    }

    /// Deletes the stored subnets and numbers.
    pub fn forget_all(config: &Config) -> Result<(), NetworkError> {
        [current(config), lasting(config)]
            .iter()
            .try_for_each(|path| durable::remove(path).map_err(|e| failed(path, e)))
    }

    /// The user's settings for the bridge.
    pub fn settings(&self) -> GatewaySettings {
        self.settings
    }

    pub fn subnets(&self) -> GatewaySubnets {
        self.stored.subnets
    }

    /// The host number that was assigned last. Until they wrap around, no container has had a higher one.
    pub fn last_number(&self) -> u32 {
        self.stored.last
    }

    /// The workload's host number, assigned on the first call.
    pub fn number(&mut self, workload: &WorkloadId) -> Result<u32, NetworkError> {
        if let Some(number) = self.stored.numbers.get(workload) {
            return Ok(*number);
        }
        let (first, end) = self.range;
        let used: BTreeSet<u32> = self.stored.numbers.values().chain(&self.kept).copied().collect();
        let mut candidates = (self.stored.last.saturating_add(1)..end).chain(first..end);
        let number = candidates
            .find(|n| *n >= first && !used.contains(n))
            .ok_or(NetworkError::GatewayFull(self.stored.subnets.v4))?;
        self.stored.last = number;
        self.stored.numbers.insert(workload.clone(), number);
        // Otherwise the next attempt would find the number, and succeed without storing it.
        self.stored.save(&self.path).inspect_err(|_| _ = self.stored.numbers.remove(workload))?;
        Ok(number)
    }

    /// Releases the workload's number. That works without space: the next write that succeeds stores it.
    pub fn forget(&mut self, workload: &WorkloadId) {
        if self.stored.numbers.remove(workload).is_some()
            && let Err(error) = self.stored.save(&self.path)
        {
            tracing::warn!(%error, "cannot store the state of the gateway bridge");
        }
    }
}

/// Whether a subnet may come from these pools. Docker's pools apply if none is for IPv4.
fn is_of(pools: &[Pool], subnet: Ipv4Net) -> bool {
    let mut of_family = pools.iter().filter(|pool| pool.base.addr().is_ipv4()).peekable();
    of_family.peek().is_none()
        || of_family.any(|pool| pool.base.contains(&IpNet::V4(subnet)) && pool.size == subnet.prefix_len())
}

/// The first free subnet from the pools, or from Docker's.
fn first_free(pools: &[Pool], used: &[IpNet]) -> Option<Ipv4Net> {
    let taken = |subnet: &IpNet| AllocatedSubnet { subnet: *subnet, holder: "this host".into() };
    let taken: Vec<AllocatedSubnet> = used.iter().map(taken).collect();
    let chosen: Vec<Pool> = pools.iter().filter(|pool| pool.base.addr().is_ipv4()).copied().collect();
    // 172.17.0.0/16 is reserved for Docker itself.
    let pools = if chosen.is_empty() { &DOCKERS_POOLS[1..] } else { chosen.as_slice() };
    pools.iter().find_map(|pool| match carve(&[pool.base], pool.size, &taken) {
        Ok(IpNet::V4(subnet)) => Some(subnet),
        Ok(IpNet::V6(_)) | Err(_) => None,
    })
}

/// Subnets of this machine's links and routes, except the addresses of the link with index `but`.
///
/// # Errors
/// The kernel cannot be queried.
pub fn subnets_in_use(but: Option<u32>) -> Result<Vec<IpNet>, NetworkError> {
    let addrs = addresses().map_err(|e| NetworkError::Host(e.into()))?;
    let others = addrs.into_iter().filter(|(link, _)| Some(*link) != but);
    let routes = routed_subnets().map_err(|e| NetworkError::Host(e.into()))?;
    // Ignore routes of the bridge itself. If its state was lost, it would otherwise change its subnet.
    let routes =
        routes.into_iter().filter(|(_, device)| !device.as_ref().is_some_and(|name| name.starts_with("rn")));
    Ok(others.map(|(_, a)| a.subnet()).chain(routes.map(|(subnet, _)| subnet)).collect())
}

/// A random unique local /64 (RFC 4193).
pub fn unique_local() -> Ipv6Net {
    let mut bytes = [0u8; 16];
    rand::rng().fill(&mut bytes[1..8]);
    bytes[0] = 0xfd;
    Ipv6Net::new(Ipv6Addr::from(bytes), 64).map_or_else(|_| Ipv6Net::default(), |n| n.trunc())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use proto::model::TaskId;

    use super::*;

    #[test]
    fn the_subnet_is_the_first_that_the_host_does_not_use() {
        let net = |s: &str| s.parse::<IpNet>().unwrap();
        let first = |pools: &[Pool], used: &[IpNet]| first_free(pools, used).map(|subnet| subnet.to_string());
        assert_eq!(first(&[], &[]).unwrap(), "172.18.0.0/16");
        assert_eq!(first(&[], &[net("172.18.4.0/24"), net("fd00::/8")]).unwrap(), "172.19.0.0/16");
        assert_eq!(first(&[], &[net("172.16.0.0/12")]).unwrap(), "192.168.0.0/20");
        assert_eq!(first(&[], &[net("172.16.0.0/12"), net("192.168.0.0/16")]), None);
        let pool = |base: &str, size| Pool { base: net(base), size };
        let pools = [pool("fd00::/48", 64), pool("10.9.0.0/24", 24), pool("10.10.0.0/16", 24)];
        assert_eq!(first(&pools, &[net("10.9.0.0/30")]).unwrap(), "10.10.0.0/24");
        let is_of = |pools: &[Pool], subnet: &str| is_of(pools, subnet.parse().unwrap());
        assert!(is_of(&pools, "10.10.7.0/24") && !is_of(&pools, "172.18.0.0/16"));
        assert!(is_of(&pools[..1], "172.18.0.0/16"), "Docker's, where there are none of IPv4");
    }

    #[test]
    fn number_is_refused_until_it_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let subnets = GatewaySubnets { v4: "192.168.0.0/29".parse().unwrap(), v6: unique_local() };
        let mut store =
            GatewayStore::new(dir.path().join("missing/gateway.json"), Stored::empty(subnets), None);
        let task = WorkloadId::Task(TaskId::random());
        for _ in 0..2 {
            assert!(matches!(store.number(&task), Err(NetworkError::State { .. })));
        }
        std::fs::create_dir(dir.path().join("missing")).unwrap();
        let number = store.number(&task).unwrap();
        assert_eq!(Stored::load(&store.path).unwrap().unwrap().numbers[&task], number);
    }

    #[test]
    fn numbers_are_kept_and_rest_before_they_are_used_again() {
        let dir = tempfile::tempdir().unwrap();
        let subnets = GatewaySubnets { v4: "192.168.0.0/29".parse().unwrap(), v6: unique_local() };
        let stored = Stored { subnets, last: 1, numbers: BTreeMap::new() };
        let mut store = GatewayStore::new(dir.path().join("gateway.json"), stored, None);
        let tasks: Vec<_> = (0..6).map(|_| WorkloadId::Task(TaskId::random())).collect();
        let assigned: Vec<u32> = tasks.iter().take(5).map(|t| store.number(t).unwrap()).collect();
        assert_eq!(assigned, [2, 3, 4, 5, 6]);
        assert_eq!(store.number(&tasks[0]), Ok(2));
        assert!(matches!(store.number(&tasks[5]), Err(NetworkError::GatewayFull(_))));
        store.forget(&tasks[1]);
        assert_eq!(store.number(&tasks[5]), Ok(3));
        let again: Stored = serde_json::from_slice(&durable::load(&store.path).unwrap().unwrap()).unwrap();
        assert_eq!(again.numbers.len(), 5);
        assert!(subnets.nets()[1].contains(&subnets.host(2)[1].addr));
    }
}
