//! `service update` and `service rollback`.

use clap::Args;
use docker_api::{
    dry_run::ServiceChange,
    network::NetworkInspect,
    service::{Service, reach},
};
use proto::{
    error::ApiError,
    model::{DeviceMapping, EndpointSpec, HOST_NETWORK, ServiceMode, ServiceSpec},
};

use super::{
    Edit, WaitFlags, change, fetch, flags,
    health::HealthFlags,
    image::{ImageFlags, Pinned},
    list_changes::ListChanges,
    log_driver::LogDriverFlags,
    own_flags, progress, read_back, rebuilt,
};
use crate::{
    api::Client,
    cmd::{dry_run, policy},
    exit::Failure,
    output,
    parse::shell,
    view::service::image_of,
};

/// Flags of `service update`: only what is given changes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl service update --image hello:2 web
  rnctl service update --publish-rm 80 --publish-add 8081:80 --env-add DEBUG=1 web
  rnctl service update --force web")]
pub struct UpdateArgs {
    /// The service, by id or name
    service: String,
    /// New image
    #[arg(long, value_name = "IMAGE")]
    image: Option<String>,
    /// Those of the new image.
    #[arg(skip)]
    platforms: Vec<docker_api::node::Platform>,
    /// New arguments of the command, split as by a shell
    #[arg(long, value_name = "ARGS", value_parser = shell::command)]
    args: Option<String>,
    /// New number of tasks; for a job use 'service scale'
    #[arg(long, value_name = "N")]
    replicas: Option<u64>,
    /// New number of tasks of a job that run at the same time
    #[arg(long, value_name = "N")]
    max_concurrent: Option<u64>,
    /// Replace the tasks even if nothing changes; an update always runs a job again
    #[arg(long)]
    force: bool,
    /// Roll back to the previous spec
    #[arg(long)]
    rollback: bool,
    /// Maximum number of tasks per node; 0 for no limit
    #[arg(long, value_name = "N")]
    replicas_max_per_node: Option<u64>,
    /// What the service's name resolves to
    #[arg(long, value_enum)]
    endpoint_mode: Option<flags::EndpointMode>,
    /// Refuse connections from other services, except allowed ones; =false allows all and clears that list
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL", hide_possible_values = true)]
    isolate: Option<bool>,
    /// Give the tasks a device of their node, in the format of --device in 'service create'; may be repeated
    #[arg(long, help_heading = "Container", value_name = "DEVICE", value_parser = own_flags::device)]
    device_add: Vec<DeviceMapping>,
    /// Take a device away, by its path on the node or in the container; may be repeated
    #[arg(long, help_heading = "Container", value_name = "PATH")]
    device_rm: Vec<String>,
    #[command(flatten)]
    switches: own_flags::Switches,
    #[command(flatten)]
    lists: ListChanges,
    #[command(flatten)]
    container: flags::ContainerFlags,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    log: LogDriverFlags,
    #[command(flatten)]
    resources: flags::ResourceFlags,
    #[command(flatten)]
    restart: flags::RestartFlags,
    #[command(flatten)]
    update: flags::UpdateFlags,
    #[command(flatten)]
    rollback_config: flags::RollbackFlags,
    #[command(flatten)]
    image_flags: ImageFlags,
    #[command(flatten)]
    wait: WaitFlags,
    /// Show what would change and what would go wrong, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl UpdateArgs {
    /// A label for the requested settings, if only rnd supports it.
    fn own_label(&self) -> Option<String> {
        let lists = &self.lists;
        let says_callers = self.isolate.is_some() || !lists.allow_from_add.is_empty();
        let endpoint = EndpointSpec {
            ports: lists.publish_add.iter().flatten().cloned().collect(),
            callers: says_callers.then(Vec::new),
            ..EndpointSpec::default()
        };
        let mut labels = reach::labels(&endpoint);
        self.switches.apply(&mut labels);
        policy::flags::change_destinations(&mut labels, &lists.allow_to_add, &[]).ok()?;
        own_flags::change_devices(&mut labels, &self.device_add, &[]).ok()?;
        labels.into_keys().next()
    }

    /// The new spec. `removed_networks` are ids.
    fn edit(&self, service: &Service, removed_networks: &[String]) -> Result<Edit, Failure> {
        let before = ServiceSpec::try_from(service.spec.clone())?;
        let mut shown = service.spec.clone();
        let of_ports = self.lists.labels(&mut shown.labels);
        self.switches.apply(&mut shown.labels);
        own_flags::change_devices(&mut shown.labels, &self.device_add, &self.device_rm)?;
        let mut spec = ServiceSpec::try_from(shown)?;
        self.apply(&mut spec, removed_networks)?;
        if self.rollback {
            if spec != before || !of_ports.is_empty() {
                let message = "other flags may not be combined with --rollback";
                return Err(Failure::usage("service update", message));
            }
            return roll_back(service);
        }
        let mut edited = docker_api::service::spec::ServiceSpec::from(&spec);
        if let Some(key) = of_ports.keys().find(|key| edited.labels.contains_key(*key)) {
            let message = format!("--publish-add and label {key} are for the same port");
            return Err(Failure::usage("service update", message));
        }
        edited.labels.extend(of_ports);
        if spec.task.container.image != before.task.container.image {
            edited.task_template.placement.get_or_insert_default().platforms.clone_from(&self.platforms);
        }
        Ok(Edit::Spec(Box::new(edited)))
    }

