//! Creates a container: completes and checks its definition, by what this machine has, and stores it.

use std::collections::{BTreeMap, BTreeSet};

use image::{ImagePin, Platform};
use proto::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, ContainerId, ContainerView, CreateOptions, Definition, EndpointSettings, Event,
        EventKind, Level, LogDriver, Mount, MountKind, NetworkMode, OF_CONTAINER, PortConfig, Routing,
        RunState, Timestamp, policy::Policy,
    },
    rules,
};
use runtime::{Claim, Runtime, name_anonymous};

use super::{Containers, add_exposed, discarded_limits, names, naming::name_taken};
use crate::networks::LocalNetworks;

/// A new container.
#[derive(Debug)]
pub struct Created {
    /// Its id.
    pub id: ContainerId,
    /// About options that have no effect.
    pub warnings: Vec<String>,
}

impl Containers {
    /// Creates a container from an image that is present, without starting it.
    ///
    /// # Errors
    /// The definition is not valid, the image is missing, the name is taken, or the disk is full.
    pub fn create(&self, mut definition: Definition, options: CreateOptions) -> Result<Created, ApiError> {
        let _image = complete(self, &mut definition, &options)?;
        let mut warnings = discarded_limits(definition.limits, definition.spec.machine.shares.clone());
        warnings.extend(runtime::limit_to_own_privileges(&mut definition.spec.clone()));
        warnings.extend(discarded_ports(&definition, &self.0.networks));
        let log_driver =
            definition.spec.log_driver.as_ref().filter(|driver| !self.0.runtime.has_log_plugin(&driver.name));
        warnings.extend(log_driver.and_then(LogDriver::warning));
        let mut naming = self.0.naming.lock();
        if definition.name.is_empty() {
            definition.name = names::free(|name| naming.contains_key(name) || self.holder(name).is_some());
        }
        if let Some(holder) = naming.get(&definition.name).cloned().or_else(|| self.holder(&definition.name))
        {
            return Err(name_taken(&definition.name, &holder));
        }
        let (id, name) = (definition.id.clone(), definition.name.clone());
        naming.insert(name.clone(), id.clone());
        drop(naming);
        let saved = self.0.definitions.save(&definition);
        if saved.is_ok() {
            self.claim(&definition);
            self.tell("create", &definition, &[]);
            self.spawn_controller(definition, false, options.console_size);
        }
        self.0.naming.lock().remove(&name);
        saved.map(|()| Created { id, warnings })
    }

    /// Sends an event of any container, with further attributes.
    pub(crate) fn publish(&self, id: &ContainerId, action: &str, more: &[(&str, &str)]) {
        match self.status(id) {
            Ok(status) if self.0.runtime.watch(id).is_err() => self.tell(action, &status.definition, more),
            _ => self.0.runtime.container_event(id, action, more),
        }
    }

    /// The same for one that the runtime does not have, because it has never been started.
    pub(super) fn tell(&self, action: &str, definition: &Definition, more: &[(&str, &str)]) {
        let mut event = Event::local(EventKind::Container, action, definition.id.as_str());
        event.attributes.extend(self.labels(definition));
        let event = event.with("image", &definition.spec.image).with("name", &definition.name);
        self.0
            .runtime
            .events()
            .publish(more.iter().fold(event, |event, (name, value)| event.with(name, value)));
    }

    /// Its own, and those of its image.
    pub(super) fn labels(&self, definition: &Definition) -> BTreeMap<String, String> {
        let image = self.0.runtime.images.store.resolve(&definition.image_id);
        let mut labels = image.map(|image| image.document.config.labels).unwrap_or_default();
        labels.extend(definition.spec.labels.clone());
        labels
    }

    /// Keeps its image and its volumes from being removed.
    pub(super) fn claim(&self, definition: &Definition) {
        let key = if definition.image_id.is_empty() { &definition.spec.image } else { &definition.image_id };
        let claim = Claim { image: self.0.runtime.images.store.id_of(key), volumes: definition.volumes() };
        self.0.runtime.claim(&definition.id, Some(claim));
    }

