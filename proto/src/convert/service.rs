//! Services.

use super::{
    Malformed, addrs, into_all, meta, need, parse, parse_all, parse_opt, port, text, texts, try_all, try_opt,
};
use crate::{
    model,
    model::{Millis, Timestamp},
    pb,
};

impl From<model::PortConfig> for pb::PortConfig {
    fn from(m: model::PortConfig) -> Self {
        Self {
            name: m.name,
            protocol: m.protocol.into(),
            target_port: m.target.into(),
            published_port: m.published.into(),
            last_published_port: m.last_published.map_or(0, Into::into),
            mode: m.mode.into(),
            host_ip: text(&m.host_ip),
            mesh: Some(m.mesh).filter(|mesh| *mesh != model::MeshOptions::default()).map(Into::into),
            from: text(&m.from),
        }
    }
}

impl TryFrom<pb::PortConfig> for model::PortConfig {
    type Error = Malformed;

    fn try_from(p: pb::PortConfig) -> Result<Self, Malformed> {
        Ok(Self {
            name: p.name,
            protocol: model::Protocol::from_wire(p.protocol)?,
            target: port("target_port", p.target_port)?,
            published: port("published_port", p.published_port)?,
            last_published: Some(port("last_published_port", p.last_published_port)?)
                .filter(|last| *last != 0),
            mode: model::PublishMode::from_wire(p.mode)?,
            host_ip: parse_opt("host_ip", &p.host_ip)?,
            mesh: try_opt(p.mesh)?.unwrap_or_default(),
            from: parse_opt("from", &p.from)?,
        })
    }
}

impl From<model::policy::SwarmPolicy> for pb::SwarmPolicy {
    fn from(m: model::policy::SwarmPolicy) -> Self {
        Self { default_clients: text(&m.default_clients), egress_addrs: texts(m.egress_addrs) }
    }
}

impl TryFrom<pb::SwarmPolicy> for model::policy::SwarmPolicy {
    type Error = Malformed;

    fn try_from(p: pb::SwarmPolicy) -> Result<Self, Malformed> {
        Ok(Self {
            default_clients: parse_opt("default_clients", &p.default_clients)?,
            egress_addrs: parse_all("egress_addrs", &p.egress_addrs)?.into_iter().collect(),
        })
    }
}

impl From<model::MeshOptions> for pb::MeshOptions {
    fn from(m: model::MeshOptions) -> Self {
        Self {
            interface: m.interface,
            constraint: text(&m.constraint),
            client_affinity: m.client_affinity,
            prefer_local: m.prefer_local,
            weight: m.weight.into(),
        }
    }
}

impl TryFrom<pb::MeshOptions> for model::MeshOptions {
    type Error = Malformed;

    fn try_from(p: pb::MeshOptions) -> Result<Self, Malformed> {
        Ok(Self {
            interface: p.interface,
            constraint: parse_opt("constraint", &p.constraint)?,
            client_affinity: p.client_affinity,
            prefer_local: p.prefer_local,
            weight: port("weight", p.weight)?,
        })
    }
}

impl From<model::UpdateConfig> for pb::UpdateConfig {
    fn from(m: model::UpdateConfig) -> Self {
        Self {
            parallelism: m.parallelism,
            delay: m.delay.0,
            failure_action: m.failure_action.into(),
            monitor: m.monitor.0,
            max_failure_ratio: m.max_failure_ratio,
            order: m.order.into(),
        }
    }
}

impl TryFrom<pb::UpdateConfig> for model::UpdateConfig {
    type Error = Malformed;

    fn try_from(p: pb::UpdateConfig) -> Result<Self, Malformed> {
        Ok(Self {
            parallelism: p.parallelism,
            delay: Millis(p.delay),
            failure_action: model::FailureAction::from_wire(p.failure_action)?,
            monitor: Millis(p.monitor),
            max_failure_ratio: p.max_failure_ratio,
            order: model::UpdateOrder::from_wire(p.order)?,
        })
    }
}

