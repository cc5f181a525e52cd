//! The loop: plans, carries out what is due, and waits for a change, an answer or a command.

use std::{
    future::pending,
    mem::discriminant,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use certs::UnlockKey;
use concurrency::blocking;
use docker_api::swarm::membership::JoinRequest;
use futures::{TryFutureExt, future::select_all};
use manager::run::{Manager, Start};
use membership::{
    Action, Addresses, Change, Claim, LONGEST_PAUSE, Machine, Plan, Schedule, State, Stored, StoredNode,
    not_a_manager,
};
use proto::{
    error::{ApiError, Kind, Reason},
    model::Role,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    COMMAND_TIMEOUT, Host, Shared,
    follow::Turn,
    founding::{Admitted, Founding, Origin},
    node::Node,
    questions::Answer,
};

/// A join that fails after this time counts as unanswered, and is repeated. Earlier failures, such as a refused connection, are
/// reported to the user.
const UNANSWERED_AFTER: Duration = Duration::from_secs(3);

pub enum Request<W> {
    Command(Change, Box<Command>, oneshot::Sender<Result<(), ApiError>>),
    Close(oneshot::Sender<Remains<W>>),
}

pub enum Command {
    Found(Founding),
    Join(JoinRequest),
    Unlock(UnlockKey),
    /// `swarm init --force-new-cluster`, perhaps at other addresses.
    StartOver(Option<Addresses>),
    Follow(Turn),
    /// An address at which WireGuard should look for peers.
    Suggest(SocketAddr),
    Leave,
}

/// What still runs when the loop has ended.
pub struct Remains<W> {
    pub worker: Option<W>,
    pub manager: Option<Manager>,
}

enum Event {
    Answer(Action, Result<Answer, ApiError>),
    ManagerFailed(ApiError),
    Machine,
    Other,
}

pub struct Reconciler<H: Host> {
    shared: Arc<Shared<H>>,
    machine: Machine,
    stored: Stored<Node<H>>,
    schedule: Schedule,
    questions: Vec<(Action, AbortOnDropHandle<Result<Answer, ApiError>>)>,
    /// It is logged once.
    last_error: Option<ApiError>,
}

fn spawn<T: Send + 'static>(question: impl Future<Output = T> + Send + 'static) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::spawn(question))
}

impl<H: Host> Reconciler<H> {
    /// Resumes the stored membership.
    pub async fn start(shared: Arc<Shared<H>>) -> Self {
        let machine = shared.host.machine().unwrap_or_default();
        let mut this = Self {
            shared,
            machine,
            stored: Stored::Nothing,
            schedule: Schedule::default(),
            questions: Vec::new(),
            last_error: None,
        };
        // Without a key, an error is kept as the state.
        let _ = this.load(None).await;
        this.settle().await;
        this
    }

