//! A command that waits and exits with 0 has done what it says.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value as Json;

use crate::chaos::{
    ledger::{Key, Value},
    survey::items,
    workload::Change,
    world::World,
};

/// Asks the manager that has taken the command. A task may have failed since, so it counts if it has ever run.
pub fn command_has_done_what_it_says(world: &World, change: &Change) -> Result<()> {
    let (services, tasks) = (world.get(change.host, "/services")?, world.get(change.host, "/tasks")?);
    for (key, value) in &change.writes {
        let (Key::Replicas(name) | Key::Revision(name), Value::Number(number)) = (key, value) else {
            continue;
        };
        let service = items(&services).find(|service| service["Spec"]["Name"] == **name);
        let own =
            items(&tasks).filter(|task| service.is_some_and(|service| service["ID"] == task["ServiceID"]));
        let own: Vec<&Json> = own.collect();
        let kept = match key {
            Key::Revision(_) => {
                service.context("it does not exist").and_then(|s| is_updated(s, &own, *number))
            }
            _ => is_scaled(&own, *number),
        };
        kept.with_context(|| format!("violated: a command that exits 0 has done what it says: {name}"))?;
    }
    Ok(())
}

fn is_updated(service: &Json, tasks: &[&Json], revision: usize) -> Result<()> {
    let variable = format!("REVISION={revision}");
    let has_it = |spec: &Json| items(&spec["ContainerSpec"]["Env"]).any(|entry| *entry == *variable);
    ensure!(has_it(&service["Spec"]["TaskTemplate"]), "its spec lacks {variable}");
    for task in tasks.iter().filter(|task| task["DesiredState"] == "running") {
        ensure!(has_it(&task["Spec"]), "task {} lacks {variable}", task["ID"]);
    }
    Ok(())
}

fn is_scaled(tasks: &[&Json], replicas: usize) -> Result<()> {
    let slots = |is_counted: fn(&Json) -> bool| -> BTreeSet<u64> {
        tasks.iter().filter(|task| is_counted(task)).filter_map(|task| task["Slot"].as_u64()).collect()
    };
    let wanted = slots(|task| task["DesiredState"] == "running");
    let started = slots(|task| {
        task["Status"]["ContainerStatus"]["ContainerID"].as_str().is_some_and(|id| !id.is_empty())
    });
    ensure!(wanted.len() <= replicas, "slots {wanted:?} are to run, not {replicas}");
    ensure!(started.len() >= replicas, "only slots {started:?} of {replicas} have run");
    Ok(())
}
