//! `service create`.

use clap::Args;
use docker_api::{
    dry_run::ServiceChange,
    service::{ServiceCreateResponse, reach},
};
use proto::{
    model::{DeviceMapping, ReplicatedJob, ServiceMode, ServiceSpec, TaskSpec},
    parse::generic,
};

use super::{
    WaitFlags, flags,
    health::HealthFlags,
    image::{AUTH, ImageFlags},
    log_driver::LogDriverFlags,
    own_flags, progress, references,
};
use crate::{
    api::Client,
    cmd::dry_run,
    cmd::policy,
    exit::Failure,
    output::{self, error_line},
    parse::keyval,
};

/// Flags of `service create`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl service create --name web --replicas 3 --network app --publish 8080:80 hello:1
  rnctl service create --name agent --mode global --mount type=bind,src=/var/log,dst=/logs,ro agent:2 /bin/agent -v
  rnctl service create --name sums --mode replicated-job --replicas 9 --max-concurrent 3 sums:1
Options end at the image: what follows is the command and its arguments.")]
pub struct CreateArgs {
    /// Name of the service, a DNS label by which tasks find it [default: a random one]
    #[arg(long)]
    pub name: Option<String>,
    /// Set a label of the service; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    pub label: Vec<(String, String)>,
    /// replicated (a number of tasks) or global (one per node); replicated-job and global-job for tasks that run to
    /// completion
    #[arg(long, default_value = "replicated")]
    pub mode: String,
    /// Number of tasks; for a job, the number that must complete [default: 1]
    #[arg(long, value_name = "N")]
    pub replicas: Option<u64>,
    /// Number of tasks of a job that run at the same time [default: the same as --replicas]
    #[arg(long, value_name = "N")]
    pub max_concurrent: Option<u64>,
    /// Reserve a generic resource for each task: NAME=AMOUNT; may be repeated
    #[arg(long, value_name = "KIND=N")]
    pub generic_resource: Vec<String>,
    /// Give the tasks a device of their node, if its setting allow-service-devices has it; may be repeated
    #[arg(long, help_heading = "Container", value_name = "PATH[:INSIDE][:rwm]", value_parser = own_flags::device)]
    pub device: Vec<DeviceMapping>,
    #[command(flatten)]
    pub switches: own_flags::Switches,
    /// Where its tasks may go.
    #[command(flatten)]
    pub allow_to: policy::flags::AllowTo,
    #[command(flatten)]
    pub network: flags::NetworkFlags,
    #[command(flatten)]
    pub container: flags::ContainerFlags,
    #[command(flatten)]
    pub lists: flags::ContainerLists,
    #[command(flatten)]
    pub health: HealthFlags,
    #[command(flatten)]
    pub log: LogDriverFlags,
    #[command(flatten)]
    pub placement: flags::PlacementFlags,
    #[command(flatten)]
    pub resources: flags::ResourceFlags,
    #[command(flatten)]
    pub restart: flags::RestartFlags,
    #[command(flatten)]
    pub update: flags::UpdateFlags,
    #[command(flatten)]
    pub rollback: flags::RollbackFlags,
    #[command(flatten)]
    pub image: ImageFlags,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Show what would change and what would go wrong, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The image, then the command and its arguments
    #[arg(value_names = ["IMAGE", "COMMAND"], num_args = 1.., required = true, trailing_var_arg = true)]
    pub image_and_command: Vec<String>,
}

/// The service mode according to `--mode` and related flags; Docker's messages.
fn mode(
    name: &str,
    replicas: Option<u64>,
    concurrent: Option<u64>,
    most_on_a_node: u64,
) -> Result<ServiceMode, String> {
    let mode = match name {
        "replicated" => ServiceMode::Replicated(replicas.unwrap_or(1)),
        "global" => ServiceMode::Global,
        "replicated-job" => {
            let concurrent = concurrent.or(replicas).unwrap_or(1);
            ServiceMode::ReplicatedJob(ReplicatedJob { total: replicas.unwrap_or(concurrent), concurrent })
        }
        "global-job" => ServiceMode::GlobalJob,
        other => {
            return Err(format!(
                "unknown mode: {other}: use replicated, global, replicated-job or global-job"
            ));
        }
    };
    let refused = [
        (
            mode.is_global() && replicas.is_some(),
            "replicas can only be used with replicated or replicated-job mode",
        ),
        (
            mode.is_global() && most_on_a_node > 0,
            "replicas-max-per-node can only be used with replicated or replicated-job mode",
        ),
        (
            concurrent.is_some() && name != "replicated-job",
            "max-concurrent can only be used with replicated-job mode",
        ),
    ];
    match refused.iter().find(|(asked, _)| *asked) {
        Some((_, why)) => Err((*why).to_owned()),
        None => Ok(mode),
    }
}

