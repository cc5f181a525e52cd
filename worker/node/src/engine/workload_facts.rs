//! Collects how this machine's containers fare: their ends, their calls and their ports.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use diagnosis::{
    Subject,
    facts::{FailingCall, PublishedPort, RunningContainer, TroubledContainer, UnknownName, Workloads},
    remedy::subject,
};
use dns::UnresolvedCause;
use futures::{StreamExt, future::join_all};
use network::{
    flows::End,
    services::{PublishedAt, published::LONG},
};
use proto::model::{
    ContainerId, ContainerView, Health, Protocol, RunState, TaskState, Timestamp, policy::PolicyMode,
};
use runtime::{LogOptions, Runtime};

use super::Engine;
use crate::examination::Candidate;

const MAX_CONTAINERS: usize = 64;
const MAX_CALLS: usize = 64;
const MAX_PORTS: usize = 256;
const LOG_LINES: usize = 3;
/// A stack trace may follow the error.
const SEARCHED_LINES: usize = 30;
const ERROR_WORDS: [&str; 6] = ["error", "fatal", "panic", "exception", "emerg", "denied"];
const MAX_LINE_CHARS: usize = 200;
const LOG_TIMEOUT: Duration = Duration::from_secs(1);
/// A restarted container that has run this long has recovered.
const RECOVERY_SECONDS: u64 = 60;

fn seconds_since(at: Timestamp) -> u64 {
    Timestamp::now().0.saturating_sub(at.0) / 1000
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_LINE_CHARS).collect()
}

impl Engine {
    /// `with_output`: also what programs have printed, which may hold secrets.
    pub async fn workload_facts(&self, with_output: bool) -> Workloads {
        let (mut all, _) = tokio::join!(self.containers().list(false), self.current_flows());
        all.sort_by_key(|container| Reverse(container.run.started_at));
        let troubled =
            all.iter().filter_map(|container| Some((container, troubled(container, with_output)?)));
        let troubled = troubled.take(MAX_CONTAINERS).map(async |(container, facts)| {
            let last_lines =
                if with_output { self.last_lines(&container.definition.id).await } else { Vec::new() };
            let is_explained = with_output && container.task.is_none() && facts.exit_code.is_some();
            let explanation =
                if is_explained { self.0.runtime.explain(&container.definition.id).await } else { None };
            let explanation = explanation.as_ref().map(ToString::to_string);
            TroubledContainer { last_lines, explanation, ..facts }
        });
        let troubled: Vec<_> = troubled.collect();
        let mut failing_calls = self.failing_calls();
        failing_calls.retain_mut(|call| {
            let Subject::Container(name) = &call.caller else { return true };
            let container = all.iter().find(|c| c.definition.name == *name && c.run.state.is_active());
            call.container = container.map(|container| container.definition.id.clone());
            container.is_some()
        });
        let remote_volumes = concurrency::blocking(|| self.remote_volumes());
        let (troubled, running) =
            tokio::join!(join_all(troubled), self.running(&all, &remote_volumes, with_output));
        let shared_names = self.0.dns_counts.shared.list().into_iter();
        Workloads {
            troubled,
            running,
            remote_volumes,
            shared_names: shared_names.filter_map(|(caller, name)| Some((subject(&caller)?, name))).collect(),
            failing_calls,
            unknown_names: concurrency::blocking(|| self.unknown_names(&all)),
            vacant_names: self.vacant_names(),
            without_resolver: concurrency::blocking(|| self.services_that(&all, Self::bypasses_resolver)),
            searching_first: concurrency::blocking(|| self.services_that(&all, Self::searches_first)),
            callees: self.callees(),
            published: self.published_ports(&all),
            border: self.border_facts(&all),
        }
    }

    fn remote_volumes(&self) -> BTreeSet<String> {
        let volumes = self.0.runtime.volumes.local().unwrap_or_default().into_iter();
        volumes.filter(|volume| !volume.is_plain()).map(|volume| volume.name).collect()
    }

    async fn running(
        &self,
        all: &[ContainerView],
        remote_volumes: &BTreeSet<String>,
        with_output: bool,
    ) -> Vec<RunningContainer> {
        let assigned = self.assigned();
        let mut candidates = Vec::new();
        for container in all.iter().filter(|container| container.run.state == RunState::Running) {
            let spec = match container.task.as_ref().map(|id| assigned.tasks.get(id)) {
                Some(Some(task)) if task.desired <= TaskState::Running || task.job => &task.spec.container,
                Some(_) => continue,
                None => &container.definition.spec,
            };
            candidates.push(Candidate {
                container,
                owner: self.subject_of(container),
                given_mounts: &spec.mounts,
            });
        }
        self.0.examiner.examine_all(candidates, remote_volumes, with_output).await
    }

