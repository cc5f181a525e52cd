//! Simulated users: they send requests to managers and record the answers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use manager::api::forward::{LeaderProxy, STALE};
use node::managers::{AttachmentRequest, Attachments};
use parking_lot::{Mutex, MutexGuard};
use proto::{
    error::{ApiError, Kind},
    model::{
        ContainerId, EndpointSettings, FOLLOW_VOLUMES, FailureAction, NetworkSpec, ServiceMode, UpdateConfig,
        UpdateOrder, WIREGUARD_LABEL, policy,
    },
    pb::{self, control_client::ControlClient, service_mode::Mode},
};
use tokio::time::timeout;

use crate::{secrets, trace::Trace, volumes::Arrivals};

/// The label with the number of a service's last update.
pub const NUMBER: &str = "number";
/// An image that no node can pull.
pub const MISSING_IMAGE: &str = "mistyped:1";
/// How long a user waits for an answer.
const PATIENCE: Duration = Duration::from_secs(20);
/// Between the requests of a sequence: long enough for tasks to start.
const PAUSE: Duration = Duration::from_millis(500);

/// A request.
#[derive(Debug, Clone)]
pub enum Op {
    /// Create a network with this name.
    Network(String),
    /// Remove the network with this name if nothing uses it, as a prune does.
    RemoveNetwork(String),
    /// Create a secret with this name.
    Secret(String),
    /// Create a config.
    Config {
        /// Its name.
        name: String,
        /// Its size.
        bytes: usize,
    },
    /// Remove the secret with this name.
    RemoveSecret(String),
    /// Create a service.
    Service {
        /// Its name.
        name: String,
        /// Whether it is a job.
        job: bool,
        /// Number of tasks.
        replicas: u64,
        /// Its networks.
        networks: Vec<String>,
        /// Published ports (0 for any), and whether each is in host mode.
        ports: Vec<(u32, bool)>,
        /// Its secrets.
        secrets: Vec<String>,
        /// What is special about it.
        quirk: Option<Quirk>,
    },
    /// Update a service and label it with this number.
    Update {
        /// The service.
        name: String,
        /// The number.
        number: u64,
        /// What else changes.
        change: Change,
    },
    /// Remove the service with this name.
    Remove(String),
    /// Rebalance the service with this name.
    Rebalance(String),
    /// Move the volume with this name to this node.
    MoveVolume(String, String),
    /// Cancel the move of the volume with this name.
    CancelMove(String),
    /// Several requests, with a pause after each.
    Sequence(Vec<Op>),
    /// Create this floating address.
    Address(String),
    /// Move this floating address to a node.
    MoveAddress(String, String),
    /// Remove this floating address.
    RemoveAddress(String),
    /// Change the swarm itself.
    Swarm(SwarmChange),
    /// Raise the cluster level.
    RaiseLevel,
    /// Drain a node, or make it active again.
    Drain(String, bool),
    /// Promote or demote a node.
    Role(pb::UpdateNodeRequest),
    /// Remove the node with this id.
    Forget(String),
}