impl CreateArgs {
    /// The requested spec, and how to resolve its image. `environment` is the caller's.
    pub fn spec(
        self,
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(ServiceSpec, ImageFlags), Failure> {
        let usage = |message: String| Failure::usage("service create", message);
        let mut words = self.image_and_command.into_iter();
        let image = words.next().unwrap_or_default();
        let mut task = TaskSpec::default();
        task.container.image = image;
        task.container.args = words.collect();
        self.container.apply(&mut task.container).map_err(usage)?;
        self.lists.apply(&mut task.container, environment)?;
        self.health.apply(&mut task.container).map_err(usage)?;
        self.log.apply(&mut task.container).map_err(usage)?;
        self.placement.apply(&mut task.placement);
        let most_on_a_node = task.placement.max_replicas;
        let mode = mode(&self.mode, self.replicas, self.max_concurrent, most_on_a_node).map_err(usage)?;
        let (update, rollback) = (self.update.config(None), self.rollback.config(None));
        if mode.is_job() && (update.is_some() || rollback.is_some()) {
            return Err(usage("update and rollback configuration is not supported for jobs".into()));
        }
        self.resources.apply(&mut task).map_err(usage)?;
        task.generic_resources = generic::wanted(&self.generic_resource).map_err(usage)?;
        task.restart = self.restart.policy(None);
        task.networks.clone_from(&self.network.network);
        let endpoint = self.network.endpoint();
        let mut labels = keyval::map(&self.label);
        self.switches.apply(&mut labels);
        self.allow_to.apply(&mut labels).map_err(|why| Failure::usage("service create", why))?;
        own_flags::change_devices(&mut labels, &self.device, &[])?;
        let spec = ServiceSpec {
            // If it is empty, the daemon chooses one.
            name: self.name.unwrap_or_default(),
            labels,
            task,
            mode,
            update,
            rollback,
            endpoint,
            as_written: String::new(),
            manual_changes: Default::default(),
        };
        Ok((spec, self.image))
    }
}

/// Runs `service create`.
pub async fn run(
    rn: &Client,
    mut spec: ServiceSpec,
    image: &ImageFlags,
    wait: WaitFlags,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let own = own_flags::LABELS
        .into_iter()
        .chain(policy::flags::LABELS)
        .find(|label| spec.labels.contains_key(*label));
    if let Some(label) = reach::labels(&spec.endpoint).into_keys().next().as_deref().or(own) {
        // dockerd would store the label without any effect.
        rn.needs_rnd(&format!("label {label}"))?;
    }
    let pinned = image.pin(rn, &spec.task.container.image, true).await?;
    spec.task.container.image = pinned.image.unwrap_or(spec.task.container.image);
    let mut spec = references::with_ids(rn, (&spec).into()).await?;
    spec.task_template.placement.get_or_insert_default().platforms = pinned.platforms;
    if is_dry_run {
        return dry_run::of_service(rn, ServiceChange::of(None, spec)).await;
    }
    let asked = rn.post(&["services", "create"]).body(&spec);
    let asked = match &pinned.auth {
        Some(auth) => asked.header(AUTH, auth),
        None => asked,
    };
    let made: ServiceCreateResponse = asked.json().await?;
    made.warnings.iter().for_each(|text| error_line(text));
    output::line(&made.id);
    if wait.detach {
        return Ok(());
    }
    progress::wait(rn, &super::read_back(rn, &made.id, None).await?, wait.quiet).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proto::model::{self, EndpointSpec, Millis};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CreateArgs,
    }

    fn spec(line: &str) -> Result<ServiceSpec, String> {
        let words = std::iter::once("create".to_owned()).chain(crate::parse::shell::words(line)?);
        let line = Line::try_parse_from(words).map_err(|e| e.to_string())?;
        let spec = line.args.spec(&|name| (name == "HOME").then(|| "/root".to_owned()));
        spec.map(|(spec, _)| spec).map_err(|e| e.to_string())
    }