    fn callees(&self) -> BTreeSet<(String, Option<String>)> {
        let opened = self.flows().connections(None).into_iter().filter(|flow| flow.outcomes.opened > 0);
        let pairs = opened.filter_map(|flow| match (flow.from, flow.to) {
            (End::Service(caller), End::Service(callee)) => Some((caller, Some(callee))),
            (End::Service(caller), End::Outside) => Some((caller, None)),
            _ => None,
        });
        pairs.collect()
    }

    fn vacant_names(&self) -> Vec<(String, String)> {
        let vacant = self.unresolved_names().into_iter().filter(|asked| {
            asked.cause == UnresolvedCause::NoTask && seconds_since(asked.last_seen) < RECOVERY_SECONDS
        });
        let of_services = vacant.filter_map(|asked| match asked.from {
            End::Service(service) => Some((service, asked.name)),
            _ => None,
        });
        of_services.take(MAX_CALLS).collect()
    }

    fn services_that(
        &self,
        containers: &[ContainerView],
        does: fn(&Self, &ContainerView) -> bool,
    ) -> BTreeSet<String> {
        let running = containers.iter().filter(|container| container.run.state == RunState::Running);
        let one_of_each: BTreeMap<_, _> = running
            .filter_map(|container| match self.subject_of(container) {
                Subject::Service(name) => Some((name, container)),
                _ => None,
            })
            .collect();
        one_of_each.into_iter().filter(|(_, container)| does(self, container)).map(|(name, _)| name).collect()
    }

    /// The latest first.
    pub fn failing_calls(&self) -> Vec<FailingCall> {
        let mut failures = self.flows().failures();
        failures.sort_by_key(|(.., failure)| Reverse(failure.last_at));
        let calls = failures.into_iter().filter_map(|(from, to, failure)| {
            Some(FailingCall {
                caller: subject(&from)?,
                container: None,
                callee: subject(&to),
                destination: failure.destination,
                refused: failure.refused,
                unanswered: failure.unanswered,
                in_a_row: failure.in_a_row,
                first_seconds_ago: seconds_since(failure.first_at),
                last_seconds_ago: seconds_since(failure.last_at),
            })
        });
        calls.take(MAX_CALLS).collect()
    }

    /// What a container counts as in flows.
    pub fn subject_of(&self, container: &ContainerView) -> Subject {
        let service =
            container.task.as_ref().and_then(|id| Some(self.assigned().tasks.get(id)?.service_name.clone()));
        service.map_or_else(|| Subject::Container(container.definition.name.clone()), Subject::Service)
    }

