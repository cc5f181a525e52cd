//! Flags of `service create` by subject. `service update` shares some of these groups; there they change only what is given.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum, builder::NonEmptyStringValueParser};
use docker_api::service::resources;
use proto::model::{
    self, Caller, ConfigId, ContainerSpec, EndpointSpec, FileReference, Millis, Mount,
    NetworkAttachmentConfig, Placement, PortConfig, RestartPolicy, SecretId, TaskSpec, Ulimit, UpdateConfig,
};

use crate::{
    exit::Failure,
    parse::{
        container::memory_swap, file, keyval, mount::mount, network::attachment, port::publish, refusal,
        shell, units,
    },
};

/// How a service's name resolves.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum EndpointMode {
    /// To one virtual IP
    Vip,
    /// To the addresses of its tasks
    Dnsrr,
}

impl From<EndpointMode> for model::EndpointMode {
    fn from(mode: EndpointMode) -> Self {
        match mode {
            EndpointMode::Vip => model::EndpointMode::Vip,
            EndpointMode::Dnsrr => model::EndpointMode::DnsRr,
        }
    }
}

/// Networks and ports.
#[derive(Debug, Args)]
#[command(next_help_heading = "Network")]
pub struct NetworkFlags {
    /// Connect the tasks to a network: NAME, or name=app,alias=web,vip=10.0.9.9,driver-opt=k=v, where vip is the service's
    /// virtual IP; may be repeated
    #[arg(long, value_name = "NETWORK", value_parser = attachment)]
    pub network: Vec<NetworkAttachmentConfig>,
    /// Publish a port: [published:]target[/protocol], also ranges, or
    /// target=80,published=8080,protocol=tcp,mode=ingress|host with the options from=SUBNET, host_ip=ADDRESS, interface=NAME,
    /// constraint=node.labels.NAME==VALUE, affinity=client-ip, prefer=local, weight=N; may be repeated
    #[arg(short, long, value_name = "PORT", value_parser = publish)]
    pub publish: Vec<Vec<PortConfig>>,
    /// What the service's name resolves to [default: vip]
    #[arg(long, value_enum)]
    pub endpoint_mode: Option<EndpointMode>,
    /// Allow only these services, besides its own tasks, to open connections to the tasks: SERVICE, label=KEY or
    /// label=KEY=VALUE; may be repeated [default: all on the same network]
    #[arg(long, value_name = "CALLER")]
    pub allow_from: Vec<Caller>,
    /// Do not let other services open connections to the tasks, except those in --allow-from
    #[arg(long)]
    pub isolate: bool,
}

impl NetworkFlags {
    /// How clients reach the service.
    pub fn endpoint(self) -> EndpointSpec {
        let callers = (self.isolate || !self.allow_from.is_empty()).then_some(self.allow_from);
        EndpointSpec {
            mode: self.endpoint_mode.unwrap_or(EndpointMode::Vip).into(),
            ports: self.publish.into_iter().flatten().collect(),
            callers,
        }
    }
}