#[derive(Debug, Clone, Copy)]
pub enum SwarmChange {
    Autolock(bool),
    RotateUnlockKey,
    RotateRoot,
    Wireguard(bool),
    /// The default for the clients of published ports.
    PublishFrom(&'static str),
}

/// Something that changes where and how a service's tasks are replaced.
#[derive(Debug, Clone)]
pub enum Quirk {
    /// A new task runs before the old one stops.
    StartsFirst,
    /// Its tasks stay with their volume.
    FollowsVolume,
    /// It has a task on each node.
    Global,
    /// Its tasks are privileged.
    Privileged,
    /// Its tasks use the config with this name.
    HasConfig(String),
}

impl Quirk {
    fn apply(&self, spec: &mut pb::ServiceSpec) {
        let container = spec.task.get_or_insert_default().container.get_or_insert_default();
        match self {
            Self::StartsFirst => {
                spec.update =
                    Some(UpdateConfig { order: UpdateOrder::StartFirst, ..Default::default() }.into());
            }
            Self::FollowsVolume => {
                let (kind, source, target) = ("volume".into(), spec.name.clone(), "/data".into());
                container.mounts.push(pb::Mount { kind, source, target, ..Default::default() });
                spec.labels.insert(FOLLOW_VOLUMES.into(), "true".into());
            }
            Self::Global => spec.mode = Some(ServiceMode::Global.into()),
            Self::Privileged => container.machine.get_or_insert_default().privileged = true,
            Self::HasConfig(name) => container.configs = references(&[name.clone()]),
        }
    }
}

/// What an update changes.
#[derive(Debug, Clone)]
pub enum Change {
    /// The number of tasks.
    Replicas(u64),
    /// The image.
    Image,
    /// The image, to [`MISSING_IMAGE`], and what is to happen when that fails.
    Mistyped(FailureAction),
    /// The secrets.
    Secrets(Vec<String>),
    /// Where its tasks may go.
    Destinations,
}

/// A request that was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Told {
    /// `network`, `secret`, `config`, `address` or `service`.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The raft entry with which it was written, or a later one.
    pub version: u64,
    /// The number, for an update.
    pub number: Option<u64>,
}

/// Records all answers. Clones refer to the same records.
#[derive(Clone)]
pub struct Ledger(Arc<Mutex<LedgerEntries>>, Trace);

/// The records.
#[derive(Default)]
pub struct LedgerEntries {
    /// Acknowledged requests.
    pub told: Vec<Told>,
    /// Objects that somebody tried to remove, whether it succeeded or not.
    pub removing: BTreeSet<String>,
    /// Refused requests: the name of the object, and for an update its number.
    pub refused: Vec<(String, Option<u64>)>,
    /// The files of all backups, in the order in which they were taken.
    pub backups: Vec<Vec<u8>>,
    /// What moves have brought to their targets.
    pub arrivals: Arrivals,
    /// Each request has a clone until it is answered, or its process ends.
    open: Arc<()>,
}

impl LedgerEntries {
    pub fn has_open_requests(&self) -> bool {
        Arc::strong_count(&self.open) > 1
    }
}

impl Ledger {
    /// Without records.
    pub fn new(trace: Trace) -> Self {
        Self(Arc::default(), trace)
    }

    /// The trace to which answers are written.
    pub fn trace(&self) -> &Trace {
        &self.1
    }

    /// Locks the records.
    pub fn book(&self) -> MutexGuard<'_, LedgerEntries> {
        self.0.lock()
    }

    fn tell(&self, kind: &'static str, name: &str, id: String, version: u64, number: Option<u64>) {
        self.1.line(format_args!("acknowledged {kind} {name} at {version}, number {number:?}"));
        self.1.count("writes acknowledged", 1);
        self.book().told.push(Told { kind, name: name.to_owned(), id, version, number });
    }

    /// Records an error, if it means that nothing was changed.
    fn refuse(&self, op: &Op, error: Kind) {
        // With these errors the change may have happened anyway; for example, a manager that was demoted meanwhile may not
        // read the answer.
        if matches!(error, Kind::Unavailable | Kind::Timeout | Kind::Internal | Kind::Denied | Kind::Removed)
        {
            return;
        }
        let refused = match op {
            Op::Network(name) | Op::Secret(name) | Op::Config { name, .. } | Op::Service { name, .. } => {
                (name.clone(), None)
            }
            Op::Update { name, number, .. } => (name.clone(), Some(*number)),
            Op::Remove(_)
            | Op::RemoveNetwork(_)
            | Op::RemoveSecret(_)
            | Op::Rebalance(_)
            | Op::MoveVolume(..)
            | Op::RaiseLevel
            | Op::CancelMove(_)
            | Op::Address(_)
            | Op::MoveAddress(..)
            | Op::RemoveAddress(_)
            | Op::Sequence(_)
            | Op::Swarm(_)
            | Op::Drain(..)
            | Op::Role(_)
            | Op::Forget(_) => return,
        };
        self.1.count("writes refused", 1);
        self.book().refused.push(refused);
    }
}

