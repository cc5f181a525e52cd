//! What a seed is: a site, members, their rules, and rounds of changes. Pure.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::{
    calls::Protocol,
    commands, outside,
    rules::{
        AllowFrom, AllowTo, Clients, Destination, Member, Mode, Network, Policy, Ports, Published, Rules,
    },
    upstream::CHANGING,
};
use crate::{Site, chaos::dice::Dice, front};

pub const HOSTS: usize = 3;
/// It runs no member, and is no manager, so that the others can do without it.
pub const SPARE_HOST: usize = HOSTS - 1;
/// `rn-testd` answers on the first, and a receiver on the others.
pub const MEMBER_PORTS: [u16; 3] = [80, 81, 82];
/// A program of each node listens there.
pub const NODE_PORT: u16 = 8001;

const SERVICES: [&str; 3] = ["web", "api", "db"];
/// So many follow each change of the rules.
const FAULTS: usize = 2;
/// The containers' bridges are in these.
const PRIVATE: [IpNet; 2] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0), 8)),
];

pub struct Plan {
    pub(super) seed: u64,
    pub(super) site: Site,
    pub(super) uses_ebpf: bool,
    pub(super) has_old_hosts: bool,
    pub(super) uses_wireguard: bool,
    pub(super) members: Vec<Member>,
    pub(super) policy: Policy,
    pub(super) rounds: Vec<Round>,
}

#[derive(Debug, Clone)]
pub(super) enum Round {
    Rules(Policy),
    MalformedRules,
    /// This member gets a new container.
    NewContainer(usize),
    /// `nft flush ruleset` on this host.
    Flush(usize),
    /// The same in this member.
    FlushInContainer(usize),
    DaemonRestarted(usize),
    /// The ruleset is flushed too before the daemon is back.
    DaemonKilled(usize),
    /// To this host.
    AddressesMoved(usize),
    /// The spare host gets the floating addresses, and loses its power for good.
    HolderKilled,
}

impl Plan {
    /// Every third seed is on the site with floating addresses, and the others take the other sites in turn.
    pub fn new(seed: u64) -> Self {
        let others: Vec<Site> = Site::ALL.into_iter().filter(|site| *site != Site::Front).collect();
        let turn = (seed - seed.div_ceil(3)) % others.len() as u64;
        Self::at(if seed.is_multiple_of(3) { Site::Front } else { others[turn as usize] }, seed)
    }

    /// The same on another site than the seed's.
    pub fn at(site: Site, seed: u64) -> Self {
        let mut generator = Generator { dice: Dice::new(seed), site };
        let members = generator.members();
        let rules = members.iter().map(|member| generator.rules(member)).collect();
        let policy = Policy { rules, publish_from: generator.publish_from() };
        let rounds = generator.rounds(&members, &policy);
        let uses_ebpf = !generator.dice.one_in(3);
        let uses_wireguard = site == Site::Front && generator.dice.one_in(4);
        let has_old_hosts = !uses_ebpf && generator.dice.one_in(2);
        Self { seed, site, uses_ebpf, has_old_hosts, uses_wireguard, members, policy, rounds }
    }

    pub(super) fn setting(&self) -> String {
        let ebpf = if self.uses_ebpf { "with" } else { "without" };
        let wireguard = if self.uses_wireguard { ", inside WireGuard" } else { "" };
        let old = if self.has_old_hosts { ", on old hosts" } else { "" };
        format!("on {}, {ebpf} eBPF{wireguard}{old}", self.site)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} {}", self.seed, self.setting())?;
        let creations = self.members.iter().zip(&self.policy.rules);
        let mut lines = Vec::from_iter(commands::publish_from(None, self.policy.publish_from.as_ref()));
        lines.extend(creations.map(|(member, rules)| commands::creation(member, rules, "")));
        let mut policy = &self.policy;
        for round in &self.rounds {
            lines.push(format!("# {}", round.title(&self.members)));
            if let Round::Rules(next) = round {
                lines.extend(commands::changes(&self.members, policy, next));
                policy = next;
            }
        }
        lines.iter().try_for_each(|line| writeln!(f, "  {line}"))
    }
}

