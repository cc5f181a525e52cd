//! The loop that waits for something to change, and runs a pass.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use concurrency::Pacer;
use gossip::PeerView;
use proto::model::{WireguardEnd, WorkloadId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::{
    Applied, Membership, Status,
    firewall_watch::FirewallWatch,
    membership::Inputs,
    request::{PendingReply, Request, accept, adopt, send_reply},
    schedule::{Due, Schedule},
    state::{Depth, State},
};
use crate::{assigned::Assigned, services::ServiceTable};

/// Leaves the machine time for its tasks.
const PACER: Pacer = Pacer { factor: 1, longest_pause: Duration::from_millis(200) };

pub(super) struct ControlLoop {
    /// Taken while a pass runs on a blocking thread.
    state: Option<State>,
    inbox: mpsc::UnboundedReceiver<Request>,
    inputs: Inputs,
    /// Notifies of changes to the machine's firewall.
    firewall_watch: FirewallWatch,
    table: Arc<ArcSwap<ServiceTable>>,
    status: watch::Sender<Arc<Status>>,
    schedule: Schedule,
    complete: Option<CompletePass>,
}

/// The last pass, if it has left nothing to do.
struct CompletePass {
    assigned: Arc<Assigned>,
    view: Arc<PeerView>,
    wireguard: Option<WireguardEnd>,
}

impl ControlLoop {
    pub(super) fn new(
        state: State,
        schedule: Schedule,
        inbox: mpsc::UnboundedReceiver<Request>,
        table: Arc<ArcSwap<ServiceTable>>,
        status: watch::Sender<Arc<Status>>,
    ) -> Self {
        Self {
            state: Some(state),
            inbox,
            inputs: Inputs::Undecided,
            firewall_watch: FirewallWatch::listen(),
            table,
            status,
            schedule,
            complete: None,
        }
    }

    /// Runs until `shutdown`, and leaves the kernel as it is.
    pub(super) async fn run(mut self, shutdown: CancellationToken) {
        let mut waiting = Vec::new();
        let mut rest = tokio::time::Instant::now();
        loop {
            let mut depth = Depth::Changes;
            let is_decided = !matches!(self.inputs, Inputs::Undecided);
            let needs_polling = !is_decided || self.state.as_ref().is_none_or(State::needs_polling);
            let changed = async {
                tokio::time::sleep_until(rest).await;
                self.inputs.changed().await;
            };
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                request = self.inbox.recv() => match request {
                    Some(Request::CollectFlows(reply)) => {
                        self.with_state(State::collect_flows).await;
                        _ = reply.send(());
                        continue;
                    }
                    Some(request) => waiting.push(request),
                    // The last handle is gone, but the network is kept as long as the daemon lives.
                    None => {
                        shutdown.cancelled().await;
                        return;
                    }
                },
                () = changed => if self.confirm_without_pass() { continue },
                () = self.firewall_watch.changed() => depth = Depth::Light,
                due = self.schedule.next(needs_polling) => {
                    let needed = match due {
                        _ if !is_decided => Some(Depth::Light),
                        Due::Check => self.with_state(State::check).await.flatten(),
                        Due::Inspection => self.with_state(State::inspect).await.flatten(),
                        Due::Round(number) => Some(Depth::Round(number)),
                    };
                    let Some(needed) = needed else { continue };
                    depth = needed;
                }
            }
            if depth != Depth::Changes && matches!(self.inputs, Inputs::Undecided) && !self.hold().await {
                return;
            }
            let is_idle = self.state.as_ref().is_some_and(State::is_idle);
            if is_idle && depth != Depth::Changes && waiting.is_empty() {
                continue;
            }
            while let Ok(request) = self.inbox.try_recv() {
                waiting.push(request);
            }
            if let Some(asked) = waiting.iter().position(|r| matches!(r, Request::Suspend(_))) {
                let later = waiting.split_off(asked + 1);
                if let Some(Request::Suspend(reply)) = waiting.pop() {
                    self.inputs = Inputs::Undecided;
                    self.state.iter_mut().for_each(|state| state.set_undecided(true));
                    _ = reply.send(());
                }
                // Whoever has asked on the swarm's behalf is gone, but containers on local networks go on.
                waiting.retain(Request::needs_no_swarm);
                waiting.extend(later);
            }
            let decides = |r: &Request| matches!(r, Request::Enter(..) | Request::StandAlone(..));
            match waiting.iter().position(decides) {
                Some(decision) => {
                    // Handle the decision first, since earlier requests need to know the membership.
                    waiting[..=decision].rotate_right(1);
                    depth = Depth::All;
                }
                None if matches!(self.inputs, Inputs::Undecided) => {
                    let (own, of_swarm): (Vec<_>, Vec<_>) =
                        waiting.drain(..).partition(Request::needs_no_swarm);
                    waiting = of_swarm;
                    if !own.is_empty() && !self.pass(own, Depth::Changes).await {
                        return;
                    }
                    continue;
                }
                None => {}
            }
            let began = Instant::now();
            if !self.pass(std::mem::take(&mut waiting), depth).await {
                return;
            }
            rest = tokio::time::Instant::now() + PACER.pause_after(began.elapsed()).unwrap_or_default();
        }
    }

    /// Reports the inputs as applied if they ask for nothing new, and says so. Most assignments only confirm what gossip has told.
    fn confirm_without_pass(&mut self) -> bool {
        let (assigned, view) = self.inputs.now();
        let (Some(last), Inputs::Swarm { on_applied, .. }) = (&self.complete, &self.inputs) else {
            return false;
        };
        let is_same = Arc::ptr_eq(&view, &last.view) && assigned.changes_only_roster_of(&last.assigned);
        if is_same {
            on_applied(Applied {
                assigned: &assigned,
                view: &view,
                failed_networks: Default::default(),
                failed: None,
                faults: Vec::new(),
                wireguard: last.wireguard,
                is_warming_up: false,
            });
        }
        is_same
    }

    /// Works on the state on a blocking thread; none if the daemon is stopping.
    async fn with_state<T: Send + 'static>(&mut self, work: fn(&mut State) -> T) -> Option<T> {
        let mut state = self.state.take()?;
        let (done, state) = blocking(move || (work(&mut state), state)).await?;
        self.state = Some(state);
        Some(done)
    }

    /// The check while it is unknown whether there is a swarm; false like [`Self::pass`].
    async fn hold(&mut self) -> bool {
        let Some(is_disturbed) = self.with_state(State::hold).await else { return false };
        !is_disturbed || self.pass(Vec::new(), Depth::All).await
    }

    /// Runs one pass; false if the daemon is stopping.
    async fn pass(&mut self, mut requests: Vec<Request>, depth: Depth) -> bool {
        let Some(mut state) = self.state.take() else { return false };
        let began = Instant::now();
        let mut entered = None;
        match requests.first() {
            Some(Request::StandAlone(..)) => self.inputs = Inputs::Alone,
            Some(Request::Enter(..)) => {
                let Request::Enter(membership, reply) = requests.remove(0) else { return false };
                let Membership { member, assigned, view, on_applied, keep } = *membership;
                let ids: Vec<WorkloadId> = keep.iter().map(|r| r.workload.id.clone()).collect();
                let job = blocking(move || {
                    let result = state.enter(member, &ids);
                    (state, result)
                });
                let Some((same, result)) = job.await else { return false };
                state = same;
                if let Err(error) = result {
                    self.inputs = Inputs::Undecided;
                    self.state = Some(state);
                    _ = reply.send(Err(error));
                    return true;
                }
                self.inputs = Inputs::Swarm { assigned, view, on_applied };
                let (adoption, adopted) = oneshot::channel();
                _ = reply.send(Ok(adopted));
                entered = Some((keep, adoption));
            }
            _ => {}
        }
        let (assigned, view) = self.inputs.now();
        let undecided = matches!(self.inputs, Inputs::Undecided);
        let job = blocking(move || {
            let kept = entered.map(|(keep, reply)| adopt(&mut state, keep, reply));
            let asked = requests.into_iter().filter_map(|r| accept(&mut state, r)).collect::<Vec<_>>();
            let replies: Vec<PendingReply> = kept.into_iter().chain(asked).collect();
            state.set_undecided(undecided);
            let outcome = state.pass(&assigned, &view, depth);
            (state, replies, outcome, assigned, view)
        });
        let Some((state, replies, outcome, assigned, view)) = job.await else { return false };
        self.table.store(outcome.table);
        let mut status = state.status();
        let failed = status.failed.first().cloned().or_else(|| state.unheard(&view));
        let faults = status.faults();
        let is_complete = failed.is_none()
            && faults.is_empty()
            && outcome.failed_networks.is_empty()
            && !outcome.is_warming_up;
        if let Inputs::Swarm { on_applied, .. } = &self.inputs {
            on_applied(Applied {
                assigned: &assigned,
                view: &view,
                failed_networks: outcome.failed_networks,
                failed,
                faults,
                wireguard: outcome.wireguard,
                is_warming_up: outcome.is_warming_up,
            });
        }
        self.complete = is_complete.then_some(CompletePass { assigned, view, wireguard: outcome.wireguard });
        status.last_pass = began.elapsed();
        tracing::trace!(?depth, took = ?status.last_pass, "network pass");
        self.status.send_replace(Arc::new(status));
        for reply in replies {
            send_reply(&state, reply);
        }
        self.state = Some(state);
        true
    }
}

/// Runs `work` on a blocking thread; none if the runtime is shutting down. A panic ends the daemon, which would otherwise go
/// on without anybody to keep its network. Containers outlive it, and the next one begins with what the kernel has.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match tokio::task::spawn_blocking(work).await {
        Err(error) if error.is_panic() => {
            tracing::error!(%error, "the network reconciler has failed, so the daemon ends");
            std::process::abort();
        }
        done => done.ok(),
    }
}