/// What runs, as far as single values go.
#[derive(Debug, Args)]
#[command(next_help_heading = "Container")]
pub struct ContainerFlags {
    /// Replace the image's entrypoint and ignore its command; '' ignores both
    #[arg(long, value_name = "COMMAND", value_parser = shell::command)]
    entrypoint: Option<String>,
    /// Host name of the containers [default: the container's id]
    #[arg(long, value_name = "NAME")]
    hostname: Option<String>,
    /// Run as this user [default: the image's]
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory [default: the image's]
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// Allocate a terminal
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL", hide_possible_values = true)]
    tty: Option<bool>,
    /// Run an init process that reaps zombies
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL", hide_possible_values = true)]
    init: Option<bool>,
    /// Make the root file system read-only
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL", hide_possible_values = true)]
    read_only: Option<bool>,
    /// Signal to stop a container [default: the image's, else SIGTERM]
    #[arg(long, value_name = "SIGNAL", value_parser = units::signal)]
    stop_signal: Option<String>,
    /// Time between the stop signal and SIGKILL [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    stop_grace_period: Option<Millis>,
    /// How early the tasks are killed when memory runs out, -1000 to 1000 [default: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    oom_score_adj: Option<i32>,
    /// For Windows; only 'default' is accepted
    #[arg(long, value_name = "ISOLATION", hide = true)]
    isolation: Option<String>,
    /// For Windows; not supported
    #[arg(long, value_name = "SPEC", hide = true)]
    credential_spec: Option<String>,
}

impl ContainerFlags {
    /// Applies the given flags.
    pub fn apply(&self, spec: &mut ContainerSpec) -> Result<(), String> {
        if let Some(entrypoint) = &self.entrypoint {
            spec.command = shell::entrypoint(entrypoint)?;
        }
        let text = |field: &mut String, value: &Option<String>| {
            if let Some(value) = value {
                field.clone_from(value);
            }
        };
        text(&mut spec.hostname, &self.hostname);
        text(&mut spec.user, &self.user);
        text(&mut spec.dir, &self.workdir);
        text(&mut spec.stop_signal, &self.stop_signal);
        spec.tty = self.tty.unwrap_or(spec.tty);
        spec.read_only = self.read_only.unwrap_or(spec.read_only);
        spec.init = self.init.or(spec.init);
        spec.stop_grace_period = self.stop_grace_period.or(spec.stop_grace_period);
        spec.machine.oom_score_adj = self.oom_score_adj.unwrap_or(spec.machine.oom_score_adj);
        if self.credential_spec.as_ref().is_some_and(|spec| !spec.is_empty()) {
            return Err(
                "--credential-spec is only for Windows containers, which rn does not run: pass credentials \
                 to tasks as a secret"
                    .to_owned(),
            );
        }
        match self.isolation.as_deref() {
            None | Some("" | "default") => Ok(()),
            Some(other) => Err(format!("invalid --isolation {other:?}: linux only supports 'default'")),
        }
    }
}

/// What runs, as far as lists go.
#[derive(Debug, Args)]
#[command(next_help_heading = "Container")]
pub struct ContainerLists {
    /// Set an environment variable; NAME alone takes the value from the current environment; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Read environment variables from a file, one per line; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<String>,
    /// Set a label of the containers; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    container_label: Vec<(String, String)>,
    /// Additional group of the user; may be repeated
    #[arg(long, value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
    group: Vec<String>,
    /// Mount: type=bind|volume|tmpfs,source=…,target=…[,readonly]; may be repeated
    #[arg(long, value_name = "MOUNT", value_parser = mount)]
    mount: Vec<Mount>,
    /// Secret: a name, or source=NAME,target=PATH,uid=0,gid=0,mode=0444; may be repeated
    #[arg(long, value_name = "SECRET", value_parser = file::secret)]
    secret: Vec<FileReference<SecretId>>,
    /// Config: a name, or source=NAME,target=PATH,uid=0,gid=0,mode=0444; may be repeated
    #[arg(long, value_name = "CONFIG", value_parser = file::config)]
    config: Vec<FileReference<ConfigId>>,
    /// Add a line to /etc/hosts; may be repeated
    #[arg(long, value_name = "HOST:IP", value_parser = units::host)]
    host: Vec<String>,
    /// DNS server to use instead of the node's; may be repeated
    #[arg(long, value_name = "IP")]
    dns: Vec<std::net::IpAddr>,
    /// DNS search domain; may be repeated
    #[arg(long, value_name = "DOMAIN", value_parser = units::search_domain)]
    dns_search: Vec<String>,
    /// DNS resolver option, for instance ndots:1; may be repeated
    #[arg(long, value_name = "OPTION", value_parser = units::resolver_option)]
    dns_option: Vec<String>,
    /// Add a capability; may be repeated
    #[arg(long, value_name = "CAP", value_parser = units::capability)]
    cap_add: Vec<String>,
    /// Drop a capability; may be repeated
    #[arg(long, value_name = "CAP", value_parser = units::capability)]
    cap_drop: Vec<String>,
    /// Set a kernel parameter for the containers' namespaces; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::sysctl)]
    sysctl: Vec<(String, String)>,
    /// Set a resource limit (ulimit); may be repeated
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = units::ulimit)]
    ulimit: Vec<Ulimit>,
}

impl ContainerLists {
    /// Applies the flags to an empty spec.
    pub fn apply(
        self,
        spec: &mut ContainerSpec,
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), Failure> {
        spec.env = variables(&self.env_file, self.env, environment)?;
        spec.labels = keyval::map(&self.container_label);
        spec.groups = self.group;
        spec.mounts = self.mount;
        spec.secrets = self.secret;
        spec.configs = self.config;
        spec.hosts = self.host;
        spec.dns.nameservers = self.dns;
        spec.dns.search = self.dns_search;
        spec.dns.options = self.dns_option;
        spec.cap_add = self.cap_add;
        spec.cap_drop = self.cap_drop;
        spec.sysctls = keyval::map(&self.sysctl);
        spec.ulimits = self.ulimit;
        Ok(())
    }
}

