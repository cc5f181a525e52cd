//! Dry runs. They have a path of their own, since an older daemon would ignore a parameter and make the change.

mod rules;

use std::{sync::Arc, time::Duration};

use axum::extract::State;
use diagnosis::{Finding, NodeNames, taken_ports};
use docker_api::{
    dry_run::{Changes, Forecast, NodeChange, Problem, ServiceChange},
    network,
    service::spec,
};
use node::engine::Engine;
use proto::{
    error::{ApiError, Reason},
    model::{FileSpec, NetworkScope, Node, NodeSpec, NodeState, Protocol, Service, ServiceSpec},
    pb,
};

use super::{Answer, flows, request::Json, respond::json, services::warnings_for};
use crate::{
    managers::{Managers, all},
    networks::Networks,
    nodes::{Nodes, Question},
    swarm::Swarm,
};

const PORTS_TIMEOUT: Duration = Duration::from_secs(3);

/// `POST /rn/dry-run`.
pub async fn run(
    State(swarm): State<Swarm>,
    State(managers): State<Managers>,
    State(networks): State<Networks>,
    State(nodes): State<Nodes>,
    Json(changes): Json<Changes>,
) -> Answer {
    let members = managers.nodes().await?;
    let named =
        Vec::from_iter(changes.services.iter().map(|change| (change.id.clone(), change.spec.name.clone())));
    let mut translation = Translation { networks, refusals: Vec::new(), warnings: Vec::new() };
    let request = translation.request(changes, &members).await;
    let reply = managers.control().dry_run(request).await.map_err(of_leader)?.into_inner();
    let services: Vec<Service> = all(reply.after.iter().flat_map(|after| after.services.clone()).collect())?;
    let taken = ask_for_ports(&nodes, members, &services, &reply.tasks).await;
    let mut forecast = Forecast::try_from(reply).map_err(ApiError::from)?;
    forecast.problems.extend(taken.into_iter().map(problem));
    let is_changed = |service: &&Service| {
        named.iter().any(|(id, name)| service.id.as_str() == id || service.spec.name == *name)
    };
    let restricted = services.iter().filter(is_changed).map(|service| &service.spec);
    let restricted = Vec::from_iter(restricted.filter(|spec| rules::enforced(spec).is_some()));
    if !restricted.is_empty() {
        let seen = flows::collect(&swarm, &nodes, None, false).await;
        // The forecast has only the services that change, and its version of a caller counts.
        let mut callers = services.clone();
        callers.extend(managers.services().await?.into_iter().map(|(service, _)| service));
        forecast
            .problems
            .extend(restricted.into_iter().flat_map(|spec| rules::problems(spec, &callers, &seen)));
    }
    translation.refusals.append(&mut forecast.refusals);
    json(&Forecast { refusals: translation.refusals, warnings: translation.warnings, ..forecast })
}

/// `POST /rn/dry-run/ports`.
pub async fn ports(State(engine): State<Engine>, Json(wanted): Json<taken_ports::Wanted>) -> Answer {
    let (tcp, udp) = (engine.listeners(None, Protocol::Tcp)?, engine.listeners(None, Protocol::Udp)?);
    let (table, status) = (engine.service_table(), engine.network_status());
    json(&concurrency::blocking(|| {
        taken_ports::here(&wanted, [&tcp, &udp], &table, &status, kernel::facts::holder_of_port)
    }))
}

async fn ask_for_ports(
    nodes: &Nodes,
    members: Vec<Node>,
    services: &[Service],
    tasks: &[pb::DryRunTask],
) -> Vec<Finding> {
    let names: NodeNames = members.iter().map(|node| (node.id.clone(), node.hostname().to_owned())).collect();
    let wanted = |node: &Node| taken_ports::wanted_on(node, services, tasks);
    let is_asked = |node: &Node| node.status.state == NodeState::Ready && wanted(node).is_some();
    let asked: Vec<_> = members.into_iter().filter(is_asked).map(Arc::new).collect();
    let answers =
        nodes.ask_all(&asked, |node| Question::post("/rn/dry-run/ports", &wanted(node), PORTS_TIMEOUT)).await;
    asked
        .iter()
        .zip(answers)
        .flat_map(|(node, answer)| taken_ports::findings(&names.get(&node.id), answer))
        .collect()
}

fn problem(finding: Finding) -> Problem {
    Problem {
        code: finding.code.as_str().into(),
        severity: finding.code.severity().as_str().into(),
        object: if finding.subject.is_some() { finding.place() } else { format!("node {}", finding.place()) },
        message: finding
            .evidence
            .iter()
            .fold(finding.message, |message, evidence| format!("{message}: {evidence}")),
        help: finding.help,
    }
}

fn of_leader(status: tonic::Status) -> ApiError {
    match ApiError::from(status) {
        ApiError { reason: Some(Reason::TooOld), message, .. } => {
            ApiError::unsupported(format!("the leader of the swarm cannot make a dry run: {message}"))
                .help("nothing was changed; upgrade all managers")
        }
        error => error,
    }
}

/// Translates changes for the managers, and collects what this daemon itself would answer to them.
struct Translation {
    networks: Networks,
    refusals: Vec<String>,
    warnings: Vec<String>,
}

impl Translation {
    async fn request(&mut self, changes: Changes, members: &[Node]) -> pb::DryRunRequest {
        let mut request =
            pb::DryRunRequest { removed_services: changes.removed_services, ..Default::default() };
        for wanted in changes.networks {
            let (name, spec) = (wanted.name.clone(), self.networks.spec_of(wanted).await);
            let Some(spec) = self.accepted("network", &name, spec) else { continue };
            self.warnings.extend(network::warnings(&spec, members));
            match spec.scope() {
                NetworkScope::Swarm => request.networks.push((&spec).into()),
                NetworkScope::Local => self.warnings.push(format!(
                    "network {name} would exist on this machine only, so no service could use it"
                )),
            }
        }
        for (kind, files, list) in [
            ("secret", changes.secrets, &mut request.secrets),
            ("config", changes.configs, &mut request.configs),
        ] {
            for file in files {
                let name = file.name.clone();
                list.extend(self.accepted(kind, &name, FileSpec::try_from(file)).map(pb::FileSpec::from));
            }
        }
        request.services = changes.services.into_iter().filter_map(|change| self.service(change)).collect();
        for NodeChange { id, version, spec } in changes.nodes {
            let Some(spec) = self.accepted("node", &id, NodeSpec::try_from(spec)) else { continue };
            request.nodes.push(pb::UpdateNodeRequest { key: id, version, spec: Some((&spec).into()) });
        }
        request
    }

    fn service(&mut self, change: ServiceChange) -> Option<pb::UpdateServiceRequest> {
        let ServiceChange { id: key, version, spec, rollback } = change;
        if rollback {
            return Some(pb::UpdateServiceRequest { key, version, spec: None, rollback });
        }
        let name = spec.name.clone();
        let mut spec = self.accepted("service", &name, ServiceSpec::try_from(spec))?;
        self.networks.name_predefined(&mut spec.task.networks);
        if key.is_empty() && name.is_empty() {
            spec.name = spec::invented_name(rand::random());
        }
        self.warnings.extend(warnings_for(&spec));
        Some(pb::UpdateServiceRequest { key, version, spec: Some((&spec).into()), rollback })
    }

    fn accepted<T>(&mut self, kind: &str, name: &str, result: Result<T, ApiError>) -> Option<T> {
        result.map_err(|error| self.refusals.push(format!("{kind} {name}: {error}"))).ok()
    }
}