    /// Like [`Containers::create`], and creates its volumes at once instead of at its first start.
    ///
    /// # Errors
    /// Also if a volume cannot be created; then the container is not, either.
    pub async fn create_with_volumes(
        &self,
        definition: Definition,
        options: CreateOptions,
    ) -> Result<Created, ApiError> {
        // First, so that it claims the volumes before anybody can prune them.
        let created = self.create(definition, options)?;
        let mut mounts = self.status(&created.id)?.definition.spec.mounts.clone();
        if let Err(error) = self.0.runtime.volumes.provide(&mut mounts).await {
            self.remove_with_volumes(&created.id, true).await?;
            return Err(error.into());
        }
        Ok(created)
    }
}

/// The result keeps its image until it is claimed.
fn complete(
    containers: &Containers,
    definition: &mut Definition,
    options: &CreateOptions,
) -> Result<ImagePin, ApiError> {
    let (runtime, platform, own) = (&containers.0.runtime, &options.platform, Platform::own());
    if !platform.is_empty() && Platform::parse(platform)? != own {
        return Err(ApiError::unsupported(format!(
            "platform {platform} is not this machine's, which is {own}"
        )));
    }
    let image = runtime.images.store.resolve_and_hold(&definition.spec.image);
    if definition.has_sandbox() {
        let of_image = image.iter().flat_map(|(image, _)| image.document.config.exposed_ports.keys());
        // Invalid ports in an image are ignored.
        add_exposed(&mut definition.exposed, of_image.filter_map(|text| PortConfig::exposed(text).ok()));
    }
    if options.publish_all {
        add_exposed(&mut definition.ports, definition.exposed.iter().cloned());
    }
    merge_endpoints(&mut definition.networks, &containers.0.networks);
    // Of several with the same target, the last counts.
    for (key, read_only) in options.volumes_from.iter().rev() {
        let other = containers.inspect(
            &containers
                .resolve(key)
                .map_err(|error| ApiError::invalid(format!("--volumes-from: {}", error.message)))?,
        )?;
        inherit_mounts(&mut definition.spec.mounts, other, *read_only);
    }
    // Decided now, so that `inspect` shows it, and a container that is created again from that gets the same.
    containers.0.defaults.borrow().choose_cgroup_namespace(&mut definition.spec.machine);
    if definition.spec.machine.shm_bytes == 0 {
        definition.spec.machine.shm_bytes = containers.0.defaults.borrow().shm_bytes;
    }
    rules::definition::check(definition)?;
    let log_driver = LogDriver::effective(definition.spec.log_driver.as_ref(), &runtime.default_log_driver());
    if !runtime.has_log_plugin(&log_driver.name) {
        log_driver.check_name().and_then(|()| log_driver.check_complete())?;
    }
    // Only now, because clients answer this error by pulling the image.
    let (image, pin) = image?;
    definition.image_id.clone_from(&image.id);
    name_anonymous(
        &definition.id,
        &mut definition.spec.mounts,
        &image.document.config,
        &options.volume_driver,
    );
    definition.networks.iter().try_for_each(|wanted| containers.0.networks.check(wanted))?;
    check_policy(containers, definition)?;
    definition.created_at = Timestamp::now();
    resolve_references(containers, definition).map(|()| pin)
}

/// Refuses rules that could not hold on this machine.
fn check_policy(containers: &Containers, definition: &Definition) -> Result<(), ApiError> {
    let object = format!("container {}", definition.name).trim_end().to_owned();
    let policy = Policy::of_container(&definition.spec.labels).map_err(|invalid| invalid.of(&object))?;
    for network in definition.networks.iter().filter_map(|wanted| containers.0.networks.find(&wanted.network))
    {
        rules::policy::on_network(&object, &policy, &network.spec)?;
    }
    let (assigned, _) = containers.0.network.snapshot();
    match policy.egress_addrs.iter().find(|addr| !assigned.policy.egress_addrs.contains(addr)) {
        Some(addr) => Err(ApiError::precondition(format!(
            "{object}: the egress address {addr} is no floating address of this machine's swarm"
        ))
        .help(format!(
            "create it on a manager, at cluster level {} or higher: rnctl address create {addr}",
            Level::BORDER
        ))),
        None => Ok(()),
    }
}

