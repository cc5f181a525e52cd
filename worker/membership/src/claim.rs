//! Keeps two machines from running as one node. A stored membership is claimed from the managers before anything of it starts;
//! a machine that is refused, then or later, runs nothing of the swarm.

use std::{net::SocketAddr, time::Instant};

use proto::{
    error::{ApiError, Reason},
    model::Role,
    pb::claim_request::Standing,
};

use crate::{Change, Observed, Plan, Question, Scope, State, Step, WorkerStatus};

/// What has come of this machine's claim to its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim {
    Open,
    /// No leader was reached.
    Unanswered,
    /// The managers do not take the question: they are of an earlier release, or do not know the node.
    Denied,
    /// The node's old machine may still come back. The managers have said so in each answer since then.
    Deferred(Instant),
    Granted,
    Refused(ApiError),
    /// It has been decided that this machine runs as the node,
    Won,
    /// or that it does not.
    Lost(ApiError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimQuestion {
    pub standing: Standing,
    pub scope: Scope,
    /// The node's own manager, if it may run on another machine.
    pub original: Option<SocketAddr>,
    pub deferred_since: Option<Instant>,
}

/// None if the member may run.
pub(crate) fn plan(o: &Observed<'_>) -> Option<Plan> {
    let earlier = o.stored.home.as_ref().and_then(|home| home.refusal.as_ref());
    let has_moved = earlier.is_some() || o.stored.home.as_ref().is_some_and(|home| !o.machine.is(home));
    let standing = if has_moved { Standing::Moved } else { Standing::Resident };
    let has_address = o.machine.network.device_of(o.stored.addresses.advertise_addr.ip()).is_some();
    let ask = |state, standing| Plan::new(state).and(Question::Claim(question(o, standing)));
    let lose = |refusal| Plan::new(State::Changing(Change::GivingWay)).and(Step::Lose(refusal));
    let win = |keeps_tasks| Plan::new(State::Changing(Change::Resuming)).and(Step::Win { keeps_tasks });
    Some(match (o.claim, &o.worker, earlier) {
        (Claim::Refused(refusal), ..) | (_, WorkerStatus::Refused(refusal), _) => lose(as_clone(o, refusal)),
        (Claim::Won, ..) => return None,
        // The question keeps the condition on the original, whoever leads.
        (Claim::Lost(refusal), ..) => ask(State::Clone(refusal.clone()), Standing::Refused),
        (Claim::Granted, ..) => win(true),
        (Claim::Open | Claim::Deferred(_), ..) => ask(State::Unconfirmed(unconfirmed(o)), standing),
        (Claim::Unanswered | Claim::Denied, _, Some(earlier)) => lose(earlier.clone()),
        // Two machines cannot have one address, so this one has at most got another network card.
        (Claim::Unanswered | Claim::Denied, ..) if !has_moved || has_address => win(true),
        (Claim::Unanswered, ..) if o.certificate.role == Role::Worker => {
            ask(State::Unconfirmed(unconfirmed(o)), standing)
        }
        // A manager does not wait, since there may be no leader without it. Its tasks wait for a session, which a clone does not get.
        (Claim::Unanswered | Claim::Denied, ..) => win(false),
    })
}

fn question(o: &Observed<'_>, standing: Standing) -> ClaimQuestion {
    let (addresses, network) = (&o.stored.addresses, &o.machine.network);
    let is_elsewhere = standing != Standing::Resident || addresses.moved(network).is_some();
    // WireGuard is not set up before the claim is won, or a clone would take its original's paths. An earlier daemon may have left it.
    let has_device =
        o.stored.table.as_ref().is_some_and(|table| network.device_of(table.own.number.host()).is_some());
    ClaimQuestion {
        standing,
        scope: if has_device && !is_elsewhere { Scope::Any } else { Scope::Outer },
        original: (is_elsewhere && o.certificate.role == Role::Manager).then_some(addresses.advertise_addr),
        deferred_since: if let Claim::Deferred(since) = o.claim { Some(*since) } else { None },
    }
}

fn as_clone(o: &Observed<'_>, refusal: &ApiError) -> ApiError {
    ApiError::precondition(format!("this machine is a clone, and runs no task: {}", refusal.message))
        .because(Reason::Cloned)
        .help(format!(
            "to join as a node of its own: rnctl swarm leave, which does not touch the other machine, then rnctl \
             swarm join. To move the node here, stop rnd there for good, delete {} and restart rnd",
            o.home_file.display()
        ))
}

fn unconfirmed(o: &Observed<'_>) -> ApiError {
    ApiError::unavailable(format!(
        "node {} has last run on another machine, and waits until a manager says that it has stopped there",
        o.certificate.node
    ))
    .because(Reason::Unconfirmed)
    .help(format!(
        "if it has, and no manager can be reached, delete {}. If this machine is a clone: rnctl swarm leave, then \
         rnctl swarm join",
        o.home_file.display()
    ))
}
