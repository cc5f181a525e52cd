//! Creates a container, or prepares one that has ended for another run.

use std::{fs, sync::Arc};

use concurrency::blocking;
use image::Image;
use proto::model::{MountKind, Resources, Shares};
use shim_wire::EXIT_FILE;
use tokio::task::spawn_blocking;

use super::{ShimRuntime, client};
use crate::{
    Claim, Container, ContainerRecord, NewContainer, Result, cgroup::support::discard_unsupported,
    limit_to_own_privileges, prepare, table::Entry, volumes::name_anonymous,
};

impl ShimRuntime {
    pub(super) async fn create_new(&self, mut config: NewContainer) -> Result<Container> {
        let _name = self.table.reserve(&config.name)?;
        let (id, is_task) = (config.id.clone(), config.task.is_some());
        let has_files = self.table.lock().prepared.contains_key(&id);
        let removal = self.table.removal.read().await;
        let image = self.files.image(&id, &config.spec.image)?;
        // A container started by hand got these names when it was defined.
        if is_task {
            name_anonymous(&id, &mut config.spec.mounts, &image.document.config, "");
        }
        let _launch = self.table.launch(&id, claim_of(&config, &image), removal);
        self.forwarding.reclaim(&self.config.dir(id.as_str())).await;
        let launched = self.launch(config, image, None).await;
        if launched.is_err() {
            match has_files {
                true => _ = fs::remove_file(self.config.dir(id.as_str()).join(EXIT_FILE)),
                false => blocking(|| prepare::discard(&self.config, id.as_str())),
            }
            // A container started by hand still exists, and others may have written to its volumes.
            if is_task {
                self.volumes.remove_anonymous(&id, &[]).await;
            }
        }
        let entry = launched?;
        // One that is started by hand has had its event when it was defined.
        if is_task {
            self.emit("create", &entry.record);
        }
        let container = self.table.insert(entry);
        self.arrivals.send_modify(|count| *count += 1);
        Ok(container)
    }

    /// Prepares a container that has ended for another run; its files are kept.
    pub(super) async fn recreate(&self, config: NewContainer, old: &ContainerRecord) -> Result<Container> {
        // The image that it was created from, even if the name now stands for another one.
        let removal = self.table.removal.read().await;
        let image = self.images.store.resolve(&old.image_id)?;
        let _launch = self.table.launch(&old.id, claim_of(&config, &image), removal);
        let exit_file = self.config.dir(old.id.as_str()).join(EXIT_FILE);
        let last_exit = durable::load(&exit_file).ok().flatten();
        let entry = self.launch(config, image, Some(old.created_at)).await.inspect_err(|_| {
            if let Some(last_exit) = last_exit {
                let _ = blocking(|| durable::save_reserved(&exit_file, &last_exit, durable::PUBLIC));
            }
        })?;
        Ok(self.table.insert(entry))
    }

    /// Writes the container's directory and lets a shim create it. After an error none of its processes is left.
    async fn launch(&self, mut config: NewContainer, image: Image, created_at: Option<u64>) -> Result<Entry> {
        let (dir, run_dir) = (self.config.dir(config.id.as_str()), self.config.run_dir(config.id.as_str()));
        self.await_clean_up(&config.id).await?;
        let discarded = discard_unsupported(&mut config.limits, &mut config.spec.machine.shares);
        for warning in discarded.into_iter().chain(limit_to_own_privileges(&mut config.spec)) {
            tracing::warn!(container = %config.name, "{warning}");
        }
        let joined = self.table.joined(&config.spec.machine)?;
        let (files, limits, shares) =
            (config.files.clone(), config.limits, config.spec.machine.shares.clone());
        let (shim_config, images) = (Arc::clone(&self.config), Arc::clone(&self.images.store));
        let (id, is_volatile) = (config.id.clone(), config.auto_remove);
        let _wait = outside_mounts(&config).map(|mounts| {
            self.waits.begin(format!("container {} waits for its mounts: {mounts}", config.name))
        });
        let created = async {
            self.volumes.provide(&mut config.spec.mounts).await?;
            if config.task.is_some() {
                self.volumes.adopt_options(&config.spec.mounts).await?;
            }
            let leased = self.volumes.leases.take(&config.id, &config.spec.mounts).await?;
            let prepare = move || prepare::prepare(&shim_config, &images, &image, &config, &leased, &joined);
            let mut record = spawn_blocking(prepare).await??;
            record.created_at = created_at.unwrap_or(record.created_at);
            self.shim.run(&dir, &files).await?;
            // With a memory limit, there is one for swap too. In a user namespace the runtime has set none.
            let is_unset = userns::current().is_some() && limits != Resources::default();
            if shares != Shares::default() || limits.memory_bytes > 0 || is_unset {
                // Now its cgroup exists, and its program has not started yet.
                self.with_group("limit", &record, move |group| group.limit(&limits, &shares)).await?;
            }
            prepare::save_record(&dir, &record, is_volatile).map(|()| record)
        };
        let launched = match created.await {
            Ok(record) => Ok(self.follow(record, client::Watch::open(run_dir).await).await),
            Err(error) => {
                self.shim.reap(&dir).await;
                Err(error)
            }
        };
        if !launched.as_ref().is_ok_and(|entry| entry.state.borrow().pid().is_some()) {
            self.volumes.leases.release(&id).await;
        }
        launched
    }
}

fn claim_of(config: &NewContainer, image: &Image) -> Claim {
    let volumes = config.spec.mounts.iter().filter(|mount| mount.kind == MountKind::Volume);
    Claim { image: Some(image.id.clone()), volumes: volumes.map(|mount| mount.source.clone()).collect() }
}

/// The volumes and paths that a container mounts, if any.
fn outside_mounts(config: &NewContainer) -> Option<String> {
    let mounts = config.spec.mounts.iter().filter(|mount| mount.kind != MountKind::Tmpfs);
    mounts.map(|mount| mount.source.clone()).reduce(|all, next| format!("{all}, {next}"))
}
