//! Forms rn's swarm on the machines of Docker's, and dissolves it again.

use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    time::Duration,
};

use docker_api::{
    network::NetworkInspect,
    node::{DockerNode, DockerNodeSpec},
    swarm::{
        CaConfig, RaftConfig, Swarm, SwarmSpec,
        membership::{InitRequest, JoinRequest, MemberOptions},
    },
    system::SystemInfo,
};
use proto::model::{OVERLAY_IPV6, Port, Protocol};
use serde::{Deserialize, Serialize};

use super::{
    about, found,
    machines::{Machine, Machines},
    objects, poll,
    record::{Journal, Record},
    retry,
    survey::Survey,
};
use crate::{api::Client, cmd::stack::import::make, exit::Failure, output};

const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The ports of rn's swarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    manager: Port,
    gossip: Port,
    data_path: Port,
}

impl Ports {
    /// The first ones after Docker's defaults that no machine uses. Pure.
    pub fn free(survey: &Survey) -> Self {
        let listening = survey.machines.values().flat_map(|machine| machine.facts.used_ports.iter().copied());
        let published = survey.swarms.docker.services.iter().flat_map(|service| &service.endpoint.ports);
        let published =
            published.map(|port| (port.protocol.parse().unwrap_or_default(), port.published_port));
        let mut used: BTreeSet<(Protocol, u32)> =
            listening.map(|(p, port)| (p, port.into())).chain(published).collect();
        used.insert((Protocol::Udp, survey.cluster.data_path_port));
        let first = |protocol, from: Port| {
            (from..Port::MAX).find(|port| !used.contains(&(protocol, (*port).into()))).unwrap_or(from)
        };
        Self {
            manager: first(Protocol::Tcp, 2378),
            gossip: first(Protocol::Udp, 7947),
            data_path: first(Protocol::Udp, 4790),
        }
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/tcp, {}/udp and {}/udp", self.manager, self.gossip, self.data_path)
    }
}

/// The parameters with which a machine is in Docker's swarm, at other ports.
fn addresses(machine: &Machine, ports: Ports) -> JoinRequest {
    let advertised = &machine.facts.docker.swarm.node_addr;
    let listen = machine.facts.listen_addr.parse::<SocketAddr>().map(|addr| addr.ip()).ok();
    let any = if advertised.contains(':') { IpAddr::from([0u8; 16]) } else { IpAddr::from([0u8; 4]) };
    JoinRequest {
        listen_addr: SocketAddr::new(listen.filter(|ip| !ip.is_unspecified()).unwrap_or(any), ports.manager)
            .to_string(),
        advertise_addr: advertised.clone(),
        data_path_addr: machine.facts.data_path_addr.clone(),
        rn: MemberOptions { gossip_port: NonZeroU16::new(ports.gossip) },
        ..JoinRequest::default()
    }
}

/// Records the takeover, and gives the machines that are about to join what their first task may need.
pub async fn prepare(machines: &Machines, survey: &Survey, journal: &Journal) -> Result<(), Failure> {
    let begin = |record: &mut Record| {
        record.ports.get_or_insert_with(|| Ports::free(survey));
        record.owns_swarm |= !survey.is_formed;
    };
    journal.update(begin).await?;
    let joined = journal.read().joined;
    let prepared = machines.each(async |machine| {
        if machine.rn_id.is_none() {
            machine.rn.post(&["rn", "takeover", "settings"]).done().await?;
        }
        if !joined.contains(&machine.id) {
            machine.rn.post(&["rn", "takeover", "paths"]).flag("on", true).done().await?;
        }
        Ok(())
    });
    prepared.await.map(drop)
}

pub async fn form(machines: &mut Machines, survey: &Survey, journal: &Journal) -> Result<(), Failure> {
    let rn = machines.rn.clone();
    let ports = journal.read().ports.unwrap_or_else(|| Ports::free(survey));
    if let Some(own) = machines.all.first_mut().filter(|own| own.rn_id.is_none()) {
        own.rn_id = Some(init(own, survey, ports).await?);
        output::line("Formed a swarm.");
    }
    if journal.read().owns_swarm && !journal.read().is_formed {
        retry(async || replace_ingress(&rn, survey).await).await.map_err(about("network ingress"))?;
    }

    let token = rn.get(&["swarm"]).json::<Swarm>().await?.join_tokens.worker;
    let manager = super::super::own_addr(&rn).await?;
    for machine in machines.all.iter_mut().filter(|machine| !journal.read().joined.contains(&machine.id)) {
        let Some(theirs) = survey.swarms.docker.nodes.iter().find(|node| node.id == machine.id.0) else {
            continue;
        };
        let request = JoinRequest {
            remote_addrs: vec![manager.clone()],
            join_token: token.clone(),
            availability: theirs.spec.availability.clone(),
            ..addresses(machine, ports)
        };
        let name = format!("node {}", machine.name);
        join(&rn, machine, &request, &theirs.spec).await.map_err(about(&name))?;
        journal.update(|record| _ = record.joined.insert(machine.id.clone())).await?;
        output::line(&format!("Joined {name} as a {}.", theirs.spec.role));
    }

    if !journal.read().is_formed
        && rn.get(&["swarm"]).json::<Swarm>().await?.info.spec.encryption_config.auto_lock_managers
    {
        output::line(&super::super::unlock_hint(&super::super::key(&rn).await?));
    }
    journal.update(|record| record.is_formed = true).await
}

