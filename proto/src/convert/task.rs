//! Tasks and what they run.

use super::{
    Malformed, addrs, into_all, meta, need, parse, parse_all, parse_opt, text, texts, try_all, try_opt,
};
use crate::{
    model,
    model::{Millis, Timestamp},
    pb,
};

impl From<model::Mount> for pb::Mount {
    fn from(m: model::Mount) -> Self {
        let model::Mount { kind, source, target, read_only, options, driver, driver_options, labels } = m;
        Self { kind: kind.to_string(), source, target, read_only, options, driver, driver_options, labels }
    }
}

impl TryFrom<pb::Mount> for model::Mount {
    type Error = Malformed;

    fn try_from(p: pb::Mount) -> Result<Self, Malformed> {
        let pb::Mount { kind, source, target, read_only, options, driver, driver_options, labels } = p;
        let kind = parse("mounts.kind", &kind)?;
        Ok(Self { kind, source, target, read_only, options, driver, driver_options, labels })
    }
}

impl From<model::Healthcheck> for pb::Healthcheck {
    fn from(m: model::Healthcheck) -> Self {
        Self {
            test: m.test,
            interval: m.interval.0,
            timeout: m.timeout.0,
            retries: m.retries,
            start_period: m.start_period.0,
            start_interval: m.start_interval.0,
        }
    }
}

impl From<pb::Healthcheck> for model::Healthcheck {
    fn from(p: pb::Healthcheck) -> Self {
        Self {
            test: p.test,
            interval: Millis(p.interval),
            timeout: Millis(p.timeout),
            retries: p.retries,
            start_period: Millis(p.start_period),
            start_interval: Millis(p.start_interval),
        }
    }
}

impl From<model::DnsConfig> for pb::DnsConfig {
    fn from(m: model::DnsConfig) -> Self {
        Self { nameservers: addrs(&m.nameservers), search: m.search, options: m.options }
    }
}

impl TryFrom<pb::DnsConfig> for model::DnsConfig {
    type Error = Malformed;

    fn try_from(p: pb::DnsConfig) -> Result<Self, Malformed> {
        Ok(Self {
            nameservers: parse_all("dns nameservers", &p.nameservers)?,
            search: p.search,
            options: p.options,
        })
    }
}

impl From<model::ContainerSpec> for pb::ContainerSpec {
    fn from(m: model::ContainerSpec) -> Self {
        Self {
            image: m.image,
            command: m.command,
            args: m.args,
            env: m.env,
            dir: m.dir,
            user: m.user,
            groups: m.groups,
            hostname: m.hostname,
            domainname: m.domainname,
            labels: m.labels,
            annotations: m.annotations,
            mounts: into_all(m.mounts),
            stop_signal: m.stop_signal,
            stop_grace_period: m.stop_grace_period.map(|d| d.0),
            tty: m.tty,
            read_only: m.read_only,
            init: m.init,
            cap_add: m.cap_add,
            cap_drop: m.cap_drop,
            hosts: m.hosts,
            dns: Some(m.dns.into()),
            healthcheck: m.healthcheck.map(Into::into),
            sysctls: m.sysctls,
            ulimits: into_all(m.ulimits),
            pull_auth: m.pull_auth.map(Into::into),
            open_stdin: m.open_stdin,
            stdin_once: m.stdin_once,
            log_driver: m.log_driver.map(Into::into),
            secrets: into_all(m.secrets),
            configs: into_all(m.configs),
            machine: (m.machine != model::MachineAccess::default()).then(|| m.machine.into()),
        }
    }
}

impl TryFrom<pb::ContainerSpec> for model::ContainerSpec {
    type Error = Malformed;

