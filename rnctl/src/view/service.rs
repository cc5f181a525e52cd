//! Formats services.

use docker_api::service::{
    Service,
    endpoint::PortConfig,
    reach,
    spec::{Mode, TaskSpec},
};
use proto::{error::ApiError, model::ConditionCode};

use super::{Object, label_list, port};
use crate::output::{
    listing::{Listing, Row},
    short_id,
};

/// `service ls` and `stack services`.
pub const LISTING: Listing = Listing {
    table: "{{.ID}}\\t{{.Name}}\\t{{.Mode}}\\t{{.Replicas}}\\t{{.Image}}\\t{{.Ports}}",
    quiet: "{{.ID}}",
    configured: |c| c.services_format,
    headings: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Mode", "MODE"),
        ("Replicas", "REPLICAS"),
        ("Image", "IMAGE"),
        ("Ports", "PORTS"),
    ],
};

/// The mode as shown by `service ls`.
pub fn mode(mode: &Mode) -> &'static str {
    match mode {
        Mode { global: Some(_), .. } => "global",
        Mode { replicated_job: Some(_), .. } => "replicated job",
        Mode { global_job: Some(_), .. } => "global job",
        _ => "replicated",
    }
}

/// Its published ports: the final ones or, before the managers have chosen them, the requested ones.
pub fn ports(service: &Service) -> &[PortConfig] {
    match service.endpoint.ports.as_slice() {
        [] => service.spec.endpoint_spec.as_ref().map_or(&[], |spec| &spec.ports),
        chosen => chosen,
    }
}

/// The image of its tasks.
pub fn image_of(task: &TaskSpec) -> &str {
    task.container_spec.as_ref().map_or("", |container| &container.image)
}

/// An image without its digest.
pub fn image(reference: &str) -> &str {
    reference.split_once('@').map_or(reference, |(name, _)| name)
}

/// How many tasks of a job must complete; `None` if it is not a job. For a global job, this is the number of its tasks.
pub fn job_total(service: &Service) -> Option<u64> {
    let status = service.service_status.unwrap_or_default();
    match &service.spec.mode {
        Mode { replicated_job: Some(job), .. } => job.total_completions.or(job.max_concurrent).or(Some(1)),
        Mode { global_job: Some(_), .. } => Some(status.desired_tasks + status.completed_tasks),
        _ => None,
    }
}

/// A row of the list.
///
/// # Errors
/// One of its ports is not valid.
pub fn row(service: &Service, whole_id: bool) -> Result<Row, ApiError> {
    let spec = &service.spec;
    let status = service.service_status.unwrap_or_default();
    let most = spec.task_template.placement.as_ref().map_or(0, |p| p.max_replicas);
    let mut replicas = format!("{}/{}", status.running_tasks, status.desired_tasks);
    match (job_total(service), most) {
        (Some(total), _) => replicas += &format!(" ({}/{total} completed)", status.completed_tasks),
        (None, 0) => {}
        (None, most) => replicas += &format!(" (max {most} per node)"),
    }
    // The tasks that run are not of the image that the row shows.
    if service
        .rn
        .iter()
        .flat_map(|rn| &rn.conditions)
        .any(|c| c.code == ConditionCode::UpdateStalled.as_str())
    {
        replicas += " (update stalled)";
    }
    Ok(Object::default()
        .with("ID", if whole_id { &service.id } else { short_id(&service.id) })
        .with("Name", spec.name.as_str())
        .with("Mode", mode(&spec.mode))
        .with("Replicas", replicas)
        .with("Image", image(image_of(&spec.task_template)))
        .with("Ports", port::ingress(&reach::ports(ports(service), &spec.labels)?))
        .with("Labels", label_list(&spec.labels))
        .build())
}
