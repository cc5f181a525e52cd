//! Prepares a new membership: of a new swarm, by joining one, or from a backup. Nothing is stored here.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use certs::{Identity, UnlockKey, join, transport::DialOptions};
use concurrency::{Backoff, blocking};
use docker_api::swarm::membership::{Init, Join, JoinRequest};
use manager::{
    backup::{Backup, Heir, Restored},
    bootstrap::{Bootstrap, InitOptions},
};
use membership::{Addresses, CONTROL_PORT, FIRST_PAUSE, LONGEST_PAUSE, MemberSpec, host_port};
use proto::{
    error::ApiError,
    model::{AddressFlags, Availability, NodeId, Role, VpnTable, WIREGUARD_LABEL},
};
use tokio::time::{Instant, sleep};

use crate::{COMMAND_TIMEOUT, Host, Shared, asker::Asker};

pub struct Founding {
    pub addresses: Addresses,
    pub identity: Identity,
    /// With autolock, the files are encrypted from the beginning: what was once stored in clear can stay on the disk.
    pub lock: Option<UnlockKey>,
    pub table: Option<VpnTable>,
    pub origin: Origin,
}

pub enum Origin {
    Init(Box<Bootstrap>),
    Join(Vec<SocketAddr>),
    Restore(Box<Restored>),
}

/// A node that the managers have accepted.
pub struct Admitted {
    addresses: Addresses,
    pub asker: Asker,
    has_vpn: bool,
}

pub struct RestoreOutcome {
    pub node: NodeId,
    /// Where its manager listens.
    pub addr: SocketAddr,
    /// The workers that it waits for.
    pub workers: Vec<NodeId>,
    pub old_managers: Vec<NodeId>,
}

pub fn manager_addr(text: &str) -> Result<SocketAddr, ApiError> {
    let bad = |why: String| {
        ApiError::invalid(format!("manager address {text:?}: {why}"))
            .help("use HOST[:PORT]; the default port is 2377")
    };
    let (host, port) = host_port(text, CONTROL_PORT, "address")?;
    let found = blocking(|| (host.trim_matches(['[', ']']), port).to_socket_addrs());
    found.map_err(|error| bad(error.to_string()))?.next().ok_or_else(|| bad("no address".into()))
}

impl<H: Host> Shared<H> {
    pub(crate) fn choose(
        &self,
        mut flags: AddressFlags,
        fallback: Option<IpAddr>,
    ) -> Result<Addresses, ApiError> {
        if flags.advertise.is_empty() {
            flags.advertise = self.settings.default_advertise_addr.clone().unwrap_or_default();
        }
        Addresses::choose(&self.host.machine()?, &flags, fallback)
    }

    fn checked(&self, addresses: &Addresses, needs_wireguard: bool) -> Result<MemberSpec, ApiError> {
        let spec = MemberSpec::new(addresses, None, &self.host.machine()?);
        self.host.check(&spec, needs_wireguard).map(|()| spec)
    }

    pub(crate) fn init(&self, request: Init) -> Result<Founding, ApiError> {
        let defaults = InitOptions::default();
        let data_path_port = request.data_path_port.unwrap_or(defaults.data_path_port);
        let chosen = self.choose(request.addresses, None)?;
        let addresses = Addresses { gossip_port: request.gossip_port, data_path_port, ..chosen };
        let needs_wireguard = request.spec.labels.get(WIREGUARD_LABEL).is_some_and(|value| value == "true");
        let spec = self.checked(&addresses, needs_wireguard)?;
        let pools = request.default_addr_pools;
        let bootstrap = Bootstrap::new(InitOptions {
            spec: request.spec,
            default_addr_pools: if pools.is_empty() { defaults.default_addr_pools } else { pools },
            subnet_size: request.subnet_size,
            data_path_port,
            availability: request.availability,
            limits: self.settings.limits,
            description: Some(self.host.describe(&spec)),
            root: request.root,
        })?;
        let lock = UnlockKey::parse_optional(&bootstrap.cluster.unlock_key.0)?;
        let identity = bootstrap.identity.clone();
        Ok(Founding { addresses, identity, lock, table: None, origin: Origin::Init(Box::new(bootstrap)) })
    }

