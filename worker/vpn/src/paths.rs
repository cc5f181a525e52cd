//! The ways to one other node: which to probe, and which to use. Pure.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use proto::model::{VpnNumber, WireguardKey};

/// How often the path in use is probed, and those that would be better.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A peer to which nothing is sent is probed in turn instead, so that a node's probes do not grow with the swarm.
const TURN: Duration = Duration::from_millis(250);
/// After so long without an answer, all paths are probed at [`SEARCH_INTERVAL`],
const DOUBT_TIME: Duration = Duration::from_millis(2800);
/// and after so long the path is left.
pub const PATH_TIMEOUT: Duration = Duration::from_secs(5);
const SEARCH_INTERVAL: Duration = Duration::from_millis(400);
/// A node that has been silent for so long is probably off, and is probed at the usual interval again.
const SEARCH_TIME: Duration = Duration::from_secs(20);
/// Anybody can repeat a probe from another address.
const MAX_PATHS: usize = 32;
/// Of two relays, the faster is taken if it needs less than half the time, and saves this much.
const MIN_GAIN: Duration = Duration::from_millis(30);

/// How much longer than usual the probes of an idle peer are apart.
pub fn idle_time(peers: usize) -> Duration {
    TURN.saturating_mul(u32::try_from(peers).unwrap_or(u32::MAX)).saturating_sub(PROBE_INTERVAL)
}

/// The better kind first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Private,
    Public,
    Relayed,
}