    fn try_from(p: pb::ContainerSpec) -> Result<Self, Malformed> {
        Ok(Self {
            image: p.image,
            command: p.command,
            args: p.args,
            env: p.env,
            dir: p.dir,
            user: p.user,
            groups: p.groups,
            hostname: p.hostname,
            domainname: p.domainname,
            labels: p.labels,
            annotations: p.annotations,
            mounts: try_all(p.mounts)?,
            stop_signal: p.stop_signal,
            stop_grace_period: p.stop_grace_period.map(Millis),
            tty: p.tty,
            read_only: p.read_only,
            init: p.init,
            cap_add: p.cap_add,
            cap_drop: p.cap_drop,
            hosts: p.hosts,
            dns: try_opt(p.dns)?.unwrap_or_default(),
            healthcheck: p.healthcheck.map(Into::into),
            sysctls: p.sysctls,
            ulimits: into_all(p.ulimits),
            pull_auth: p.pull_auth.map(Into::into),
            open_stdin: p.open_stdin,
            stdin_once: p.stdin_once,
            log_driver: p.log_driver.map(Into::into),
            secrets: try_all(p.secrets)?,
            configs: try_all(p.configs)?,
            machine: try_opt(p.machine)?.unwrap_or_default(),
        })
    }
}

impl From<model::RestartPolicy> for pb::RestartPolicy {
    fn from(m: model::RestartPolicy) -> Self {
        Self {
            condition: m.condition.into(),
            delay: m.delay.0,
            max_attempts: m.max_attempts,
            window: m.window.0,
        }
    }
}

impl TryFrom<pb::RestartPolicy> for model::RestartPolicy {
    type Error = Malformed;

    fn try_from(p: pb::RestartPolicy) -> Result<Self, Malformed> {
        Ok(Self {
            condition: model::RestartCondition::from_wire(p.condition)?,
            delay: Millis(p.delay),
            max_attempts: p.max_attempts,
            window: Millis(p.window),
        })
    }
}

impl From<model::TaskSpec> for pb::TaskSpec {
    fn from(m: model::TaskSpec) -> Self {
        Self {
            container: Some(m.container.into()),
            limits: Some(m.limits.into()),
            reservations: Some(m.reservations.into()),
            restart: m.restart.map(Into::into),
            placement: Some(m.placement.into()),
            networks: into_all(m.networks),
            force_update: m.force_update,
            generic_resources: m.generic_resources,
        }
    }
}

impl TryFrom<pb::TaskSpec> for model::TaskSpec {
    type Error = Malformed;

    fn try_from(p: pb::TaskSpec) -> Result<Self, Malformed> {
        Ok(Self {
            container: need("container spec", p.container)?.try_into()?,
            limits: p.limits.map(Into::into).unwrap_or_default(),
            reservations: p.reservations.map(Into::into).unwrap_or_default(),
            restart: try_opt(p.restart)?,
            placement: p.placement.map(Into::into).unwrap_or_default(),
            networks: into_all(p.networks),
            force_update: p.force_update,
            generic_resources: p.generic_resources,
        })
    }
}

impl From<model::EndpointSettings> for pb::EndpointSettings {
    fn from(m: model::EndpointSettings) -> Self {
        Self {
            network: m.network,
            aliases: m.aliases,
            addrs: addrs(&m.addrs),
            mac: text(&m.mac),
            gateway_priority: m.gateway_priority,
            links: texts(&m.links),
            link_local: addrs(&m.link_local),
            driver_opts: m.driver_opts,
        }
    }
}

impl TryFrom<pb::EndpointSettings> for model::EndpointSettings {
    type Error = Malformed;

    fn try_from(p: pb::EndpointSettings) -> Result<Self, Malformed> {
        Ok(Self {
            network: p.network,
            aliases: p.aliases,
            addrs: parse_all("endpoint addrs", &p.addrs)?,
            mac: parse_opt("endpoint mac", &p.mac)?,
            gateway_priority: p.gateway_priority,
            links: parse_all("endpoint links", &p.links)?,
            link_local: parse_all("endpoint link-local addresses", &p.link_local)?,
            driver_opts: p.driver_opts,
        })
    }
}

impl From<model::Attachment> for pb::Attachment {
    fn from(m: model::Attachment) -> Self {
        Self { network_id: m.network.to_string(), addrs: texts(&m.addrs), aliases: m.aliases }
    }
}

impl TryFrom<pb::Attachment> for model::Attachment {
    type Error = Malformed;

    fn try_from(p: pb::Attachment) -> Result<Self, Malformed> {
        Ok(Self {
            network: parse("attachment network", &p.network_id)?,
            addrs: parse_all("attachment addrs", &p.addrs)?,
            aliases: p.aliases,
        })
    }
}

