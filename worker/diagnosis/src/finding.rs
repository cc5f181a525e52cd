//! Findings, and how those with one cause become one.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Display},
};

use proto::model::{ConditionCode, ObjectKind, Severity};
use serde::{Deserialize, Serialize};

use crate::{Evidence, NodeRef, trace::Step};

const MAX_LISTED: usize = 6;
const MAX_EVIDENCE: usize = 12;

/// Something that is wrong, or that could not be checked. What `doctor`, a dry run and a node's conditions show are views of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub code: ConditionCode,
    /// One sentence. It has no figures that change, since each new text of a condition is an entry in Raft's log.
    pub message: String,
    /// None if it is about nodes.
    pub subject: Option<Subject>,
    pub nodes: BTreeSet<NodeRef>,
    /// From which of them to which, if it is about paths.
    pub directions: BTreeSet<(NodeRef, NodeRef)>,
    pub evidence: Vec<Evidence>,
    /// Networks and ports that suffer from it.
    pub affects: Vec<String>,
    pub help: String,
    /// Commands that together end it; none unless that is certain and destroys nothing.
    pub repairs: BTreeSet<Repair>,
    /// Its effects.
    pub explains: Vec<Finding>,
    /// Why it is meant, if a label says so.
    pub acknowledged: Option<String>,
    /// Other nodes that the failing packets pass.
    pub(crate) way: BTreeSet<NodeRef>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    Service(String),
    Network(String),
    Container(String),
    Address(String),
}

impl Subject {
    pub fn name(&self) -> &str {
        let (Self::Service(name) | Self::Network(name) | Self::Container(name) | Self::Address(name)) = self;
        name
    }
}

impl Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => write!(f, "service {name}"),
            Self::Network(name) => write!(f, "network {name}"),
            Self::Container(name) => write!(f, "container {name}"),
            Self::Address(addr) => write!(f, "address {addr}"),
        }
    }
}

/// A command for a root shell.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Repair {
    /// None for any manager.
    pub node: Option<NodeRef>,
    pub command: String,
}

/// `a, b and 3 more`.
pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let mut items = items.into_iter();
    let named = items.by_ref().take(MAX_LISTED).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Whether a word means only itself to a shell and to `nft`.
pub(crate) fn is_plain(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:=,".contains(c))
}

impl Finding {
    pub(crate) fn new(code: ConditionCode, message: String) -> Self {
        Self {
            code,
            message,
            subject: None,
            nodes: BTreeSet::new(),
            directions: BTreeSet::new(),
            evidence: Vec::new(),
            affects: Vec::new(),
            help: code.help().into(),
            repairs: BTreeSet::new(),
            explains: Vec::new(),
            acknowledged: None,
            way: BTreeSet::new(),
        }
    }

    pub fn not_checked(node: &NodeRef, check: impl Into<String>, reason: impl Into<String>) -> Self {
        let mut finding = Self::new(ConditionCode::NotChecked, check.into());
        finding.on(node).because(Evidence::Reported(reason.into()));
        finding
    }

    /// Whether it, or one of its effects, is about this node.
    pub fn concerns(&self, node: &NodeRef) -> bool {
        self.nodes.contains(node) || self.explains.iter().any(|effect| effect.concerns(node))
    }

    /// Whether it, or one of its effects, has this subject.
    pub fn is_about(&self, subject: &Subject) -> bool {
        self.subject.as_ref() == Some(subject) || self.explains.iter().any(|effect| effect.is_about(subject))
    }

    pub(crate) fn on(&mut self, node: &NodeRef) -> &mut Self {
        self.nodes.insert(node.clone());
        self
    }

    pub(crate) fn advise(&mut self, help: String) -> &mut Self {
        self.help = help;
        self
    }

    pub(crate) fn between(&mut self, from: &NodeRef, to: &NodeRef) -> &mut Self {
        self.directions.insert((from.clone(), to.clone()));
        self.on(from).on(to)
    }

    pub(crate) fn because(&mut self, evidence: Evidence) -> &mut Self {
        if self.evidence.len() < MAX_EVIDENCE && !self.evidence.contains(&evidence) {
            self.evidence.push(evidence);
        }
        self
    }