    #[test]
    fn an_image_is_enough() {
        let spec = spec("hello:1").unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(spec.mode, ServiceMode::Replicated(1));
        assert_eq!(
            spec.task,
            TaskSpec {
                container: model::ContainerSpec { image: "hello:1".into(), ..Default::default() },
                ..TaskSpec::default()
            }
        );
        assert_eq!((spec.update, spec.rollback, spec.endpoint), (None, None, EndpointSpec::default()));
        assert_eq!(spec.name, "", "the daemon makes one up");
    }

    #[test]
    fn every_flag_finds_its_place() {
        let spec = spec(
            "--name web -l tier=front --replicas 4 --network app --network name=back,alias=w -p 8080:80 -p 53:53/udp \
             --allow-from api --allow-from label=tier=front --endpoint-mode vip --entrypoint '/bin/sh -c' --hostname h -u 1000:5 -w /srv -t --init --read-only \
             --stop-signal SIGQUIT --stop-grace-period 1m -e A=0 -e A=1 -e HOME -e NONE --container-label c=d --group audio \
             --mount type=tmpfs,dst=/tmp --host db:10.0.0.9 --dns fd00::53 --dns-search lan --dns-option ndots:2 \
             --cap-add NET_ADMIN --cap-drop MKNOD --sysctl net.ipv4.ip_unprivileged_port_start=0 --ulimit nofile=1:2 \
             --health-cmd 'true' --health-retries 2 --constraint node.role==worker --placement-pref spread=node.labels.z \
             --replicas-max-per-node 2 --limit-cpu 0.5 --limit-memory 64m --reserve-memory 32m --limit-pids 9 \
             --memory-swap 16m --memory-swappiness 7 --generic-resource gpu=2 --oom-score-adj=-5 --isolation default --restart-condition on-failure --restart-delay 2s --update-parallelism 0 --update-order start-first \
             --rollback-monitor 1s --no-resolve-image -d hello:1 run --fast",
        )
        .unwrap_or_else(|e| panic!("{e}"));
        let container = &spec.task.container;
        assert_eq!(spec.labels.get("tier").map(String::as_str), Some("front"));
        assert_eq!(spec.task.networks.len(), 2);
        assert_eq!(spec.endpoint.ports.len(), 2);
        assert_eq!(spec.endpoint.callers.as_ref().map(Vec::len), Some(2));
        assert_eq!(
            (container.command.as_slice(), container.args.as_slice()),
            (
                ["/bin/sh", "-c"].map(str::to_owned).as_slice(),
                ["run", "--fast"].map(str::to_owned).as_slice()
            )
        );
        assert_eq!(container.env, ["A=1", "HOME=/root", "NONE"]);
        assert_eq!((container.tty, container.init, container.read_only), (true, Some(true), true));
        assert_eq!(container.stop_grace_period, Some(Millis::secs(60)));
        assert_eq!(container.hosts, ["10.0.0.9 db"]);
        assert_eq!(container.dns.nameservers.len(), 1);
        assert_eq!(container.healthcheck.as_ref().map(|h| (h.test.len(), h.retries)), Some((2, 2)));
        assert_eq!(spec.task.placement.max_replicas, 2);
        assert_eq!(
            spec.task.limits,
            model::Resources { nano_cpus: 500_000_000, memory_bytes: 64 << 20, pids: 9 }
        );
        assert_eq!(spec.task.reservations.memory_bytes, 32 << 20);
        let shares = &container.machine.shares;
        assert_eq!((shares.memory_and_swap, shares.swappiness), (80 << 20, Some(7)));
        assert_eq!(spec.task.generic_resources, [("gpu".to_owned(), 2)].into());
        assert_eq!(container.machine.oom_score_adj, -5);
        assert_eq!(spec.task.restart.as_ref().map(|r| r.delay), Some(Millis::secs(2)));
        assert_eq!(
            spec.update.as_ref().map(|u| (u.parallelism, u.order)),
            Some((0, model::UpdateOrder::StartFirst))
        );
        assert_eq!(spec.rollback.as_ref().map(|u| u.monitor), Some(Millis::secs(1)));
    }

    #[test]
    fn short_flags_may_have_their_values_attached() {
        let spec = spec("-dtp8080:80 -eA=1 -lb=c -u=5 hello:1 -p9 -x").unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(spec.endpoint.ports.first().map(|p| (p.published, p.target)), Some((8080, 80)));
        assert_eq!((spec.task.container.env, spec.task.container.user), (vec!["A=1".into()], "5".into()));
        assert_eq!(spec.labels, [("b".to_owned(), "c".to_owned())].into());
        assert_eq!(spec.task.container.args, ["-p9", "-x"], "what follows the image is the command's");
    }

