//! Moves what cannot run on both sides at once: it stops, gets its volumes and ports, and starts.

use std::{collections::BTreeSet, time::Duration};

use docker_api::takeover::VolumeRequest;
use proto::model::{HandoverStep, Side};

use super::{
    about, found,
    group::{Mover, of_container, of_service},
    readiness::Watch,
    record::{ContainerMove, Group, ServiceMove, VolumeId},
    retry,
    survey::Volume,
    together,
};
use crate::{exit::Failure, output};

/// Those that have to be stopped before any of them starts again, because they share volumes or wait for each other.
#[derive(Default)]
pub struct Unit<'a> {
    services: Vec<&'a ServiceMove>,
    containers: Vec<&'a ContainerMove>,
    volumes: BTreeSet<&'a VolumeId>,
}

impl<'a> Unit<'a> {
    fn is_tied_to(&self, other: &Self) -> bool {
        let waits =
            |one: &ContainerMove, other: &ContainerMove| waits_for(one, other) || waits_for(other, one);
        !self.volumes.is_disjoint(&other.volumes)
            || self.containers.iter().any(|one| other.containers.iter().any(|other| waits(one, other)))
    }

    /// Its containers in sets that start together, each after the one before.
    fn waves(&self) -> Vec<Vec<&'a ContainerMove>> {
        let mut waves = Vec::new();
        let mut rest = self.containers.clone();
        while !rest.is_empty() {
            let (blocked, free): (Vec<_>, Vec<_>) =
                rest.iter().partition(|container| rest.iter().any(|other| waits_for(container, other)));
            if free.is_empty() {
                // They wait in a circle.
                waves.push(blocked);
                break;
            }
            waves.push(free);
            rest = blocked;
        }
        waves
    }
}

fn waits_for(container: &ContainerMove, other: &ContainerMove) -> bool {
    container.machine == other.machine && container.after.contains(&other.name)
}

pub fn units(group: &Group) -> Vec<Unit<'_>> {
    let services = group.services.iter().filter(|service| service.stops_first).map(|service| Unit {
        services: vec![service],
        volumes: service.volumes.iter().collect(),
        ..Unit::default()
    });
    let containers = group.containers.iter().map(|container| Unit {
        containers: vec![container],
        volumes: container.volumes.iter().collect(),
        ..Unit::default()
    });
    let volumes = group.volumes.iter().map(|volume| Unit { volumes: [volume].into(), ..Unit::default() });
    let mut units: Vec<Unit<'_>> = Vec::new();
    for mut unit in services.chain(containers).chain(volumes) {
        let tied: Vec<Unit<'_>> = units.extract_if(.., |other| unit.is_tied_to(other)).collect();
        for other in tied {
            unit.services.extend(other.services);
            unit.containers.extend(other.containers);
            unit.volumes.extend(other.volumes);
        }
        units.push(unit);
    }
    units
}

impl Mover<'_> {
    pub(super) async fn swap(&self, group: &Group, unit: &Unit<'_>) -> Result<(), Failure> {
        let (from, to) = (group.to.other(), group.to);
        let services =
            unit.services.iter().filter(|service| service.running > 0).map(|service| service.name.as_str());
        let names: Vec<&str> =
            services.chain(unit.containers.iter().map(|container| container.name.as_str())).collect();
        if !names.is_empty() {
            output::line(&format!(
                "{}: stopping {} in {from}, to start in {to}",
                group.name,
                names.join(", ")
            ));
        }
        let services =
            together(&unit.services, async |s| self.retire_service(from, s).await.map_err(of_service(s)));
        let containers = async {
            for wave in unit.waves().iter().rev() {
                together(wave, async |c| self.stop_container(from, c).await.map_err(of_container(c))).await?;
            }
            Ok(())
        };
        let (services, containers) = futures::future::join(services, containers).await;
        services.and(containers)?;
        together(&unit.volumes, async |volume| self.move_volume(to, volume).await).await?;

        // The others cannot reach these on the old side any more, so those that are ready go with them.
        let mut switched = self.running(to, &group.overlapping()).await?;
        switched.extend(&unit.services);
        self.hand_over(HandoverStep::Switch(to), &switched).await?;

        together(&unit.services, async |s| self.start_service(to, s).await.map_err(of_service(s))).await?;
        let mut earlier = Vec::new();
        for wave in unit.waves() {
            // One that is not ready by then may be waiting for a later one. The next step decides.
            let _ = Watch::begin(self, to, &[], &earlier)
                .await?
                .until_ready(self.ready_timeout, Duration::ZERO)
                .await;
            together(&wave, async |c| self.start_container(to, c).await.map_err(of_container(c))).await?;
            earlier.extend(wave);
        }
        Ok(())
    }

    async fn move_volume(&self, to: Side, (id, name): &VolumeId) -> Result<(), Failure> {
        let machine = self.machines.get(id)?;
        for side in [to.other(), to] {
            let volume: Option<Volume> = found(machine.client(side).get(&["volumes", name]).json().await)?;
            if volume.is_some_and(|volume| !volume.has_own_files()) {
                return Ok(());
            }
        }
        let request = VolumeRequest { to, only_precopy: false };
        // A node that has just come back may still be stopping its task.
        let moved =
            retry(async || machine.rn.post(&["rn", "takeover", "volumes", name]).body(&request).done().await);
        moved.await.map_err(about(&machine.name))
    }
}