/// The variables from `--env-file` and `--env`. Of several with the same name only the last one stays, as in Docker.
pub fn variables(
    files: &[String],
    env: Vec<String>,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<String>, Failure> {
    let mut given = Vec::new();
    for path in files {
        let text = crate::text_file::read_assignments(path)
            .map_err(|why| Failure::local(format!("--env-file: {why}")))?;
        let found = keyval::environment_file(&text, environment);
        given.extend(found.map_err(|e| Failure::local(format!("--env-file {path}: {e}")))?);
    }
    given.extend(keyval::environment(&env, environment).map_err(Failure::local)?);
    let mut names = BTreeSet::new();
    let mut kept: Vec<String> =
        given.into_iter().rev().filter(|text| names.insert(keyval::name(text).to_owned())).collect();
    kept.reverse();
    Ok(kept)
}

/// Where tasks go.
#[derive(Debug, Args)]
#[command(next_help_heading = "Placement")]
pub struct PlacementFlags {
    /// Use only matching nodes, for instance node.labels.zone==a or node.role!=manager; may be repeated, all must match
    #[arg(long, value_name = "EXPRESSION")]
    constraint: Vec<String>,
    /// Spread the tasks over the values of a node label: spread=node.labels.zone; may be repeated
    #[arg(long, value_name = "PREFERENCE", value_parser = preference)]
    placement_pref: Vec<String>,
    /// Maximum number of tasks per node; 0 for no limit
    #[arg(long, value_name = "N", default_value_t = 0)]
    replicas_max_per_node: u64,
}

/// Parses `spread=…`.
pub fn preference(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some(("spread", label)) if !label.is_empty() => Ok(text.to_owned()),
        _ => Err(format!("invalid placement preference {text:?}: write spread=node.labels.NAME")),
    }
}

impl PlacementFlags {
    /// Applies the flags to an empty spec.
    pub fn apply(self, spec: &mut Placement) {
        spec.constraints = self.constraint;
        spec.preferences = self.placement_pref;
        spec.max_replicas = self.replicas_max_per_node;
    }
}

/// Resources.
#[derive(Debug, Args)]
#[command(next_help_heading = "Resources")]
pub struct ResourceFlags {
    /// CPU limit per task, for instance 0.5; 0 for no limit
    #[arg(long, value_name = "CPUS", value_parser = units::cpus)]
    limit_cpu: Option<u64>,
    /// Memory limit per task, for instance 512m; 0 for no limit
    #[arg(long, value_name = "BYTES", value_parser = units::memory)]
    limit_memory: Option<u64>,
    /// Maximum number of processes per task; 0 for no limit
    #[arg(long, value_name = "N")]
    limit_pids: Option<u64>,
    /// Swap limit per task, in addition to --limit-memory; -1 for no limit [default: the node's setting]
    #[arg(long, value_name = "BYTES", value_parser = memory_swap)]
    memory_swap: Option<i64>,
    /// How readily a task's memory is swapped out, 0 to 100; -1 for the node's setting
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(i64).range(-1..=100))]
    memory_swappiness: Option<i64>,
    /// CPUs reserved for each task
    #[arg(long, value_name = "CPUS", value_parser = units::cpus)]
    reserve_cpu: Option<u64>,
    /// Memory reserved for each task
    #[arg(long, value_name = "BYTES", value_parser = units::memory)]
    reserve_memory: Option<u64>,
}

impl ResourceFlags {
    /// Applies the given flags.
    pub fn apply(&self, task: &mut TaskSpec) -> Result<(), String> {
        // The model stores the sum of memory and swap; the swap limit must not change when the memory limit does.
        let (swap, swappiness) = resources::swap(&task.container.machine.shares, task.limits.memory_bytes);
        let set = |field: &mut u64, value: Option<u64>| *field = value.unwrap_or(*field);
        set(&mut task.limits.nano_cpus, self.limit_cpu);
        set(&mut task.limits.memory_bytes, self.limit_memory);
        set(&mut task.limits.pids, self.limit_pids);
        set(&mut task.reservations.nano_cpus, self.reserve_cpu);
        set(&mut task.reservations.memory_bytes, self.reserve_memory);
        let (swap, swappiness) = (self.memory_swap.or(swap), self.memory_swappiness.or(swappiness));
        task.container.machine.shares =
            resources::shares(swap, swappiness, task.limits.memory_bytes).map_err(refusal)?;
        Ok(())
    }
}

/// When a task that has ended is replaced.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum RestartCondition {
    /// Never
    None,
    /// After a failure
    OnFailure,
    /// Always
    Any,
}

/// Restarts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Restarts")]
pub struct RestartFlags {
    /// When to replace a task that has ended [default: any]
    #[arg(long, value_enum)]
    restart_condition: Option<RestartCondition>,
    /// Delay before the replacement starts [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    restart_delay: Option<Millis>,
    /// Maximum number of replacements; 0 for no limit [default: 0]
    #[arg(long, value_name = "N")]
    restart_max_attempts: Option<u64>,
    /// Count only replacements within this time; 0 for all [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    restart_window: Option<Millis>,
}