/// Leaves one endpoint of a local network that is listed both by name and by id: the first that has settings.
fn merge_endpoints(endpoints: &mut Vec<EndpointSettings>, networks: &LocalNetworks) {
    let id = |endpoint: &EndpointSettings| networks.find(&endpoint.network).map(|network| network.id.clone());
    for endpoint in std::mem::take(endpoints) {
        let own = id(&endpoint);
        match endpoints.iter_mut().find(|other| own.is_some() && id(other) == own) {
            Some(other)
                if *other == EndpointSettings { network: other.network.clone(), ..Default::default() } =>
            {
                *other = endpoint;
            }
            Some(_) => {}
            None => endpoints.push(endpoint),
        }
    }
}

/// Adds another container's mounts, where their targets are free or have a new anonymous volume. A tmpfs belongs to its container.
fn inherit_mounts(mounts: &mut Vec<Mount>, other: ContainerView, read_only: bool) {
    // Its volumes are filled at its first start. After that, an empty one is meant to be empty.
    let is_filled = other.run.state != RunState::Created;
    for point in other.mounts.into_iter().filter(|point| point.kind != MountKind::Tmpfs) {
        mounts.retain(|own| {
            !(own.target == point.target && own.kind == MountKind::Volume && own.source.is_empty())
        });
        if mounts.iter().all(|mount| mount.target != point.target) {
            let path = point.source.display().to_string();
            let subpath = point.subpath.to_str().filter(|path| !path.is_empty());
            let mut mount = Mount {
                source: if point.volume.is_empty() { path } else { point.volume },
                kind: point.kind,
                target: point.target,
                read_only: point.read_only || read_only,
                driver: point.plugin.unwrap_or_default(),
                options: subpath.map(|path| ("volume-subpath".into(), path.into())).into_iter().collect(),
                ..Mount::default()
            };
            if is_filled && mount.kind == MountKind::Volume {
                mount.options.insert("volume-nocopy".into(), "true".into());
            }
            if point.is_anonymous {
                mount.set_anonymous();
            }
            mounts.push(mount);
        }
    }
}

/// Replaces other containers' names by their ids, so that renaming breaks nothing.
///
/// # Errors
/// A container does not exist, or cannot be linked to.
fn resolve_references(containers: &Containers, definition: &mut Definition) -> Result<(), ApiError> {
    let missing = |key: &str, what: &str| ApiError::invalid(format!("{what}: No such container: {key}"));
    // One that does not exist yet is looked up by its name at each start.
    if let NetworkMode::Container(key) = definition.network_mode()
        && let Ok(id) = containers.resolve(key)
    {
        for endpoint in &mut definition.networks {
            endpoint.network = format!("{OF_CONTAINER}{id}");
        }
    }
    for (namespace, key) in &mut definition.spec.machine.joined {
        let id = containers.resolve(key);
        let id = id.map_err(|_| missing(key, &format!("joining {namespace} namespace of container")))?;
        *key = id.to_string();
    }
    let bridge = definition.networks.iter_mut().find(|n| n.network == BRIDGE_NETWORK);
    for link in bridge.into_iter().flat_map(|endpoint| &mut endpoint.links) {
        let (mut key, mut passed) = (link.container.clone(), BTreeSet::new());
        // A container that shares another's network is reached at that one's addresses.
        link.container = loop {
            let seen = containers.find(&key).and_then(|id| containers.watch(&id));
            let seen = seen.ok_or_else(|| missing(&key, &format!("could not get container for {key}")))?;
            let target = seen.borrow().definition.clone();
            match target.network_mode() {
                NetworkMode::Container(other) if passed.insert(target.id.clone()) => key = other.to_owned(),
                NetworkMode::Host => {
                    return Err(ApiError::invalid(
                        "conflicting options: host type networking can't be used with links. This would \
                         result in undefined behavior",
                    ));
                }
                _ => break target.id.to_string(),
            }
        };
    }
    Ok(())
}

/// A warning if its published ports have no effect on its networks.
fn discarded_ports(definition: &Definition, networks: &LocalNetworks) -> Option<String> {
    let on: Option<Vec<_>> = definition.networks.iter().map(|n| networks.find(&n.network)).collect();
    let on = on.filter(|on| !on.is_empty() && !definition.ports.is_empty())?;
    let names: Vec<&str> = on.iter().map(|n| n.spec.name.as_str()).collect();
    on.iter().all(|n| n.spec.driver.routing() != Routing::Segment).then(|| {
        format!(
            "Published ports are discarded on network {}: the container is reached at its own address there, \
             with all of its ports",
            names.join(", ")
        )
    })
}
