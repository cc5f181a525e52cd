//! The users' commands of a plan, chosen as if all earlier ones had succeeded. Pure.

use std::{collections::BTreeSet, fmt, ops::Range};

use super::{
    dice::Dice,
    ledger::{Key, Value},
    roster::HostId,
};
use crate::image::IMAGE;

/// The ports that services publish. They are few, so that they change hands.
pub const MESH_PORTS: Range<u16> = 8000..8005;
/// Containers started by hand publish this port plus their number.
const OWN_PORTS: usize = 9000;
/// Limits that keep a run small enough for two cores.
const MAX_SERVICES: usize = 4;
const MAX_REPLICAS: usize = 4;
const MAX_OTHERS: usize = 3;

/// A command, and what is true once it has succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub host: HostId,
    /// The arguments of `rnctl`, separated by spaces.
    pub line: String,
    pub input: String,
    pub writes: Vec<(Key, Value)>,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: rnctl {}", self.host, self.line)
    }
}

/// The hosts that can take a command now.
pub struct Reach {
    pub manager: HostId,
    pub daemons: Vec<HostId>,
    /// Those of `daemons` that may attach containers to overlays.
    pub active: Vec<HostId>,
}

#[derive(Debug, Clone)]
struct Service {
    name: String,
    is_global: bool,
    network: String,
    secret: Option<String>,
    port: Option<u16>,
}

#[derive(Debug, Clone)]
struct Stack {
    name: String,
    port: Option<u16>,
    revision: usize,
}

/// The objects that exist if every command so far has succeeded.
#[derive(Debug, Default)]
pub struct Workload {
    serial: usize,
    networks: BTreeSet<String>,
    secrets: BTreeSet<String>,
    services: Vec<Service>,
    stack: Option<Stack>,
    containers: BTreeSet<Key>,
}

/// Chooses a command of one kind, if there is something to apply it to.
type Choice = fn(&mut Workload, &mut Dice, &Reach) -> Option<Change>;

/// What a secret of this name contains.
pub fn secret_content(name: &str) -> String {
    format!("content of {name}")
}

impl Reach {
    pub fn change(&self, line: String, writes: impl Into<Vec<(Key, Value)>>) -> Change {
        Change { host: self.manager, line, input: String::new(), writes: writes.into() }
    }
}

pub fn service_writes(name: &str, replicas: Value, revision: Value) -> [(Key, Value); 2] {
    [(Key::Replicas(name.into()), replicas), (Key::Revision(name.into()), revision)]
}

impl Workload {
    /// One object of each kind, for the first faults to hit.
    pub fn opening(&mut self, dice: &mut Dice, reach: &Reach) -> Vec<Change> {
        let choices: [Choice; 6] = [
            Self::create_network,
            Self::create_secret,
            Self::create_service,
            Self::create_service,
            Self::deploy_stack,
            Self::run_container,
        ];
        choices.iter().filter_map(|choice| choice(self, dice, reach)).collect()
    }

    pub fn next(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let weighted: [(usize, Choice); 13] = [
            (1, Self::create_network),
            (1, Self::remove_network),
            (1, Self::create_secret),
            (1, Self::remove_secret),
            (3, Self::create_service),
            (4, Self::scale_service),
            (4, Self::update_service),
            (2, Self::remove_service),
            (2, Self::deploy_stack),
            (1, Self::remove_stack),
            (2, Self::run_container),
            (1, Self::stop_container),
            (1, Self::remove_container),
        ];
        let choice =
            dice.pick(weighted.into_iter().flat_map(|(n, choice)| std::iter::repeat_n(choice, n)))?;
        choice(self, dice, reach)
    }

    pub fn replicated_services(&self) -> Vec<&str> {
        self.services.iter().filter(|service| !service.is_global).map(|service| &*service.name).collect()
    }

    fn number(&mut self) -> usize {
        self.serial += 1;
        self.serial
    }