impl From<model::TaskAllocation> for pb::TaskAllocation {
    fn from(m: model::TaskAllocation) -> Self {
        Self {
            attachments: into_all(m.attachments),
            ingress_addrs: addrs(&m.ingress_addrs),
            ports: into_all(m.ports),
        }
    }
}

impl TryFrom<pb::TaskAllocation> for model::TaskAllocation {
    type Error = Malformed;

    fn try_from(p: pb::TaskAllocation) -> Result<Self, Malformed> {
        Ok(Self {
            attachments: try_all(p.attachments)?,
            ingress_addrs: parse_all("ingress_addrs", &p.ingress_addrs)?,
            ports: try_all(p.ports)?,
        })
    }
}

impl From<model::TaskStatus> for pb::TaskStatus {
    fn from(m: model::TaskStatus) -> Self {
        Self {
            state: m.state.into(),
            at: m.at.0,
            message: m.message,
            err: m.err,
            container_id: m.container_id,
            pid: m.pid,
            exit_code: m.exit_code,
            ipv4_only: m.ipv4_only,
            ipv4_only_by_mesh: m.ipv4_only_by_mesh,
            ports: into_all(m.ports),
        }
    }
}

impl TryFrom<pb::TaskStatus> for model::TaskStatus {
    type Error = Malformed;

    fn try_from(p: pb::TaskStatus) -> Result<Self, Malformed> {
        Ok(Self {
            state: model::TaskState::from_wire(p.state)?,
            at: Timestamp(p.at),
            message: p.message,
            err: p.err,
            container_id: p.container_id,
            pid: p.pid,
            exit_code: p.exit_code,
            ipv4_only: p.ipv4_only,
            ipv4_only_by_mesh: p.ipv4_only_by_mesh,
            ports: try_all(p.ports)?,
        })
    }
}

impl From<model::Restarts> for pb::Restarts {
    fn from(m: model::Restarts) -> Self {
        Self { count: m.count, recent: m.recent.into_iter().map(|at| at.0).collect() }
    }
}

impl From<pb::Restarts> for model::Restarts {
    fn from(p: pb::Restarts) -> Self {
        Self { count: p.count, recent: p.recent.into_iter().map(Timestamp).collect() }
    }
}

impl From<model::Task> for pb::Task {
    fn from(m: model::Task) -> Self {
        Self {
            id: m.id.to_string(),
            meta: Some(m.meta.into()),
            service_id: m.service_id.to_string(),
            service_name: m.service_name,
            slot: m.slot,
            spec: Some(m.spec.into()),
            spec_version: m.spec_version.0,
            allocation: m.allocation.map(Into::into),
            node_id: text(&m.node_id),
            desired: m.desired.into(),
            status: Some(m.status.into()),
            conditions: into_all(m.conditions),
            start_after: m.start_after.0,
            running_at: m.running_at.0,
            ended_at: m.ended_at.0,
            attached_container: text(&m.attached_container),
            job: m.job,
            generic_resources: m.generic_resources.into(),
            log_driver: m.log_driver.map(Into::into),
            evicted_in: m.evicted_in.0,
            restarts: m.restarts.map(Into::into),
        }
    }
}

impl TryFrom<pb::Task> for model::Task {
    type Error = Malformed;

    fn try_from(p: pb::Task) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse("task id", &p.id)?,
            meta: meta(p.meta),
            service_id: parse("task's service id", &p.service_id)?,
            service_name: p.service_name,
            slot: p.slot,
            spec: need("task spec", p.spec)?.try_into()?,
            spec_version: model::Revision(p.spec_version),
            allocation: try_opt(p.allocation)?,
            node_id: parse_opt("task's node id", &p.node_id)?,
            desired: model::TaskState::from_wire(p.desired)?,
            status: try_opt(p.status)?.unwrap_or_default(),
            conditions: into_all(p.conditions),
            start_after: Timestamp(p.start_after),
            running_at: Timestamp(p.running_at),
            ended_at: Timestamp(p.ended_at),
            attached_container: parse_opt("attached_container", &p.attached_container)?,
            job: p.job,
            generic_resources: p.generic_resources.into(),
            log_driver: p.log_driver.map(Into::into),
            evicted_in: model::Revision(p.evicted_in),
            restarts: p.restarts.map(Into::into),
        })
    }
}
