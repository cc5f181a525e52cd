//! Containers that were started by hand. They are created anew with their volumes, as `compose up --force-recreate` does, and
//! Docker's stay, stopped.

use std::path::Path;

use docker_api::network::NetworkInspect;
use proto::model::{OPTION_BRIDGE_NAME, Side};
use serde_json::{Map, Value, json};

use super::{
    found,
    group::Mover,
    machines::Machine,
    objects,
    record::ContainerMove,
    survey::{Change, Container, Details, Inventory},
};
use crate::{
    cmd::stack::import::{convert, make},
    exit::Failure,
    output::{self, short_id},
};

/// Where programs keep what they can do without.
const TRANSIENT_PATHS: [&str; 8] =
    ["/tmp", "/run", "/var/run", "/var/tmp", "/var/cache", "/var/log", "/var/lock", "/dev"];
/// What runtimes create for their own mounts.
const RUNTIME_PATHS: [&str; 4] = ["/proc", "/sys", "/sbin/docker-init", "/usr/sbin/docker-init"];

/// The networks of an inspected container, with its endpoints.
pub fn networks(inspected: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let networks = inspected["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
    networks.map(|(name, endpoint)| (name.as_str(), endpoint))
}

/// A file that the container has changed, and that a new container would lack. Pure.
pub fn own_file<'a>(container: &Container, changes: &'a [Change]) -> Option<&'a str> {
    let mount_points = container.mounts.iter().map(|mount| mount.destination.as_str());
    let ignored: Vec<&str> = TRANSIENT_PATHS.into_iter().chain(RUNTIME_PATHS).chain(mount_points).collect();
    let paths = || changes.iter().map(|change| change.path.as_str());
    // A directory is listed because something in it has changed.
    let is_parent = |path: &str| paths().any(|other| other != path && Path::new(other).starts_with(path));
    paths().find(|path| !ignored.iter().any(|dir| Path::new(path).starts_with(dir)) && !is_parent(path))
}

/// Why a container cannot move. Pure.
pub fn obstacle(listed: &Container, details: &Details, machine: &Inventory) -> Option<String> {
    let host = &details.inspected["HostConfig"];
    let joins_another = |key: &&str| host[*key].as_str().is_some_and(|mode| mode.starts_with("container:"));
    let refers_to_another = ["NetworkMode", "PidMode", "IpcMode"].iter().any(joins_another)
        || ["Links", "VolumesFrom"]
            .iter()
            .any(|key| host[*key].as_array().is_some_and(|all| !all.is_empty()));
    let is_referred_to = machine.details.values().any(|other| {
        let host = other.inspected["HostConfig"].to_string();
        [format!("container:{}", listed.id), format!("\"/{}:", listed.name())]
            .iter()
            .any(|text| host.contains(text))
    });
    let local = networks(&details.inspected).filter_map(|(name, endpoint)| {
        Some((
            machine.networks.iter().find(|network| network.name == name && network.scope == "local")?,
            endpoint,
        ))
    });
    let mut reasons = local.filter_map(|(NetworkInspect { name, driver, .. }, endpoint)| {
        let has_address =
            ["IPv4Address", "IPv6Address"].iter().any(|key| endpoint["IPAMConfig"][*key].as_str() > Some(""));
        match driver.as_str() {
            "bridge" | "host" | "null" if !has_address => None,
            "bridge" => Some(format!("it has a fixed address on {name}, whose subnet Docker keeps")),
            _ => Some(format!("its network {name} has the driver {driver}, and Docker keeps its addresses")),
        }
    });
    if host["AutoRemove"] == true {
        Some("Docker would remove it when it stops (--rm)".into())
    } else if listed.state == "paused" {
        Some("it is paused".into())
    } else if refers_to_another || is_referred_to {
        Some("it shares a namespace, a link or --volumes-from with another container".into())
    } else if machine.rn_containers.contains(listed.name()) {
        Some("rn has a container of that name already".into())
    } else {
        reasons.next()
    }
}

/// The request that creates an inspected container again. Pure.
fn definition(inspected: &Value, listed: &Container, image: &str) -> Value {
    let short = Value::from(short_id(&listed.id));
    let (mut body, mut host) = (inspected["Config"].clone(), inspected["HostConfig"].clone());
    body["Image"] = image.into();
    if body["Hostname"] == short {
        body["Hostname"] = "".into();
    }

    let mut endpoints = Map::new();
    for (name, endpoint) in networks(inspected) {
        let aliases: Vec<&Value> =
            endpoint["Aliases"].as_array().into_iter().flatten().filter(|alias| **alias != short).collect();
        let (addresses, options) = (&endpoint["IPAMConfig"], &endpoint["DriverOpts"]);
        endpoints
            .insert(name.into(), json!({"Aliases": aliases, "IPAMConfig": addresses, "DriverOpts": options}));
        if host["NetworkMode"] == endpoint["NetworkID"] {
            host["NetworkMode"] = name.into();
        }
    }
    body["NetworkingConfig"] = json!({ "EndpointsConfig": endpoints });

    // Clients know the ports that Docker has chosen.
    for (port, bindings) in host["PortBindings"].as_object_mut().into_iter().flatten() {
        for binding in
            bindings.as_array_mut().into_iter().flatten().filter(|binding| binding["HostPort"] == "")
        {
            binding["HostPort"] = inspected["NetworkSettings"]["Ports"][port][0]["HostPort"].clone();
        }
    }

    // Anonymous volumes come under the names that they have.
    let mut mounts = host["Mounts"].as_array().cloned().unwrap_or_default();
    mounts.retain(|mount| mount["Type"] != "volume" || mount["Source"].as_str() > Some(""));
    let binds =
        host["Binds"].as_array().into_iter().flatten().filter_map(|bind| bind.as_str()?.split(':').next());
    let named: Vec<String> =
        binds.chain(mounts.iter().filter_map(|mount| mount["Source"].as_str())).map(String::from).collect();
    mounts.extend(listed.volumes().filter(|volume| !named.contains(&volume.name)).map(|volume| {
        json!({"Type": "volume", "Source": volume.name, "Target": volume.destination, "ReadOnly": !volume.is_writable})
    }));
    host["Mounts"] = mounts.into();
    body["HostConfig"] = host;
    body
}

