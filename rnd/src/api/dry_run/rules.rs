//! What new rules would refuse of the connections that were seen. Pure.

use std::collections::BTreeSet;

use diagnosis::{Subject, remedy::Remedy};
use docker_api::{
    dry_run::Problem,
    flows::{Crossing, Flows},
};
use proto::model::{
    Caller, ConditionCode, Service, ServiceSpec, Severity,
    policy::{Destinations, Policy, PolicyMode, Ports},
};

/// For each service. A crawler has thousands.
const MAX_PROBLEMS: usize = 10;

/// The rules of a spec, if they can refuse anything.
pub(super) fn enforced(spec: &ServiceSpec) -> Option<Policy> {
    let policy = Policy::of_service(&spec.labels, &spec.endpoint).ok()?;
    let has_clients = spec.endpoint.ports.iter().any(|port| port.from.is_some());
    let has_rules = policy.callers.is_some() || policy.destinations.is_some() || has_clients;
    (has_rules && policy.mode == PolicyMode::Enforce).then_some(policy)
}

/// Of the `services` with one name, the first counts.
pub(super) fn problems(spec: &ServiceSpec, services: &[Service], flows: &Flows) -> Vec<Problem> {
    let Some(policy) = enforced(spec) else { return Vec::new() };
    let (name, mut refused) = (&spec.name, BTreeSet::new());
    let owner = || Subject::Service(name.clone());
    for seen in flows
        .calls_out_of(name)
        .filter(|seen| policy.destinations.as_ref().is_some_and(|rules| !allows(rules, seen)))
    {
        let help = Remedy::for_destination(owner(), &seen.remote, seen.ports()).to_string();
        refused.insert((format!("its connections to {}, {}", seen.remote, seen.service()), help));
    }
    for (from, wanted) in flows.calls_to(name) {
        let Some(callers) = &policy.callers else { break };
        let Some(caller) =
            services.iter().map(|service| &service.spec).find(|spec| from.service() == Some(&spec.name))
        else {
            continue;
        };
        if !Caller::ports_among(callers, &caller.name, &caller.labels)
            .iter()
            .any(|ports| covers(*ports, wanted))
        {
            let help = Remedy::for_caller(owner(), &caller.name, wanted).to_string();
            refused.insert((format!("the connections from {}{wanted}", caller.name), help));
        }
    }
    for seen in audited_clients(spec, flows) {
        refused.insert((format!("the client {} at {}", seen.remote, seen.service()), seen.help.clone()));
    }
    let problem = |(what, help)| Problem {
        code: ConditionCode::RefusedByRule.as_str().into(),
        severity: Severity::Warning.as_str().into(),
        object: owner().to_string(),
        message: format!("its rules would refuse {what}, which the nodes have seen"),
        help,
    };
    refused.into_iter().take(MAX_PROBLEMS).map(problem).collect()
}

fn covers(allowed: Ports, wanted: Ports) -> bool {
    match wanted {
        Ports::All => allowed == Ports::All,
        Ports::Range(range) => allowed.includes(Some((range.protocol, range.first))),
    }
}

fn allows(rules: &Destinations, seen: &Crossing) -> bool {
    match seen.remote.parse() {
        Ok(addr) => rules.allows(addr, &[""; 0], seen.transport()),
        Err(_) => {
            let is_reached = |addr: &_| rules.allows(*addr, &[&seen.remote], seen.transport());
            rules.allows_name(&seen.remote) && seen.addresses.iter().all(is_reached)
        }
    }
}

/// Clients are known by their addresses only if an audit has noted them.
fn audited_clients<'a>(spec: &'a ServiceSpec, flows: &'a Flows) -> impl Iterator<Item = &'a Crossing> {
    let passed = flows.crossings.iter().filter(|seen| seen.from.is_outside() && !seen.is_refused());
    passed.filter(|seen| seen.to.service() == Some(&spec.name)).filter(|seen| {
        let same = spec
            .endpoint
            .ports
            .iter()
            .filter(|port| seen.transport() == Some((port.protocol, port.published)));
        let mut rules = same.filter_map(|port| port.from.as_ref());
        rules.any(|clients| seen.remote.parse().is_ok_and(|client| !clients.includes(client)))
    })
}
