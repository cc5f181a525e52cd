//! The arguments of `rnctl` that give members their rules, separated by spaces. Pure.

use std::{collections::BTreeMap, fmt::Display};

use super::{
    calls::Protocol,
    rules::{Clients, FRONT_LABEL, Member, Mode, Network, Policy, Rules},
};
use crate::{front, image::IMAGE};

pub const OVERLAY: &str = "app";
pub const OWN_BRIDGE: &str = "own";

const ALLOW_TO: &str = "rn.allow-to";
const EGRESS: &str = "rn.egress-address";
const POLICY: &str = "rn.policy";

pub fn network(network: Network) -> &'static str {
    match network {
        Network::Overlay => OVERLAY,
        Network::DefaultBridge => "bridge",
        Network::OwnBridge => OWN_BRIDGE,
    }
}

/// `more` are further flags.
pub fn creation(member: &Member, rules: &Rules, more: &str) -> String {
    let Member { name, published, .. } = member;
    let mut line = if member.is_service {
        let host = member.host + 1;
        format!(
            "service create -d --no-resolve-image --update-monitor 1ms --constraint node.hostname==host{host}"
        )
    } else {
        "run -d".into()
    };
    line += &format!(" --name {name} --network {}{more}", network(member.network));
    line.extend(member.has_net_admin.then_some(" --cap-add NET_ADMIN"));
    line.extend(member.has_front_label.then(|| format!(" --label {FRONT_LABEL}")));
    let mut labels = labels(member, rules);
    for (protocol, word) in Protocol::BOTH.into_iter().zip(["tcp", "udp"]) {
        let (number, target) = (published.number, published.target);
        if !member.is_service {
            line += &format!(" -p {number}:{target}/{word}");
            continue;
        }
        line += &format!(" --publish published={number},target={target},protocol={word}");
        line.extend((published.mode == Mode::Host).then_some(",mode=host"));
        if member.uses_flags {
            line.extend(labels.remove(&publish_label(member, protocol)).map(|options| format!(",{options}")));
        }
    }
    for (key, value) in labels {
        line +=
            &match key.strip_prefix("rn.").filter(|flag| member.uses_flags && !flag.starts_with("publish")) {
                Some(flag) => each(&format!(" --{flag}="), value.split(',')),
                None => format!(" --label {key}={value}"),
            };
    }
    format!("{line} {IMAGE} rn-testd")
}

pub fn changes(members: &[Member], before: &Policy, after: &Policy) -> Vec<String> {
    let updates = members
        .iter()
        .enumerate()
        .filter_map(|(at, member)| update(member, &before.rules[at], &after.rules[at]));
    updates.chain(publish_from(before.publish_from.as_ref(), after.publish_from.as_ref())).collect()
}

pub fn publish_from(before: Option<&Clients>, after: Option<&Clients>) -> Option<String> {
    let values = after.unwrap_or(&Clients::Any).values();
    (before != after).then(|| format!("swarm update{}", each(" --publish-from ", values)))
}

fn update(member: &Member, before: &Rules, after: &Rules) -> Option<String> {
    let (old, new) = (labels(member, before), labels(member, after));
    let mut flags = String::new();
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        flags += &match key.as_str() {
            EGRESS if member.uses_flags => " --egress-address none".into(),
            POLICY if member.uses_flags => " --policy enforce".into(),
            _ => format!(" --label-rm {key}"),
        };
    }
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(value)) {
        flags += &match (key.as_str(), &before.allow_to, &after.allow_to) {
            (ALLOW_TO, Some(old), Some(new)) if member.uses_flags => {
                let added = each(" --allow-to-add ", new.iter().filter(|rule| !old.contains(rule)));
                added + &each(" --allow-to-rm ", old.iter().filter(|rule| !new.contains(rule)))
            }
            (POLICY, ..) if member.uses_flags => format!(" --policy {value}"),
            _ => format!(" --label-add {key}={value}"),
        };
    }
    (!flags.is_empty()).then(|| format!("service update -d{flags} {}", member.name))
}

fn labels(member: &Member, rules: &Rules) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    if let Some(allowed) = &rules.allow_to {
        labels.insert(ALLOW_TO.into(), if allowed.is_empty() { "none".into() } else { list(allowed) });
    }
    labels.extend(rules.allow_from.as_deref().map(|allowed| match allowed {
        [] => ("rn.isolate".into(), "true".into()),
        _ => ("rn.allow-from".into(), list(allowed)),
    }));
    for protocol in Protocol::BOTH {
        let mut options = Vec::new();
        if member.published.mode == Mode::Floating {
            options.extend([front::V4, front::V6].map(|addr| format!("host_ip={addr}")));
        }
        let clients = rules.from.get(&protocol).into_iter().flat_map(Clients::values);
        options.extend(clients.map(|value| format!("from={value}")));
        labels.extend((!options.is_empty()).then(|| (publish_label(member, protocol), list(&options))));
    }
    labels.extend((!rules.egress.is_empty()).then(|| (EGRESS.into(), list(&rules.egress))));
    labels.extend(rules.is_audit.then(|| (POLICY.into(), "audit".into())));
    labels
}

fn publish_label(member: &Member, protocol: Protocol) -> String {
    format!("rn.publish.{}{}", member.published.number, protocol.suffix())
}

fn list(items: &[impl Display]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

fn each(flag: &str, values: impl IntoIterator<Item = impl Display>) -> String {
    values.into_iter().map(|value| format!("{flag}{value}")).collect()
}

/// A command that has to be refused.
pub struct Malformed {
    pub line: String,
    /// The error has to name this flag or label.
    pub place: &'static str,
    pub rule: &'static str,
}

/// Each also has a rule that is in order, and which must not take effect either.
pub fn malformed(service: &Member) -> Vec<Malformed> {
    let publish = format!("--label-add {}=from=203.0.113.10,from=", publish_label(service, Protocol::Tcp));
    let updates = [
        ("--allow-to-add any --allow-to-add ", "allow-to", "203.0.113.0/33"),
        ("--allow-to-add any --allow-to-add ", "allow-to", "one.example:65536"),
        ("--allow-to-add any --allow-to-add ", "allow-to", "[2001:db8::1:443"),
        ("--label-add rn.allow-to=any,", ALLOW_TO, "a.*.example"),
        ("--label-add rn.allow-to=any,", ALLOW_TO, "one.example:8100-8000"),
        ("--label-add rn.allow-to=any,", ALLOW_TO, "one.example:53/upd"),
        ("--allow-from-add db --allow-from-add ", "allow-from", "api:http"),
        (&publish, "rn.publish.", "203.0.113.256"),
        ("--allow-to-add any --policy ", "policy", "sometimes"),
        ("--allow-to-add any --label-add rn.egress-address=", EGRESS, "10.77.0"),
    ];
    let update = |(flags, place, rule)| Malformed {
        line: format!("service update -d {flags}{rule} {}", service.name),
        place,
        rule,
    };
    let rule = "2001:db8::/129";
    let line = format!("swarm update --publish-from 203.0.113.10 --publish-from {rule}");
    updates.into_iter().map(update).chain([Malformed { line, place: "publish-from", rule }]).collect()
}