impl From<model::ServiceMode> for pb::ServiceMode {
    fn from(m: model::ServiceMode) -> Self {
        use pb::service_mode::Mode;
        Self {
            mode: Some(match m {
                model::ServiceMode::Replicated(n) => Mode::Replicated(n),
                model::ServiceMode::Global => Mode::Global(true),
                model::ServiceMode::ReplicatedJob(model::ReplicatedJob { total, concurrent }) => {
                    Mode::ReplicatedJob(pb::ReplicatedJob { total, concurrent })
                }
                model::ServiceMode::GlobalJob => Mode::GlobalJob(true),
            }),
        }
    }
}

impl TryFrom<pb::ServiceMode> for model::ServiceMode {
    type Error = Malformed;

    fn try_from(p: pb::ServiceMode) -> Result<Self, Malformed> {
        use pb::service_mode::Mode;
        Ok(match need("service mode", p.mode)? {
            Mode::Replicated(n) => model::ServiceMode::Replicated(n),
            Mode::Global(_) => model::ServiceMode::Global,
            Mode::ReplicatedJob(pb::ReplicatedJob { total, concurrent }) => {
                model::ServiceMode::ReplicatedJob(model::ReplicatedJob { total, concurrent })
            }
            Mode::GlobalJob(_) => model::ServiceMode::GlobalJob,
        })
    }
}

impl From<model::EndpointSpec> for pb::EndpointSpec {
    fn from(m: model::EndpointSpec) -> Self {
        let callers = m.callers.map(|allowed| pb::Callers { allowed: texts(allowed) });
        Self { mode: m.mode.into(), ports: into_all(m.ports), callers }
    }
}

impl TryFrom<pb::EndpointSpec> for model::EndpointSpec {
    type Error = Malformed;

    fn try_from(p: pb::EndpointSpec) -> Result<Self, Malformed> {
        let callers = p.callers.map(|callers| parse_all("callers", &callers.allowed)).transpose()?;
        Ok(Self { mode: model::EndpointMode::from_wire(p.mode)?, ports: try_all(p.ports)?, callers })
    }
}

impl From<model::ServiceSpec> for pb::ServiceSpec {
    fn from(m: model::ServiceSpec) -> Self {
        Self {
            name: m.name,
            labels: m.labels,
            task: Some(m.task.into()),
            mode: Some(m.mode.into()),
            update: m.update.map(Into::into),
            rollback: m.rollback.map(Into::into),
            endpoint: Some(m.endpoint.into()),
            as_written: m.as_written,
            manual_changes: m.manual_changes.into_iter().collect(),
        }
    }
}

impl TryFrom<pb::ServiceSpec> for model::ServiceSpec {
    type Error = Malformed;

    fn try_from(p: pb::ServiceSpec) -> Result<Self, Malformed> {
        Ok(Self {
            name: p.name,
            labels: p.labels,
            task: need("task spec", p.task)?.try_into()?,
            mode: try_opt(p.mode)?.unwrap_or(model::ServiceMode::Replicated(1)),
            update: try_opt(p.update)?,
            rollback: try_opt(p.rollback)?,
            endpoint: try_opt(p.endpoint)?.unwrap_or_default(),
            as_written: p.as_written,
            manual_changes: p.manual_changes.into_iter().collect(),
        })
    }
}

impl From<model::Vip> for pb::Vip {
    fn from(m: model::Vip) -> Self {
        Self { network_id: m.network.to_string(), addrs: addrs(&m.addrs) }
    }
}

impl TryFrom<pb::Vip> for model::Vip {
    type Error = Malformed;

    fn try_from(p: pb::Vip) -> Result<Self, Malformed> {
        Ok(Self { network: parse("vip network", &p.network_id)?, addrs: parse_all("vip addrs", &p.addrs)? })
    }
}

impl From<model::ServiceAllocation> for pb::ServiceAllocation {
    fn from(m: model::ServiceAllocation) -> Self {
        Self { ports: into_all(m.ports), vips: into_all(m.vips), of_version: m.of_version.0 }
    }
}

impl TryFrom<pb::ServiceAllocation> for model::ServiceAllocation {
    type Error = Malformed;

