//! What users ask for, chosen at random.

use proto::model::FailureAction;
use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

use super::World;
use crate::{
    commands::Command,
    faults::FaultLevel,
    users::{Change, Op, Quirk, SwarmChange},
};

/// The most large configs that are asked for while there are faults.
const CONFIGS: usize = 3;
/// Services whose volumes are moved.
const DATABASES: usize = 5;

/// The objects that users have asked for, whether they were created or not.
#[derive(Default)]
pub(super) struct Named {
    /// The last number that was used, for a name or an update.
    last: u64,
    networks: Vec<String>,
    secrets: Vec<String>,
    configs: Vec<String>,
    services: Vec<String>,
    volumes: Vec<String>,
}

/// Adds a name that was never used before.
fn add(names: &mut Vec<String>, kind: &str, number: u64) -> String {
    let name = format!("{kind}{number}");
    names.push(name.clone());
    name
}

/// Up to two of them.
fn some(rng: &mut StdRng, from: &[String]) -> Vec<String> {
    let mut all = from.to_vec();
    all.shuffle(rng);
    all.truncate(rng.random_range(0..=2));
    all
}

/// Few different values, so that requests collide.
fn port(rng: &mut StdRng) -> (u32, bool) {
    let port = if rng.random_bool(0.5) { 0 } else { rng.random_range(8000..8010) };
    (port, port != 0 && rng.random_bool(0.3))
}

impl World {
    /// Sends a request to a manager, and sometimes starts a container by hand or takes a backup.
    pub(super) fn ask(&mut self) {
        let op = self.next_request();
        let n = self.rng.random_range(0..self.managers);
        self.trace.count("writes asked", 1);
        self.hosts[n].ask(op);
        if self.net.is_thin() && self.named.configs.len() < CONFIGS && self.rng.random_bool(0.03) {
            let op = self.large_config();
            self.hosts[n].ask(op);
        }
        let address = |number: u64| format!("2001:db8::{number:x}");
        match self.named.last {
            last if last % 15 == 7 => {
                let moving = Op::MoveAddress(address(last), format!("host{}", self.managers));
                self.hosts[n].ask(Op::Sequence(vec![Op::Address(address(last)), moving]));
            }
            last if last % 30 == 9 => self.hosts[n].ask(Op::RemoveAddress(address(last - 2))),
            _ => {}
        }
        let mut dice = StdRng::seed_from_u64(self.rng.random());
        if self.climate != FaultLevel::Mild && dice.random_bool(0.15) {
            let op = self.move_volume(&mut dice);
            self.hosts[n].ask(op);
        }
        if self.rng.random_bool(0.05) {
            self.hosts[n].send(Command::Backup);
        }
        if self.climate == FaultLevel::Rough && dice.random_bool(0.06) {
            let change = match dice.random_range(0..10) {
                8.. => SwarmChange::PublishFrom(["any", "none", "10.0.0.0/8"][dice.random_range(0..3)]),
                0..3 => SwarmChange::Autolock(dice.random_bool(0.7)),
                3 => SwarmChange::RotateUnlockKey,
                4 => SwarmChange::RotateRoot,
                _ => SwarmChange::Wireguard(dice.random_bool(0.6)),
            };
            self.hosts[n].ask(Op::Swarm(change));
        }
        if self.holds_level && self.rng.random_bool(0.02) {
            let n = self.rng.random_range(0..self.managers);
            self.hosts[n].ask(Op::RaiseLevel);
        }
        if self.climate == FaultLevel::Rough && self.rng.random_bool(0.03) {
            self.deploy_twice();
        }
        if self.rng.random_bool(0.1)
            && let Some(network) = self.named.networks.choose(&mut self.rng)
        {
            let n = self.rng.random_range(self.managers..self.hosts.len());
            self.hosts[n].send(Command::Run(network.clone()));
        }
    }

    /// Moves the volume of a database there and on, or cancels that. Other requests update, scale and remove
    /// these services too.
    fn move_volume(&mut self, dice: &mut StdRng) -> Op {
        let mut ops = Vec::new();
        if self.named.volumes.len() < DATABASES {
            let name = add(&mut self.named.volumes, "db", self.named.last);
            self.named.services.push(name.clone());
            ops.push(Op::Service {
                name,
                job: false,
                replicas: 1,
                networks: some(dice, &self.named.networks),
                ports: Vec::new(),
                secrets: Vec::new(),
                quirk: Some(Quirk::FollowsVolume),
            });
        }
        let volume = self.named.volumes.choose(dice).cloned().unwrap_or_default();
        for _ in 0..4 {
            let to = format!("host{}", dice.random_range(self.managers..self.hosts.len()));
            let is_cancelled = dice.random_bool(0.15);
            ops.push(if is_cancelled {
                Op::CancelMove(volume.clone())
            } else {
                Op::MoveVolume(volume.clone(), to)
            });
        }
        Op::Sequence(ops)
    }