impl RestartFlags {
    /// `base` with the given flags applied; `None` if there is neither.
    pub fn policy(&self, base: Option<RestartPolicy>) -> Option<RestartPolicy> {
        let given = self.restart_condition.is_some()
            || self.restart_delay.is_some()
            || self.restart_max_attempts.is_some()
            || self.restart_window.is_some();
        if !given {
            return base;
        }
        let mut policy = base.unwrap_or_default();
        if let Some(condition) = self.restart_condition {
            policy.condition = match condition {
                RestartCondition::None => model::RestartCondition::None,
                RestartCondition::OnFailure => model::RestartCondition::OnFailure,
                RestartCondition::Any => model::RestartCondition::Any,
            };
        }
        policy.delay = self.restart_delay.unwrap_or(policy.delay);
        policy.max_attempts = self.restart_max_attempts.unwrap_or(policy.max_attempts);
        policy.window = self.restart_window.unwrap_or(policy.window);
        Some(policy)
    }
}

/// What happens when an update fails.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum FailureAction {
    /// Pause the update
    Pause,
    /// Continue with the update
    Continue,
    /// Roll back to the previous spec
    Rollback,
}

/// Which task goes first.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Order {
    /// Stop the old task, then start the new one
    StopFirst,
    /// Start the new task, then stop the old one
    StartFirst,
}

fn ratio(text: &str) -> Result<f64, String> {
    let ratio: f64 = text.parse().map_err(|_| format!("invalid ratio {text:?}"))?;
    if (0.0..=1.0).contains(&ratio) { Ok(ratio) } else { Err(format!("{text} is not between 0 and 1")) }
}

macro_rules! update_flags {
    ($(#[$doc:meta])* $name:ident, $prefix:literal, $noun:literal, $actions:literal) => {
        $(#[$doc])*
        #[derive(Debug, Args)]
        #[command(next_help_heading = "Updates and rollbacks")]
        pub struct $name {
            #[arg(id = concat!($prefix, "parallelism"), long = concat!($prefix, "parallelism"), value_name = "N",
                  help = concat!("Number of tasks replaced at the same time in ", $noun, "; 0 for all [default: 1]"))]
            parallelism: Option<u64>,
            #[arg(id = concat!($prefix, "delay"), long = concat!($prefix, "delay"), value_name = "DURATION",
                  value_parser = units::duration, help = "Delay between two groups [default: 0s]")]
            delay: Option<Millis>,
            #[arg(id = concat!($prefix, "failure-action"), long = concat!($prefix, "failure-action"), value_enum,
                  hide_possible_values = true, value_name = "ACTION",
                  help = concat!("When ", $noun, " fails: ", $actions, " [default: pause]"))]
            failure_action: Option<FailureAction>,
            #[arg(id = concat!($prefix, "monitor"), long = concat!($prefix, "monitor"), value_name = "DURATION",
                  value_parser = units::duration, help = "How long to watch a new task for failure [default: 5s]")]
            monitor: Option<Millis>,
            #[arg(id = concat!($prefix, "max-failure-ratio"), long = concat!($prefix, "max-failure-ratio"),
                  value_name = "RATIO", value_parser = ratio, help = "Fraction of tasks that may fail [default: 0]")]
            max_failure_ratio: Option<f64>,
            #[arg(id = concat!($prefix, "order"), long = concat!($prefix, "order"), value_enum,
                  hide_possible_values = true, value_name = "ORDER", help = "stop-first or start-first [default: stop-first]")]
            order: Option<Order>,
        }

        impl $name {
            /// `base` with the given flags applied; `None` if there is neither.
            pub fn config(&self, base: Option<UpdateConfig>) -> Option<UpdateConfig> {
                let given = self.parallelism.is_some()
                    || self.delay.is_some()
                    || self.failure_action.is_some()
                    || self.monitor.is_some()
                    || self.max_failure_ratio.is_some()
                    || self.order.is_some();
                if !given {
                    return base;
                }
                let mut config = base.unwrap_or_default();
                config.parallelism = self.parallelism.unwrap_or(config.parallelism);
                config.delay = self.delay.unwrap_or(config.delay);
                config.monitor = self.monitor.unwrap_or(config.monitor);
                config.max_failure_ratio = self.max_failure_ratio.unwrap_or(config.max_failure_ratio);
                if let Some(action) = self.failure_action {
                    config.failure_action = match action {
                        FailureAction::Pause => model::FailureAction::Pause,
                        FailureAction::Continue => model::FailureAction::Continue,
                        FailureAction::Rollback => model::FailureAction::Rollback,
                    };
                }
                if let Some(order) = self.order {
                    config.order = match order {
                        Order::StopFirst => model::UpdateOrder::StopFirst,
                        Order::StartFirst => model::UpdateOrder::StartFirst,
                    };
                }
                Some(config)
            }
        }
    };
}

update_flags! {
    /// How an update goes.
    UpdateFlags, "update-", "an update", "pause, continue or rollback"
}

update_flags! {
    /// How a rollback goes.
    RollbackFlags, "rollback-", "a rollback", "pause or continue"
}