    fn free_port(&self, dice: &mut Dice) -> Option<u16> {
        let taken = self.services.iter().map(|s| s.port).chain(self.stack.iter().map(|s| s.port));
        let taken: Vec<u16> = taken.flatten().collect();
        dice.pick(MESH_PORTS.filter(|port| !taken.contains(port))).filter(|_| !dice.one_in(4))
    }

    fn create_network(&mut self, _: &mut Dice, reach: &Reach) -> Option<Change> {
        let name = (self.networks.len() < MAX_OTHERS).then(|| format!("net{}", self.number()))?;
        self.networks.insert(name.clone());
        let line = format!("network create -d overlay --attachable {name}");
        Some(reach.change(line, [(Key::Network(name), Value::Present)]))
    }

    fn remove_network(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let is_used = |name: &String| {
            self.services.iter().any(|service| service.network == *name)
                || self
                    .containers
                    .iter()
                    .any(|c| matches!(c, Key::Container { overlay: Some(o), .. } if o == name))
        };
        let name = dice.pick(self.networks.iter().filter(|name| !is_used(name)))?.clone();
        self.networks.remove(&name);
        Some(reach.change(format!("network rm {name}"), [(Key::Network(name), Value::Absent)]))
    }

    fn create_secret(&mut self, _: &mut Dice, reach: &Reach) -> Option<Change> {
        let name = (self.secrets.len() < MAX_OTHERS).then(|| format!("secret{}", self.number()))?;
        self.secrets.insert(name.clone());
        let input = secret_content(&name);
        Some(Change {
            input,
            ..reach.change(format!("secret create {name} -"), [(Key::Secret(name), Value::Present)])
        })
    }

    fn remove_secret(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let is_used = |name: &String| self.services.iter().any(|s| s.secret.as_ref() == Some(name));
        let name = dice.pick(self.secrets.iter().filter(|name| !is_used(name)))?.clone();
        self.secrets.remove(&name);
        Some(reach.change(format!("secret rm {name}"), [(Key::Secret(name), Value::Absent)]))
    }

    fn create_service(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let network = dice.pick(&self.networks).filter(|_| self.services.len() < MAX_SERVICES)?.clone();
        let service = Service {
            name: format!("web{}", self.number()),
            is_global: dice.one_in(8),
            network,
            secret: dice.pick(&self.secrets).filter(|_| dice.one_in(2)).cloned(),
            port: self.free_port(dice),
        };
        let Service { name, network, .. } = &service;
        let mut line = format!("service create -d --name {name} --network {network} -e REVISION=0");
        let replicas = if service.is_global {
            line += " --mode global";
            Value::Global
        } else {
            let n = 1 + dice.below(MAX_REPLICAS - 1);
            line += &format!(" --replicas {n}");
            Value::Number(n)
        };
        line.extend(service.port.map(|port| format!(" -p {port}:80 -p {port}:80/udp")));
        line.extend(service.secret.as_ref().map(|secret| format!(" --secret {secret}")));
        line.extend(dice.one_in(2).then_some(" --update-order start-first"));
        // By default, an update pauses when a fault kills one of its tasks.
        line += " --update-failure-action continue --update-monitor 1s --restart-delay 200ms";
        line += &format!(" --stop-grace-period 2s --no-resolve-image {IMAGE} rn-testd");
        let change = reach.change(line, service_writes(name, replicas, Value::Number(0)));
        self.services.push(service);
        Some(change)
    }

    fn scale_service(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let name = &dice.pick(self.services.iter().filter(|service| !service.is_global))?.name;
        let n = dice.below(MAX_REPLICAS + 1);
        let line = format!("service scale -d {name}={n}");
        Some(reach.change(line, [(Key::Replicas(name.clone()), Value::Number(n))]))
    }