/// The service mode for this number of tasks; a job does not run all of them at once.
fn mode(job: bool, tasks: u64) -> pb::ServiceMode {
    let mode = match job {
        true => Mode::ReplicatedJob(pb::ReplicatedJob { total: tasks, concurrent: tasks.div_ceil(2) }),
        false => Mode::Replicated(tasks),
    };
    pb::ServiceMode { mode: Some(mode) }
}

fn references(files: &[String]) -> Vec<pb::FileReference> {
    let by_name = |name: &String| pb::FileReference {
        name: name.clone(),
        uid: "0".into(),
        gid: "0".into(),
        ..Default::default()
    };
    files.iter().map(by_name).collect()
}

fn service(
    name: &str,
    mode: pb::ServiceMode,
    networks: &[String],
    ports: &[(u32, bool)],
    secrets: &[String],
) -> pb::ServiceSpec {
    let attachment = |n: &String| pb::NetworkAttachmentConfig { target: n.clone(), ..Default::default() };
    let port = |(published, host): &(u32, bool)| pb::PortConfig {
        protocol: pb::Protocol::Tcp.into(),
        target_port: 80,
        published_port: *published,
        mode: if *host { pb::PublishMode::Host } else { pb::PublishMode::Ingress }.into(),
        ..Default::default()
    };
    pb::ServiceSpec {
        name: name.into(),
        labels: [(NUMBER.to_owned(), "0".to_owned())].into(),
        task: Some(pb::TaskSpec {
            container: Some(pb::ContainerSpec {
                image: "image:0".into(),
                secrets: references(secrets),
                ..Default::default()
            }),
            networks: networks.iter().map(attachment).collect(),
            ..Default::default()
        }),
        mode: Some(mode),
        endpoint: Some(pb::EndpointSpec {
            mode: pb::EndpointMode::Vip.into(),
            ports: ports.iter().map(port).collect(),
            callers: None,
        }),
        ..Default::default()
    }
}

/// Sends a request and records the answer.
pub async fn ask(op: Op, gate: LeaderProxy, ledger: Ledger) {
    let _open = ledger.book().open.clone();
    if let Op::Sequence(ops) = op {
        for op in ops {
            Box::pin(ask(op, gate.clone(), ledger.clone())).await;
            tokio::time::sleep(PAUSE).await;
        }
        return;
    }
    if let Op::Remove(name) | Op::RemoveNetwork(name) | Op::RemoveSecret(name) | Op::RemoveAddress(name) = &op
    {
        ledger.book().removing.insert(name.clone());
    }
    let patience = if matches!(op, Op::Config { .. }) { PATIENCE * 4 } else { PATIENCE };
    let asked = timeout(patience, carry_out(&op, ControlClient::new(gate), &ledger)).await;
    match asked {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            ledger.1.line(format_args!("{op:?}: {:?} {}", error.kind, error.message));
            ledger.refuse(&op, error.kind);
        }
        Err(_) => ledger.1.line(format_args!("{op:?}: no answer")),
    }
}

/// Attaches a container that a user has started by hand to a network, through its host's agent.
pub async fn run(network: String, attachments: Attachments, ledger: Ledger) {
    let request = AttachmentRequest {
        container: ContainerId::random(),
        name: "by-hand".into(),
        networks: vec![EndpointSettings { network, ..EndpointSettings::default() }],
        ports: Vec::new(),
        task: None,
    };
    match attachments.attach(request).await {
        Ok(_) => ledger.1.count("containers by hand that had a place", 1),
        Err(error) => ledger.1.line(format_args!("a container by hand: {:?} {}", error.kind, error.message)),
    }
}

fn version(meta: Option<&pb::Meta>) -> u64 {
    meta.map_or(0, |m| m.version)
}

