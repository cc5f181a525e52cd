//! Plans an import: what to create, what exists already, and what cannot be imported. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use compose_file::translate::NAMESPACE;
use docker_api::{
    file::{Data, File, FileSpec},
    network::{NetworkCreateRequest, NetworkInspect},
    node::DockerNode,
    service::{
        Service,
        mount::Mount,
        spec::{Replicated, ServiceSpec},
    },
};
use ipnet::IpNet;
use proto::{model, rules::network::overlap};

use super::{
    convert::{self, Ids, mode, one_line, summary},
    swarm::Swarm,
};

/// The user's options.
pub(super) struct PlanOptions<'a> {
    /// Stacks and services to import; all if empty.
    pub names: &'a [String],
    /// Contents of secrets by name.
    pub secrets: &'a BTreeMap<String, Vec<u8>>,
    /// Create services without tasks.
    pub idle: bool,
}

/// An object to create.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// A network.
    Network(NetworkCreateRequest),
    /// A secret.
    Secret(FileSpec),
    /// A config.
    Config(FileSpec),
    /// Labels to add to a node.
    Labels(DockerNode),
    /// A service. Its secrets and configs only have names.
    Service(ServiceSpec),
}

/// What happens with an object of the Docker swarm.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Decision {
    /// It is created; with a description.
    Create(Step, String),
    /// An object of this name exists here and stays unchanged.
    Exists,
    /// It cannot be imported: why, and what to do.
    Impossible(String),
}

/// A line of the plan.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Entry {
    /// `network app`
    pub object: String,
    /// What happens with it.
    pub decision: Decision,
}

/// The whole plan, in the order of creation.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The objects.
    pub entries: Vec<Entry>,
    /// Further notes for the user.
    pub notes: Vec<String>,
    /// Services that are created without tasks, with the number that they have in Docker: `web=3`.
    pub start: Vec<String>,
}

impl Plan {
    /// The plan as text.
    pub fn text(&self) -> String {
        let mut text = String::new();
        let mut line = |verb: &str, what: &str| text.push_str(&format!("{verb:<8}{what}\n"));
        for Entry { object, decision } in &self.entries {
            match decision {
                Decision::Create(_, how) => line("import", &format!("{object}: {how}")),
                Decision::Exists => line("exists", object),
                Decision::Impossible(why) => line("cannot", &format!("{object}: {why}")),
            }
        }
        self.notes.iter().for_each(|note| line("note", note));
        if self.entries.is_empty() {
            text.push_str("nothing to import\n");
        }
        text
    }

    fn push(&mut self, object: String, decision: Decision) {
        self.entries.push(Entry { object, decision });
    }

    /// Names of objects of one kind that exist or will be created.
    fn names(&self, kind: &str) -> BTreeSet<&str> {
        let come = self.entries.iter().filter(|entry| !matches!(entry.decision, Decision::Impossible(_)));
        come.filter_map(|entry| entry.object.strip_prefix(kind)?.strip_prefix(' ')).collect()
    }
}

/// Compares the two swarms.
///
/// # Errors
/// A requested stack or service does not exist in Docker.
pub(super) fn plan(theirs: &Swarm, ours: &Swarm, wanted: &PlanOptions<'_>) -> Result<Plan, String> {
    let chosen = Chosen::of(theirs, wanted)?;
    let mut plan = Plan::default();
    networks(&mut plan, theirs, ours, &chosen);
    secrets(&mut plan, theirs, ours, &chosen, wanted);
    configs(&mut plan, theirs, ours, &chosen);
    labels(&mut plan, theirs, ours);
    availability(&mut plan, theirs, ours);
    services(&mut plan, theirs, ours, &chosen, wanted);
    Ok(plan)
}

/// The part of the swarm to import.
struct Chosen<'a> {
    everything: bool,
    stacks: BTreeSet<&'a str>,
    services: Vec<&'a Service>,
    /// Ids and names of the networks, secrets and configs that these services use.
    used: BTreeSet<&'a str>,
}

