//! Checks of one machine, in a swarm or not.

use ipnet::IpNet;
use proto::model::ConditionCode::*;

use super::{
    facts::{ClosedPort, NodeFacts, Table},
    finding::{Findings, list},
};

/// A route this wide says nothing about where hosts are: VPNs and clouds take all of 10.0.0.0/8.
const CATCH_ALL: u8 = 8;

pub(crate) fn check(node: &NodeFacts, findings: &mut Findings) {
    let (name, host) = (node.name.as_str(), &node.host);
    let holder = host.vxlan_port_holder.as_ref().zip(node.paths.underlay.as_ref());
    for (kind, message) in &host.conditions {
        match (kind.code(), holder) {
            (NetworkFailed, Some((holder, underlay))) => {
                let taken =
                    format!("port {}/udp for VXLAN is in use on this node by {holder}", underlay.port);
                findings.saying(PortInUse, taken).on(name).because(message.clone());
            }
            (KeyWorn, _) => {}
            (code, _) => _ = findings.saying(code, message.clone()).on(name),
        }
    }
    for feature in &host.missing_features {
        findings
            .saying(FeatureMissing, "the machine lacks features that rn needs".into())
            .on(name)
            .because(feature.clone());
    }
    for setting in &host.forwarding_off {
        findings
            .saying(ForwardingOff, "packets to and from containers are not forwarded".into())
            .on(name)
            .because(format!("{setting} is 0"))
            .repair(Some(name), "sysctl -w {}=1", &[setting]);
    }
    for Table { name: table, used, limit, setting } in
        host.tables.iter().filter(|t| t.used >= t.limit - t.limit / 10)
    {
        findings
            .saying(TableFull, format!("the kernel's table of {table} is almost full; then it drops packets"))
            .on(name)
            .because(format!("{name} uses {used} of {limit} entries"))
            .repair(Some(name), "sysctl -w {}={}", &[setting, &limit.max(used).saturating_mul(4)]);
    }
    for (age, step) in &host.repairs {
        findings
            .caused(
                RepairsRecur,
                name.into(),
                "another program keeps changing what rn has set up, and rn repairs it".into(),
            )
            .on(name)
            .because(format!("{age} s ago, {step}"));
    }
    for server in &host.silent_name_servers {
        findings.saying(NameServerSilent, format!("name server {server} does not answer")).on(name).because(
            "three questions got no reply; names outside the containers' networks resolve late or not at all"
                .into(),
        );
    }
    for wait in &host.long_waits {
        findings.saying(LongWait, wait.clone()).on(name);
    }
    host.subnets.iter().for_each(|(network, subnet)| check_subnet(node, network, subnet, findings));
    host.closed_ports.iter().for_each(|port| check_port(name, port, findings));
}

fn check_subnet(node: &NodeFacts, network: &str, subnet: &IpNet, findings: &mut Findings) {
    let overlaps = |route: &&IpNet| {
        subnet.contains(*route) || (route.contains(subnet) && route.prefix_len() > CATCH_ALL)
    };
    let routes = node.host.routes.iter().filter(overlaps).map(|route| format!("has a route to {route}"));
    let servers = node.host.name_servers.iter().filter(|server| subnet.contains(*server));
    for hidden in routes.chain(servers.map(|server| format!("has the name server {server}"))) {
        findings
            .about(
                SubnetOverlap,
                format!("network {network}"),
                format!("its containers cannot reach real hosts in {subnet}"),
            )
            .on(&node.name)
            .because(format!("{} {hidden}", node.name));
    }
}

fn check_port(node: &str, closed: &ClosedPort, findings: &mut Findings) {
    let ClosedPort { container, service, protocol, port, listeners } = closed;
    let object =
        service.as_ref().map_or_else(|| format!("container {container}"), |name| format!("service {name}"));
    let instead = match listeners.iter().find(|addr| addr.port() == *port) {
        Some(addr) => format!("it listens on {addr}, which only the container itself can reach"),
        None if listeners.is_empty() => format!("it listens on no {protocol} port"),
        None => format!("it listens on {}", list(listeners)),
    };
    let message = format!("port {port}/{protocol} is published, but accepts nothing from outside");
    findings.about(NotListening, object, message).on(node).because(instead);
}
