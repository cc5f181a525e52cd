//! The prober's thread: probes what is due, carries out other nodes' requests, and answers the daemon's queries.

use std::{
    cell::RefCell,
    net::SocketAddr,
    rc::{Rc, Weak},
    sync::Arc,
    time::{Duration, Instant},
};

use diagnosis::facts::{Paths, Silence, Verdict};
use futures::{
    FutureExt, StreamExt,
    future::{LocalBoxFuture, join_all},
    stream::FuturesUnordered,
};
use gossip::{Gossip, NodeFact};
use kernel::{facts::route_to, packet_trace::Selector};
use proto::model::NodeId;
use tokio::{
    sync::{Mutex, mpsc, oneshot, watch},
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{
    Freshness, Status, Targets,
    endpoint::Endpoint,
    exchange::{Exchange, Undecided},
    message::{Request, RequestId, Sent},
    passage::Trace,
    path_check::PathCheck,
    path_mtu::PathMtu,
    schedule::Schedule,
};

/// The time between two regular probes.
const TICK: Duration = Duration::from_secs(2);
/// How long the first probe of a node waits until both ends are ready, and how often it looks.
const FIRST_WAIT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);
/// How long a query may probe.
const QUERY_TIME: Duration = Duration::from_secs(7);
/// How long gossip is watched, in which each node tries every other that it misses.
const WATCH_TIME: Duration = Duration::from_millis(2500);

pub(crate) struct Actor {
    me: NodeId,
    advertised: SocketAddr,
    exchange: Exchange,
    schedule: RefCell<Schedule>,
    path_mtu: RefCell<PathMtu>,
    /// Opened on first use. A failure is remembered until the next tick.
    endpoint: RefCell<Option<Result<Rc<Endpoint>, String>>>,
    /// Probes that have begun keep the last endpoint, and with it the VNI, after it has been given up.
    last_endpoint: RefCell<Weak<Endpoint>>,
    burst_turn: Mutex<()>,
    /// Queries that ask the same share one run of probes.
    waiting: RefCell<Vec<(Freshness, oneshot::Sender<Paths>)>>,
}

impl Actor {
    pub fn new(me: NodeId, advertised: SocketAddr, gossip: Gossip, path_mtu: Option<u32>) -> Self {
        let (schedule, path_mtu) =
            (RefCell::new(Schedule::new(me.clone())), RefCell::new(PathMtu::new(path_mtu)));
        Self {
            me,
            advertised,
            exchange: Exchange::new(gossip),
            schedule,
            path_mtu,
            endpoint: RefCell::default(),
            last_endpoint: RefCell::default(),
            burst_turn: Mutex::default(),
            waiting: RefCell::default(),
        }
    }

    pub async fn run(
        self,
        mut targets: watch::Receiver<Targets>,
        mut queries: mpsc::Receiver<(Freshness, oneshot::Sender<Paths>)>,
        status: &watch::Sender<Status>,
    ) {
        let (inbox, mut messages) = mpsc::channel(256);
        self.exchange.gossip.set_prober(inbox);
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut work = FuturesUnordered::<LocalBoxFuture<'_, bool>>::new();
        self.follow(targets.borrow_and_update().clone());
        loop {
            tokio::select! {
                biased;
                changed = targets.changed() => match changed {
                    Ok(()) => self.follow(targets.borrow_and_update().clone()),
                    Err(_) => return,
                },
                _ = ticks.tick() => self.tick(),
                Some(has_judged) = work.next() => if !has_judged { continue },
                Some((freshness, reply)) = queries.recv() => {
                    let mut waiting = self.waiting.borrow_mut();
                    if waiting.iter().all(|(asked, _)| *asked != freshness) {
                        work.push(self.answer_all(freshness.clone()).map(|()| true).boxed_local());
                    }
                    waiting.push((freshness, reply));
                }
                Some((node, message)) = messages.recv() => {
                    if let Some((id, request)) = self.exchange.receive(&node, message) {
                        work.push(self.serve(node, id, request).map(|()| false).boxed_local());
                    }
                    continue;
                }
            }
            while let Some((peer, before)) = self.schedule.borrow_mut().begin() {
                work.push(self.check(peer, before).map(|()| true).boxed_local());
            }
            let now = Status {
                faults: self.known(Verdict::is_fault),
                is_settled: self.schedule.borrow().is_settled(),
                path_mtu: self.path_mtu.borrow().limit(),
            };
            status.send_if_modified(|status| std::mem::replace(status, now) != *status);
        }
    }

    fn follow(&self, targets: Targets) {
        if targets.end != self.schedule.borrow().targets.end {
            self.endpoint.take();
        }
        self.schedule.borrow_mut().follow(targets);
    }

    fn tick(&self) {
        let mut schedule = self.schedule.borrow_mut();
        schedule.tick();
        self.path_mtu.borrow_mut().review(&schedule.targets);
        self.exchange.expire();
        let peers = schedule.targets.peers.len();
        self.endpoint.borrow_mut().take_if(|endpoint| endpoint.as_ref().map_or(true, |e| e.is_spent(peers)));
    }

    fn endpoint(&self) -> Result<Rc<Endpoint>, String> {
        if self.endpoint.borrow().is_none() && self.last_endpoint.borrow().strong_count() > 0 {
            return Err("the node's data path is changing".into());
        }
        let open = || {
            let end = self.schedule.borrow().targets.end.clone().ok_or("the node has no overlay")?;
            let endpoint = Rc::new(Endpoint::open(&self.me, end)?);
            self.last_endpoint.replace(Rc::downgrade(&endpoint));
            Ok(endpoint)
        };
        self.endpoint.borrow_mut().get_or_insert_with(open).clone()
    }

