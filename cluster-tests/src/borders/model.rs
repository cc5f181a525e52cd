//! What the manual promises for a packet and for a name. Pure, and written without a look at the product.

use std::{collections::BTreeSet, net::IpAddr};

use super::{
    probes::{Caller, Entry, Probe, Target},
    rules::{AllowFrom, AllowTo, Clients, Destination, Policy, Ports, Rules},
    scene::{Answer, Scene},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Refused,
    Passes,
    PassesFrom(IpAddr),
    /// It leaves with any source but a node's.
    Untranslated,
}

/// There are several where the manual leaves a choice, or while a change is under way.
pub type Verdicts = BTreeSet<Verdict>;

/// The caller's rules, the target's and the swarm's default may each be from any of the `policies`.
pub fn verdicts(scene: &Scene, policies: &[&Policy], probe: &Probe) -> Verdicts {
    let mut verdicts = Verdicts::new();
    for of_caller in policies {
        for of_target in policies {
            for default in policies.iter().map(|policy| policy.publish_from.as_ref()) {
                let way_in = enters(scene, of_target, default, probe);
                for way_out in ways_out(scene, of_caller, probe) {
                    verdicts
                        .extend(way_in.iter().map(|enters| if *enters { way_out } else { Verdict::Refused }));
                }
            }
        }
    }
    if scene.may_lack_tables && verdicts.iter().any(|verdict| matches!(verdict, Verdict::PassesFrom(_))) {
        verdicts.insert(Verdict::Untranslated);
    }
    verdicts
}

pub fn may_ask(rules: &Rules, name: &str) -> bool {
    let matches = |rule: &AllowTo| rule.destination == Destination::Any || names(rule.destination, name);
    rules.is_audit || rules.allow_to.as_ref().is_none_or(|allowed| allowed.iter().any(matches))
}

fn ways_out(scene: &Scene, policy: &Policy, probe: &Probe) -> [Verdict; 2] {
    let Caller::Member(caller) = probe.caller else { return [Verdict::Passes; 2] };
    let all = &scene.answers[caller];
    let certain = Vec::from_iter(all.iter().copied().filter(|answer| !answer.may_be_forgotten));
    [all, &certain].map(|answers| leaves(answers, &policy.rules[caller], probe))
}

fn leaves(answers: &[Answer], rules: &Rules, probe: &Probe) -> Verdict {
    let addr = probe.to.ip();
    let has_address = |rule: &&AllowTo| match rule.destination {
        Destination::Any => true,
        Destination::Subnet(subnet) => subnet.contains(&addr),
        name => answers.iter().any(|answer| answer.addr == addr && names(name, answer.name)),
    };
    let allows = |allowed: &Vec<AllowTo>| {
        !probe.is_forged() && allowed.iter().filter(has_address).any(|rule| covers(&rule.ports, probe))
    };
    let egress = rules.egress.iter().find(|egress| egress.is_ipv4() == addr.is_ipv4());
    match probe.target {
        Target::Peer(_) => Verdict::Passes,
        _ if !rules.is_audit && !rules.allow_to.as_ref().is_none_or(allows) => Verdict::Refused,
        Target::Outside if !rules.egress.is_empty() => {
            egress.copied().map_or(Verdict::Refused, Verdict::PassesFrom)
        }
        _ => Verdict::Passes,
    }
}

/// Has more than one answer if that depends on who holds a floating address.
fn enters(scene: &Scene, policy: &Policy, default: Option<&Clients>, probe: &Probe) -> Vec<bool> {
    match (probe.target, probe.caller) {
        (Target::Peer(owner) | Target::Published { owner, .. }, _) if policy.rules[owner].is_audit => {
            vec![true]
        }
        (Target::Peer(owner), Caller::Member(caller)) if caller != owner => {
            let caller = &scene.members[caller];
            let admits = |rule: &AllowFrom| {
                rule.service.map_or(caller.has_front_label, |name| name == caller.name)
                    && covers(&rule.ports, probe)
            };
            vec![policy.rules[owner].allow_from.as_ref().is_none_or(|allowed| allowed.iter().any(admits))]
        }
        (Target::Published { owner, entry }, _) => {
            let clients = policy.rules[owner].from.get(&probe.protocol).or(default);
            let Some(Clients::Subnets(subnets)) = clients else { return vec![true] };
            let has =
                |addr: Option<IpAddr>| addr.is_some_and(|addr| subnets.iter().any(|net| net.contains(&addr)));
            let at = |node: usize| match probe.caller {
                Caller::Outside => has(probe.source),
                Caller::Node(caller) => caller == node || has(scene.nodes[caller].seen_as.like(probe.to)),
                Caller::Member(caller) if scene.members[caller].host == node => {
                    has(scene.containers[caller].way_out.like(probe.to)) || has(Some(probe.to.ip()))
                }
                Caller::Member(caller) => has(scene.nodes[scene.members[caller].host].seen_as.like(probe.to)),
            };
            // Without its node's tables, a container is seen with its own address.
            let is_seen_itself = matches!(probe.caller, Caller::Member(caller)
                if scene.may_lack_tables && has(scene.containers[caller].way_out.like(probe.to)));
            (0..scene.nodes.len())
                .filter(|node| [Entry::Node(*node), Entry::Floating].contains(&entry))
                .map(at)
                .chain(is_seen_itself.then_some(true))
                .collect()
        }
        _ => vec![true],
    }
}

fn names(destination: Destination, name: &str) -> bool {
    match destination {
        Destination::Name(allowed) => name == allowed,
        Destination::Below(parent) => name.ends_with(&format!(".{parent}")),
        Destination::Any | Destination::Subnet(_) => false,
    }
}

fn covers(ports: &Option<Ports>, probe: &Probe) -> bool {
    ports
        .as_ref()
        .is_none_or(|ports| ports.protocol == probe.protocol && ports.range.contains(&probe.to.port()))
}