async fn find(machine: &Machine, side: Side, name: &str) -> Result<Option<Container>, Failure> {
    Ok(Container::list(&machine.client(side), true)
        .await?
        .into_iter()
        .find(|container| container.name() == name))
}

/// A local network gets another subnet and device, since Docker keeps its own.
async fn bring_network(machine: &Machine, name: &str) -> Result<(), Failure> {
    let theirs: NetworkInspect = machine.client(Side::Docker).get(&["networks", name]).json().await?;
    let ours: Vec<NetworkInspect> = machine.rn.get(&["networks"]).json().await?;
    if theirs.scope != "local" || ours.iter().any(|network| network.name == name) {
        return Ok(());
    }
    let mut request = convert::with_free_subnets(objects::network(&theirs).map_err(Failure::local)?);
    request.options.remove(OPTION_BRIDGE_NAME);
    make::network(&machine.rn, &request).await
}

impl Mover<'_> {
    /// Creates it in rn, with its image and its local networks.
    pub(super) async fn create_container(&self, container: &ContainerMove) -> Result<(), Failure> {
        let (machine, name) = (self.machines.get(&container.machine)?, container.name.as_str());
        if find(machine, Side::Rn, name).await?.is_some() {
            return Ok(());
        }
        let docker = machine.client(Side::Docker);
        let listed = find(machine, Side::Docker, name)
            .await?
            .ok_or_else(|| Failure::local("it has been removed in Docker"))?;
        let inspected: Value = docker.get(&["containers", &listed.id, "json"]).json().await?;
        for (network, _) in networks(&inspected) {
            bring_network(machine, network).await?;
        }
        let copy: Value =
            machine.rn.post(&["rn", "takeover", "images"]).query("name", &listed.image_id).json().await?;
        // Its tag may have gone to a newer image.
        let tag = inspected["Config"]["Image"].as_str().unwrap_or_default();
        let tagged: Option<Value> = found(machine.rn.get(&["images", tag, "json"]).json().await)?;
        let image = if tagged.is_some_and(|image| image["Id"] == copy["Id"]) {
            Some(tag)
        } else {
            copy["Id"].as_str()
        };
        let body = definition(&inspected, &listed, image.unwrap_or_default());
        machine.rn.post(&["containers", "create"]).query("name", name).body(&body).done().await
    }

    pub(super) async fn stop_container(&self, side: Side, container: &ContainerMove) -> Result<(), Failure> {
        let machine = self.machines.get(&container.machine)?;
        let (Some(Container { id, .. }), daemon) =
            (find(machine, side, &container.name).await?, machine.client(side))
        else {
            return Ok(());
        };
        daemon
            .post(&["containers", &id, "update"])
            .body(&json!({"RestartPolicy": {"Name": "no"}}))
            .done()
            .await?;
        daemon.post(&["containers", &id, "stop"]).done().await
    }

    pub(super) async fn start_container(&self, side: Side, container: &ContainerMove) -> Result<(), Failure> {
        let (daemon, name) = (self.machines.get(&container.machine)?.client(side), container.name.as_str());
        daemon
            .post(&["containers", name, "update"])
            .body(&json!({"RestartPolicy": container.restart_policy}))
            .done()
            .await?;
        daemon.post(&["containers", name, "start"]).done().await
    }

    /// Its `State`, as inspected.
    pub(super) async fn container_state(
        &self,
        side: Side,
        container: &ContainerMove,
    ) -> Result<Value, Failure> {
        let daemon = self.machines.get(&container.machine)?.client(side);
        Ok(daemon.get(&["containers", &container.name, "json"]).json::<Value>().await?["State"].take())
    }

    /// Removes rn's container, unless it has written files that Docker's does not have.
    pub(super) async fn remove_container(&self, container: &ContainerMove) -> Result<(), Failure> {
        let (machine, name) = (self.machines.get(&container.machine)?, &container.name);
        let Some(listed) = find(machine, Side::Rn, name).await? else { return Ok(()) };
        let Details { changes, .. } = Details::read(&machine.rn, &listed.id).await?;
        let Some(path) = own_file(&listed, &changes) else {
            return machine.rn.delete(&["containers", &listed.id]).done().await;
        };
        let kept = format!("{name}-{}", short_id(&listed.id));
        output::line(&format!(
            "{name} has written {path} outside its volumes; rn keeps it on {} as {kept}.",
            machine.name
        ));
        machine.rn.post(&["containers", &listed.id, "rename"]).query("name", kept).done().await
    }
}