    pub async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request<H::Worker>>) {
        loop {
            tokio::select! {
                request = requests.recv() => match request {
                    Some(Request::Command(change, command, reply)) => _ = reply.send(self.obey(change, *command).await),
                    Some(Request::Close(reply)) => {
                        let manager = if let Stored::Node(node) = self.stored { node.manager } else { None };
                        return drop(reply.send(Remains { worker: self.shared.begin(Change::Stopping), manager }));
                    }
                    None => return,
                },
                event = self.next_event() => self.handle(event).await,
            }
            let state = self.converge().await;
            self.publish(state);
        }
    }

    /// Begins all that is due, and returns the state in which nothing more is.
    async fn converge(&mut self) -> State<()> {
        loop {
            if let Stored::Node(node) = &self.stored {
                node.share(&self.machine);
            }
            let Plan { state, wants } = membership::plan(&self.stored, |node| node.observe(&self.machine));
            self.schedule.follow(wants, Instant::now());
            self.questions.retain(|(action, _)| self.schedule.is_wanted(action));
            let Some(action) = self.schedule.begin(Instant::now()) else { return state };
            let result = match (action.clone(), &mut self.stored) {
                (Action::Load, _) => self.load(None).await,
                (Action::Step(step), Stored::Node(node)) => node.step(step).await,
                (Action::Join, _) => {
                    let shared = self.shared.clone();
                    let join = async move {
                        shared.ask_admission(shared.files.load_join()?.unwrap_or_default()).await
                    };
                    self.questions.push((action, spawn(join.map_ok(Answer::Admitted))));
                    continue;
                }
                (Action::Question(question), Stored::Node(node)) => {
                    self.questions.push((action, spawn(node.ask(question, &self.machine))));
                    continue;
                }
                (Action::Step(_) | Action::Question(_), _) => Ok(()),
            };
            self.end(&action, result);
        }
    }

    /// Like [`Self::converge`], but also waits for the first answer to a claim, and for a node's old machine to stay silent.
    async fn settle(&mut self) {
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        loop {
            let state = self.converge().await;
            let is_open = matches!(&self.stored, Stored::Node(node) if matches!(node.claim, Claim::Open | Claim::Deferred(_)));
            let left = deadline.saturating_duration_since(Instant::now());
            let event = if is_open { timeout(left, self.next_event()).await.ok() } else { None };
            let Some(event) = event else { return self.publish(state) };
            self.handle(event).await;
        }
    }

    /// A member is published by the start of its worker.
    fn publish(&self, state: State<()>) {
        let Some(state) = state.without_member() else { return };
        self.shared.state.send_if_modified(|shown| {
            let is_news = discriminant(shown) != discriminant(&state);
            *shown = state;
            is_news
        });
    }

    fn end(&mut self, action: &Action, result: Result<(), ApiError>) {
        self.schedule.end(action, Instant::now());
        if let Some(error) = result.err().filter(|error| self.last_error.as_ref() != Some(error)) {
            tracing::warn!(%error, "cannot {action}; trying again");
            self.last_error = Some(error);
        }
    }

    /// Cancel safe. Nothing reports a jump of the wall clock, so the wait is limited.
    async fn next_event(&mut self) -> Event {
        let answer = async {
            if self.questions.is_empty() {
                return pending().await;
            }
            let (answer, index, _) = select_all(self.questions.iter_mut().map(|(_, task)| task)).await;
            let answer = answer.unwrap_or_else(|panic| Err(ApiError::internal(panic.to_string())));
            Event::Answer(self.questions.remove(index).0, answer)
        };
        let is_node = matches!(self.stored, Stored::Node(_));
        let node = async {
            let Stored::Node(node) = &mut self.stored else { return pending().await };
            node.changed().await.map_or(Event::Other, Event::ManagerFailed)
        };
        let due = self.schedule.next_due();
        tokio::select! {
            event = answer => event,
            event = node => event,
            () = self.shared.host.machine_changed() => Event::Machine,
            () = sleep_until(due.unwrap_or_else(Instant::now).into()), if due.is_some() => Event::Other,
            () = concurrency::next_tick(LONGEST_PAUSE), if is_node => Event::Other,
        }
    }

    async fn handle(&mut self, event: Event) {
        match (event, &mut self.stored) {
            (Event::Answer(Action::Join, Err(error)), Stored::Join(last)) => {
                *last = error.clone();
                self.end(&Action::Join, Err(error));
            }
            (Event::Answer(_, Ok(Answer::Admitted(admitted))), _) => {
                self.shared.begin(Change::Joining);
                match self.enter(admitted).await {
                    Ok(()) => tracing::info!("joined the swarm after earlier attempts had failed"),
                    Err(error) => {
                        tracing::error!(%error, "the managers accepted this node, but it cannot join the swarm");
                        let help = "mend that, then: rnctl swarm leave --force, and join again";
                        self.stored = Stored::Abandoned(error.help(help));
                    }
                }
            }
            (Event::Answer(action, answer), Stored::Node(node)) => {
                let result = async { node.hear(answer?, &self.machine).await }.await;
                self.end(&action, result);
            }
            (Event::ManagerFailed(error), Stored::Node(node)) => {
                tracing::error!(%error, "this node's manager has stopped; starting it again");
                node.fail_manager(error).await;
            }
            (Event::Machine, _) => self.read_machine(),
            (Event::Answer(..) | Event::ManagerFailed(_) | Event::Other, _) => {}
        }
    }

    fn read_machine(&mut self) {
        match self.shared.host.machine() {
            Ok(machine) => self.machine = machine,
            Err(error) => tracing::warn!(%error, "cannot read this machine's addresses"),
        }
    }

    /// A wrong key changes nothing.
    async fn load(&mut self, unlock: Option<UnlockKey>) -> Result<(), ApiError> {
        let Shared { files, host, .. } = &*self.shared;
        let loaded = blocking(|| match files.load_node(unlock.clone())? {
            Some((stored, identity)) => {
                Ok(Stored::Node(Node::new(self.shared.clone(), stored, identity, unlock.clone())))
            }
            None if files.load_join()?.is_none() => Ok(Stored::Nothing),
            None => Ok(Stored::Join(ApiError::unavailable("this daemon has not contacted the managers yet"))),
        });
        let result = loaded.as_ref().map(drop).map_err(ApiError::clone);
        self.stored = match loaded {
            Ok(stored) => stored,
            Err(_) if unlock.is_some() => return result,
            Err(error) if error.is(Reason::Locked) => Stored::Locked(error),
            Err(error) => Stored::Unreadable(error),
        };
        if matches!(self.stored, Stored::Nothing | Stored::Join(_)) {
            host.stand_alone().await;
        }
        result
    }

    async fn obey(&mut self, change: Change, command: Command) -> Result<(), ApiError> {
        self.shared.state.borrow().admits(change)?;
        self.read_machine();
        let is_member = self.shared.state.borrow().member().is_ok();
        if !is_member {
            self.shared.begin(change);
        }
        let is_unforced = is_member && change == Change::Leaving { force: false };
        let result = match (command, &mut self.stored) {
            (Command::Found(founding), _) => self.found(founding).await,
            (Command::Join(request), _) => self.join(request).await,
            (Command::Unlock(key), _) => self.load(Some(key)).await,
            (Command::StartOver(addresses), Stored::Node(node)) if node.is_manager() => {
                node.stop(change).await;
                addresses.into_iter().for_each(|addresses| node.save_addresses(addresses));
                node.start_manager(node.spec(&self.machine), Start::ForceNewCluster).await
            }
            (Command::Follow(turn), Stored::Node(node)) => node.turn(turn).await,
            (Command::Suggest(addr), Stored::Node(node)) => {
                let mut addresses = node.stored.addresses.clone();
                addresses.managers.truncate(1);
                addresses.managers.push(addr);
                node.save_addresses(addresses);
                Ok(())
            }
            (Command::StartOver(_) | Command::Follow(_) | Command::Suggest(_), _) => Err(not_a_manager()),
            (Command::Leave, Stored::Node(node)) if is_unforced && node.is_manager() => {
                Err(node.local_manager.refusal_to_leave().await)
            }
            (Command::Leave, _) => self.leave(change).await,
        };
        self.schedule = Schedule::default();
        self.questions.clear();
        self.settle().await;
        result
    }

    async fn join(&mut self, request: JoinRequest) -> Result<(), ApiError> {
        let begun = Instant::now();
        let error = match self.shared.ask_admission(request.clone()).await {
            Ok(admitted) => return self.enter(admitted).await,
            Err(error) if error.kind == Kind::Unavailable && begun.elapsed() >= UNANSWERED_AFTER => error,
            // The managers are waiting for an external CA.
            Err(error) if error.kind == Kind::Timeout => error,
            Err(error) => return Err(error),
        };
        self.shared.files.save_join(&request)?;
        let help = format!("{}; to stop trying: rnctl swarm leave", error.message);
        self.stored = Stored::Join(error);
        Err(ApiError::unavailable(
            "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. \
             Use the \"rnctl info\" command to see the current swarm status of your node.",
        )
        .help(help))
    }

    async fn enter(&mut self, admitted: Admitted) -> Result<(), ApiError> {
        self.read_machine();
        let entered = async { self.found(admitted.complete().await?).await }.await;
        if entered.is_err() && admitted.asker.identity.current().role() == Role::Manager {
            admitted.asker.withdraw().await;
        }
        entered
    }

    /// Stores a new membership and starts it. If that fails, the machine is alone again.
    async fn found(&mut self, founding: Founding) -> Result<(), ApiError> {
        let founded = self.try_founding(founding).await;
        if founded.is_err()
            && let Err(error) = self.leave(Change::Leaving { force: true }).await
        {
            tracing::warn!(%error, "left behind");
        }
        founded
    }

    async fn try_founding(&mut self, founding: Founding) -> Result<(), ApiError> {
        let Founding { addresses, identity, lock, table, origin } = founding;
        let Shared { files, settings, .. } = &*self.shared;
        // Remains of an earlier membership would be mistaken for this one's.
        files.forget()?;
        blocking(|| files.certificates(lock.clone()).save(&identity))?;
        if let Origin::Restore(restored) = &origin {
            restored.install(&files.raft(), settings.database.clone()).await?;
        }
        // Until this file is there, the machine is in no swarm after a crash.
        files.save_addresses(&addresses)?;
        let stored = StoredNode { addresses, home: None, table: None };
        let mut node = Node::new(self.shared.clone(), stored, identity, lock);
        let begun = node.begin(origin, table, &self.machine).await;
        self.stored = Stored::Node(node);
        begun?;
        self.converge().await.member().map(drop)
    }

    async fn leave(&mut self, change: Change) -> Result<(), ApiError> {
        let Shared { host, files, vpn, .. } = &*self.shared;
        let worker = self.shared.begin(change);
        self.questions.clear();
        match std::mem::replace(&mut self.stored, Stored::Nothing) {
            Stored::Node(node) => node.leave(worker).await,
            Stored::Locked(_) | Stored::Unreadable(_) => host.leave(None).await,
            Stored::Nothing | Stored::Join(_) | Stored::Abandoned(_) => {}
        }
        if vpn.status().is_some() || files.has_had_vpn() {
            vpn.remove(&**host, false).await;
        }
        // The remaining files would make it a member again at the next start.
        files.forget().inspect_err(|error| self.stored = Stored::Abandoned(error.clone()))
    }
}