impl Round {
    pub(super) fn title(&self, members: &[Member]) -> String {
        match self {
            Self::Rules(_) => "other rules".into(),
            Self::MalformedRules => "malformed rules".into(),
            Self::NewContainer(member) => format!("a new container for {}", members[*member].name),
            Self::Flush(host) => format!("nft flush ruleset on host{}", host + 1),
            Self::FlushInContainer(member) => format!("nft flush ruleset in {}", members[*member].name),
            Self::DaemonRestarted(host) => format!("the daemon of host{} restarts", host + 1),
            Self::DaemonKilled(host) => format!("the daemon of host{} is killed", host + 1),
            Self::AddressesMoved(host) => format!("the floating addresses move to host{}", host + 1),
            Self::HolderKilled => "the holder of the floating addresses dies".into(),
        }
    }
}

struct Generator {
    dice: Dice,
    site: Site,
}

impl Generator {
    fn members(&mut self) -> Vec<Member> {
        let third = if self.site == Site::Front { Mode::Floating } else { Mode::Mesh };
        let mut members = Vec::new();
        for (name, mode) in SERVICES.into_iter().zip([Mode::Mesh, Mode::Host, third]) {
            members.push(self.member(name, Network::Overlay, mode, members.len()));
        }
        let network = self.dice.choose(&[Network::Overlay, Network::DefaultBridge, Network::OwnBridge]);
        for (name, network) in [("relayed", Network::OwnBridge), ("hand", network)] {
            members.push(self.member(name, network, Mode::Host, members.len()));
        }
        members
    }

    fn member(&mut self, name: &'static str, network: Network, mode: Mode, index: usize) -> Member {
        let is_service = SERVICES.contains(&name);
        // Rules for the outside's ports then cover some published ones too.
        let number = 8002 + index as u16;
        let target = self.dice.choose(&MEMBER_PORTS);
        Member {
            name,
            is_service,
            host: self.dice.below(SPARE_HOST),
            network,
            published: Published { number, target, mode },
            has_front_label: is_service && self.dice.one_in(2),
            has_net_admin: self.dice.one_in(3),
            uses_flags: self.dice.one_in(2),
        }
    }

    fn rounds(&mut self, members: &[Member], first: &Policy) -> Vec<Round> {
        let mut faults = vec![
            Round::MalformedRules,
            Round::NewContainer(self.dice.below(members.len())),
            Round::Flush(self.dice.below(HOSTS)),
            Round::DaemonRestarted(self.dice.below(HOSTS)),
            Round::DaemonKilled(self.dice.choose(&[0, 0, 1, 1, SPARE_HOST])),
        ];
        let administrator =
            self.dice.pick((0..members.len()).filter(|member| members[*member].has_net_admin));
        faults.extend(administrator.map(Round::FlushInContainer));
        let has_addresses = self.site == Site::Front;
        faults.extend(has_addresses.then(|| Round::AddressesMoved(self.dice.below(HOSTS))));
        let (mut rounds, mut policy) = (Vec::new(), first.clone());
        for some in self.dice.sample(faults, usize::MAX).chunks(FAULTS) {
            policy = self.changed(members, &policy);
            rounds.push(Round::Rules(policy.clone()));
            rounds.extend_from_slice(some);
        }
        rounds.extend(has_addresses.then_some(Round::HolderKilled));
        rounds
    }

    /// Containers that were started by hand keep their rules.
    fn changed(&mut self, members: &[Member], before: &Policy) -> Policy {
        let mut policy = before.clone();
        for (member, rules) in members.iter().zip(&mut policy.rules).filter(|(member, _)| member.is_service) {
            let mut next = self.rules(member);
            if let (Some(old), Some(new)) = (&rules.allow_to, &mut next.allow_to) {
                let kept = old.iter().filter(|rule| !new.contains(rule) && self.dice.one_in(2));
                new.extend(kept.cloned().collect::<Vec<_>>());
            }
            if self.dice.one_in(2) {
                next.egress.clone_from(&rules.egress);
            }
            *rules = next;
        }
        if self.dice.one_in(2) {
            policy.publish_from = self.publish_from();
        }
        policy
    }