impl<'a> Chosen<'a> {
    fn of(theirs: &'a Swarm, wanted: &PlanOptions<'a>) -> Result<Self, String> {
        if let Some(name) = wanted.secrets.keys().find(|name| find(&theirs.secrets, name).is_none()) {
            return Err(format!("--secret {name}: the Docker swarm has no secret of that name"));
        }
        let stack = |service: &'a Service| service.spec.labels.get(NAMESPACE).map(String::as_str);
        for name in wanted.names {
            if !theirs.services.iter().any(|s| s.spec.name == *name || stack(s) == Some(name.as_str())) {
                return Err(format!("the Docker swarm has neither a stack nor a service {name:?}"));
            }
        }
        let is_named = |name: &str| wanted.names.iter().any(|wanted| wanted == name);
        let everything = wanted.names.is_empty();
        let mut services: Vec<&Service> = theirs
            .services
            .iter()
            .filter(|s| everything || is_named(&s.spec.name) || stack(s).is_some_and(is_named))
            .collect();
        services.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        let used = services.iter().flat_map(|s| uses(&s.spec)).map(|(_, name)| name).collect();
        let stacks = services.iter().filter_map(|s| stack(s)).filter(|stack| is_named(stack)).collect();
        Ok(Self { everything, stacks, services, used })
    }

    fn has(&self, names: [&str; 2], labels: &BTreeMap<String, String>) -> bool {
        self.everything
            || names.iter().any(|name| self.used.contains(name))
            || labels.get(NAMESPACE).is_some_and(|stack| self.stacks.contains(stack.as_str()))
    }
}

/// The objects that a service needs, with their kinds. Networks are given by id or name, as in the spec.
fn uses(spec: &ServiceSpec) -> Vec<(&'static str, &str)> {
    let networks = spec.networks.iter().chain(&spec.task_template.networks);
    let mut all: Vec<_> = networks.map(|network| ("network", network.target.as_str())).collect();
    if let Some(container) = &spec.task_template.container_spec {
        all.extend(container.secrets.iter().map(|secret| ("secret", secret.name.as_str())));
        all.extend(container.configs.iter().map(|config| ("config", config.name.as_str())));
    }
    all
}

fn find<'a>(files: &'a [File], name: &str) -> Option<&'a File> {
    files.iter().find(|file| file.spec.name == name)
}

fn networks(plan: &mut Plan, theirs: &Swarm, ours: &Swarm, chosen: &Chosen<'_>) {
    let is_made = |n: &&NetworkInspect| n.scope == "swarm" && !n.ingress && !n.config_only;
    let chosen = theirs.networks.iter().filter(is_made).filter(|n| chosen.has([&n.id, &n.name], &n.labels));
    let mut chosen: Vec<_> = chosen.collect();
    chosen.sort_by(|a, b| a.name.cmp(&b.name));
    let subnets = |network: &NetworkInspect| -> Vec<IpNet> {
        network.ipam.config.iter().filter_map(|config| config.subnet.parse().ok()).collect()
    };
    let taken: Vec<IpNet> = ours.networks.iter().filter(|n| n.scope == "swarm").flat_map(subnets).collect();
    let is_taken = |subnet: &IpNet| taken.iter().any(|t| overlap(t, subnet));
    for network in chosen {
        let object = format!("network {}", network.name);
        if ours.networks.iter().any(|n| n.name == network.name) {
            plan.push(object, Decision::Exists);
            continue;
        }
        let decision = match convert::network(network) {
            Err(why) => Decision::Impossible(why),
            Ok(request) => {
                let wanted = subnets(network);
                let (request, how) = match wanted.iter().find(|subnet| is_taken(subnet)) {
                    Some(subnet) => (
                        convert::with_free_subnets(request),
                        format!("{}, with a new subnet, because {subnet} is in use here", network.driver),
                    ),
                    None => (request, joined(&network.driver, &wanted)),
                };
                Decision::Create(Step::Network(request), how)
            }
        };
        plan.push(object, decision);
    }
}

fn joined(first: &str, more: &[impl Display]) -> String {
    more.iter().fold(first.to_owned(), |text, one| format!("{text}, {one}"))
}