async fn carry_out(
    op: &Op,
    mut control: ControlClient<LeaderProxy>,
    ledger: &Ledger,
) -> Result<(), ApiError> {
    match op {
        Op::Network(name) => {
            let spec = NetworkSpec { name: name.clone(), attachable: true, ..NetworkSpec::default() };
            let request = pb::CreateNetworkRequest { spec: Some(spec.into()) };
            let made = control.create_network(request).await?.into_inner();
            let version = version(made.meta.as_ref());
            ledger.tell("network", name, made.id, version, None);
        }
        Op::RemoveNetwork(name) => {
            control.remove_network(pb::RemoveRequest { key: name.clone(), force: false }).await?;
            ledger.1.line(format_args!("acknowledged removal of {name}"));
            ledger.1.count("networks pruned", 1);
        }
        Op::Secret(name) => {
            let spec =
                pb::FileSpec { name: name.clone(), data: secrets::content(name), ..Default::default() };
            let made = control.create_secret(pb::CreateFileRequest { spec: Some(spec) }).await?.into_inner();
            let version = version(made.meta.as_ref());
            ledger.tell("secret", name, made.id, version, None);
        }
        Op::Config { name, bytes } => {
            let spec = pb::FileSpec { name: name.clone(), data: vec![b'c'; *bytes], ..Default::default() };
            let made = control.create_config(pb::CreateFileRequest { spec: Some(spec) }).await?.into_inner();
            let version = version(made.meta.as_ref());
            ledger.tell("config", name, made.id, version, None);
        }
        Op::RemoveSecret(name) => {
            control.remove_secret(pb::RemoveRequest { key: name.clone(), force: false }).await?;
            ledger.1.line(format_args!("acknowledged removal of {name}"));
            ledger.1.count("secrets removed", 1);
        }
        Op::Service { name, job, replicas, networks, ports, secrets, quirk } => {
            let mut spec = service(name, mode(*job, *replicas), networks, ports, secrets);
            if let Some(quirk) = quirk {
                quirk.apply(&mut spec);
            }
            let spec = Some(spec);
            let made = control.create_service(pb::CreateServiceRequest { spec }).await?.into_inner();
            let version = version(made.meta.as_ref());
            ledger.tell("service", name, made.id, version, None);
        }
        Op::Update { name, number, change } => {
            let known = control.get_service(pb::GetRequest { key: name.clone() }).await?.into_inner();
            let Some(mut spec) = known.spec else { return Ok(()) };
            spec.labels.insert(NUMBER.into(), number.to_string());
            match (change, spec.task.as_mut().and_then(|t| t.container.as_mut())) {
                (Change::Replicas(n), _) => {
                    let is_job =
                        matches!(spec.mode, Some(pb::ServiceMode { mode: Some(Mode::ReplicatedJob(_)) }));
                    spec.mode = Some(mode(is_job, *n));
                }
                (Change::Image, Some(container)) => container.image = format!("image:{number}"),
                (Change::Mistyped(failure_action), Some(container)) => {
                    container.image = MISSING_IMAGE.into();
                    let before = spec.update.and_then(|update| UpdateConfig::try_from(update).ok());
                    spec.update = Some(
                        UpdateConfig { failure_action: *failure_action, ..before.unwrap_or_default() }.into(),
                    );
                }
                (Change::Secrets(secrets), Some(container)) => container.secrets = references(secrets),
                (Change::Destinations, _) => {
                    spec.labels
                        .insert(policy::ALLOW_TO_LABEL.into(), format!("host{number}.example.com:443"));
                }
                (_, None) => {}
            }
            let version_read = version(known.meta.as_ref());
            let request = pb::UpdateServiceRequest {
                key: name.clone(),
                version: version_read,
                spec: Some(spec),
                rollback: false,
            };
            let made = control.update_service(request).await?.into_inner();
            // If the manager had to repeat the request, another user may have updated the service in between.
            let shown = made.spec.and_then(|spec| spec.labels.get(NUMBER)?.parse::<u64>().ok());
            ledger.tell("service", name, made.id, made.spec_version, shown.filter(|shown| shown == number));
        }
        Op::Remove(name) => {
            control.remove_service(pb::RemoveRequest { key: name.clone(), force: false }).await?;
            ledger.1.line(format_args!("acknowledged removal of {name}"));
            ledger.1.count("writes acknowledged", 1);
        }
        Op::Address(addr) => {
            control
                .create_address(pb::CreateAddressRequest { addr: addr.clone(), constraints: Vec::new() })
                .await?;
            let read = control.get_cluster(pb::GetClusterRequest::default()).await?;
            // A manager that has lost its leader since may not have the entry. Then only the final state is sure to.
            let is_stale = read.metadata().contains_key(STALE);
            let entry = if is_stale { u64::MAX } else { version(read.get_ref().meta.as_ref()) };
            ledger.tell("address", addr, addr.clone(), entry, None);
            ledger.1.count("floating addresses", 1);
        }
        Op::MoveAddress(addr, node) => {
            control.move_address(pb::MoveAddressRequest { addr: addr.clone(), node: node.clone() }).await?;
        }
        Op::RemoveAddress(addr) => {
            control.remove_address(pb::RemoveRequest { key: addr.clone(), force: false }).await?;
        }
        Op::Rebalance(name) => {
            let reply =
                control.rebalance_service(pb::RebalanceRequest { key: name.clone(), dry_run: false }).await?;
            reply.get_ref().moves.iter().for_each(|_| ledger.1.count("tasks evicted by a rebalance", 1));
        }
        Op::MoveVolume(volume, node) => {
            let request =
                pb::MoveVolumeRequest { volume: volume.clone(), to_node: node.clone(), ..Default::default() };
            control.move_volume(request).await?;
        }
        Op::CancelMove(volume) => {
            control
                .cancel_move(pb::CancelMoveRequest { volume: volume.clone(), ..Default::default() })
                .await?;
            ledger.1.count("moves cancelled", 1);
        }
        Op::Drain(node, drain) => {
            let known = control.get_node(pb::GetRequest { key: node.clone() }).await?.into_inner();
            let Some(mut spec) = known.spec else { return Ok(()) };
            let wanted = if *drain { pb::Availability::Drain } else { pb::Availability::Active };
            spec.availability = wanted.into();
            let version = version(known.meta.as_ref());
            let request = pb::UpdateNodeRequest { key: node.clone(), version, spec: Some(spec) };
            control.update_node(request).await?;
            ledger.1.count("writes acknowledged", 1);
        }
        Op::Role(request) => {
            control.update_node(request.clone()).await?;
            ledger.1.count("writes acknowledged", 1);
        }
        Op::Forget(node) => {
            control.remove_node(pb::RemoveRequest { key: node.clone(), force: true }).await?;
            ledger.1.count("writes acknowledged", 1);
        }
        Op::Swarm(change) => {
            let known = control.get_cluster(pb::GetClusterRequest::default()).await?.into_inner();
            let mut request =
                pb::UpdateClusterRequest { version: version(known.meta.as_ref()), ..Default::default() };
            let mut spec = known.spec.unwrap_or_default();
            let what = match *change {
                SwarmChange::Autolock(is_on) => {
                    spec.autolock = is_on;
                    "changes of autolock"
                }
                SwarmChange::RotateUnlockKey => {
                    request.rotate_unlock_key = true;
                    "rotations of the unlock key"
                }
                SwarmChange::RotateRoot => {
                    request.rotate_root = Some(Default::default());
                    "rotations of the root CA"
                }
                SwarmChange::PublishFrom(clients) => {
                    spec.labels.insert(policy::PUBLISH_FROM_LABEL.into(), clients.into());
                    "changes of the default for clients"
                }
                SwarmChange::Wireguard(is_on) => {
                    spec.labels.insert(WIREGUARD_LABEL.into(), is_on.to_string());
                    if is_on { "changes into WireGuard" } else { "changes out of WireGuard" }
                }
            };
            control.update_cluster(pb::UpdateClusterRequest { spec: Some(spec), ..request }).await?;
            ledger.1.line(format_args!("acknowledged {change:?}"));
            ledger.1.count(what, 1);
        }
        Op::RaiseLevel => {
            control.raise_level(pb::RaiseLevelRequest::default()).await?;
            ledger.1.count("levels raised", 1);
        }
        Op::Sequence(_) => {
            return Err(ApiError::unsupported("this is no call of the managers' API"));
        }
    }
    Ok(())
}