    fn rules(&mut self, member: &Member) -> Rules {
        let mut rules = Rules { is_audit: self.dice.one_in(8), ..Rules::default() };
        if !self.dice.one_in(5) {
            rules.allow_to = Some(self.some(6, Self::allow_to));
        }
        if member.is_service && !self.dice.one_in(3) {
            rules.allow_from = Some(self.some(4, Self::allow_from));
        }
        for protocol in Protocol::BOTH {
            if !self.dice.one_in(3) {
                rules.from.insert(protocol, if self.dice.one_in(6) { Clients::Any } else { self.clients() });
            }
        }
        if self.site == Site::Front && self.dice.one_in(2) {
            let both: &[IpAddr] = &[front::V4, front::V6];
            rules.egress = self.dice.choose(&[both, both, &both[..1], &both[1..]]).to_vec();
        }
        rules
    }

    /// What fewer than `limit` draws give, without repetitions.
    fn some<T: PartialEq, Drawn: IntoIterator<Item = T>>(
        &mut self,
        limit: usize,
        draw: fn(&mut Self) -> Drawn,
    ) -> Vec<T> {
        let mut items = Vec::new();
        for _ in 0..self.dice.below(limit) {
            for item in draw(self) {
                if !items.contains(&item) {
                    items.push(item);
                }
            }
        }
        items
    }

    fn allow_to(&mut self) -> Vec<AllowTo> {
        let destinations = match self.dice.below(16) {
            0 => vec![Destination::Any],
            1..3 => vec![Destination::Below(self.dice.choose(&[
                "wild.example",
                "wild.example",
                "b.wild.example",
                "example",
            ]))],
            3..8 => vec![Destination::Name(self.dice.choose(&[
                "one.example",
                "two.example",
                "wild.example",
                CHANGING,
            ]))],
            _ => self.subnets().into_iter().map(Destination::Subnet).collect(),
        };
        let ports = self.ports(&[443..=443, 8001..=8001, 8000..=8001, 8001..=8100, 1..=65535]);
        destinations.into_iter().map(|destination| AllowTo { destination, ports: ports.clone() }).collect()
    }

    fn allow_from(&mut self) -> [AllowFrom; 1] {
        let service = self.dice.pick(SERVICES).filter(|_| !self.dice.one_in(3));
        [AllowFrom { service, ports: self.ports(&[80..=80, 81..=81, 81..=82, 1..=81]) }]
    }

    fn ports(&mut self, ranges: &[RangeInclusive<u16>]) -> Option<Ports> {
        let range = self.dice.pick(ranges).filter(|_| !self.dice.one_in(3))?.clone();
        Some(Ports { range, protocol: self.dice.choose(&Protocol::BOTH) })
    }

    fn publish_from(&mut self) -> Option<Clients> {
        self.dice.one_in(2).then(|| self.clients())
    }

    fn clients(&mut self) -> Clients {
        Clients::Subnets(self.some(4, Self::subnets))
    }

    /// A subnet of one family, or the same one in both. They often overlap.
    fn subnets(&mut self) -> Vec<IpNet> {
        let around = |addrs: [IpAddr; 2], host_bits: u8| {
            addrs.map(|addr| IpNet::new_assert(addr, IpNet::from(addr).max_prefix_len() - host_bits).trunc())
        };
        let both = match self.dice.below(12) {
            0 => [Ipv4Net::default().into(), Ipv6Net::default().into()],
            1 => around([front::V4, front::V6], 0),
            2 => PRIVATE,
            3..6 => {
                let (v4, v6) = self.site.addrs(self.dice.choose(&[1, 2, 3]));
                around([v4.into(), v6.into()], self.dice.choose(&[0, 0, 8]))
            }
            _ => {
                let machine = self.dice.choose(&outside::MACHINES);
                around(
                    [true, false].map(|v4| outside::address(machine, v4)),
                    self.dice.choose(&[0, 0, 1, 5, 7, 8]),
                )
            }
        };
        self.dice.choose(&[&both[..], &both, &both[..1], &both[1..]]).to_vec()
    }
}
