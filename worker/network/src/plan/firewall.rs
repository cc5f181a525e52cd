//! Compatibility with other firewalls (ufw, firewalld, dockerd, iptables' rules). If one drops unknown traffic on the forward
//! hook, ours passes only if that same firewall accepts it. The daemon keeps marked rules at the head of such chains, and its
//! devices in a zone of firewalld. It also leads forwarded packets to the chain `DOCKER-USER`, if that has rules.

use std::{collections::BTreeMap, fmt};

use kernel::{
    Family, IpFamily, Links, NamespaceScope, Ns, NsObserved, Step, Table,
    firewalld::{self, DOCKER_ZONE, TRUSTED_ZONE, Zones},
    forward::{DOCKER_USER, ForwardChain, Opening},
    observed::{BaseChain, DockerUser, FORWARD},
};

use super::{Obstacle, Planner, Unit, UnitKey, names::fnv1a, rulesets::USER_TABLE};
use crate::desired::NodeDesired;

/// A forward chain that drops unknown traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DroppingChain {
    /// The chain.
    pub chain: ForwardChain,
    /// Whether our traffic passes it, and how.
    pub passage: Passage,
}

/// How our traffic passes a chain that drops unknown traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Passage {
    /// By our rules in it.
    Rules,
    /// By a zone of firewalld.
    Zone,
    /// That is up to the administrator, who has switched `firewall-compat` off.
    LeftAlone,
    /// That is up to the administrator, who has put a device of ours into a zone.
    Chosen {
        /// The device.
        link: String,
        /// Its zone.
        zone: String,
    },
    /// It does not, and we cannot change that, for this reason.
    Locked(String),
}

impl DroppingChain {
    /// Whether the daemon lets its traffic through.
    pub fn is_opened(&self) -> bool {
        matches!(self.passage, Passage::Rules | Passage::Zone)
    }

    /// What is in the way, if the daemon should let its traffic through but cannot.
    pub fn obstacle(&self) -> Option<Obstacle> {
        let Passage::Locked(reason) = &self.passage else { return None };
        Some(Obstacle::Firewall { chain: Box::new(self.chain.clone()), reason: reason.clone() })
    }
}

impl fmt::Display for DroppingChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "another firewall drops unknown traffic ({}): ", self.chain)?;
        match &self.passage {
            Passage::Rules => f.write_str("rn has added rules that allow the containers' traffic"),
            Passage::Zone => {
                f.write_str("rn has added its devices to a zone that allows the containers' traffic")
            }
            Passage::LeftAlone => f.write_str(
                "it blocks published ports and the containers' outgoing connections; allow rn's bridges and \
                 rn-ingress there, or set firewall-compat to true",
            ),
            Passage::Chosen { link, zone } => {
                write!(f, "{link} is in its zone {zone}, which rn leaves as it is")
            }
            Passage::Locked(reason) => f.write_str(reason),
        }
    }
}

/// The beginning of the comments that mark the daemon's rules.
fn own_marks(desired: &NodeDesired) -> String {
    format!("rn:{}:forward", desired.names.daemon)
}

/// Our rules for these devices. Their comment contains a hash of what they say, because only comments are read back.
fn opening(desired: &NodeDesired, links: Vec<String>, docker_user: bool) -> Opening {
    let names: Vec<&str> =
        links.iter().map(String::as_str).chain(docker_user.then_some(DOCKER_USER)).collect();
    let mark = format!("{}:{:08x}", own_marks(desired), fnv1a(&names) >> 32);
    Opening { docker_user, links, mark }
}

/// Our devices whose traffic passes chains of a family.
fn links(desired: &NodeDesired, family: Family) -> Vec<String> {
    let settings = &desired.bridge_settings;
    let ruled = match family {
        Family::Ip => settings.filters(true),
        Family::Ip6 => settings.filters(false),
        Family::Inet | Family::Netdev | Family::Bridge => settings.has_rules(),
    };
    let of_swarm = [&desired.names.gateway_bridge, &desired.names.mesh_device].into_iter();
    let of_swarm = of_swarm.filter(|_| desired.has_gateway_bridge());
    let of_machine = desired.bridges().map(|bridge| &bridge.device).filter(|_| ruled);
    of_swarm.chain(of_machine).cloned().collect()
}

