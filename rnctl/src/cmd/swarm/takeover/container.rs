//! Containers that were started by hand. They are created anew with their volumes, as `compose up --force-recreate` does, and
//! Docker's stay, stopped, for the way back.

use std::path::Path;

use docker_api::{network::NetworkInspect, takeover::ImageRequest};
use proto::model::{BRIDGE_NETWORK, OPTION_BRIDGE_NAME, Side};
use serde_json::{Map, Value, json};

use super::{
    found,
    group::Mover,
    machines::Machine,
    objects,
    record::ContainerMove,
    survey::{Change, Container, Details},
};
use crate::{
    api::Client,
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

    // Clients know the ports that the daemon has chosen, and its default address may have kept others out.
    for (port, bindings) in host["PortBindings"].as_object_mut().into_iter().flatten() {
        let actual = &inspected["NetworkSettings"]["Ports"][port][0];
        for binding in bindings.as_array_mut().into_iter().flatten() {
            if binding["HostPort"] == "" {
                binding["HostPort"] = actual["HostPort"].clone();
            }
            let is_restricted =
                actual["HostIp"].as_str().is_some_and(|ip| !["", "0.0.0.0", "::"].contains(&ip));
            if binding["HostIp"] == "" && is_restricted && binding["HostPort"] == actual["HostPort"] {
                binding["HostIp"] = actual["HostIp"].clone();
            }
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

/// A local network gets another subnet and device, since the other daemon keeps its own.
async fn bring_network(machine: &Machine, to: Side, name: &str) -> Result<(), Failure> {
    let (source, target) = (machine.client(to.other()), machine.client(to));
    // A worker of Docker's forgets an overlay when its last container stops.
    let Some(theirs) = found(source.get(&["networks", name]).json::<NetworkInspect>().await)? else {
        return Ok(());
    };
    let there: Vec<NetworkInspect> = target.get(&["networks"]).json().await?;
    if theirs.scope != "local" || there.iter().any(|network| network.name == name) {
        return Ok(());
    }
    let mut request = convert::with_free_subnets(objects::network(&theirs).map_err(Failure::local)?);
    request.options.remove(OPTION_BRIDGE_NAME);
    if to == Side::Docker {
        // Only recent versions choose an IPv6 subnet by themselves.
        request.enable_ipv6 = None;
    }
    make::network(&target, &request).await
}

/// Frees a container's name. Returns the new one.
async fn set_aside(daemon: &Client, listed: &Container) -> Result<String, Failure> {
    let name = format!("{}-{}", listed.name(), short_id(&listed.id));
    daemon.post(&["containers", &listed.id, "rename"]).query("name", &name).done().await?;
    Ok(name)
}

impl Mover<'_> {
    /// Sees to it that the side has a container that can start, with its image and its local networks. Returns its id.
    pub(super) async fn provide_container(
        &self,
        to: Side,
        container: &ContainerMove,
    ) -> Result<String, Failure> {
        let (machine, name) = (self.machines.get(&container.machine)?, container.name.as_str());
        let (source, target) = (machine.client(to.other()), machine.client(to));
        let original = find(machine, to.other(), name).await?;
        if let Some(there) = find(machine, to, name).await? {
            let is_usable = !container.is_outdated[to] && self.has_its_networks(machine, to, &there).await?;
            if is_usable || there.runs() || original.is_none() {
                return Ok(there.id);
            }
            let kept = set_aside(&target, &there).await?;
            output::line(&format!(
                "{name} is created again in {to}, which keeps the old one on {} as {kept}.",
                machine.name
            ));
        }
        let listed = original.ok_or_else(|| Failure::local("it has been removed on both sides"))?;
        let inspected: Value = source.get(&["containers", &listed.id, "json"]).json().await?;
        for (network, _) in networks(&inspected) {
            bring_network(machine, to, network).await?;
        }
        // Its tag may have gone to a newer image.
        let tag = inspected["Config"]["Image"].as_str().unwrap_or_default();
        let tagged: Option<Value> = found(source.get(&["images", tag, "json"]).json().await)?;
        let is_tagged =
            !listed.image_id.contains(tag) && tagged.is_some_and(|image| image["Id"] == listed.image_id);
        let request =
            ImageRequest { to, id: listed.image_id.clone(), name: is_tagged.then(|| tag.to_owned()) };
        let copy: String = machine.rn.post(&["rn", "takeover", "images"]).body(&request).json().await?;
        let image = request.name.filter(|name| to == Side::Rn || !name.contains('@')).unwrap_or(copy);
        let body = definition(&inspected, &listed, &image);
        let created: Value =
            target.post(&["containers", "create"]).query("name", name).body(&body).json().await?;
        Ok(created["Id"].as_str().unwrap_or_default().to_owned())
    }

    /// A prune removes the networks of stopped containers, which then refer to them for good.
    async fn has_its_networks(
        &self,
        machine: &Machine,
        side: Side,
        listed: &Container,
    ) -> Result<bool, Failure> {
        let daemon = machine.client(side);
        let inspected: Value = daemon.get(&["containers", &listed.id, "json"]).json().await?;
        for (name, endpoint) in networks(&inspected).filter(|(name, _)| *name != BRIDGE_NETWORK) {
            let key = endpoint["NetworkID"].as_str().filter(|id| !id.is_empty()).unwrap_or(name);
            let has = async |daemon: &Client| found(daemon.get(&["networks", key]).done().await);
            if has(&daemon).await?.is_none() && has(&self.machines.manager(side)).await?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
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
        let kept = set_aside(&machine.rn, &listed).await?;
        output::line(&format!(
            "{name} has written {path} outside its volumes; rn keeps it on {} as {kept}.",
            machine.name
        ));
        Ok(())
    }
}