    #[test]
    fn a_job_has_its_numbers() {
        let job = |line: &str| spec(line).map(|s| s.mode).unwrap_or_else(|e| panic!("{line}: {e}"));
        let of = |total, concurrent| ServiceMode::ReplicatedJob(ReplicatedJob { total, concurrent });
        assert_eq!(job("--mode replicated-job x"), of(1, 1));
        assert_eq!(job("--mode replicated-job --replicas 5 x"), of(5, 5));
        assert_eq!(job("--mode replicated-job --replicas 5 --max-concurrent 2 x"), of(5, 2));
        assert_eq!(job("--mode global-job x"), ServiceMode::GlobalJob);
    }

    #[test]
    fn empty_is_not_absent() {
        let made =
            |line: &str| spec(line).map(|s| s.task.container).unwrap_or_else(|e| panic!("{line}: {e}"));
        assert_eq!(made("x").command, Vec::<String>::new());
        assert_eq!(made("--entrypoint '' x run").command, [""], "the image's is off");
        assert_eq!(made("--entrypoint '' x run").args, ["run"]);
        assert_eq!(made("x ''").args, [""], "an empty argument is one");
        assert_eq!(made("-e A= -e HOME -e B x").env, ["A=", "HOME=/root", "B"], "B of the image goes");
        assert_eq!(made("--container-label a --container-label b= x").labels.len(), 2);
        assert_eq!(made("--stop-grace-period 0s x").stop_grace_period, Some(Millis(0)));
        assert_eq!(made("--init=false x").init, Some(false));
        assert!(spec("--name '' x").is_ok_and(|s| s.name.is_empty()), "as none: the daemon makes one up");
        assert!(spec("--network '' x").is_err_and(|e| e.contains("name is empty")));
    }

    #[test]
    fn contradictions_and_foreign_flags_are_named() {
        let table = [
            (
                "--mode global --replicas 2 x",
                "replicas can only be used with replicated or replicated-job mode",
            ),
            ("--mode global-job --replicas-max-per-node 2 x", "replicas-max-per-node can only be used"),
            ("--max-concurrent 2 x", "max-concurrent can only be used with replicated-job mode"),
            ("--mode replicated-job --update-delay 1s x", "rollback configuration is not supported for jobs"),
            ("--mode some x", "unknown mode"),
            ("--generic-resource gpu=a x", "Named Generic Resources is not supported"),
            ("--credential-spec file://x x", "Windows"),
            ("--isolation hyperv x", "linux only supports 'default'"),
            ("--no-healthcheck --health-cmd true x", "conflicts"),
            ("--log-driver gelf --log-opt gelf-address=logs x", "is not an address"),
            ("--memory-swap 1g x", "needs a memory limit"),
            ("--frob x", "unexpected argument '--frob'"),
            ("--limit-memory lots x", "invalid size"),
            ("--update-max-failure-ratio 2 x", "between 0 and 1"),
            ("--placement-pref zone x", "spread="),
            ("--ulimit nosuch=1 x", "invalid ulimit type"),
            ("--cap-add NOPE x", "unknown capability"),
            ("--cap-drop NOPE x", "unknown capability"),
            ("--sysctl net.nope=1 x", "no net.nope"),
            ("--sysctl vm.swappiness=1 x", "whole machine"),
            ("--stop-signal SIGNOPE x", "invalid stop signal"),
            ("--dns-search 'a b' x", "not a valid search domain"),
            ("--dns-option 'ndots:1 debug' x", "not a valid resolver option"),
            ("--mount source=d,target=/d,volume-opt=type=nfs x", "missing required option"),
            ("--mount source=d,target=/d,volume-subpath=../x x", "within the volume"),
            (
                "--mount type=bind,source=/d,target=/d,bind-recursive=nonsense x",
                "invalid value for bind-recursive",
            ),
            ("--label =x x", "empty name"),
            ("--label 'a b=x' x", "whitespace"),
            ("--group '' x", "a value is required"),
        ];
        for (line, want) in table {
            let error = spec(line).err().unwrap_or_default();
            assert!(error.contains(want), "{line}: {error:?}");
        }
    }
}
