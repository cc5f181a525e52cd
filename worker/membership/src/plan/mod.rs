//! From what is stored and observed to the member that should run.

use std::time::Duration;

use proto::model::Role;

use crate::{
    Action, Change, ManagerStatus, MemberSpec, Observed, Question, SILENCE, Session, State, Step, Stored,
    WorkerStatus, claim,
};

/// Nodes that all need a new certificate spread their requests over this time.
const RENEWAL_SPREAD: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Want {
    pub action: Action,
    /// For how long it has to be wanted before each attempt.
    pub delay: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    pub state: State<()>,
    /// In the order in which they are to begin. After each step, all is planned again.
    pub wants: Vec<Want>,
}

impl Plan {
    pub(crate) const fn new(state: State<()>) -> Self {
        Self { state, wants: Vec::new() }
    }

    pub(crate) fn and(mut self, action: impl Into<Action>) -> Self {
        self.want(action);
        self
    }

    fn want(&mut self, action: impl Into<Action>) {
        self.want_after(Duration::ZERO, action);
    }

    fn want_after(&mut self, delay: Duration, action: impl Into<Action>) {
        self.wants.push(Want { action: action.into(), delay });
    }
}

pub fn plan<'a, N>(stored: &'a Stored<N>, observe: impl FnOnce(&'a N) -> Observed<'a>) -> Plan {
    match stored {
        Stored::Nothing => Plan::new(State::Alone),
        Stored::Join(error) => Plan::new(State::Joining(error.clone())).and(Action::Join),
        Stored::Abandoned(error) => Plan::new(State::Blocked(error.clone())),
        Stored::Locked(error) => Plan::new(State::Locked(error.clone())),
        Stored::Unreadable(error) => Plan::new(State::Blocked(error.clone())).and(Action::Load),
        Stored::Node(node) => {
            let observed = observe(node);
            let mut plan = claim::plan(&observed).unwrap_or_else(|| member(&observed));
            if !observed.certificate.is_stored {
                plan.wants.insert(0, Want { action: Step::SaveCertificate.into(), delay: Duration::ZERO });
            }
            plan
        }
    }
}

fn member(o: &Observed<'_>) -> Plan {
    let (state, session) = match &o.worker {
        WorkerStatus::Stopped => (State::Changing(Change::Resuming), None),
        WorkerStatus::Failed(error) => (State::Blocked(error.clone()), None),
        WorkerStatus::Disconnected | WorkerStatus::Refused(_) => (State::Member(()), None),
        WorkerStatus::Connected(session) => (State::Member(()), Some(session)),
    };
    let mut plan = Plan::new(state);
    let (addresses, network) = (&o.stored.addresses, &o.machine.network);
    // A device that appears while the member runs may be the successor of its own, so it is not noted as another one.
    let completed = || addresses.completed(network).filter(|_| o.running.is_none());
    if let Some(newer) = addresses.moved(network).or_else(completed) {
        plan.want(Step::SaveAddresses(Box::new(newer)));
    }
    let home = o.machine.home(addresses.advertise_device.as_deref());
    if o.stored.home.as_ref() != Some(&home) {
        plan.want(Step::SaveHome(home));
    }

    let table = session.map_or(o.stored.table.as_ref(), |session| session.table.as_ref());
    let vpn = table.map(|table| o.vpn_spec(table));
    if vpn.as_ref() != o.vpn {
        plan.want(Step::SetVpn(vpn.map(Box::new)));
    }
    let spec = MemberSpec::new(addresses, table, o.machine);
    if o.running.is_some_and(|running| running != spec) {
        return plan.and(Step::Stop);
    }

    plan_manager(o, spec, session, &mut plan);
    if plan.state != State::Member(()) {
        return plan.and(Step::StartWorker(spec));
    }
    plan_renewal(o, session, &mut plan);
    if matches!(o.manager, ManagerStatus::Running { .. }) {
        plan.want(Question::Announce);
    }
    match session {
        // Only the holder of the session may overtake a generation, or two machines would take turns.
        Some(session) if session.is_outranked => plan.want(Step::Outrank),
        Some(_) => {}
        None => {
            // So a restore that somebody tries out takes no nodes from a swarm that works.
            plan.want_after(SILENCE, Question::Follow);
            if table.is_some() {
                plan.want_after(SILENCE, Question::FetchTable);
            }
        }
    }
    plan
}

fn plan_manager(o: &Observed<'_>, spec: MemberSpec, session: Option<&Session>, plan: &mut Plan) {
    match (o.certificate.role, o.manager) {
        (Role::Worker, ManagerStatus::Stopped { has_state: false }) => {}
        (Role::Worker, _) => plan.want(Step::RemoveManager),
        (Role::Manager, ManagerStatus::Stopped { has_state: true }) => plan.want(Step::StartManager(spec)),
        (Role::Manager, ManagerStatus::Stopped { has_state: false }) => {
            plan.want(Question::JoinRaft { renews: false })
        }
        (Role::Manager, ManagerStatus::Superseded) => plan.want(Question::JoinRaft { renews: true }),
        (Role::Manager, ManagerStatus::Running { raft_id }) => {
            // The session may lag behind Raft.
            if session.is_some_and(|session| session.role == Role::Manager && session.raft_id != raft_id) {
                plan.want_after(SILENCE, Question::JoinRaft { renews: true });
            }
        }
    }
}

fn plan_renewal(o: &Observed<'_>, session: Option<&Session>, plan: &mut Plan) {
    let certificate = &o.certificate;
    // The managers would not talk to a worker, so a demoted one has to leave Raft first.
    let has_other_role =
        session.is_some_and(|s| s.role != certificate.role && (s.role == Role::Manager || s.raft_id == 0));
    let is_awaited = certificate.is_of_old_root || session.is_some_and(|session| session.lacks_key);
    let renew = Question::Renew {
        is_urgent: has_other_role || is_awaited || certificate.is_invalid || session.is_none(),
    };
    if has_other_role || certificate.is_old {
        plan.want(renew);
    } else if is_awaited {
        plan.want_after(RENEWAL_SPREAD.mul_f64(certificate.fingerprint as f64 / u64::MAX as f64), renew);
    }
}

#[cfg(test)]
mod tests;
