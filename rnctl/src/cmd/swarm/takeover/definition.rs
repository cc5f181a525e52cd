//! A service's definition in a form that fits either swarm, and how a service is parked: it keeps its definition, and has no replicas
//! or a constraint that no node meets. Pure.

use docker_api::service::{
    Service,
    spec::{Replicated, ServiceSpec},
};
use proto::model::{HAS_RUN, Side};

use super::survey::Survey;
use crate::cmd::stack::import::convert::{self, Ids};

const PARKED: &str = "node.id==parked-by-takeover";

/// How many tasks a service has, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shape {
    pub replicas: Option<u64>,
    pub constraints: Vec<String>,
}

impl Shape {
    pub fn of(spec: &ServiceSpec) -> Self {
        let constraints =
            spec.task_template.placement.as_ref().map(|placement| placement.constraints.clone());
        let replicas = spec.mode.replicated.as_ref().map(|mode| mode.replicas.unwrap_or(1));
        Self { replicas, constraints: constraints.unwrap_or_default() }
    }

    pub fn is_parked(&self) -> bool {
        self.replicas == Some(0) || self.constraints.iter().any(|constraint| constraint == PARKED)
    }

    pub fn parked(mut self) -> Self {
        match self.replicas {
            Some(_) => self.replicas = Some(0),
            None if self.is_parked() => {}
            None => self.constraints.push(PARKED.into()),
        }
        self
    }

    pub fn apply(self, spec: &mut ServiceSpec) {
        if self.replicas.is_some() {
            spec.mode.replicated = Some(Replicated { replicas: self.replicas });
        }
        if spec.task_template.placement.is_some() || !self.constraints.is_empty() {
            spec.task_template.placement.get_or_insert_default().constraints = self.constraints;
        }
    }
}

pub fn is_parked(spec: &ServiceSpec) -> bool {
    Shape::of(spec).is_parked()
}

/// `spec` of a service, with names for networks, secrets and configs, and with the ids that nodes have in Docker.
///
/// # Errors
/// Why it cannot be created in the other swarm.
pub fn portable(
    survey: &Survey,
    side: Side,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<ServiceSpec, String> {
    let mut spec = spec.clone();
    spec.labels.remove(HAS_RUN);
    let mut shape = Shape::of(&spec);
    let was_parked = shape.constraints.extract_if(.., |constraint| constraint == PARKED).count() > 0;
    shape.apply(&mut spec);
    let ids =
        Ids::with_nodes(&survey.swarms[side], |node| Some(survey.machine_of(side, &node.id)?.0.clone()));
    let mut spec = convert::service(&Service { spec, ..service.clone() }, &ids)?;
    if was_parked {
        Shape::of(&spec).parked().apply(&mut spec);
    }
    Ok(spec)
}

/// What differs between two portable definitions, apart from their shapes, in words for a plan.
pub fn differences(one: &ServiceSpec, other: &ServiceSpec) -> Vec<&'static str> {
    let (one, other) = (without_shape(one), without_shape(other));
    let container = |spec: &ServiceSpec| spec.task_template.container_spec.clone().unwrap_or_default();
    let (a, b) = (container(&one), container(&other));
    let parts = [
        ("image", a.image != b.image),
        ("command", a.command != b.command || a.args != b.args),
        ("environment", a.env != b.env),
        ("secrets", a.secrets != b.secrets),
        ("configs", a.configs != b.configs),
        ("mounts", a.mounts != b.mounts),
        ("networks", one.task_template.networks != other.task_template.networks),
        ("ports", one.endpoint_spec != other.endpoint_spec),
        ("labels", one.labels != other.labels),
    ];
    let mut named: Vec<&str> =
        parts.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part).collect();
    if named.is_empty() && one != other {
        named.push("options");
    }
    named
}

fn without_shape(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.mode.replicated = None;
    spec.task_template.force_update = 0;
    // A dockerd drops the members that it does not know, which a newer client sends with their defaults.
    let privileges =
        spec.task_template.container_spec.as_mut().and_then(|container| container.privileges.as_object_mut());
    privileges.into_iter().for_each(|privileges| privileges.retain(|_, value| *value != false));
    spec.task_template.placement.get_or_insert_default().constraints.clear();
    spec
}

/// The key of a constraint, and its value.
pub fn operands(constraint: &str) -> Option<(&str, &str)> {
    let (key, value) = constraint.split_once("==").or_else(|| constraint.split_once("!="))?;
    Some((key.trim(), value.trim()))
}
