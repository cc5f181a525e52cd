//! Whether the other side's node of a machine can take the task that runs there.

use docker_api::{node::DockerNode, service::spec::ServiceSpec};
use proto::model::{Side, plugin_name};

use super::{
    super::{
        definition::{Shape, operands},
        record::MachineId,
        survey::{Container, Inventory},
    },
    member::Situation,
};

/// The command line of a side.
pub fn client(side: Side) -> &'static str {
    match side {
        Side::Docker => "docker",
        Side::Rn => "rnctl",
    }
}

/// The labels of nodes that a service's constraints name.
pub fn label_keys(spec: &ServiceSpec) -> Vec<String> {
    let constraints = Shape::of(spec).constraints;
    let keys =
        constraints.iter().filter_map(|constraint| operands(constraint)?.0.strip_prefix("node.labels."));
    keys.map(str::to_owned).collect()
}

/// Why a container could not start again on its machine.
pub fn missing_path(machine: &Inventory, container: &Container) -> Option<String> {
    let path = container.binds().find(|path| machine.missing_paths.contains(*path))?;
    Some(format!("it mounts {path}, which {} does not have any more", machine.name))
}

/// Why the task that runs on a machine could not start there on the other side.
pub fn obstacle(situation: &Situation<'_>, id: &MachineId, spec: &ServiceSpec) -> Option<String> {
    let Situation { survey, from, to, .. } = *situation;
    let machine = survey.machines.get(id)?;
    let (name, source, target) = (&machine.name, &machine.engines[from], &machine.engines[to].info);
    let is_brought = |setting: &str| machine.settings.added.contains(setting);

    let mut running = source.tasks_of(&spec.name).filter(|task| task.runs());
    if let Some(why) = running.find_map(|task| missing_path(machine, task)) {
        return Some(why);
    }
    let log_driver = spec.task_template.log_driver.as_ref().map(|driver| driver.name.as_str());
    let is_known = |driver: &str| {
        let name = plugin_name(driver);
        ["", "none"].contains(&driver) || target.plugins.log.iter().any(|known| plugin_name(known) == name)
    };
    if let Some(driver) = log_driver.filter(|driver| !is_known(driver)) {
        return Some(format!("{to} has no log driver {driver} on {name}; install its plugin"));
    }
    let mut reservations = spec.task_template.resources.iter().flat_map(|resources| &resources.reservations);
    if reservations.any(|reserved| !reserved.generic_resources.is_empty())
        && target.generic_resources.len() < source.info.generic_resources.len()
        && !is_brought("node-generic-resources")
    {
        return Some(format!(
            "it reserves generic resources; give {to} the setting node-generic-resources on {name}"
        ));
    }
    let constraints = Shape::of(spec).constraints;
    let keys: Vec<&str> = constraints.iter().filter_map(|constraint| Some(operands(constraint)?.0)).collect();
    for key in keys.iter().filter_map(|key| key.strip_prefix("engine.labels.")) {
        let label =
            |labels: &[String]| labels.iter().find(|label| label.split('=').next() == Some(key)).cloned();
        if label(&source.info.labels) != label(&target.labels) && !is_brought("labels") {
            return Some(format!(
                "it is placed by engine.labels.{key}; give {to}'s daemon on {name} the same label"
            ));
        }
    }
    // One that has not joined yet will be like Docker's.
    let (ours, theirs) = survey.node_of(from, id).zip(survey.node_of(to, id))?;
    node_obstacle(ours, theirs, &keys, to)
}

/// A constraint that one node meets holds for the other too if they have the same value. A label that is missing is brought.
fn node_obstacle(source: &DockerNode, target: &DockerNode, keys: &[&str], to: Side) -> Option<String> {
    let name = &target.description.hostname;
    let advice = |problem: &str, flag: String| {
        Some(format!("node {name} {problem} in {to}: {} node update {flag} {name}", client(to)))
    };
    if target.spec.availability == "drain" {
        return advice("is drained", "--availability active".into());
    }
    if keys.contains(&"node.role") && source.spec.role != target.spec.role {
        return advice("has another role", format!("--role {}", source.spec.role));
    }
    keys.iter().filter_map(|key| key.strip_prefix("node.labels.")).find_map(|key| {
        let theirs = target.spec.labels.get(key)?;
        match source.spec.labels.get(key) {
            Some(ours) if ours == theirs => None,
            Some(ours) => advice(&format!("has {key}={theirs}"), format!("--label-add {key}={ours}")),
            None => advice(&format!("has {key}={theirs}"), format!("--label-rm {key}")),
        }
    })
}
