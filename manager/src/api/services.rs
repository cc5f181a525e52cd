//! RPCs for services.

use proto::{
    error::ApiError,
    model::{Revision, Service, ServiceId, ServiceMode, ServiceSpec, TaskState},
    pb,
};

use super::{Api, idempotency::Attempt, redact, validate};
use crate::{
    dispatcher::faults,
    orchestrator::is_present,
    store::{command::Command, state::State},
};

impl Api {
    /// Creates a service. Its tasks start in the background.
    pub(super) async fn new_service(
        &self,
        attempt: &Attempt,
        spec: ServiceSpec,
    ) -> Result<Service, ApiError> {
        let created = self.once(attempt, async {
            let spec = self.judged(|state| validate::service::create(state, spec.clone())).await?;
            let service = Service::new(ServiceId::random(), spec);
            Ok((service.id.to_string(), Command::CreateService(Box::new(service))))
        });
        let id = created.await?;
        Ok((*self.store.read().find_service(&id)?).clone())
    }

    /// Replaces a service's spec if it has not changed since `version`.
    pub(super) async fn set_service(
        &self,
        attempt: &Attempt,
        key: &str,
        version: Revision,
        spec: ServiceSpec,
    ) -> Result<Service, ApiError> {
        let updated = self.once(attempt, async {
            let judged = self.judged(|state| {
                let service = state.find_service(key)?;
                let spec = redact::with_known_auth(spec.clone(), &service.spec);
                Ok((service.id.clone(), Box::new(validate::service::update(state, &service, spec)?)))
            });
            let (id, spec) = judged.await?;
            Ok((id.to_string(), Command::SetServiceSpec { id, expect: version, spec }))
        });
        let id = updated.await?;
        Ok((*self.store.read().find_service(&id)?).clone())
    }

    /// Returns to the previous spec if the spec has not changed since `version`.
    pub(super) async fn roll_service_back(
        &self,
        attempt: &Attempt,
        key: &str,
        version: Revision,
    ) -> Result<Service, ApiError> {
        let rolled_back = self.once(attempt, async {
            let state = self.fresh().await?;
            let service = state.find_service(key)?;
            let name = &service.spec.name;
            let Some(previous) = service.previous_spec.as_deref().cloned() else {
                return Err(ApiError::precondition(format!("service {name} does not have a previous spec")));
            };
            // The previous spec was valid once, but something it refers to may have been removed since.
            let spec = Box::new(validate::service::update(&state, &service, previous)?);
            let (id, message) = (service.id.clone(), "manually requested rollback".to_owned());
            let command = match spec.mode.is_job() {
                // A job has no tasks to replace: its previous spec is another run.
                true => Command::SetServiceSpec { id, expect: version, spec },
                false => Command::RollbackService { id, expect: version, automatic: false, message },
            };
            Ok((service.id.to_string(), command))
        });
        let id = rolled_back.await?;
        Ok((*self.store.read().find_service(&id)?).clone())
    }

    /// Removes a service. Its tasks stop in the background.
    pub(super) async fn drop_service(
        &self,
        attempt: &Attempt,
        key: &str,
    ) -> Result<pb::RemoveReply, ApiError> {
        let removed = self.once(attempt, async {
            let id = self.fresh().await?.find_service(key)?.id.clone();
            Ok((id.to_string(), Command::RemoveService(id)))
        });
        Ok(pb::RemoveReply { id: removed.await? })
    }
}

/// A service with the numbers that `service ls` shows. For jobs these are Docker's: how many tasks run at the same time,
/// and how many of the current run have completed.
pub(super) fn entry(state: &State, service: &Service) -> pb::ServiceEntry {
    let tasks = || state.tasks_by_service(&service.id).filter(move |t| is_present(service, t));
    let open = || tasks().filter(|t| t.desired <= TaskState::Running && !t.is_complete());
    let running = open().filter(|t| t.status.state == TaskState::Running).count();
    let desired = match service.spec.mode {
        ServiceMode::Replicated(n) => n,
        ServiceMode::ReplicatedJob(job) => job.concurrent,
        ServiceMode::Global | ServiceMode::GlobalJob => count(open().count()),
    };
    pb::ServiceEntry {
        service: Some(redact::service(&faults::shown(state, service))),
        running: count(running),
        desired,
        completed: count(tasks().filter(|t| t.is_complete()).count()),
    }
}

fn count(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}