/// The devices for which the daemon changes firewalls of a family.
fn served(desired: &NodeDesired, family: Family) -> Vec<String> {
    let serving =
        desired.mesh.is_some() || !desired.sandboxes.is_empty() || desired.bridges().next().is_some();
    if desired.firewall_compat && serving { links(desired, family) } else { Vec::new() }
}

/// Another program's chain on the forward hook.
struct Found<'a> {
    chain: ForwardChain,
    family: Family,
    table: &'a Table,
    /// None if iptables has not needed its `FORWARD` yet.
    seen: Option<&'a BaseChain>,
}

impl<'a> Found<'a> {
    fn drops(&self) -> bool {
        self.seen.is_some_and(|chain| chain.drops)
    }

    /// The number of this daemon's rules in it, by mark.
    fn rules(&self, own_marks: &str) -> BTreeMap<&'a str, usize> {
        let marks = self.seen.into_iter().flat_map(|chain| &chain.marks);
        marks.filter(|(mark, _)| mark.starts_with(own_marks)).map(|(mark, n)| (mark.as_str(), *n)).collect()
    }

    /// The rules that it should have.
    fn wanted(&self, desired: &NodeDesired) -> Opening {
        let links = served(desired, self.family);
        let docker_user = match self.table.docker_user {
            DockerUser::Empty => false,
            DockerUser::Unreached => true,
            // Our other rules come before the jump that is there.
            DockerUser::Reached => self.drops(),
        };
        let docker_user = docker_user && !links.is_empty();
        opening(desired, if self.drops() { links } else { Vec::new() }, docker_user)
    }
}

/// Other programs' chains on the forward hook. Leaves out the administrator's `rn-user` table, whose drops are intended.
fn chains(seen: &NsObserved) -> Vec<Found<'_>> {
    let mut found = Vec::new();
    for ((family, name), table) in &seen.tables {
        let is_ip = matches!(family, Family::Inet | Family::Ip | Family::Ip6);
        if !is_ip || table.digest.is_some() || name == USER_TABLE {
            continue;
        }
        let forward = table.base_chains.iter().filter(|c| c.hook == FORWARD && c.kind == "filter");
        let is_missing = table.docker_user != DockerUser::Empty && forward.clone().next().is_none();
        for seen in forward.map(Some).chain(is_missing.then_some(None)) {
            let chain = seen.map_or("FORWARD", |chain| chain.name.as_str()).to_owned();
            let chain = ForwardChain::Nft { family: *family, table: name.clone(), chain };
            found.push(Found { chain, family: *family, table, seen });
        }
    }
    found.extend(seen.legacy.iter().map(|(family, table)| Found {
        chain: ForwardChain::Legacy(*family),
        family: if *family == IpFamily::V4 { Family::Ip } else { Family::Ip6 },
        table,
        seen: table.base_chains.first(),
    }));
    found
}

/// The chains that drop unknown traffic, and how ours passes them once the plan is carried out.
pub fn dropping(desired: &NodeDesired, seen: &NsObserved) -> Vec<DroppingChain> {
    let own_marks = own_marks(desired);
    let passage = |found: &Found<'_>| {
        let is_firewalld =
            matches!(&found.chain, ForwardChain::Nft { table, .. } if table == firewalld::TABLE);
        match seen.zones.as_ref().filter(|_| is_firewalld) {
            _ if !desired.firewall_compat && found.rules(&own_marks).is_empty() => Passage::LeftAlone,
            _ if !found.table.is_owned => Passage::Rules,
            Some(Ok(zones)) => by_zone(desired, zones),
            Some(Err(error)) => Passage::Locked(format!("firewalld does not answer on D-Bus ({error})")),
            None => Passage::Locked("its table belongs to the program that has created it".into()),
        }
    };
    let chains =
        chains(seen).into_iter().filter(|found| found.drops() && !links(desired, found.family).is_empty());
    chains.map(|found| DroppingChain { passage: passage(&found), chain: found.chain }).collect()
}