    fn try_from(p: pb::ServiceAllocation) -> Result<Self, Malformed> {
        Ok(Self {
            ports: try_all(p.ports)?,
            vips: try_all(p.vips)?,
            of_version: model::Revision(p.of_version),
        })
    }
}

impl From<model::UpdateStatus> for pb::UpdateStatus {
    fn from(m: model::UpdateStatus) -> Self {
        Self {
            state: m.state.into(),
            started_at: m.started_at.0,
            completed_at: m.completed_at.0,
            message: m.message,
            slots: m.slots,
            failure: m.failure.map(Into::into),
        }
    }
}

impl TryFrom<pb::UpdateStatus> for model::UpdateStatus {
    type Error = Malformed;

    fn try_from(p: pb::UpdateStatus) -> Result<Self, Malformed> {
        Ok(Self {
            state: model::UpdateState::from_wire(p.state)?,
            started_at: Timestamp(p.started_at),
            completed_at: Timestamp(p.completed_at),
            message: p.message,
            slots: p.slots,
            failure: try_opt(p.failure)?,
        })
    }
}

impl From<model::UpdateFailure> for pb::UpdateFailure {
    fn from(m: model::UpdateFailure) -> Self {
        Self {
            task_id: m.task.to_string(),
            task_name: m.task_name,
            node_id: text(&m.node),
            image: m.image,
            reason: m.reason,
            exit_code: m.exit_code,
        }
    }
}

impl TryFrom<pb::UpdateFailure> for model::UpdateFailure {
    type Error = Malformed;

    fn try_from(p: pb::UpdateFailure) -> Result<Self, Malformed> {
        Ok(Self {
            task: parse("failed task's id", &p.task_id)?,
            task_name: p.task_name,
            node: parse_opt("failed task's node id", &p.node_id)?,
            image: p.image,
            reason: p.reason,
            exit_code: p.exit_code,
        })
    }
}

impl From<model::Service> for pb::Service {
    fn from(m: model::Service) -> Self {
        Self {
            id: m.id.to_string(),
            meta: Some(m.meta.into()),
            spec: Some(m.spec.into()),
            previous_spec: m.previous_spec.map(|spec| Box::new((*spec).into())),
            spec_version: m.spec_version.0,
            allocation: m.allocation.map(Into::into),
            conditions: into_all(m.conditions),
            update_status: m.update_status.map(Into::into),
            executed_at: m.executed_at.0,
        }
    }
}

/// On the wire, an outline is a service whose other fields are empty.
impl From<model::ServiceOutline> for pb::Service {
    fn from(m: model::ServiceOutline) -> Self {
        let task = model::TaskSpec { networks: m.networks, ..model::TaskSpec::default() };
        let allocation = model::ServiceAllocation { ports: m.ports, vips: m.vips, ..Default::default() };
        Self {
            id: m.id.to_string(),
            spec: Some(pb::ServiceSpec {
                name: m.name,
                labels: m.labels,
                task: Some(task.into()),
                endpoint: Some(m.endpoint.into()),
                ..pb::ServiceSpec::default()
            }),
            allocation: Some(allocation.into()),
            ..Self::default()
        }
    }
}

impl TryFrom<pb::Service> for model::ServiceOutline {
    type Error = Malformed;

    fn try_from(p: pb::Service) -> Result<Self, Malformed> {
        Ok(Self::from(&model::Service::try_from(p)?))
    }
}

impl TryFrom<pb::Service> for model::Service {
    type Error = Malformed;

    fn try_from(p: pb::Service) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse("service id", &p.id)?,
            meta: meta(p.meta),
            spec: need("service spec", p.spec)?.try_into()?,
            previous_spec: try_opt(p.previous_spec.map(|spec| *spec))?.map(Box::new),
            spec_version: model::Revision(p.spec_version),
            allocation: try_opt(p.allocation)?,
            conditions: into_all(p.conditions),
            update_status: try_opt(p.update_status)?,
            executed_at: Timestamp(p.executed_at),
        })
    }
}
