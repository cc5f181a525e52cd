//! The hop of the rules: who may call a service, where a container may go, and who may connect to a published port.

use std::net::IpAddr;

use proto::model::{
    ConditionCode, Port, Protocol,
    policy::{PolicyMode, Ports},
};

use super::{
    Explanation, Step, Verdict,
    facts::{CallerRule, ClientRule, DestinationRule, Outcome},
    list,
};
use crate::{Subject, parties::Party, remedy::Remedy};

fn subject(party: &Party) -> Subject {
    if party.is_service {
        Subject::Service(party.name.clone())
    } else {
        Subject::Container(party.name.clone())
    }
}

impl Explanation<'_> {
    fn port(&self) -> Option<(Protocol, Port)> {
        self.seen.port.map(|port| (self.seen.protocol, port))
    }

    fn refuse(&mut self, mode: PolicyMode, message: String, help: String) {
        match mode {
            PolicyMode::Enforce => self.fail(Step::Policy, message, help),
            PolicyMode::Audit => {
                self.add(
                    Step::Policy,
                    Verdict::Warning,
                    format!("{message}; it passes, since that is only audited"),
                    help,
                );
            }
        }
    }

    pub(super) fn policy(&mut self) {
        let route = self.route;
        if let Some(source) = &route.source {
            if let Some(rule) = &route.destination_rule {
                self.destinations(source, rule);
            }
            self.exits(source);
            if let Some(network) = &route.network {
                self.callers(source, network);
            }
        }
        if let Some(rule) = &route.client_rule {
            self.clients(rule);
        }
    }

    fn callers(&mut self, Party { name, is_service, .. }: &Party, network: &str) {
        let (route, port) = (self.route, self.port());
        // A node of an earlier release only names those that refuse everything.
        let as_rule = |service: &String| CallerRule {
            server: Subject::Service(service.clone()),
            ports: Default::default(),
            mode: PolicyMode::Enforce,
        };
        let is_refused =
            |rule: &CallerRule| !rule.ports.iter().any(|ports| port.is_none() || ports.includes(port));
        let mut rules = route.caller_rules.iter().cloned().chain(route.denied_by.iter().map(as_rule));
        if let Some(CallerRule { server, ports, mode }) = rules.find(is_refused) {
            let callee = server.name().to_owned();
            let (message, wanted) = if ports.is_empty() {
                (format!("{callee} restricts its callers, and {name} is not among them"), Ports::All)
            } else {
                let allowed = list(ports.iter().map(|ports| format!("{name}{ports}")));
                (format!("{callee} lets {name} in at other ports only: {allowed}"), Ports::of(port))
            };
            let help = if *is_service {
                Remedy::for_caller(server, name, wanted).to_string()
            } else {
                format!(
                    "only services can be allowed; let everybody in with: rnctl service update --isolate=false {callee}"
                )
            };
            self.refuse(mode, message, help);
        } else if route.is_isolating {
            self.fail(
                Step::Policy,
                format!("network {network} keeps its containers apart (icc is false)"),
                "connect both to another network",
            );
        } else if !route.services.is_empty() {
            self.pass(Step::Policy, format!("{} lets {name} in", list(&route.services)));
        }
    }

    /// Explains a name that does not resolve because no rule has it, and says whether that is so.
    pub(super) fn refuses_name(&mut self, source: &Party, host: &str) -> bool {
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        let enforced = self.route.destination_rule.as_ref().filter(|rule| rule.mode == PolicyMode::Enforce);
        let is_refused = enforced.is_some_and(|rule| !rule.destinations.allows_name(&name));
        if is_refused {
            let remedy = Remedy::for_destination(subject(source), &name, Ports::of(self.port()));
            let message =
                format!("{} restricts its destinations, and no rule has the name {name}", source.name);
            self.fail(Step::Policy, message, remedy.to_string());
        }
        is_refused
    }

    fn destinations(
        &mut self,
        source: &Party,
        DestinationRule { destinations, names, mode }: &DestinationRule,
    ) {
        let (name, port) = (&source.name, self.port());
        let host = self
            .seen
            .to
            .as_ref()
            .map(|to| to.host.trim_end_matches('.').to_ascii_lowercase())
            .unwrap_or_default();
        let is_asked =
            host.parse::<IpAddr>().is_err() && self.route.resolver.as_deref() != Some("/etc/hosts");
        let may_ask = !is_asked || destinations.allows_name(self.route.expansion.as_ref().unwrap_or(&host));
        let refused =
            names.iter().find(|(addr, names)| !may_ask || !destinations.allows(**addr, names, port));
        let ports = Ports::of(port);
        let Some((_, known_as)) = refused else {
            return self.pass(Step::Policy, format!("{name} may go to {host}{ports}"));
        };
        // A rule for the name outlasts its address.
        let host = self.route.expansion.as_ref().or(known_as.first().filter(|_| !is_asked)).unwrap_or(&host);
        let message = format!("{name} restricts its destinations, and no rule allows {host}{ports}");
        self.refuse(*mode, message, Remedy::for_destination(subject(source), host, ports).to_string());
    }

    fn exits(&mut self, Party { name, .. }: &Party) {
        let route = self.route;
        let Some(to) = route.addrs.first().filter(|_| !route.exits.is_empty()) else { return };
        let Some(exit) = route.exits.iter().find(|exit| exit.addr.is_ipv4() == to.is_ipv4()) else {
            let family = if to.is_ipv4() { "IPv4" } else { "IPv6" };
            let message = format!("{name} leaves by an egress address, and has none for {family}");
            return self.fail(
                Step::Policy,
                message,
                "give it one of each family: --egress-address ADDRESS, twice",
            );
        };
        match &exit.holder {
            Some(holder) => {
                let holder = self.directory.name_of(Some(holder));
                self.pass(
                    Step::Policy,
                    format!("it leaves from the egress address {}, on {holder}", exit.addr),
                );
            }
            None => {
                let message = format!("no node holds the egress address {}", exit.addr);
                self.fail(Step::Policy, message, ConditionCode::EgressAddressMissing.help());
            }
        }
    }

    fn clients(&mut self, ClientRule { clients, mode, remedy }: &ClientRule) {
        let allowed = list(clients.words());
        match self.seen.client_addr {
            Some(client) if clients.includes(client) => {
                self.pass(Step::Policy, format!("{client} may connect"))
            }
            Some(client) => {
                let message = format!("{client} is not among the port's clients: {allowed}");
                self.refuse(*mode, message, remedy.as_ref().map(Remedy::to_string).unwrap_or_default());
            }
            None if self.is_refused_elsewhere() => {
                let message = format!("{} may not be among the port's clients: {allowed}", self.seen.client);
                self.refuse(
                    *mode,
                    message,
                    "ask about one of them: rnctl trace --client ADDRESS NODE:PORT".into(),
                );
            }
            None => self.pass(Step::Policy, format!("the port's clients: {allowed}")),
        }
    }

    /// A floating address leads a node's own connection to its holder, where it counts as any client's.
    fn is_refused_elsewhere(&self) -> bool {
        !self.route.addrs.is_empty() && self.seen.attempts.iter().any(|a| a.outcome == Outcome::Refused)
    }
}
