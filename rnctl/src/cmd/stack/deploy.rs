//! `stack deploy`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use compose_file::translate::{self, IMAGE};
use docker_api::{
    dry_run::{Changes, ServiceChange},
    file::{File, FileCreateResponse, FileSpec},
    network::{NetworkCreateRequest, NetworkCreateResponse, NetworkInspect},
    rn::{CheckedServices, ServicesToCheck},
    service::{Service, ServiceCreateResponse, ServiceUpdateResponse, spec::ServiceSpec},
};
use proto::error::Kind;

use super::{DeployArgs, ResolveImage, files::Stack, members, must_manage, networks, ports, remove, wait};
use crate::{
    api::Client,
    cmd::{
        dry_run,
        service::image::{self, AUTH},
    },
    exit::Failure,
    output::{self, error_line, filter::Filters},
    parse::image::{tagged, without_digest},
};

/// How long to wait for a port that another service has given up, and how often to ask.
const RELEASE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);

/// Creates missing objects and updates the others: networks, secrets, configs, services. No service is touched before the
/// managers have checked all of them, and a deployment that is refused removes what it has created.
pub(super) async fn run(rn: &Client, stack: Stack, args: &DeployArgs) -> Result<(), Failure> {
    must_manage(rn).await?;
    let mut deploy = Deploy { rn, stack, args, created: Vec::new(), changed: Vec::new() };
    if args.dry_run {
        return dry_run::run(rn, &deploy.changes().await?).await;
    }
    let services = match deploy.all().await {
        Ok(services) => services,
        Err(failure) => return Err(deploy.give_up(&failure).await),
    };
    if args.detach.unwrap_or(true) {
        return Ok(());
    }
    wait::until_running(rn, &deploy.stack.namespace, &services, args.quiet).await
}

struct Deploy<'a> {
    rn: &'a Client,
    stack: Stack,
    args: &'a DeployArgs,
    /// Kind, name and id of the objects that were created, in that order.
    created: Vec<(&'static str, String, String)>,
    /// What was done to services that existed before.
    changed: Vec<String>,
}