    fn apply(&self, spec: &mut ServiceSpec, removed_networks: &[String]) -> Result<(), Failure> {
        let usage = |message: String| Failure::usage("service update", message);
        let environment = |name: &str| std::env::var(name).ok();
        self.lists.apply(spec, &environment, removed_networks).map_err(usage)?;
        if let Some(image) = &self.image {
            spec.task.container.image.clone_from(image);
        }
        if let Some(args) = &self.args {
            spec.task.container.args = shell::words(args).map_err(usage)?;
        }
        match (self.replicas, spec.mode) {
            (None, _) => {}
            (Some(n), ServiceMode::Replicated(_)) => spec.mode = ServiceMode::Replicated(n),
            // Docker's message.
            (Some(_), _) => return Err(usage("replicas can only be used with replicated mode".into())),
        }
        match (self.max_concurrent, &mut spec.mode) {
            (None, _) => {}
            (Some(n), ServiceMode::ReplicatedJob(job)) => job.concurrent = n,
            (Some(_), _) => {
                return Err(usage("max-concurrent can only be used with replicated-job mode".into()));
            }
        }
        if let Some(max) = self.replicas_max_per_node {
            spec.task.placement.max_replicas = max;
        }
        if let Some(mode) = self.endpoint_mode {
            spec.endpoint.mode = mode.into();
        }
        match self.isolate {
            None => {}
            Some(false) => spec.endpoint.callers = None,
            Some(true) => _ = spec.endpoint.callers.get_or_insert_default(),
        }
        self.container.apply(&mut spec.task.container).map_err(usage)?;
        self.health.apply(&mut spec.task.container).map_err(usage)?;
        self.log.apply(&mut spec.task.container).map_err(usage)?;
        self.resources.apply(&mut spec.task).map_err(usage)?;
        spec.task.restart = self.restart.policy(spec.task.restart.take());
        spec.update = self.update.config(spec.update.take());
        spec.rollback = self.rollback_config.config(spec.rollback.take());
        if spec.mode.is_job() && (spec.update.is_some() || spec.rollback.is_some()) {
            return Err(usage("update and rollback configuration is not supported for jobs".into()));
        }
        if self.force {
            spec.task.force_update += 1;
        }
        Ok(())
    }
}

fn roll_back(service: &Service) -> Result<Edit, Failure> {
    match service.previous_spec {
        Some(_) => Ok(Edit::Rollback),
        None => Err(ApiError::precondition(format!(
            "service {} does not have a previous spec",
            service.spec.name
        ))
        .into()),
    }
}

/// The id of a network, as specs need it; predefined networks keep their names.
async fn network_id(rn: &Client, key: &str) -> Result<String, Failure> {
    match key {
        HOST_NETWORK => Ok(key.to_owned()),
        _ => Ok(rn.get(&["networks", key]).query("scope", "swarm").json::<NetworkInspect>().await?.id),
    }
}

/// Runs `service update`.
pub async fn run(rn: &Client, mut args: UpdateArgs) -> Result<(), Failure> {
    if let Some(label) = args.own_label() {
        rn.needs_rnd(&format!("label {label}"))?;
    }
    let mut removed = Vec::new();
    for key in &args.lists.network_rm {
        removed.push(network_id(rn, key).await?);
    }
    for network in &mut args.lists.network_add {
        network.target = network_id(rn, &network.target).await?;
    }
    let pinned = match &args.image {
        Some(image) => args.image_flags.pin(rn, image, true).await?,
        None if args.image_flags.asks_again() => {
            let service = fetch(rn, &args.service).await?;
            args.image_flags.pin(rn, image_of(&service.spec.task_template), false).await?
        }
        None => Pinned::default(),
    };
    (args.image, args.platforms) = (pinned.image, pinned.platforms);
    if args.dry_run {
        let service = fetch(rn, &args.service).await?;
        let change = match args.edit(&service, &removed)? {
            Edit::Spec(spec) => ServiceChange::of(Some(&service), *spec),
            Edit::Rollback => {
                ServiceChange { rollback: true, ..ServiceChange::of(Some(&service), service.spec.clone()) }
            }
        };
        return dry_run::of_service(rn, change).await;
    }
    let service = change(rn, &args.service, pinned.auth.as_deref(), |s| args.edit(s, &removed)).await?;
    if args.image.as_deref() == Some(image_of(&service.spec.task_template)) {
        warn_if_rebuilt(rn, &service).await?;
    }
    follow(rn, service, &args.service, args.wait).await
}

/// Who names the image that a service has already expects a new one under that tag.
async fn warn_if_rebuilt(rn: &Client, before: &Service) -> Result<(), Failure> {
    let after = fetch(rn, &before.id).await?;
    if after.spec.task_template == before.spec.task_template
        && let Some(count) = rebuilt::outdated_tasks(rn, &[&after]).await.remove(&after.id)
    {
        output::error_line(&rebuilt::warning(&after, count, "--force"));
    }
    Ok(())
}

/// Flags of `service rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The service, by id or name
    service: String,
    #[command(flatten)]
    wait: WaitFlags,
}

/// Runs `service rollback`.
pub async fn rollback(rn: &Client, args: RollbackArgs) -> Result<(), Failure> {
    let service = change(rn, &args.service, None, roll_back).await?;
    follow(rn, service, &args.service, args.wait).await
}

async fn follow(rn: &Client, before: Service, key: &str, wait: WaitFlags) -> Result<(), Failure> {
    output::line(key);
    if wait.detach {
        return Ok(());
    }
    progress::wait(rn, &read_back(rn, &before.id.clone(), Some(before)).await?, wait.quiet).await
}
