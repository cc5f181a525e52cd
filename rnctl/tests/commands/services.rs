//! The fake daemon's services and tasks.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    extract::{Path, Request, State},
    response::Response,
    routing::{get, post},
};
use docker_api::{
    container::{
        frames::{Output, frame},
        log_line::{self, LogSelection, Origin},
    },
    rn::{Convergence, ServiceExtra, TaskExtra, Unsettled},
    service::{Service, ServiceCreateResponse, ServiceStatus, ServiceUpdateResponse, spec::ServiceSpec},
    task::{self, Task, TaskStatus},
};
use futures::stream;
use http::StatusCode;
use proto::{error::ApiError, model, pb::LogLine};

use crate::fake::{Answer, Fake, NODE, Params, Refusal, SERVICE, State as Known, body, json, none, ok};

pub fn router() -> Router<Fake> {
    Router::new()
        .route("/services", get(list))
        .route("/services/create", post(create))
        .route("/services/{key}", get(inspect).delete(remove))
        .route("/services/{key}/update", post(update))
        .route("/services/{key}/logs", get(logs))
        .route("/tasks", get(tasks))
        .route("/tasks/{key}", get(async |Path(key): Path<String>| none(format!("task {key} not found"))))
        .route("/rn/converged", get(converged))
}

fn find(known: &Known, key: &str) -> Result<Service, ApiError> {
    let found = known.services.values().find(|s| s.id == key || s.spec.name == key);
    found.cloned().ok_or_else(|| ApiError::not_found(format!("service {key} not found")))
}

/// Parses a spec and converts it as the daemon does, which refuses what it does not support.
async fn spec(request: Request) -> Result<ServiceSpec, Refusal> {
    Ok(ServiceSpec::from(&model::ServiceSpec::try_from(body::<ServiceSpec>(request).await?)?))
}

async fn list(State(fake): State<Fake>) -> Answer {
    let service_status = Some(ServiceStatus { running_tasks: 3, desired_tasks: 3, completed_tasks: 0 });
    let all = fake.managed()?.services.values().cloned().collect::<Vec<_>>();
    ok(&all.into_iter().map(|service| Service { service_status, ..service }).collect::<Vec<_>>())
}

async fn inspect(State(fake): State<Fake>, Path(key): Path<String>) -> Answer {
    ok(&find(&fake.state(), &key)?)
}

async fn create(State(fake): State<Fake>, request: Request) -> Answer {
    let spec = spec(request).await?;
    if spec.name.starts_with("taken") {
        let taken = format!("name conflicts with an existing object: service {} already exists", spec.name);
        return Err(ApiError::conflict(taken).help("choose another name").into());
    }
    let mut service = Service { id: SERVICE.into(), ..Service::default() };
    changed(&mut service, 7, spec);
    fake.state().services.insert(SERVICE.into(), service);
    Ok(json(StatusCode::CREATED, &ServiceCreateResponse { id: SERVICE.into(), warnings: Vec::new() }))
}

/// Begins a new version of a service's spec.
fn changed(service: &mut Service, version: u64, spec: ServiceSpec) {
    service.meta.version.index = version;
    service.rn = Some(ServiceExtra { spec_version: version, ..ServiceExtra::default() });
    service.spec = spec;
}

async fn update(
    State(fake): State<Fake>,
    Path(key): Path<String>,
    Params(query): Params,
    request: Request,
) -> Answer {
    let wanted = spec(request).await?;
    let mut known = fake.state();
    let mut service = find(&known, &key)?;
    if known.races > 0 {
        known.races -= 1;
        return Err(ApiError::out_of_sequence("update out of sequence").into());
    }
    let version = service.meta.version.index;
    assert_eq!(query.version()?, version);
    let before = service.previous_spec.replace(service.spec.clone());
    let is_rollback = query.text("rollback") == "previous";
    changed(&mut service, version + 1, if is_rollback { before.unwrap() } else { wanted });
    known.services.insert(service.id.clone(), service);
    ok(&ServiceUpdateResponse::default())
}

async fn remove(State(fake): State<Fake>, Path(key): Path<String>) -> Answer {
    let mut known = fake.state();
    let service = find(&known, &key)?;
    known.services.remove(&service.id);
    Ok(Response::default())
}

async fn tasks(State(fake): State<Fake>, Params(query): Params) -> Answer {
    let filters = query.filters(&task::FILTERS)?;
    let mut known = fake.state();
    known.polls += 1;
    let is_slow = known.polls <= known.slow;
    let wanted = known.services.values().filter(|service| filters.exact("service", &service.id));
    let of_one = |service: &Service| {
        let replicas = service.spec.mode.replicated.as_ref().and_then(|r| r.replicas).unwrap_or_default();
        // The last task is pending for a while.
        (1..=replicas).map(|slot| one(service, slot, is_slow && slot == replicas)).collect::<Vec<_>>()
    };
    ok(&wanted.flat_map(of_one).collect::<Vec<_>>())
}

fn one(service: &Service, slot: u64, waits: bool) -> Task {
    let (state, node, reason) = match waits {
        true => ("pending", "", "no suitable node (1 node is drained)"),
        false => ("running", NODE, ""),
    };
    Task {
        id: format!("task{slot:0>21}"),
        spec: service.spec.task_template.clone(),
        service_id: service.id.clone(),
        slot,
        node_id: node.into(),
        status: TaskStatus { state: state.into(), err: reason.into(), ..TaskStatus::default() },
        desired_state: "running".into(),
        rn: Some(TaskExtra {
            service_name: service.spec.name.clone(),
            spec_version: service.meta.version.index,
            reason: reason.into(),
            ..TaskExtra::default()
        }),
        ..Task::default()
    }
}

async fn logs(State(fake): State<Fake>, Path(service): Path<String>, Params(query): Params) -> Answer {
    let shown = LogSelection {
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        timestamps: query.flag("timestamps"),
        details: query.flag("details"),
    };
    let task = format!("task{:0>21}", 1);
    let origin = Origin { service: &service, task: &task, node: NODE };
    let mut answer = Vec::new();
    for (text, output) in [("hello", Output::Stdout), ("trouble", Output::Stderr)] {
        let stderr = output == Output::Stderr;
        let line = LogLine { at_nanos: 1, stderr, data: text.into(), ..LogLine::default() };
        answer.extend(frame(output, &log_line::text(&line, &origin, shown).unwrap()));
    }
    let trouble = &fake.state().trouble;
    if query.flag("pieces") && !trouble.is_empty() {
        answer.extend(frame(Output::Failure, trouble.as_bytes()));
    }
    Ok(Response::new(Body::from(answer)))
}

/// Sends a line every 10 ms until nothing is missing.
async fn converged(State(fake): State<Fake>) -> Answer {
    let lines = stream::unfold(Some(fake), async |fake| {
        let fake = fake?;
        tokio::time::sleep(Duration::from_millis(10)).await;
        let left = fake.state().unsettled;
        fake.state().unsettled = left.saturating_sub(1);
        let late = Unsettled { kind: "node".into(), name: "host2".into(), reason: "mesh: no VXLAN".into() };
        let now = Convergence { nodes: 3, unsettled: (left > 0).then_some(late).into_iter().collect() };
        let line = format!("{}\n", serde_json::to_string(&now).unwrap());
        Some((Ok::<_, !>(line), (left > 0).then_some(fake)))
    });
    Ok(Response::new(Body::from_stream(lines)))
}
