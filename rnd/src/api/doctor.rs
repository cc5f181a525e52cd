//! `doctor`, and the facts that it rests on.

use axum::extract::State;
use diagnosis::facts::{NodeFacts, Verdict};
use docker_api::doctor::{Diagnosis, Finding, Path, Repair, Skipped};
use probe::Freshness;
use proto::{error::ApiError, model::ConditionCode};

use super::{Answer, request::Params, respond::json};
use crate::{
    doctor::{self, Survey},
    swarm::Swarm,
};

/// `GET /rn/facts`.
pub async fn facts(State(swarm): State<Swarm>, query: Params) -> Answer {
    let freshness = match (query.flag("probe"), query.text("from")) {
        (false, _) => Freshness::Known,
        (true, "") => Freshness::Probed,
        (true, id) => Freshness::ProbedFrom(id.parse().map_err(|e| ApiError::invalid(format!("from: {e}")))?),
    };
    json(&doctor::facts::collect(&swarm, freshness).await)
}

/// `GET /rn/doctor`.
pub async fn diagnose(State(swarm): State<Swarm>, query: Params) -> Answer {
    let node = Some(query.text("node")).filter(|node| !node.is_empty());
    let Survey { nodes, unanswered, swarm, subject } =
        doctor::survey(&swarm, node, query.flag_or("probe", true)).await?;
    let is_meant = |name: &String| subject.as_ref().is_none_or(|subject| subject == name);
    let mut findings = concurrency::blocking(|| diagnosis::diagnose(&nodes, swarm.as_ref()));
    findings
        .retain(|f| subject.is_none() || f.explains.iter().chain([f]).flat_map(|f| &f.nodes).any(is_meant));

    let mut shown = Diagnosis::default();
    // Without gossip there are no probes, and no traffic either.
    let cut = findings
        .iter()
        .flat_map(|f| f.explains.iter().chain([f]))
        .filter(|f| f.code == ConditionCode::GossipBlocked);
    for (from, to) in cut.flat_map(|finding| finding.directions.clone()) {
        shown.paths.push(Path {
            from,
            to,
            code: ConditionCode::GossipBlocked.as_str().into(),
            rtt_micros: 0,
        });
    }
    for (node, error) in unanswered {
        shown.skipped.push(Skipped { node, check: "everything".into(), reason: error.message });
    }
    for node in nodes {
        if swarm.is_none() && node.id.is_some() {
            let (check, reason) = ("other nodes and services".into(), "only a manager can ask them".into());
            shown.skipped.push(Skipped { node: node.name.clone(), check, reason });
        }
        add_node(&mut shown, node, is_meant);
    }
    shown.findings = findings.into_iter().map(finding).collect();
    json(&shown)
}

fn add_node(
    shown: &mut Diagnosis,
    NodeFacts { name, paths, host, .. }: NodeFacts,
    is_meant: impl Fn(&String) -> bool,
) {
    let mut skip = |check, reason| shown.skipped.push(Skipped { node: name.clone(), check, reason });
    for path in paths.inbound.into_iter().filter(|path| is_meant(&name) || is_meant(&path.from)) {
        let code = path.verdict.code().map_or("", ConditionCode::as_str).to_owned();
        let (from, to) = (path.from, name.clone());
        match path.verdict {
            Verdict::Unknown { reason } => skip(format!("probes from {from}"), reason),
            Verdict::Works { rtt_micros } => shown.paths.push(Path { from, to, code, rtt_micros }),
            _ => shown.paths.push(Path { from, to, code, rtt_micros: 0 }),
        }
    }
    if is_meant(&name) {
        host.unchecked.into_iter().for_each(|(check, reason)| skip(check, reason));
        shown.nodes.push(name);
    }
}

fn finding(finding: diagnosis::Finding) -> Finding {
    let repair = |diagnosis::Repair { node, command }| Repair { node: node.unwrap_or_default(), command };
    Finding {
        code: finding.code.as_str().into(),
        severity: finding.code.severity().as_str().into(),
        help: finding.code.help().into(),
        place: finding.place(),
        nodes: finding.nodes.into_iter().collect(),
        directions: finding.directions.into_iter().collect(),
        message: finding.message,
        evidence: finding.evidence,
        affects: finding.affects,
        repairs: finding.repairs.into_iter().map(repair).collect(),
        explains: finding.explains.into_iter().map(self::finding).collect(),
    }
}