fn by_zone(desired: &NodeDesired, zones: &Zones) -> Passage {
    let chosen = |link: String| {
        let zone = zones.of_links.get(&link).filter(|zone| !is_open(zone))?.clone();
        Some(Passage::Chosen { link, zone })
    };
    links(desired, Family::Inet).into_iter().find_map(chosen).unwrap_or(Passage::Zone)
}

/// Whether a zone is one of those to which the daemon adds devices.
fn is_open(zone: &str) -> bool {
    [DOCKER_ZONE, TRUSTED_ZONE].contains(&zone)
}

/// Adds what has to be observed on the host.
pub(super) fn add_scope(desired: &NodeDesired, host: &mut NamespaceScope) {
    host.firewalls = true;
    host.links.add(Links::Named(links(desired, Family::Inet).into_iter().collect()));
}

pub(super) fn plan(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Firewall);
    let Some(seen) = p.observed.ns(&Ns::Host) else { return unit };
    for found in chains(seen).iter().filter(|found| !found.table.is_owned) {
        rules(p.desired, found, &mut unit.steps);
    }
    if let Some(Ok(seen_zones)) = &seen.zones {
        zones(p.desired, seen, seen_zones, &mut unit.steps);
    }
    unit
}

fn rules(desired: &NodeDesired, found: &Found<'_>, steps: &mut Vec<Step>) {
    let (opening, mut old) = (found.wanted(desired), found.rules(&own_marks(desired)));
    let close =
        |mark: &str| Step::CloseChain { ns: Ns::Host, chain: found.chain.clone(), mark: mark.to_owned() };
    let there = old.remove(opening.mark.as_str());
    if opening.rules() == 0 && !desired.settled {
        return;
    }
    if there.unwrap_or(0) != opening.rules() {
        if let (None, ForwardChain::Nft { family, table, chain }) = (found.seen, &found.chain) {
            let script =
                format!("add chain {family} {table} {chain} {{ type filter hook forward priority 0; }}\n");
            steps.push(Step::RunNft { ns: Ns::Host, script });
        }
        steps.extend(there.map(|_| close(&opening.mark)));
        steps.push(Step::OpenChain { ns: Ns::Host, chain: found.chain.clone(), opening });
    }
    // After the new rules, so that no packet is dropped in between.
    steps.extend(old.into_keys().map(close));
}

/// A zone also lets containers reach the machine itself, as with Docker, so devices join one even if rules would do.
fn zones(desired: &NodeDesired, seen: &NsObserved, zones: &Zones, steps: &mut Vec<Step>) {
    let wanted = served(desired, Family::Inet);
    let outside: Vec<&String> = wanted.iter().filter(|link| !zones.of_links.contains_key(*link)).collect();
    // A new zone needs a reload, during which firewalld drops new connections. So that is only done before we carry any.
    let is_first = !outside.is_empty() && !wanted.iter().any(|link| seen.links.contains_key(link));
    if is_first && !zones.has_docker {
        steps.push(Step::AddDockerZone);
    }
    let zone = if is_first || zones.has_docker { DOCKER_ZONE } else { TRUSTED_ZONE };
    steps.extend(outside.into_iter().map(|link| Step::JoinZone { zone: zone.into(), link: link.clone() }));

    // Zones know only names. So a device leaves in the pass that deletes it, while its mark still shows that it is ours.
    let is_ours =
        |link: &String| seen.links.get(link).is_some_and(|l| l.owned_by(&desired.names.daemon).is_some());
    let needed = links(desired, Family::Inet);
    for (link, zone) in zones.of_links.iter().filter(|_| desired.settled && desired.firewall_compat) {
        if is_open(zone) && is_ours(link) && !needed.contains(link) {
            steps.push(Step::LeaveZone { zone: zone.clone(), link: link.clone() });
        }
    }
}