    /// Asks the managers to accept this node. Problems with its own addresses are found before they create it.
    pub(crate) async fn ask_admission(&self, request: JoinRequest) -> Result<Admitted, ApiError> {
        let request = Join::try_from(request)?;
        let token = request.token.parse()?;
        let managers =
            request.remote_addrs.iter().map(|text| manager_addr(text)).collect::<Result<Vec<_>, _>>()?;
        let first = *managers.first().ok_or_else(|| ApiError::invalid("no manager's address is given"))?;
        let flags = request.addresses;
        let is_advertise_chosen =
            !flags.advertise.is_empty() || self.settings.default_advertise_addr.is_some();
        let is_data_path_chosen = !flags.data_path.is_empty();
        let chosen = self.choose(flags, self.host.source_towards(first))?;
        let mut addresses = Addresses { gossip_port: request.gossip_port, managers: vec![first], ..chosen };
        self.checked(&addresses, false)?;
        let machine = self.host.machine()?;
        let joined =
            join::join(first, &token, request.availability.into(), &machine.hostname, DialOptions::default())
                .await?;
        if let Some(seen) = joined.observed_addr.filter(|seen| !is_advertise_chosen && !seen.is_loopback()) {
            addresses = addresses.seen_at(seen, is_data_path_chosen, &machine.network);
        }
        Ok(Admitted { addresses, asker: Asker::new(joined.identity, managers), has_vpn: joined.has_vpn })
    }

    /// Fails if a node of the backup answers as a manager of its swarm, since there would be two swarms with the same nodes. Workers
    /// may have been promoted since.
    pub(crate) async fn restore(
        &self,
        backup: Backup,
        flags: AddressFlags,
        availability: Availability,
    ) -> Result<(Founding, RestoreOutcome), ApiError> {
        let data_path_port = backup.cluster.data_path_port;
        let addresses = Addresses { data_path_port, has_restored: true, ..self.choose(flags, None)? };
        let description = Some(self.host.describe(&self.checked(&addresses, false)?));
        let addr = addresses.advertise_addr;
        let restored = backup.restore(Heir { addr, availability, description }).await?;
        let nodes = backup.state.nodes.values().filter_map(|node| {
            let outer = node.vpn_report().map(|report| report.outer.advertise);
            outer.or(node.raft_addr).or_else(|| Some((node.status.addr?, CONTROL_PORT).into()))
        });
        if let Some(rival) = Asker::new(restored.identity.clone(), nodes).find_manager().await {
            return Err(ApiError::precondition(format!("a manager of this swarm still runs at {rival}")).help(
                "to go on with its state, run there: rnctl swarm init --force-new-cluster. To go back to the \
                 backup, stop all managers first",
            ));
        }
        let (identity, lock) = (restored.identity.clone(), restored.unlock.clone());
        let outcome = RestoreOutcome {
            node: identity.node_id().clone(),
            addr,
            workers: restored.workers.clone(),
            old_managers: restored.managers.clone(),
        };
        let origin = Origin::Restore(Box::new(restored));
        Ok((Founding { addresses, identity, lock, table: None, origin }, outcome))
    }
}

impl Admitted {
    /// Asks for the rest that a new member needs.
    pub async fn complete(&self) -> Result<Founding, ApiError> {
        let identity = Identity::clone(&self.asker.identity.current());
        let lock = if identity.role() == Role::Manager { self.asker.unlock_key().await?.1 } else { None };
        let table = if self.has_vpn { self.first_table().await? } else { None };
        let origin = Origin::Join(self.asker.managers.iter().copied().collect());
        Ok(Founding { addresses: self.addresses.clone(), identity, lock, table, origin })
    }

    /// The leader may not have given the node a number yet.
    async fn first_table(&self) -> Result<Option<VpnTable>, ApiError> {
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        loop {
            match self.asker.table().await {
                Err(_) if Instant::now() < deadline => sleep(backoff.next_delay()).await,
                answer => return answer,
            }
        }
    }
}