fn kind(endpoint: SocketAddr) -> Kind {
    match endpoint.ip() {
        addr if VpnNumber::of(addr).is_some() => Kind::Relayed,
        IpAddr::V4(addr) if addr.is_private() => Kind::Private,
        IpAddr::V6(addr) if addr.is_unique_local() => Kind::Private,
        _ => Kind::Public,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    pub asked_at: Instant,
    pub round_trip: Duration,
    /// Whose device answers there.
    pub key: WireguardKey,
}

#[derive(Debug)]
struct Path {
    local: Option<Ipv4Addr>,
    /// When there was last a reason to believe in it.
    suggested_at: Instant,
    asked_at: Option<Instant>,
    asked_back_at: Option<Instant>,
    answer: Option<Answer>,
    /// It has answered an earlier probe too.
    is_confirmed: bool,
    /// For how long after that answer it was not asked, although a probe was due. That time does not count as silence.
    unasked: Duration,
}

impl Path {
    fn working(&self, now: Instant) -> Option<Answer> {
        self.answered_within(PATH_TIMEOUT, now)
    }

    fn answered_within(&self, time: Duration, now: Instant) -> Option<Answer> {
        self.answer.filter(|answer| now < answer.asked_at + answer.round_trip + self.unasked + time)
    }
}

#[derive(Debug)]
pub struct Paths {
    all: BTreeMap<SocketAddr, Path>,
    current: Option<(SocketAddr, Answer)>,
    had_path_at: Instant,
}

impl Paths {
    pub fn new(now: Instant) -> Self {
        Self { all: BTreeMap::new(), current: None, had_path_at: now }
    }

    pub fn current(&self) -> Option<(SocketAddr, Answer)> {
        self.current
    }

    pub fn is_direct(&self) -> bool {
        self.current.is_some_and(|(endpoint, _)| kind(endpoint) != Kind::Relayed)
    }

    /// Adds a path to try. It is forgotten unless it is suggested again, or works.
    pub fn suggest(&mut self, endpoint: SocketAddr, now: Instant) {
        if self.all.len() < MAX_PATHS || self.all.contains_key(&endpoint) {
            let new = Path {
                local: None,
                suggested_at: now,
                asked_at: None,
                asked_back_at: None,
                answer: None,
                is_confirmed: false,
                unasked: Duration::ZERO,
            };
            self.all.entry(endpoint).or_insert(new).suggested_at = now;
        }
    }

    /// The node has probed from there. Returns whether that is news, which a probe of our own has to confirm.
    pub fn was_probed(
        &mut self,
        from: SocketAddr,
        local: Option<Ipv4Addr>,
        key: WireguardKey,
        now: Instant,
    ) -> bool {
        self.suggest(from, now);
        let Some(path) = self.all.get_mut(&from) else { return false };
        path.local = local;
        // If answers take longer than a path lasts, two nodes would ask each other back for ever.
        let is_news = path.working(now).is_none_or(|answer| answer.key != key)
            && path.asked_back_at.is_none_or(|at| now >= at + SEARCH_INTERVAL);
        if is_news {
            path.asked_back_at = Some(now);
        }
        is_news
    }

    pub fn was_answered(&mut self, endpoint: SocketAddr, answer: Answer) {
        if let Some(path) = self
            .all
            .get_mut(&endpoint)
            .filter(|path| path.answer.is_none_or(|last| last.asked_at < answer.asked_at))
        {
            path.is_confirmed = path.working(answer.asked_at).is_some();
            path.answer = Some(answer);
            path.unasked = Duration::ZERO;
        }
    }

    /// Makes the next probes due at once.
    pub fn hurry(&mut self) {
        self.all.values_mut().for_each(|path| path.asked_at = None);
    }

    /// `roamed` is the endpoint of the device, which follows the other node's choice. It stays if it is as good as any, or the
    /// two nodes would pull it back and forth. `can_relay` keeps relays from relaying for each other in a circle.
    pub fn choose(
        &mut self,
        roamed: Option<SocketAddr>,
        can_relay: impl Fn(VpnNumber) -> bool,
        now: Instant,
    ) {
        self.all.retain(|_, path| now < path.suggested_at + PATH_TIMEOUT || path.working(now).is_some());
        // After a daemon's start, a relay may be the first to answer although the device's own path has never failed.
        let is_device_direct = roamed.is_some_and(|endpoint| kind(endpoint) != Kind::Relayed);
        let usable = self.all.iter().filter(|(endpoint, path)| {
            VpnNumber::of(endpoint.ip())
                .is_none_or(|relay| can_relay(relay) && (path.is_confirmed || !is_device_direct))
        });
        let working =
            BTreeMap::from_iter(usable.filter_map(|(endpoint, path)| Some((*endpoint, path.working(now)?))));
        let rank = |(endpoint, answer): &(&SocketAddr, &Answer)| {
            (kind(**endpoint), endpoint.is_ipv6(), answer.round_trip)
        };
        self.current = working.iter().min_by_key(rank).map(|best| {
            let is_as_good = |(endpoint, answer): &(&SocketAddr, &Answer)| {
                kind(**endpoint) == kind(*best.0) && answer.round_trip < 2 * best.1.round_trip + MIN_GAIN
            };
            let kept = [roamed, self.current.map(|(endpoint, _)| endpoint)].into_iter().flatten();
            let (endpoint, answer) =
                kept.filter_map(|endpoint| working.get_key_value(&endpoint)).find(is_as_good).unwrap_or(best);
            (*endpoint, *answer)
        });
        if self.current.is_some() {
            self.had_path_at = now;
        }
    }

    pub fn latest_answer(&self, now: Instant) -> Option<Answer> {
        self.all.values().filter_map(|path| path.working(now)).max_by_key(|answer| answer.asked_at)
    }

    /// The probes to send now, each with its source. Regular ones wait for the `idle_time` more.
    pub fn due(
        &mut self,
        has_session: bool,
        idle_time: Duration,
        now: Instant,
    ) -> Vec<(SocketAddr, Option<Ipv4Addr>)> {
        let trusted = self.current.filter(|(used, _)| {
            self.all.get(used).and_then(|path| path.answered_within(DOUBT_TIME, now)).is_some()
        });
        let is_searching = trusted.is_none() && now < self.had_path_at + SEARCH_TIME;
        // Probes carry the keys, and those through a relay are lost while it changes its own or learns this node's.
        let is_meeting = trusted.is_some() && !has_session;
        let interval = if is_searching || is_meeting { SEARCH_INTERVAL } else { PROBE_INTERVAL + idle_time };
        let matters = |endpoint| {
            trusted.is_none_or(|(used, _)| {
                endpoint == used || kind(endpoint) < kind(used) || kind(used) == Kind::Relayed
            })
        };
        let mut due = Vec::new();
        for (endpoint, path) in &mut self.all {
            if !matters(*endpoint) {
                continue;
            }
            if let Some(answer) =
                path.answer.filter(|answer| path.asked_at <= Some(answer.asked_at) && !idle_time.is_zero())
            {
                path.unasked = now.saturating_duration_since(answer.asked_at + PROBE_INTERVAL).min(idle_time);
            }
            if path.asked_at.is_none_or(|at| now >= at + interval) {
                path.asked_at = Some(now);
                // This machine may have lost the address at which it was last probed.
                due.push((*endpoint, path.local.filter(|_| path.working(now).is_some())));
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn best_working_path_is_in_use_within_seven_seconds() {
        let [private, public] =
            ["192.168.1.11:51820", "198.51.100.2:51820"].map(|text| text.parse().unwrap());
        let (relayed, mut now) = (VpnNumber(1).relay_to(VpnNumber(2)), Instant::now());
        let mut paths = Paths::new(now);
        for working in
            [&[relayed][..], &[public, relayed], &[private, public, relayed], &[relayed], &[], &[public]]
        {
            for _ in 0..14 {
                now += Duration::from_millis(500);
                [private, public, relayed].into_iter().for_each(|endpoint| paths.suggest(endpoint, now));
                paths.choose(paths.current().map(|(endpoint, _)| endpoint), |_| true, now);
                for (endpoint, _) in paths
                    .due(true, Duration::ZERO, now)
                    .into_iter()
                    .filter(|(endpoint, _)| working.contains(endpoint))
                {
                    paths.was_answered(
                        endpoint,
                        Answer {
                            asked_at: now,
                            round_trip: Duration::from_millis(9),
                            key: WireguardKey([1; 32]),
                        },
                    );
                }
            }
            assert_eq!(paths.current().map(|(endpoint, _)| endpoint), working.first().copied());
        }
    }

    #[test]
    fn idle_peer_keeps_its_path_with_few_probes_and_loses_it_soon_after_traffic_begins() {
        let (endpoint, mut now) = ("198.51.100.2:51820".parse().unwrap(), Instant::now());
        let mut paths = Paths::new(now);
        let mut pass = |idle_time, answers: bool| {
            now += Duration::from_millis(500);
            paths.suggest(endpoint, now);
            paths.choose(None, |_| true, now);
            let probes = paths.due(true, idle_time, now).len();
            if probes > 0 && answers {
                paths.was_answered(
                    endpoint,
                    Answer { asked_at: now, round_trip: Duration::ZERO, key: WireguardKey([1; 32]) },
                );
            }
            (probes, paths.current().is_some())
        };
        pass(idle_time(200), true);
        let idle: Vec<_> = (0..350).map(|_| pass(idle_time(200), true)).collect();
        assert!(idle.iter().all(|(_, has_path)| *has_path));
        assert_eq!(idle.iter().map(|(probes, _)| probes).sum::<usize>(), 3);
        assert_eq!((0..20).position(|_| !pass(Duration::ZERO, false).1), Some(5));
    }

    #[test]
    fn direct_device_goes_to_a_relay_only_at_its_second_answer() {
        let direct = "198.51.100.2:51820".parse().unwrap();
        let (relayed, mut now) = (VpnNumber(1).relay_to(VpnNumber(2)), Instant::now());
        let mut paths = Paths::new(now);
        paths.suggest(relayed, now);
        for chosen in [None, Some(relayed)] {
            now += SEARCH_INTERVAL;
            let answer = Answer { asked_at: now, round_trip: Duration::ZERO, key: WireguardKey([1; 32]) };
            paths.was_answered(relayed, answer);
            paths.choose(Some(direct), |_| true, now);
            assert_eq!(paths.current().map(|(endpoint, _)| endpoint), chosen);
        }
    }

    #[test]
    fn path_without_a_session_is_probed_as_often_as_in_a_search() {
        for (has_session, probes) in [(true, 0), (false, 1)] {
            let (relayed, now) = (VpnNumber(1).relay_to(VpnNumber(2)), Instant::now());
            let mut paths = Paths::new(now);
            paths.suggest(relayed, now);
            let answer = Answer { asked_at: now, round_trip: Duration::ZERO, key: WireguardKey([1; 32]) };
            paths.was_answered(relayed, answer);
            paths.choose(None, |_| true, now);
            assert_eq!(paths.due(has_session, Duration::ZERO, now).len(), 1);
            assert_eq!(paths.due(has_session, Duration::ZERO, now + SEARCH_INTERVAL).len(), probes);
        }
    }
}