    fn update_service(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let name = dice.pick(&self.services)?.name.clone();
        let n = self.number();
        let line = format!("service update -d --env-add REVISION={n} {name}");
        Some(reach.change(line, [(Key::Revision(name), Value::Number(n))]))
    }

    fn remove_service(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let name = self.services.remove(dice.pick(0..self.services.len())?).name;
        Some(reach.change(format!("service rm {name}"), service_writes(&name, Value::Absent, Value::Absent)))
    }

    /// Deploys a new stack, or the existing one with other numbers.
    fn deploy_stack(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let mut stack = match self.stack.take() {
            Some(stack) => stack,
            None => {
                Stack { name: format!("stack{}", self.number()), port: self.free_port(dice), revision: 0 }
            }
        };
        if dice.one_in(2) {
            stack.revision = self.number();
        }
        let Stack { name, port, revision } = self.stack.insert(stack);
        let mut input = "networks: {default: {attachable: true}}\nservices:\n".to_owned();
        let mut writes = vec![(Key::Network(format!("{name}_default")), Value::Present)];
        for (service, replicas, port) in [("front", dice.below(3), *port), ("back", 1, None)] {
            let ports = port.map(|port| format!("'{port}:80', '{port}:80/udp'")).unwrap_or_default();
            input += &format!(
                "  {service}: {{image: '{IMAGE}', command: rn-testd, environment: [REVISION={revision}], \
                 ports: [{ports}], stop_grace_period: 2s, deploy: {{replicas: {replicas}, \
                 restart_policy: {{delay: 200ms}}, update_config: {{failure_action: continue, monitor: 1s}}}}}}\n"
            );
            let service = format!("{name}_{service}");
            writes.extend(service_writes(&service, Value::Number(replicas), Value::Number(*revision)));
        }
        let line = format!("stack deploy --detach --resolve-image never -c - {name}");
        Some(Change { input, ..reach.change(line, writes) })
    }

    fn remove_stack(&mut self, _: &mut Dice, reach: &Reach) -> Option<Change> {
        let name = self.stack.take()?.name;
        let mut writes = vec![(Key::Network(format!("{name}_default")), Value::Absent)];
        for service in ["front", "back"] {
            writes.extend(service_writes(&format!("{name}_{service}"), Value::Absent, Value::Absent));
        }
        Some(reach.change(format!("stack rm {name}"), writes))
    }

    fn run_container(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let host = *dice.pick(&reach.daemons).filter(|_| self.containers.len() < MAX_OTHERS)?;
        let overlay =
            dice.pick(&self.networks).filter(|_| reach.active.contains(&host) && !dice.one_in(3)).cloned();
        let n = self.number();
        let name = format!("hand{n}");
        let mut line = format!("run -d --name {name} --restart unless-stopped -p {}:80", OWN_PORTS + n);
        line.extend(overlay.as_ref().map(|overlay| format!(" --network {overlay} -l overlay={overlay}")));
        line += &format!(" {IMAGE} rn-testd");
        let key = Key::Container { host, name, overlay };
        self.containers.insert(key.clone());
        Some(Change { host, ..reach.change(line, [(key, Value::Running)]) })
    }

    /// A command for one of the containers whose daemon can be reached.
    fn for_container(&self, dice: &mut Dice, reach: &Reach, command: &str, value: Value) -> Option<Change> {
        dice.pick(self.containers.iter().filter_map(|key| match key {
            Key::Container { host, name, .. } if reach.daemons.contains(host) => Some(Change {
                host: *host,
                ..reach.change(format!("{command} {name}"), [(key.clone(), value)])
            }),
            _ => None,
        }))
    }

    fn stop_container(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        self.for_container(dice, reach, "stop -t 2", Value::Stopped)
    }

    fn remove_container(&mut self, dice: &mut Dice, reach: &Reach) -> Option<Change> {
        let change = self.for_container(dice, reach, "rm -f", Value::Absent)?;
        self.containers.remove(&change.writes.first()?.0);
        Some(change)
    }
}