    /// Adds a command: `template` with a value for each `{}`. The values come from other machines, and people paste the command
    /// into a root shell. So there is none if one of them would need quotes.
    pub(crate) fn repair(
        &mut self,
        node: Option<&NodeRef>,
        template: &str,
        values: &[&dyn Display],
    ) -> &mut Self {
        let values: Vec<_> = values.iter().map(ToString::to_string).collect();
        if values.iter().all(|value| is_plain(value) && !value.starts_with('-')) {
            let command =
                values.iter().fold(template.to_owned(), |command, value| command.replacen("{}", value, 1));
            self.repairs.insert(Repair { node: node.cloned(), command });
        }
        self
    }

    /// Where it is: `service web`, `host2`, `host2 -> host3`, `host1, host2 <-> host3`.
    pub fn place(&self) -> String {
        if self.directions.is_empty() {
            return self.subject.as_ref().map_or_else(|| list(&self.nodes), Subject::to_string);
        }
        let (from, to): (BTreeSet<_>, BTreeSet<_>) = self.directions.iter().cloned().unzip();
        let has_reverse = |(a, b): &(NodeRef, NodeRef)| self.directions.contains(&(b.clone(), a.clone()));
        let is_hub = |node: &&NodeRef| self.directions.iter().all(|(a, b)| a == *node || b == *node);
        match (self.directions.iter().all(has_reverse), self.nodes.iter().rfind(is_hub)) {
            (true, Some(hub)) => format!("{} <-> {hub}", list(from.iter().filter(|node| *node != hub))),
            (true, None) if self.directions.len() == from.len() * (from.len() - 1) => {
                format!("among {}", list(from))
            }
            _ if self.directions.len() == from.len() * to.len() => format!("{} -> {}", list(from), list(to)),
            _ => list(self.directions.iter().map(|(from, to)| format!("{from} -> {to}"))),
        }
    }

    /// Whether this can cause `effect`, and is everywhere that that is.
    fn causes(&self, effect: &Self) -> bool {
        use ConditionCode::*;
        let is_about_same = self.subject.is_some() && self.subject == effect.subject;
        // What is meant, or only a note, must not hide that somebody suffers.
        let is_harmless = self.acknowledged.is_some() || self.code.severity() == Severity::Info;
        if is_harmless && effect.acknowledged.is_none() && effect.code.severity() > Severity::Info {
            let is_own_port = is_about_same && effect.code == PortUnreachable;
            let is_of_same_nodes = self.subject.is_none() && effect.subject.is_none();
            if !is_own_port && !is_of_same_nodes {
                return false;
            }
        }
        if matches!(effect.code, CallsFailing | PortUnreachable) {
            // These are symptoms. Whatever else is wrong with their server, or stops packets on their way, is taken for their cause,
            // unless a firewall was seen to drop them.
            let is_located = effect
                .evidence
                .iter()
                .any(|evidence| matches!(evidence, Evidence::Hop(hop) if hop.step == Step::Firewall));
            let stops_packets = matches!(
                self.code,
                VxlanBlocked
                    | VxlanIntercepted
                    | AddressTranslated
                    | TcpBlocked
                    | PacketLoss
                    | GossipBlocked
                    | EncryptionBlocked
            ) || matches!(
                self.code,
                AddressUnreachable | BehindNat | NetworkFailed | NodeDown | ManagerUnreachable | StaleEpoch
            );
            let stops_at_host = matches!(
                self.code,
                ForwardingOff | FirewallDrops | PortInUse | TableFull | SubnetOverlap | FeatureMissing
            );
            let has_no_server = matches!(
                self.code,
                NotListening | TasksFailing | TasksMissing | NoSuitableNode | NotAllocated
            ) || matches!(self.code, QueueFull | DescriptorLimit if !is_located);
            let is_on_the_way = !self.nodes.is_disjoint(&effect.nodes)
                || effect.way.iter().any(|node| self.nodes.contains(node));
            let leaves_swarm = effect
                .evidence
                .iter()
                .any(|evidence| matches!(evidence, Evidence::Calls(call) if call.callee.is_none()));
            let is_of_caller = |evidence: &Evidence| match evidence {
                Evidence::Calls(call) => self.subject.as_ref() == Some(&call.caller),
                _ => false,
            };
            let cannot_call = self.code == PortsExhausted && effect.evidence.iter().any(is_of_caller);
            return (is_about_same && has_no_server)
                || cannot_call
                || (is_on_the_way && (stops_at_host || (stops_packets && !is_located && !leaves_swarm)));
        }
        match (self.code, effect.code) {
            (TasksFailing, UpdatePaused) | (UpdatePaused, UpdateStalled) => return is_about_same,
            (AddressConflict | HookFailing, AddressNotHeld) => return is_about_same,
            (DescriptorLimit | ProcessLimit | CpuThrottled | MountStale, QueueFull) => return is_about_same,
            (VxlanBlocked | MtuTooSmall | TcpBlocked | PacketLoss | EncryptionBlocked, ConnectionsStall) => {
                return !self.nodes.is_disjoint(&effect.nodes);
            }
            (_, UpdatePaused) => return false,
            _ => {}
        }
        let mut causes =
            [ObjectKind::Node, ObjectKind::Service].into_iter().flat_map(|on| effect.code.explained_by(on));
        let covers = |(a, b): &(NodeRef, NodeRef)| match self.directions.is_empty() {
            true => self.nodes.contains(a) || self.nodes.contains(b),
            false => self.directions.iter().any(|(c, d)| (a, b) == (c, d) || (a, b) == (d, c)),
        };
        self.code != effect.code
            && causes.any(|(_, code)| *code == self.code)
            && match effect.directions.is_empty() {
                true => !effect.nodes.is_empty() && effect.nodes.is_subset(&self.nodes),
                false => effect.directions.iter().all(covers),
            }
    }
}