    async fn serve(&self, node: NodeId, id: RequestId, request: Request) {
        let peer = self.schedule.borrow().targets.peers.get(&node).cloned();
        let send = async {
            if request == Request::default() {
                return Ok((Sent::default(), None));
            }
            let peer = peer.ok_or("it does not count this node as a member")?;
            self.endpoint()?.send(&peer, &request).await
        };
        self.exchange.answer(node, id, send.await);
    }

    async fn judge(
        &self,
        peer: &NodeFact,
        how: impl AsyncFnOnce(&PathCheck<'_>) -> Result<Verdict, Undecided>,
    ) -> Result<Verdict, Undecided> {
        let endpoint = self.endpoint().map_err(Undecided::Receiver)?;
        let path = PathCheck { exchange: &self.exchange, endpoint: &endpoint, peer, turn: &self.burst_turn };
        let verdict = how(&path).await?;
        let is_limited = self.path_mtu.borrow().limit().is_some();
        if let Verdict::TooLarge { largest, .. } = verdict {
            self.path_mtu.borrow_mut().lower(largest);
        } else if !verdict.is_fault()
            && is_limited
            && let Ok(has_arrived) = path.carries_widest().await
        {
            self.path_mtu.borrow_mut().tried(&peer.node, has_arrived);
        }
        Ok(verdict)
    }

    async fn check(&self, peer: Arc<NodeFact>, before: Option<Verdict>) {
        let began = Instant::now();
        loop {
            let result = self.judge(&peer, async |path| path.check(before.clone()).await).await;
            if result.is_ok() || before.is_some() || began.elapsed() >= FIRST_WAIT {
                return self.schedule.borrow_mut().end(&peer.node, result);
            }
            sleep(RETRY).await;
        }
    }

    fn known(&self, wanted: impl Fn(&Verdict) -> bool) -> Paths {
        let schedule = self.schedule.borrow();
        Paths {
            underlay: schedule.targets.end.as_ref().map(|end| end.underlay.clone()),
            gossip_addr: Some(self.advertised),
            inbound: schedule.paths(wanted),
            silences: schedule.silences(true).into_iter().map(|(silence, _)| silence).collect(),
        }
    }

    async fn answer_all(&self, freshness: Freshness) {
        let paths = self.query(freshness.clone()).await;
        for (_, reply) in self.waiting.borrow_mut().extract_if(.., |(asked, _)| *asked == freshness) {
            let _ = reply.send(paths.clone());
        }
    }

    async fn query(&self, freshness: Freshness) -> Paths {
        let mut paths = match freshness {
            Freshness::Known => self.known(|_| true),
            Freshness::Probed => self.examine(None).await,
            Freshness::ProbedFrom(node) => self.examine(Some(&node)).await,
        };
        for silence in &mut paths.silences {
            silence.source = route_to(silence.addr.ip()).and_then(|route| route.src);
        }
        paths
    }

    async fn examine(&self, only: Option<&NodeId>) -> Paths {
        let sample = self.schedule.borrow().sample(only);
        let examine = async |peer: &Arc<NodeFact>| {
            let result = timeout(QUERY_TIME, self.judge(peer, async |path| path.examine().await)).await;
            self.schedule.borrow_mut().record(&peer.node, result.unwrap_or(Err(Undecided::Slow)));
        };
        let (_, silences) = tokio::join!(join_all(sample.iter().map(examine)), self.watch_silence(&sample));
        Paths { silences, ..self.known(|_| true) }
    }

    async fn answers(&self, peer: &NodeFact) -> bool {
        peer.probes && self.exchange.ask(&peer.node, Request::default()).await.is_ok()
    }

    /// Finds who does not answer, and where the datagrams in either direction end.
    async fn watch_silence(&self, sample: &[Arc<NodeFact>]) -> Vec<Silence> {
        let answers = join_all(sample.iter().map(|peer| self.answers(peer))).await;
        for (peer, _) in sample.iter().zip(answers).filter(|(_, answers)| !answers) {
            self.schedule.borrow_mut().record(&peer.node, Err(Undecided::Silent));
        }
        let suspects = self.schedule.borrow().silences(false);
        if suspects.is_empty() {
            return Vec::new();
        }
        let to = |addr: SocketAddr| Selector::udp_to(addr.port());
        let mut selectors: Vec<_> =
            suspects.iter().map(|(s, _)| s.addr).chain([self.advertised]).map(to).collect();
        selectors.dedup();
        let trace = Trace::begin(None, selectors).await;
        let still_silent = suspects.iter().map(async |(silence, peer)| match peer {
            Some(peer) if self.answers(peer).await => None,
            _ => Some(silence.addr),
        });
        let (still_silent, ()) = tokio::join!(join_all(still_silent), sleep(WATCH_TIME));
        let seen = trace.end().await;
        let traced = |(silence, peer): (Silence, Option<Arc<NodeFact>>)| {
            let from: Vec<_> =
                peer.iter().flat_map(|p| p.host_addrs.clone()).chain([silence.addr.ip()]).collect();
            let leaving = seen.as_ref().map(|seen| seen.leaving(to(silence.addr), silence.addr.ip()));
            Silence {
                leaving,
                arriving: seen.as_ref().map(|seen| seen.arriving(to(self.advertised), &from)),
                ..silence
            }
        };
        let silences = self.schedule.borrow().silences(false);
        silences
            .into_iter()
            .filter(|(silence, _)| still_silent.contains(&Some(silence.addr)))
            .map(traced)
            .collect()
    }
}