async fn init(own: &Machine, survey: &Survey, ports: Ports) -> Result<String, Failure> {
    let theirs = &survey.cluster;
    let ca_config =
        CaConfig { node_cert_expiry: theirs.spec.ca_config.node_cert_expiry, ..CaConfig::default() };
    // rn notices the loss of a leader sooner with its own timing.
    let mut spec = SwarmSpec { ca_config, raft: RaftConfig::default(), ..theirs.spec.clone() };
    spec.labels.insert(OVERLAY_IPV6.into(), "false".into());
    let JoinRequest { listen_addr, advertise_addr, data_path_addr, rn, .. } = addresses(own, ports);
    let request = InitRequest {
        listen_addr,
        advertise_addr,
        data_path_addr,
        data_path_port: ports.data_path.into(),
        default_addr_pool: theirs.default_addr_pool.clone(),
        subnet_size: theirs.subnet_size,
        spec,
        rn,
        ..InitRequest::default()
    };
    own.rn.post(&["swarm", "init"]).body(&request).json().await
}

/// Where Docker's mesh has another subnet than a new swarm's, that one may be a network's.
async fn replace_ingress(rn: &Client, survey: &Survey) -> Result<(), Failure> {
    let Some(theirs) = survey.swarms.docker.networks.iter().find(|network| network.ingress) else {
        return Ok(());
    };
    let networks: Vec<NetworkInspect> = rn.get(&["networks"]).json().await?;
    if let Some(ours) = networks.iter().find(|network| network.ingress) {
        let has = |subnet: &String| ours.ipam.config.iter().any(|config| config.subnet == *subnet);
        if theirs.ipam.config.iter().all(|config| has(&config.subnet)) {
            return Ok(());
        }
        found(rn.delete(&["networks", &ours.id]).done().await)?;
    }
    // The mesh answers clients of both families, whatever the tasks have.
    let mut request = objects::network(theirs).map_err(Failure::local)?;
    request.enable_ipv6 = Some(true);
    make::network(rn, &request).await
}

/// All join as workers, so that no token for managers leaves this machine.
async fn join(
    rn: &Client,
    machine: &mut Machine,
    request: &JoinRequest,
    spec: &DockerNodeSpec,
) -> Result<(), Failure> {
    if machine.rn_id.is_none() {
        // A join that nobody has answered goes on in the background, and would refuse this one.
        if machine.rn.get(&["info"]).json::<SystemInfo>().await?.swarm.local_node_state == "pending" {
            machine.rn.post(&["swarm", "leave"]).done().await?;
        }
        machine.rn.post(&["swarm", "join"]).body(request).done().await?;
        // The port at which it has answered closes now.
        let joined = poll(JOIN_TIMEOUT, async || {
            let mut all = Machines::joined(rn).await?.all.into_iter();
            Ok(all.find(|joined| joined.id == machine.id))
        });
        *machine = joined
            .await?
            .ok_or_else(|| Failure::local("it has joined, but does not connect to the managers"))?;
    }
    let id = machine.rn_id.clone().unwrap_or_default();
    retry(async || update_node(rn, &id, |ours| *ours = spec.clone()).await).await?;
    let has_role = poll(JOIN_TIMEOUT, async || {
        let Ok(node) = rn.get(&["nodes", &id]).json::<DockerNode>().await else { return Ok(None) };
        let is_manager = node.manager_status.is_some_and(|status| status.reachability == "reachable");
        Ok((node.status.state == "ready" && is_manager == (spec.role == "manager")).then_some(()))
    });
    let late =
        || Failure::local(format!("it does not become a {}", spec.role)).with_help("rnctl doctor says why");
    has_role.await?.ok_or_else(late)
}

/// Changes a node of either swarm.
pub async fn update_node(
    manager: &Client,
    id: &str,
    change: impl Fn(&mut DockerNodeSpec),
) -> Result<(), Failure> {
    let node: DockerNode = manager.get(&["nodes", id]).json().await?;
    let mut spec = node.spec.clone();
    change(&mut spec);
    if spec == node.spec {
        return Ok(());
    }
    manager.post(&["nodes", id, "update"]).query("version", node.meta.version.index).body(&spec).done().await
}

/// Managers are demoted first, so that this one can still reach the others until the end.
pub async fn dissolve(machines: &Machines) -> Result<(), Failure> {
    let rn = &machines.rn;
    for machine in machines.all.iter().rev() {
        let leave = async {
            retry(async || machine.rn.post(&["rn", "takeover", "paths"]).done().await).await?;
            let Some(id) = &machine.rn_id else { return Ok(()) };
            if machines.all.first().is_some_and(|own| own.id == machine.id) {
                return rn.post(&["swarm", "leave"]).flag("force", true).done().await;
            }
            retry(async || update_node(rn, id, |spec| spec.role = "worker".into()).await).await?;
            let left = poll(JOIN_TIMEOUT, async || {
                // The answer comes through the session that ends by it.
                let _ = machine.rn.post(&["swarm", "leave"]).done().await;
                let node = rn.get(&["nodes", id]).json::<DockerNode>().await.ok();
                Ok(node.filter(|node| node.status.state == "down"))
            });
            left.await?.map(drop).ok_or_else(|| Failure::local("it does not leave rn's swarm"))
        };
        leave.await.map_err(about(format!("node {}", machine.name)))?;
    }
    Ok(())
}
