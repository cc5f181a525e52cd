//! What the rules of this machine's containers have done, for `flows`, `doctor` and `trace`.

use std::cmp::Reverse;

use diagnosis::{
    facts::{Border, Refusal},
    remedy::{Remedy, RuleKind, subject},
};
use dns::UnresolvedCause;
use network::{
    egress::Lookups,
    flows::{Crossing, End, Remote, Tally, Transport, Verdict},
};
use proto::model::{ContainerView, Timestamp, WorkloadId, policy::PolicyMode};

use super::Engine;

const MAX_REFUSALS: usize = 64;
const RECENT_MILLIS: u64 = 150_000;

impl Engine {
    /// A container's rules for its way out, and the answers that it has got.
    pub fn lookups(&self, container: &ContainerView) -> Lookups {
        let workload = container
            .task
            .as_ref()
            .map_or_else(|| WorkloadId::from(&container.definition.id), WorkloadId::from);
        self.0.network.lookups(&workload)
    }

    /// What has crossed the border since the daemon's start, or has tried to. That includes the names that the resolver has refused.
    pub fn crossings(&self) -> Vec<(Crossing, Tally)> {
        let unresolved = self.unresolved_names();
        let refused = || unresolved.iter().filter(|asked| asked.cause == UnresolvedCause::NotAllowed);
        // A program tries a name in its search domains too, and those are not what it wants.
        let is_expansion = |from: &End, name: &str| {
            let mut shorter = unresolved.iter().filter(|other| other.from == *from);
            shorter.any(|other| name.strip_prefix(&other.name).is_some_and(|rest| rest.starts_with('.')))
        };
        let names = refused().filter(|asked| !is_expansion(&asked.from, &asked.name)).map(|asked| {
            let (from, remote) = (asked.from.clone(), Some(Remote::Name(asked.name.clone())));
            let crossing = Crossing {
                from,
                to: End::Outside,
                remote,
                transport: Transport::Lookup,
                verdict: Verdict::Refused,
            };
            (crossing, Tally { count: asked.count, last_seen: asked.last_seen, ..Tally::default() })
        });
        names.chain(self.flows().crossings()).collect()
    }

    /// What would allow a crossing; none if it is allowed, or no rule can name it.
    pub fn remedy(&self, crossing: &Crossing) -> Option<Remedy> {
        let status = self.network_status();
        let allowed = |(protocol, port)| Some(status.restriction(None, protocol, port)?.clients.clone());
        let is_refused = crossing.verdict != Verdict::Allowed;
        is_refused.then(|| Remedy::for_crossing(crossing, allowed, &self.assigned()))?
    }

    pub(super) fn border_facts(&self, containers: &[ContainerView]) -> Border {
        let mut recent = self.crossings();
        let since = Timestamp(Timestamp::now().0.saturating_sub(RECENT_MILLIS));
        recent.retain(|(crossing, tally)| crossing.verdict != Verdict::Allowed && tally.last_seen >= since);
        // Scanners must not crowd out the containers.
        recent.sort_by_key(|(crossing, tally)| (crossing.from == End::Outside, Reverse(tally.last_seen)));
        let refusals = recent
            .iter()
            .take(MAX_REFUSALS)
            .filter_map(|(crossing, tally)| self.refusal(crossing, tally.count));
        let mut border = Border { refusals: refusals.collect(), ..Border::default() };
        for container in containers.iter().filter(|container| container.run.pid.is_some()) {
            let (lookups, owner) = (self.lookups(container), || self.subject_of(container));
            border.displaced.extend(lookups.displaced().map(|name| (owner(), name)));
            let without_holder = lookups.rules().exits.into_iter().filter(|(_, holder)| holder.is_none());
            border.without_holder.extend(without_holder.map(|(addr, _)| (owner(), addr)));
        }
        border
    }

    fn refusal(&self, crossing: &Crossing, count: u64) -> Option<Refusal> {
        let Crossing { from, to, remote, transport, verdict } = crossing;
        let at = match *transport {
            Transport::Lookup => "the look-up".to_owned(),
            Transport::Packets { protocol, port: 0 } => {
                format!("protocol {}", Transport::protocol_name(protocol))
            }
            Transport::Packets { protocol, port } => {
                format!("port {port}/{}", Transport::protocol_name(protocol))
            }
        };
        let (owner, kind, what) = match remote {
            Some(client) if *from == End::Outside => (to, RuleKind::Client, format!("from {client}, {at}")),
            Some(destination) => (from, RuleKind::Destination, format!("{destination}, {at}")),
            None => (to, RuleKind::Caller, format!("from {}, {at}", subject(from)?.name())),
        };
        let mode = if *verdict == Verdict::Audited { PolicyMode::Audit } else { PolicyMode::Enforce };
        Some(Refusal { owner: subject(owner)?, kind, what, mode, count, remedy: self.remedy(crossing) })
    }
}