fn secrets(plan: &mut Plan, theirs: &Swarm, ours: &Swarm, chosen: &Chosen<'_>, wanted: &PlanOptions<'_>) {
    for secret in sorted(&theirs.secrets) {
        let (name, spec) = (&secret.spec.name, &secret.spec);
        let content = wanted.secrets.get(name);
        if content.is_none() && !chosen.has(["", name], &spec.labels) {
            continue;
        }
        let decision = match content {
            _ if find(&ours.secrets, name).is_some() => Decision::Exists,
            Some(content) => file(FileSpec { data: Data(content.clone()), ..spec.clone() }, Step::Secret),
            None if chosen.used.contains(name.as_str()) => Decision::Impossible(format!(
                "Docker does not reveal its content: specify it with --secret {name}=FILE"
            )),
            None => {
                plan.notes.push(format!(
                    "secret {name} is skipped: no service uses it, and its content was not specified"
                ));
                continue;
            }
        };
        plan.push(format!("secret {name}"), decision);
    }
}

fn configs(plan: &mut Plan, theirs: &Swarm, ours: &Swarm, chosen: &Chosen<'_>) {
    for config in sorted(&theirs.configs) {
        let name = &config.spec.name;
        if !chosen.has(["", name], &config.spec.labels) {
            continue;
        }
        let decision = match find(&ours.configs, name) {
            Some(_) => Decision::Exists,
            None => file(config.spec.clone(), Step::Config),
        };
        plan.push(format!("config {name}"), decision);
    }
}

fn sorted(files: &[File]) -> Vec<&File> {
    let mut files: Vec<_> = files.iter().collect();
    files.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    files
}

fn file(spec: FileSpec, step: fn(FileSpec) -> Step) -> Decision {
    match model::FileSpec::try_from(spec.clone()) {
        Ok(made) => {
            let how = format!("{} bytes", made.data.0.len());
            Decision::Create(step(spec), how)
        }
        Err(error) => Decision::Impossible(one_line(&error)),
    }
}

/// Plans the labels for nodes with the same host name. Existing labels here are kept.
fn labels(plan: &mut Plan, theirs: &Swarm, ours: &Swarm) {
    // If a node has left and joined again, Docker lists it twice; use the one that is up.
    let mut nodes: Vec<&DockerNode> = theirs.nodes.iter().collect();
    nodes.sort_by_key(|node| node.status.state == "ready");
    let mut by_host: BTreeMap<&str, BTreeMap<&String, &String>> = BTreeMap::new();
    for node in nodes {
        by_host.entry(&node.description.hostname).or_default().extend(&node.spec.labels);
    }
    for (hostname, labels) in by_host.into_iter().filter(|(_, labels)| !labels.is_empty()) {
        let list = |labels: &[(&String, &String)]| {
            labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
        };
        let Some(node) = ours.nodes.iter().find(|node| node.description.hostname == hostname) else {
            let labels: Vec<_> = labels.into_iter().collect();
            plan.notes.push(format!(
                "node {hostname} has not joined yet: to import its labels ({}), run this again afterwards",
                list(&labels)
            ));
            continue;
        };
        let new: Vec<_> =
            labels.into_iter().filter(|(key, _)| !node.spec.labels.contains_key(*key)).collect();
        let object = format!("node {hostname}");
        if new.is_empty() {
            plan.push(object, Decision::Exists);
            continue;
        }
        let how = format!("labels {}", list(&new));
        let mut node = node.clone();
        node.spec.labels.extend(new.into_iter().map(|(key, value)| (key.clone(), value.clone())));
        plan.push(object, Decision::Create(Step::Labels(node), how));
    }
}

/// Notes which nodes get no tasks in Docker but would here. That is not imported, because nodes are also drained for the migration itself.
fn availability(plan: &mut Plan, theirs: &Swarm, ours: &Swarm) {
    for node in theirs.nodes.iter().filter(|node| node.status.state != "down") {
        let (hostname, wanted) = (&node.description.hostname, &node.spec.availability);
        let is_same = |n: &DockerNode| n.description.hostname == *hostname && n.spec.availability == *wanted;
        if matches!(wanted.as_str(), "pause" | "drain") && !ours.nodes.iter().any(is_same) {
            plan.notes.push(format!(
                "node {hostname} gets no new tasks in Docker; for the same here: rnctl node update \
                 --availability {wanted} {hostname}"
            ));
        }
    }
}

