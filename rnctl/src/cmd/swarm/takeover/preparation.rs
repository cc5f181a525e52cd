//! All that takes long or may be refused, while nothing has stopped.

use docker_api::takeover::{ImageRequest, VolumeRequest};
use proto::model::Side;

use super::{
    about, found,
    group::{Mover, of_container, of_service},
    machines::Machine,
    record::{Group, Scale, ServiceMove, VolumeId},
    survey::Volume,
};
use crate::{cmd::service::image::AUTH, exit::Failure, view::service::image_of};

impl Mover<'_> {
    pub(super) async fn prepare(&self, group: &mut Group) -> Result<(), Failure> {
        let (from, to) = (group.to.other(), group.to);
        for service in &group.services {
            self.share_ports(from, service).await?;
            self.provide_images(to, service).await.map_err(of_service(service))?;
            self.keep_anonymous_volumes(from, service).await.map_err(of_service(service))?;
        }
        for volume in group.all_volumes() {
            self.provide_volume(to, &volume).await?;
        }
        for service in &mut group.services {
            if self.provide_service(to, service).await.map_err(of_service(service))? {
                service.is_outdated[to] = false;
            }
        }
        for container in &mut group.containers {
            let id = self.provide_container(to, container).await.map_err(of_container(container))?;
            container.is_outdated[to] = false;
            container.ids[to] = Some(id);
        }
        Ok(())
    }

    /// Gives the side the service's images, each under the name by which its tasks ask for it.
    pub(super) async fn provide_images(&self, to: Side, service: &ServiceMove) -> Result<(), Failure> {
        let Some(definition) = &service.definition else { return Ok(()) };
        let name = image_of(&definition.task_template);
        let provided = self.machines.each(async |machine| {
            if let Some(id) = service.images.get(&machine.id) {
                found(copy_image(machine, to, id, name).await)?;
            }
            let is_needed = service.scale != Scale::Finished
                && service.running > 0
                && service.placement.contains(&machine.id);
            if is_needed && !has_image(machine, to, name).await? {
                self.pull(machine, to, service, name).await?;
            }
            Ok(())
        });
        provided.await.map(drop)
    }

    async fn pull(
        &self,
        machine: &Machine,
        to: Side,
        service: &ServiceMove,
        name: &str,
    ) -> Result<(), Failure> {
        let daemon = machine.client(to);
        let mut request = daemon.post(&["images", "create"]).query("fromImage", name);
        if let Some(auth) = self.registry_auth(to.other(), &service.name).await? {
            request = request.header(AUTH, &auth);
        }
        let mut why = String::new();
        match request.lines::<serde_json::Value>().await {
            Ok(mut lines) => {
                while let Some(line) = lines.next().await? {
                    why += line["error"].as_str().unwrap_or_default();
                }
            }
            Err(failure) => why = failure.to_string(),
        }
        if has_image(machine, to, name).await? {
            return Ok(());
        }
        Err(Failure::local(format!("{to} does not have its image {name}, and cannot pull it: {why}")))
    }

    /// Creates a volume on the side, and copies its files if they cannot be renamed.
    async fn provide_volume(&self, to: Side, (id, name): &VolumeId) -> Result<(), Failure> {
        let machine = self.machines.get(id)?;
        let provide = async {
            let volume: Option<Volume> =
                found(machine.client(to.other()).get(&["volumes", name]).json().await)?;
            let Some(volume) = volume else { return Ok(()) };
            machine.client(to).post(&["volumes", "create"]).body(&volume).done().await?;
            if !volume.has_own_files() {
                return Ok(());
            }
            let request = VolumeRequest { to, only_precopy: true };
            machine.rn.post(&["rn", "takeover", "volumes", name]).body(&request).done().await
        };
        provide.await.map_err(about(format!("volume {name} on {}", machine.name)))
    }
}

pub async fn copy_image(machine: &Machine, to: Side, id: &str, name: &str) -> Result<(), Failure> {
    let request =
        ImageRequest { to, id: id.to_owned(), name: Some(name.to_owned()).filter(|name| name != id) };
    machine.rn.post(&["rn", "takeover", "images"]).body(&request).done().await
}

async fn has_image(machine: &Machine, side: Side, name: &str) -> Result<bool, Failure> {
    Ok(found(machine.client(side).get(&["images", name, "json"]).done().await)?.is_some())
}