/// Findings under construction. Those with the same code and cause are one, whichever node has seen them.
#[derive(Default)]
pub(crate) struct Findings(BTreeMap<(ConditionCode, String), Finding>);

impl Findings {
    /// The finding for a cause. Its first message stays.
    pub fn caused(&mut self, code: ConditionCode, cause: String, message: String) -> &mut Finding {
        self.0.entry((code, cause)).or_insert(Finding::new(code, message))
    }

    /// The finding whose message says all about its cause.
    pub fn saying(&mut self, code: ConditionCode, message: String) -> &mut Finding {
        self.caused(code, message.clone(), message)
    }

    /// The same for a service, network or container.
    pub fn about(&mut self, code: ConditionCode, subject: Subject, message: String) -> &mut Finding {
        let finding = self.caused(code, format!("{subject}: {message}"), message);
        finding.subject = Some(subject);
        finding
    }

    pub fn not_checked(&mut self, node: &NodeRef, check: String, reason: &str) {
        self.0.insert(
            (ConditionCode::NotChecked, format!("{node}: {check}")),
            Finding::not_checked(node, check, reason),
        );
    }

    pub fn has_any_about(&self, subject: &Subject, codes: &[ConditionCode]) -> bool {
        self.0
            .values()
            .any(|finding| finding.subject.as_ref() == Some(subject) && codes.contains(&finding.code))
    }

    /// Whether something is known to keep tasks from getting a node or an address.
    pub fn has_any_obstacle(&self) -> bool {
        self.0
            .keys()
            .any(|(code, _)| matches!(code, ConditionCode::NoSuitableNode | ConditionCode::NotAllocated))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Finding> {
        self.0.values_mut()
    }

    /// Moves each effect under its first cause.
    pub fn folded(self) -> Vec<Finding> {
        let mut all: Vec<_> = self.0.into_values().collect();
        let causes: Vec<_> = all.iter().map(|effect| all.iter().position(|f| f.causes(effect))).collect();
        for effect in 0..all.len() {
            if let Some(root) = std::iter::successors(causes[effect], |at| causes[*at]).last() {
                let effect = all[effect].clone();
                all[root].explains.push(effect);
            }
        }
        let mut roots: Vec<_> =
            all.into_iter().zip(causes).filter(|(_, cause)| cause.is_none()).map(|(f, _)| f).collect();
        roots.sort_by_key(|finding| Reverse(finding.code.severity()));
        roots
    }
}