fn services(plan: &mut Plan, theirs: &Swarm, ours: &Swarm, chosen: &Chosen<'_>, wanted: &PlanOptions<'_>) {
    let ids = Ids::of(theirs, ours);
    for service in &chosen.services {
        let name = &service.spec.name;
        let object = format!("service {name}");
        if ours.services.iter().any(|s| s.spec.name == *name) {
            plan.push(object, Decision::Exists);
            continue;
        }
        if wanted.idle && service.spec.mode.global.is_some() {
            plan.notes.push(format!(
                "service {name} is skipped because of --idle, since it has a task on each node: import it by \
                 its name once Docker's has stopped"
            ));
            continue;
        }
        let is_job = mode(&service.spec).is_job();
        if wanted.idle && is_job {
            plan.notes.push(format!(
                "service {name} is skipped because of --idle, since a job starts when it is created: import \
                 it by its name to run it again"
            ));
            continue;
        }
        let spec = convert::service(service, &ids).and_then(|spec| match missing(plan, ours, &spec) {
            Some(what) => Err(format!("it needs {what}, which cannot be imported")),
            None => Ok(spec),
        });
        let decision = match spec {
            Err(why) => Decision::Impossible(why),
            Ok(mut spec) => {
                plan.notes.extend(mounts(&spec));
                if is_job {
                    plan.notes.push(format!("service {name} is a job, which starts from the beginning"));
                }
                let how = summary(&spec);
                if let Some(replicated) = spec.mode.replicated.as_mut().filter(|_| wanted.idle) {
                    plan.start.push(format!("{name}={}", replicated.replicas.unwrap_or(1)));
                    *replicated = Replicated { replicas: Some(0) };
                }
                Decision::Create(Step::Service(spec), how)
            }
        };
        plan.push(object, decision);
    }
}

/// An object that a service needs and that will not exist.
fn missing(plan: &Plan, ours: &Swarm, spec: &ServiceSpec) -> Option<String> {
    let is_there = |kind: &str, name: &str| match kind {
        "network" => ours.networks.iter().any(|n| n.name == name),
        "secret" => find(&ours.secrets, name).is_some(),
        _ => find(&ours.configs, name).is_some(),
    };
    let needs = uses(spec).into_iter();
    let mut needs = needs.filter(|(kind, name)| !plan.names(kind).contains(name) && !is_there(kind, name));
    needs.next().map(|(kind, name)| format!("{kind} {name}"))
}

/// Volumes and directories whose contents are not imported.
fn mounts(spec: &ServiceSpec) -> Vec<String> {
    let container = spec.task_template.container_spec.as_ref();
    let mounts = container.into_iter().flat_map(|container| &container.mounts);
    let note = |mount: &Mount| match (mount.kind.as_str(), mount.source.as_str()) {
        (_, source @ ("/var/run/docker.sock" | "/run/docker.sock")) => Some(format!(
            "service {} uses Docker's socket {source}; rn's socket is /run/rn/rn.sock, where the mount leads \
             with \"docker-paths\": true in rnd's daemon.json",
            spec.name
        )),
        ("bind", path) => {
            Some(format!("service {} needs the directory or file {path} on its nodes", spec.name))
        }
        ("tmpfs", _) | (_, "") => None,
        (_, volume) => Some(match device(mount) {
            Some(device) => format!(
                "service {}: volume {volume} is {device}, as in Docker: there is nothing to copy",
                spec.name
            ),
            None => format!(
                "service {}: volume {volume} will be empty; the data stays in Docker's volumes",
                spec.name
            ),
        }),
    };
    mounts.filter_map(note).collect()
}

/// What a volume mounts instead of having data of its own, such as a directory of an NFS server.
fn device(mount: &Mount) -> Option<&String> {
    mount.volume_options.as_ref()?.driver_config.as_ref()?.options.get("device")
}
