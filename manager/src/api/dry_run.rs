//! The RPC for dry runs: validates each change as its own RPC does, and gives the command to a [`DryRun`].

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use proto::{
    error::ApiError,
    model::{Config, FileSpec, Revision, Secret, Timestamp},
    pb,
};

use super::{
    Api, Validated,
    control::given,
    files::{self, Served},
    networks, redact, services,
};
use crate::{blocking, dry_run::DryRun, store::state::State};

/// How long the leader computes. A rolling update takes a few passes over all tasks for each of its steps.
const TIME_LIMIT: Duration = Duration::from_secs(10);

impl Api {
    /// What the changes would lead to.
    pub(super) async fn forecast(&self, request: pb::DryRunRequest) -> Result<pb::DryRunReply, ApiError> {
        let turn = self.dry_running.clone().lock_owned().await;
        let (api, state) = (self.clone(), self.fresh().await?);
        let reply = blocking::run(move || {
            let _turn = turn;
            api.try_changes(&state, request)
        });
        reply.await.map_err(|error| ApiError::internal(format!("the dry run has failed: {error}")))
    }

    fn try_changes(&self, before: &State, request: pb::DryRunRequest) -> pb::DryRunReply {
        let started = Instant::now();
        let has_time = || started.elapsed() < TIME_LIMIT;
        let mut run = DryRun::new(before, Timestamp::now(), &has_time);
        for spec in request.networks {
            run.change(|state| networks::creation(state, spec.try_into()?));
        }
        for spec in request.secrets {
            run.change(|state| put_file::<Secret>(state, spec.try_into()?));
        }
        for spec in request.configs {
            run.change(|state| put_file::<Config>(state, spec.try_into()?));
        }
        for key in request.removed_services {
            run.change(|state| services::removal(state, &key));
        }
        for service in request.services {
            run.change(|state| put_service(state, service));
        }
        for pb::UpdateNodeRequest { key, version, spec } in request.nodes {
            run.change(|state| {
                self.node_update(state, &key, Revision(version), given("spec", spec)?.try_into()?)
            });
        }
        let forecast = run.finish();
        let networks = forecast.state.networks.values();
        pb::DryRunReply {
            refusals: forecast.refusals.iter().map(ToString::to_string).collect(),
            before: Some(objects(before, &forecast.changed)),
            after: Some(objects(&forecast.state, &forecast.changed)),
            tasks: forecast.tasks,
            problems: forecast.problems,
            network_names: networks.map(|n| (n.id.to_string(), n.spec.name.clone())).collect(),
        }
    }
}

fn put_file<K: Served>(state: &State, spec: FileSpec) -> Validated {
    match K::rows(state).named(&spec.name) {
        Some(object) => files::labelling(&**object, object.meta().version, spec),
        None => files::creation::<K>(state, &spec),
    }
}

fn put_service(state: &State, request: pb::UpdateServiceRequest) -> Validated {
    let version = Revision(request.version);
    if request.rollback {
        return services::rollback(state, &request.key, version);
    }
    let spec = given("spec", request.spec)?.try_into()?;
    match request.key.as_str() {
        "" => services::creation(state, spec),
        key => services::update(state, key, version, spec),
    }
}

fn objects(state: &State, ids: &BTreeSet<String>) -> pb::DryRunObjects {
    let ids = || ids.iter().map(String::as_str);
    let file = |spec: &FileSpec| pb::FileSpec::from(redact::without_content(spec));
    pb::DryRunObjects {
        networks: ids().filter_map(|id| state.networks.get(id)).map(|n| (&**n).into()).collect(),
        secrets: ids().filter_map(|id| state.secrets.get(id)).map(|s| file(&s.spec)).collect(),
        configs: ids().filter_map(|id| state.configs.get(id)).map(|c| file(&c.spec)).collect(),
        services: ids().filter_map(|id| state.services.get(id)).map(|s| redact::service(s)).collect(),
        nodes: ids().filter_map(|id| state.nodes.get(id)).map(|n| (**n).clone().into()).collect(),
    }
}