    async fn last_lines(&self, id: &ContainerId) -> Vec<String> {
        let read = async {
            let options = LogOptions { follow: false, tail: Some(SEARCHED_LINES), since: 0, until: 0 };
            let batches: Vec<_> = self.stdio().logs(id, options).await.ok()?.collect().await;
            Some(
                batches
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|line| one_line(&String::from_utf8_lossy(&line.data))),
            )
        };
        let lines = tokio::time::timeout(LOG_TIMEOUT, read).await.ok().flatten();
        let mut earlier: Vec<_> = lines.into_iter().flatten().filter(|line| !line.is_empty()).collect();
        let last = earlier.split_off(earlier.len().saturating_sub(LOG_LINES));
        let is_error =
            |line: &String| ERROR_WORDS.iter().any(|word| line.to_ascii_lowercase().contains(word));
        let error = earlier.into_iter().rfind(is_error).filter(|_| !last.iter().any(is_error));
        error.into_iter().chain(last).collect()
    }

    fn unknown_names(&self, containers: &[ContainerView]) -> Vec<UnknownName> {
        let all = self.unresolved_names();
        let mut causes = all
            .iter()
            .filter(|name| {
                matches!(
                    name.cause,
                    UnresolvedCause::NotFound | UnresolvedCause::NoServer | UnresolvedCause::ServerFailed
                )
            })
            .collect::<Vec<_>>();
        causes.sort_by_key(|name| Reverse(name.last_seen));
        let unknown = causes.into_iter().take(MAX_CALLS).filter_map(|asked| {
            let caller = subject(&asked.from)?;
            let container = containers
                .iter()
                .find(|c| self.subject_of(c) == caller && (c.task.is_some() || c.run.state.is_active()))?;
            let has_failed =
                |name: &str| all.iter().any(|other| other.from == asked.from && other.name == name);
            let domains = self.search_domains(container);
            let is_expansion = domains
                .iter()
                .any(|domain| asked.name.strip_suffix(domain).is_some_and(|host| host.ends_with('.')));
            // The resolver sees a name fail that the program then finds in one of its search domains.
            let is_nowhere = domains.iter().all(|domain| has_failed(&format!("{}.{domain}", asked.name)));
            (is_nowhere && !is_expansion).then(|| UnknownName {
                caller,
                name: asked.name.clone(),
                queries: asked.count,
                last_seconds_ago: seconds_since(asked.last_seen),
                is_confined: asked.cause == UnresolvedCause::NoServer,
            })
        });
        unknown.collect()
    }

    fn published_ports(&self, containers: &[ContainerView]) -> Vec<PublishedPort> {
        let mut all = Vec::new();
        // Of a long range, programs open ports on demand. A port of one interface may be closed to the other nodes on purpose.
        for ((range, at), published) in
            self.service_table().published.iter().filter(|((range, _), _)| range.is_one())
        {
            let addr = match at {
                PublishedAt::Everywhere => None,
                PublishedAt::Addr(addr) => Some(*addr),
                PublishedAt::Interface(_) => continue,
            };
            let owner = published.shares.first().filter(|_| range.protocol == Protocol::Tcp);
            all.extend(owner.map(|share| PublishedPort {
                owner: Subject::Service(share.service_name.clone()),
                port: range.first,
                addr,
                target: None,
                is_restricted: false,
            }));
        }
        for container in containers.iter().filter(|container| self.published(container).is_some()) {
            let ports =
                container.run.ports.iter().filter(|p| p.protocol == Protocol::Tcp && p.published != 0);
            if ports.clone().count() < LONG {
                all.extend(ports.map(|p| PublishedPort {
                    owner: self.subject_of(container),
                    port: p.published,
                    addr: p.host_ip,
                    target: Some(p.target),
                    is_restricted: false,
                }));
            }
        }
        // The probes go to the address that the node advertises, whatever its family.
        all.iter_mut().for_each(|port| port.addr = port.addr.filter(|addr| !addr.is_unspecified()));
        let status = self.network_status();
        for port in &mut all {
            let rule = status.restriction(port.addr, Protocol::Tcp, port.port);
            port.is_restricted = rule.is_some_and(|rule| rule.mode == PolicyMode::Enforce);
        }
        // Only the machine itself can try those, and a floating address would lead it to another one.
        all.retain(|port| !port.is_restricted || port.addr.is_none());
        all.sort_by_key(|port| (port.port, port.addr));
        all.dedup_by_key(|port| (port.port, port.addr));
        all.truncate(MAX_PORTS);
        all
    }
}

fn troubled(container: &ContainerView, with_output: bool) -> Option<TroubledContainer> {
    let (run, definition) = (&container.run, &container.definition);
    let check = run
        .health
        .as_ref()
        .filter(|report| report.health != Health::Healthy)
        .and_then(|report| report.log.back());
    let check = check.filter(|check| check.exit_code != 0);
    let is_restarted = run.state == RunState::Restarting
        || (run.state == RunState::Running && seconds_since(run.started_at) < RECOVERY_SECONDS);
    let restarts = if is_restarted { definition.restarts } else { 0 };
    let has_ended = container.task.is_some() && run.state == RunState::Exited;
    let is_starting = container.task.is_some()
        && run.health.as_ref().is_some_and(|report| report.health == Health::Starting);
    (has_ended || is_starting || restarts > 0 || (check.is_some() && run.state.is_active())).then(|| {
        TroubledContainer {
            name: definition.name.clone(),
            task: container.task.clone(),
            restarts,
            exit_code: (run.state != RunState::Running).then_some(run.exit_code),
            start_error: definition.failure.as_ref().map(|failure| failure.message.clone()),
            is_unhealthy: run.health.as_ref().is_some_and(|report| report.health == Health::Unhealthy),
            check: check.map(|check| {
                (check.exit_code, if with_output { one_line(&check.output) } else { String::new() })
            }),
            run_millis: run.finished_at.0.checked_sub(run.started_at.0),
            is_out_of_memory: run.oom_killed,
            acknowledgements: diagnosis::acknowledgements::among(&definition.spec.labels),
            ..TroubledContainer::default()
        }
    })
}