impl Deploy<'_> {
    /// Removes what was created, unless changed services may need it by now, and says what is left.
    async fn give_up(self, failure: &Failure) -> Failure {
        let mut done = Vec::new();
        for (kind, name, id) in self.created.iter().rev() {
            if self.changed.is_empty() && self.rn.delete(&[&format!("{kind}s"), id]).done().await.is_ok() {
                output::line(&format!("Removing {kind} {name}"));
            } else {
                done.insert(0, format!("created {kind} {name}"));
            }
        }
        done.extend(self.changed);
        let failed = Failure::local(failure.to_string());
        if done.is_empty() {
            return failed.with_help("nothing was changed");
        }
        failed.with_help(format!(
            "already done: {}; fix the cause and deploy the stack again, or remove it: rnctl stack rm {}",
            done.join(", "),
            self.stack.namespace.name()
        ))
    }

    /// The ids of the stack's services, each with the start of its last update before this deployment.
    async fn all(&mut self) -> Result<BTreeMap<String, Option<String>>, Failure> {
        self.check_external_networks().await?;
        self.make_networks().await?;
        for (kind, specs) in [
            ("secret", std::mem::take(&mut self.stack.secrets)),
            ("config", std::mem::take(&mut self.stack.configs)),
        ] {
            for spec in specs {
                self.put_file(kind, &spec).await?;
            }
        }
        let secrets = self.ids("secrets", translate::secret_names(&self.stack.plan)).await?;
        let configs = self.ids("configs", translate::config_names(&self.stack.plan)).await?;
        let mut specs = std::mem::take(&mut self.stack.plan.services);
        for (name, spec) in &mut specs {
            translate::with_ids(spec, &secrets, &configs)
                .map_err(|what| Failure::local(format!("service {name}: {what}")))?;
        }
        let (pruned, there) = self.existing(&specs).await?;
        self.check(&specs, &pruned).await?;
        self.prune(pruned).await?;
        let mut deployed = BTreeMap::new();
        for spec in ports::in_order(specs.into_values().collect(), &there) {
            if there.iter().any(|other| ports::takes_from(&spec, other)) {
                self.ports_released(&spec).await?;
            }
            let before = there.iter().find(|s| s.spec.name == spec.name);
            let last_update = before.and_then(|s| s.update_status.as_ref()?.started_at.clone());
            deployed.insert(self.put_service(spec, before).await?, last_update);
        }
        Ok(deployed)
    }

    /// What [`Self::all`] would ask for, in its order. The managers find secrets and configs by their names.
    async fn changes(mut self) -> Result<Changes, Failure> {
        self.check_external_networks().await?;
        let networks = self.missing_networks().await?;
        let specs = std::mem::take(&mut self.stack.plan.services);
        let (pruned, there) = self.existing(&specs).await?;
        let mut services = Vec::new();
        for mut spec in ports::in_order(specs.into_values().collect(), &there) {
            let before = there.iter().find(|s| s.spec.name == spec.name);
            self.complete(&mut spec, before).await;
            services.push(ServiceChange::of(before, spec));
        }
        let removed_services = pruned.into_iter().map(|service| service.id).collect();
        let Stack { secrets, configs, .. } = self.stack;
        Ok(Changes { networks, secrets, configs, removed_services, services, nodes: Vec::new() })
    }

    /// The stack's services so far: those that are to be pruned, and the others.
    async fn existing(
        &self,
        specs: &BTreeMap<String, ServiceSpec>,
    ) -> Result<(Vec<Service>, Vec<Service>), Failure> {
        let there: Vec<Service> =
            self.rn.get(&["services"]).filters(&members(&self.stack.namespace)?).json().await?;
        let is_pruned =
            |s: &Service| self.args.prune && !specs.contains_key(self.stack.namespace.descope(&s.spec.name));
        Ok(there.into_iter().partition(is_pruned))
    }

    /// Waits until the ports of a service that others have given up are free. If that takes too long, the managers say who
    /// has them.
    async fn ports_released(&self, spec: &ServiceSpec) -> Result<(), Failure> {
        let members = members(&self.stack.namespace)?;
        let deadline = Instant::now() + RELEASE;
        loop {
            let there: Vec<Service> = self.rn.get(&["services"]).filters(&members).json().await?;
            if !ports::is_held_over(spec, &there) || Instant::now() >= deadline {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Asks the managers whether they would accept the services, after removing the `pruned` ones.
    async fn check(&self, specs: &BTreeMap<String, ServiceSpec>, pruned: &[Service]) -> Result<(), Failure> {
        if !self.rn.is_rnd() {
            return Ok(());
        }
        let wanted = ServicesToCheck {
            services: specs.values().cloned().collect(),
            removed: pruned.iter().map(|service| service.id.clone()).collect(),
        };
        match self.rn.post(&["rn", "services", "check"]).body(&wanted).json().await {
            Ok(CheckedServices { refusals }) => {
                Failure::all(refusals.into_iter().map(Failure::local).collect())
            }
            // The daemon or the leader is of an earlier release.
            Err(Failure::Daemon(error)) if matches!(error.kind, Kind::NotFound | Kind::Unsupported) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    async fn prune(&mut self, mut services: Vec<Service>) -> Result<(), Failure> {
        services.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        for service in services {
            output::line(&format!("Removing service {}", service.spec.name));
            let removed = self.rn.delete(&["services", &service.id]).done().await;
            removed.map_err(|e| remove::failed("service", &service.spec.name, &e))?;
            self.changed.push(format!("removed service {}", service.spec.name));
        }
        Ok(())
    }

    async fn check_external_networks(&self) -> Result<(), Failure> {
        for name in &self.stack.plan.external_networks {
            if matches!(name.as_str(), "default" | "bridge" | "host" | "none") {
                continue;
            }
            let found = self.rn.get(&["networks", name]).json::<NetworkInspect>().await;
            match found {
                Ok(network) if network.scope == "swarm" => {}
                Ok(network) => {
                    return Err(Failure::local(format!(
                        "network {name:?} is declared as external, but it is not in the right scope: {:?} instead of \"swarm\"",
                        network.scope
                    )));
                }
                Err(failure) if failure.is_not_found() => {
                    return Err(Failure::local(format!(
                        "network {name:?} is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed"
                    ))
                    .with_help(format!("rnctl network create -d overlay {name}")));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// The networks that have to be created. Warns of changes to the others.
    async fn missing_networks(&self) -> Result<Vec<NetworkCreateRequest>, Failure> {
        let members = members(&self.stack.namespace)?;
        let there: Vec<NetworkInspect> = self.rn.get(&["networks"]).filters(&members).json().await?;
        let mut missing = Vec::new();
        for network in &self.stack.plan.networks {
            match there.iter().find(|n| n.name == network.name) {
                Some(existing) => {
                    networks::unapplied(network, existing).iter().for_each(|text| error_line(text))
                }
                None => missing.push(network.clone()),
            }
        }
        Ok(missing)
    }

    async fn make_networks(&mut self) -> Result<(), Failure> {
        for network in &self.missing_networks().await? {
            let name = &network.name;
            output::line(&format!("Creating network {name}"));
            let made =
                self.rn.post(&["networks", "create"]).body(network).json::<NetworkCreateResponse>().await;
            let made = made.map_err(|e| Failure::local(format!("failed to create network {name}: {e}")))?;
            if !made.warning.is_empty() {
                error_line(&made.warning);
            }
            self.created.push(("network", name.clone(), made.id));
        }
        Ok(())
    }

    async fn put_file(&mut self, kind: &'static str, spec: &FileSpec) -> Result<(), Failure> {
        let kinds = format!("{kind}s");
        let name = &spec.name;
        let made = match self.rn.get(&[&kinds, name]).json::<File>().await {
            // Configs are readable, so skip the update if nothing has changed.
            Ok(file) if kind == "config" && file.spec == *spec => return Ok(()),
            Ok(file) => {
                let update =
                    self.rn.post(&[&kinds, &file.id, "update"]).query("version", file.meta.version.index);
                let updated = update.body(spec).done().await;
                updated.map_err(|e| Failure::local(format!("failed to update {kind} {name}: {e}")))?;
                return Ok(());
            }
            Err(failure) if failure.is_not_found() => {
                output::line(&format!("Creating {kind} {name}"));
                self.rn.post(&[&kinds, "create"]).body(spec).json::<FileCreateResponse>().await
            }
            Err(failure) => return Err(failure),
        };
        let made = made.map_err(|e| Failure::local(format!("failed to create {kind} {name}: {e}")))?;
        self.created.push((kind, name.clone(), made.id));
        Ok(())
    }

    /// The ids, by name, of the secrets or configs that the services use.
    async fn ids(&self, kinds: &str, names: BTreeSet<String>) -> Result<BTreeMap<String, String>, Failure> {
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }
        let given: Vec<String> = names.iter().map(|name| format!("name={name}")).collect();
        let filters = Filters::parse(&given, &["name"])?;
        let found: Vec<File> = self.rn.get(&[kinds]).filters(&filters).json().await?;
        Ok(found.into_iter().map(|file| (file.spec.name, file.id)).collect())
    }

    /// Adds what the file does not say: the image's digest and platforms, and the number of forced updates. Returns the
    /// image as the file names it.
    async fn complete(&self, spec: &mut ServiceSpec, before: Option<&Service>) -> String {
        let container = spec.task_template.container_spec.get_or_insert_default();
        let image = container.image.clone();
        let is_new = before.is_none_or(|service| service.spec.labels.get(IMAGE) != Some(&image));
        let asks = match self.args.resolve_image {
            ResolveImage::Always => true,
            ResolveImage::Changed => is_new,
            ResolveImage::Never => false,
        };
        let pinned = if asks {
            let known = image::credentials(&image).ok().flatten();
            image::resolved(self.rn, &tagged(&image), known.as_deref()).await
        } else {
            None
        };
        let as_before = before.filter(|_| !is_new).and_then(|s| s.spec.task_template.container_spec.as_ref());
        let kept = || unpinned(&image, as_before.map(|c| c.image.as_str()), self.args.resolve_image);
        let platforms;
        (container.image, platforms) = pinned.unwrap_or_else(|| (kept(), Vec::new()));
        let noted = before.filter(|_| as_before.is_some_and(|c| c.image == container.image));
        let noted = noted.and_then(|service| service.spec.task_template.placement.as_ref());
        let platforms = noted.map_or(platforms, |placement| placement.platforms.clone());
        if !platforms.is_empty() {
            spec.task_template.placement.get_or_insert_default().platforms = platforms;
        }
        if let Some(before) = before {
            spec.task_template.force_update = before.spec.task_template.force_update;
        }
        image
    }

    /// Creates or updates a service and returns its id.
    async fn put_service(
        &mut self,
        mut spec: ServiceSpec,
        before: Option<&Service>,
    ) -> Result<String, Failure> {
        let name = spec.name.clone();
        let image = self.complete(&mut spec, before).await;
        let auth = if self.args.with_registry_auth { image::credentials(&image)? } else { None };
        let Some(before) = before else {
            output::line(&format!("Creating service {name}"));
            let mut request = self.rn.post(&["services", "create"]).body(&spec);
            if let Some(auth) = &auth {
                request = request.header(AUTH, auth);
            }
            let made = request.json::<ServiceCreateResponse>().await;
            let made = made.map_err(|e| Failure::local(format!("failed to create service {name}: {e}")))?;
            made.warnings.iter().for_each(|text| error_line(text));
            self.created.push(("service", name, made.id.clone()));
            return Ok(made.id);
        };
        output::line(&format!("Updating service {name} (id: {})", before.id));
        let mut request = self.rn.post(&["services", &before.id, "update"]);
        request = request.query("version", before.meta.version.index).body(&spec);
        if let Some(auth) = &auth {
            request = request.header(AUTH, auth);
        } else {
            request = request.query("registryAuthFrom", "spec");
        }
        let updated = request.json::<ServiceUpdateResponse>().await;
        let updated = updated.map_err(|e| Failure::local(format!("failed to update service {name}: {e}")))?;
        updated.warnings.iter().flatten().for_each(|text| error_line(text));
        self.changed.push(format!("updated service {name}"));
        Ok(before.id.clone())
    }
}

/// The image to use if its digest was not asked for or cannot be determined. `before` is the service's image, if the file
/// still has the same one as at the last deployment.
fn unpinned(image: &str, before: Option<&str>, resolve: ResolveImage) -> String {
    let image = tagged(image);
    match before {
        // With `always`, as in Docker, the file's image replaces one from `service update --image`. If only the digest
        // differs, keep it, so that tasks are not replaced.
        Some(before) if resolve != ResolveImage::Always || without_digest(before) == image => {
            before.to_owned()
        }
        _ => image,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_an_answer_only_the_digest_is_kept() {
        use ResolveImage::{Always, Changed, Never};
        for (before, resolve, want) in [
            (None, Always, "web:latest"),
            (Some("web:latest@sha256:00"), Always, "web:latest@sha256:00"),
            (Some("web:2@sha256:00"), Always, "web:latest"),
            (Some("web:2"), Always, "web:latest"),
            (Some("web:2"), Changed, "web:2"),
            (Some("web:2"), Never, "web:2"),
        ] {
            assert_eq!(unpinned("web", before, resolve), want, "{before:?} {resolve:?}");
        }
    }
}