    /// Two users update the same services, one after the other, at the same time. A manager that ends interrupts its user's deploy.
    fn deploy_twice(&mut self) {
        let stack = some(&mut self.rng, &self.named.services);
        for _ in 0..2 {
            let update = |name: &String| {
                self.named.last += 1;
                Op::Update { name: name.clone(), number: self.named.last, change: Change::Image }
            };
            let deploy = Op::Sequence(stack.iter().map(update).collect());
            self.hosts[self.rng.random_range(0..self.managers)].ask(deploy);
        }
        self.trace.count("overlapping deploys", 1);
    }

    /// A config that takes seconds on a thin line, and a service whose nodes need it.
    fn large_config(&mut self) -> Op {
        let name = add(&mut self.named.configs, "config", self.named.last);
        let bytes = self.rng.random_range(100_000..700_000);
        let service = Op::Service {
            name: format!("with-{name}"),
            job: false,
            replicas: 3,
            networks: Vec::new(),
            ports: Vec::new(),
            secrets: Vec::new(),
            quirk: Some(Quirk::HasConfig(name.clone())),
        };
        Op::Sequence(vec![Op::Config { name, bytes }, service])
    }

    fn next_request(&mut self) -> Op {
        let (rng, named) = (&mut self.rng, &mut self.named);
        named.last += 1;
        let number = named.last;
        let (service, secret) = (named.services.choose(rng).cloned(), named.secrets.choose(rng).cloned());
        // In a mild simulation, users do nothing that replaces tasks.
        let kinds = if self.climate == FaultLevel::Mild { 0..40 } else { 0..133 };
        match (rng.random_range(kinds), service, secret) {
            (0..18, ..) => Op::Network(add(&mut named.networks, "net", number)),
            (18..25, ..) => Op::Secret(add(&mut named.secrets, "secret", number)),
            (25..40, ..) | (40..50, None, _) => Op::Service {
                name: add(&mut named.services, "svc", number),
                job: false,
                replicas: rng.random_range(1..5),
                networks: some(rng, &named.networks),
                ports: (0..rng.random_range(0..3)).map(|_| port(rng)).collect(),
                secrets: some(rng, &named.secrets),
                quirk: [Quirk::StartsFirst, Quirk::FollowsVolume, Quirk::Privileged]
                    .get(rng.random_range(0..5))
                    .cloned(),
            },
            (40..80, Some(name), _) => {
                let change = match rng.random_range(0..5) {
                    4 => Change::Mistyped(
                        [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback]
                            [rng.random_range(0..3)],
                    ),
                    0 => Change::Image,
                    2 if number % 2 == 0 => Change::Destinations,
                    1 => Change::Secrets(some(rng, &named.secrets)),
                    _ => Change::Replicas(rng.random_range(0..6)),
                };
                Op::Update { name, number, change }
            }
            (80..90, Some(name), _) => {
                named.services.retain(|other| *other != name);
                Op::Remove(name)
            }
            (100..110, ..) => Op::Service {
                name: add(&mut named.services, "job", number),
                job: true,
                replicas: rng.random_range(1..5),
                networks: some(rng, &named.networks),
                ports: Vec::new(),
                secrets: some(rng, &named.secrets),
                quirk: None,
            },
            // The name stays, so that removals race with services that begin to use it.
            (110..120, _, Some(name)) => Op::RemoveSecret(name),
            (128.., ..) => {
                Op::Sequence(some(rng, &named.networks).into_iter().map(Op::RemoveNetwork).collect())
            }
            // A service that begins while a node is away is uneven afterwards.
            (120..128, ..) => {
                let node = format!("host{}", rng.random_range(self.managers..self.hosts.len()));
                let (name, quirk) = (
                    add(&mut named.services, "svc", number),
                    rng.random_bool(0.5).then_some(Quirk::StartsFirst),
                );
                let (networks, ports, secrets) = Default::default();
                let service = Op::Service {
                    name: name.clone(),
                    job: false,
                    replicas: 4,
                    networks,
                    ports,
                    secrets,
                    quirk,
                };
                Op::Sequence(vec![
                    Op::Drain(node.clone(), true),
                    service,
                    Op::Drain(node, false),
                    Op::Rebalance(name),
                ])
            }
            _ => {
                let n = rng.random_range(self.managers..self.hosts.len());
                Op::Drain(format!("host{n}"), rng.random_bool(0.3))
            }
        }
    }
}
