//! The hops that choose the destination: name or published port, network, virtual IP, backends.

use std::net::IpAddr;

use proto::{
    model::{BRIDGE_NETWORK, ConditionCode, HOST_NETWORK, NO_NETWORK, PublishMode, TaskState},
    parse::trace::Target,
};

use super::{Explanation, Observations, Step, Verdict, list, short_name};
use crate::{Evidence, parties::Party};

pub(super) fn wrong_network_help(callee: &Party, common: &str) -> String {
    let name = &callee.name;
    format!(
        "use the name {name}.{common}; a proxy has to be told that network, Traefik by the label traefik.swarm.network={common} on {name}"
    )
}

impl Explanation<'_> {
    /// Returns whether there is an address to go on to.
    pub(super) fn name_and_network(&mut self, source: &Party, host: &str) -> bool {
        let (route, Observations { client, node, .. }) = (self.route, self.seen);
        self.pass(
            Step::Source,
            format!("{}, on {}", self.directory.located(client, node.as_ref()), source.whereabouts()),
        );
        let owners = self.directory.owners(host);
        let owner = owners
            .iter()
            .chain(&route.owners)
            .min_by_key(|owner| (source.meets(owner).is_none(), owner.is_stopped));
        if let Some(why) = &route.dead_end {
            if owner.is_some() || !self.refuses_name(source, host) {
                self.unresolved(source, host, owner, why);
            }
            return false;
        }
        let addrs = list(&route.addrs);
        match &route.resolver {
            Some(_) if route.services.len() > 1 => {
                let message =
                    format!("{host} is {addrs}: it stands for several services, {}", list(&route.services));
                self.add(Step::Name, Verdict::Warning, message, ConditionCode::AmbiguousName.help());
            }
            Some(resolver)
                if let (Some(expansion), Some(owner), None) = (&route.expansion, owner, &route.network) =>
            {
                self.fail(
                    Step::Name,
                    format!("a search domain hides {}: {host} is tried as {expansion} first, which is {addrs}, says {resolver}", owner.name),
                    "remove the option ndots or that search domain, or end the name with a dot",
                );
                return false;
            }
            Some(resolver) => self.pass(Step::Name, format!("{host} is {addrs}, says {resolver}")),
            None => {}
        }
        let name = &source.name;
        match (&route.network, owner) {
            (Some(network), _) if route.is_vacant => self.fail(
                Step::Network,
                format!("nobody on network {network} has the address {addrs}"),
                "use a name: addresses change when containers are replaced",
            ),
            (Some(network), _) => self.pass(Step::Network, format!("both are on network {network}")),
            _ if !route.backends.is_empty() => self.pass(Step::Network, format!("{addrs} is {name} itself")),
            _ if route.addrs.iter().all(IpAddr::is_loopback) => {
                self.pass(Step::Network, format!("{addrs} is the machine itself"))
            }
            (None, Some(owner)) => match source.meets(owner) {
                Some(common) => self.fail(
                    Step::Network,
                    format!(
                        "{addrs} is not the address that {} has on their common network {common}",
                        owner.name
                    ),
                    wrong_network_help(owner, common),
                ),
                None => self.apart(source, owner),
            },
            (None, None) if let Some(subnet) = route.hidden_by => self.fail(
                Step::Network,
                format!("{addrs} is in {subnet}, the subnet of the gateway bridge, so it is looked for among the containers"),
                crate::host::GATEWAY_HELP,
            ),
            (None, None) if route.is_confined => self.fail(
                Step::Network,
                format!("{addrs} is outside, and {name} has no network with a way out"),
                "connect it to a network that is not internal",
            ),
            (None, None) => self.pass(Step::Network, format!("{addrs} is outside the networks of {name}")),
        }
        if route.is_virtual {
            self.pass(Step::Vip, format!("{addrs} is the virtual IP of {}", list(&route.services)));
        }
        true
    }

    fn unresolved(&mut self, source: &Party, host: &str, owner: Option<&Party>, why: &str) {
        let message = format!("{host} does not resolve: {why}");
        let Some(owner) = owner else {
            let help = match self.directory.is_worker() {
                true => "a manager can tell whether a service on another network has that name",
                false => {
                    "no service or container is known by that name; for an outside name, check the name servers: rnctl doctor"
                }
            };
            return self.fail(Step::Name, message, help);
        };
        let (name, kind) = (&owner.name, if owner.is_service { "service" } else { "container" });
        if owner.is_stopped {
            return self.fail(
                Step::Name,
                format!("container {name} is not running"),
                format!("start it: rnctl start {name}"),
            );
        }
        let runs = || {
            self.directory
                .tasks
                .iter()
                .any(|t| t.service_name == *name && t.status.state == TaskState::Running)
        };
        let common = source.meets(owner);
        if let Some(common) = common.filter(|_| !owner.is_service || runs()) {
            let help = match host.eq_ignore_ascii_case(name) {
                true => "only the name server 127.0.0.11 knows that name: do not let the program replace /etc/resolv.conf".into(),
                false => format!("an alias counts only on its own network; on {common}, that {kind} is called {name}"),
            };
            return self.fail(Step::Name, message, help);
        }
        self.pass(Step::Name, format!("{host} is a name of {kind} {name}"));
        match common {
            Some(_) => self.without_tasks(name),
            None => self.apart(source, owner),
        }
    }

    fn apart(&mut self, source: &Party, owner: &Party) {
        let is_on_bridge = |party: &Party| party.networks.iter().any(|n| n.name == BRIDGE_NETWORK);
        let message = match is_on_bridge(source) && is_on_bridge(owner) {
            true => format!(
                "{} and {} share only the default network {BRIDGE_NETWORK}, which has no names",
                source.name, owner.name
            ),
            false if owner.networks.is_empty() => format!("{} is on no network", owner.name),
            false => Evidence::Apart { caller: source.name.clone(), callee: owner.clone() }.to_string(),
        };
        let mut networks = source.networks.iter().chain(&owner.networks);
        let help = match networks.find(|n| [HOST_NETWORK, NO_NETWORK].contains(&n.name.as_str())) {
            Some(only) => {
                format!("network {} excludes all others: put both on a common network instead", only.name)
            }
            None => format!("connect them with: {}", source.way_to(owner)),
        };
        self.fail(Step::Network, message, help);
    }

    /// Returns whether the port leads where the user expects.
    pub(super) fn published_port(&mut self) -> bool {
        let (route, Observations { node, port, protocol, to, .. }) = (self.route, self.seen);
        let (node, port) = (self.directory.name_of(node.as_ref()), port.unwrap_or_default());
        if let Some(why) = &route.dead_end {
            self.fail(Step::Port, format!("on {node}, {why}"), self.how_to_publish());
            return false;
        }
        let names = || route.backends.iter().map(|backend| &backend.name);
        let behind = if route.services.is_empty() { list(names()) } else { list(&route.services) };
        if route.is_disconnected {
            let message = format!("{behind} publishes {port}/{protocol} on {node}, but is on no network");
            self.fail(
                Step::Port,
                message,
                format!("connect it there: rnctl network connect NETWORK {behind}"),
            );
            return false;
        }
        let inner = route.backends.iter().find_map(|backend| backend.port);
        let message = format!(
            "{port}/{protocol} on {node} leads to {behind}{}",
            inner.map(|p| format!(", port {p}")).unwrap_or_default()
        );
        let is_behind = |to: &Target| {
            let owners = self.directory.owners(&to.host);
            route
                .services
                .iter()
                .chain(names())
                .any(|name| *name == to.host || owners.iter().any(|o| o.name == *name))
                && to.port.zip(inner).is_none_or(|(wanted, inner)| wanted == inner)
        };
        if let Some(to) = to.as_ref().filter(|to| !is_behind(to)) {
            let port = to.port.map(|port| format!(":{port}")).unwrap_or_default();
            self.fail(
                Step::Port,
                format!("{message}, not to {}{port}", to.host),
                "see who publishes what: rnctl service ls, rnctl ps",
            );
            return false;
        }
        self.pass(Step::Port, message);
        true
    }

    fn how_to_publish(&self) -> String {
        let Observations { port, protocol, .. } = *self.seen;
        let mut all = self.directory.outlines.iter().flat_map(|s| s.ports.iter().map(move |p| (&s.name, p)));
        let Some((service, config)) = all.find(|(_, p)| (Some(p.published), p.protocol) == (port, protocol))
        else {
            return "see who publishes what: rnctl service ls, rnctl ps".into();
        };
        match (config.mode, &config.mesh.constraint) {
            (PublishMode::Host, _) => format!(
                "{service} publishes it in host mode, only where a task runs: rnctl service ps {service}"
            ),
            (_, Some(constraint)) => format!("{service} publishes it on nodes with {constraint}"),
            _ => ConditionCode::PortInUse.help().into(),
        }
    }

    pub(super) fn backends(&mut self) {
        let route = self.route;
        let ready: Vec<String> =
            route.backends.iter().filter(|b| b.is_ready).map(|b| self.described(b)).collect();
        let is_balanced = route.is_virtual
            || route.source.is_none() && route.backends.iter().all(|b| b.workload.task().is_some());
        let missing = self.directory.tasks.iter().filter(|task| {
            is_balanced
                && (task.desired, task.status.state) == (TaskState::Running, TaskState::Running)
                && route.services.contains(&task.service_name)
                && !route.backends.iter().any(|backend| backend.workload.task() == Some(&task.id))
        });
        let missing = list(
            missing.map(|t| self.directory.located(&short_name(&t.name(), Some(&t.id)), t.node_id.as_ref())),
        );
        if !ready.is_empty() {
            self.pass(Step::Backends, list(&ready));
        }
        if !missing.is_empty() {
            let node = self.directory.name_of(self.seen.node.as_ref());
            let result = if ready.is_empty() { Verdict::Failed } else { Verdict::Warning };
            self.add(
                Step::Backends,
                result,
                format!("running according to the managers, but left out by {node}: {missing}"),
                "if that lasts, the nodes do not hear each other: rnctl doctor",
            );
        } else if let Some(service) = route.services.first().filter(|_| ready.is_empty()) {
            self.without_tasks(service);
        }
    }

    fn without_tasks(&mut self, service: &str) {
        let why = self.directory.obstacle(service).map(|why| format!("; {why}")).unwrap_or_default();
        self.fail(
            Step::Backends,
            format!("{service} has no task that is ready{why}"),
            format!("see its tasks: rnctl service ps --no-trunc {service}"),
        );
    }
}
