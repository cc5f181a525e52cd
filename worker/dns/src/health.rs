//! Remembers which name servers do not answer, so that they are asked last. Pure.

use std::{
    collections::HashMap,
    net::SocketAddr,
    path::PathBuf,
    time::{Duration, Instant},
};

/// How often a server that did not answer gets a copy of a question, to find out whether it is back.
const PROBE_EVERY: Duration = Duration::from_secs(10);
/// Servers that were not asked for this long are forgotten.
const MEMORY: Duration = Duration::from_secs(3600);

/// A server's address, and the network namespace from which it is asked, if not the host's.
pub type Server = (SocketAddr, Option<PathBuf>);

/// The last result of asking a server.
struct Last {
    answered: bool,
    at: Instant,
}

/// The servers that were asked recently.
#[derive(Default)]
pub struct Health(HashMap<Server, Last>);

impl Health {
    /// The order in which to ask these servers: those that do not answer come last, otherwise as given.
    pub fn order(&self, mut servers: Vec<Server>) -> Vec<Server> {
        servers.sort_by_key(|server| self.answered(server) == Some(false));
        servers
    }

    /// Whether a server has answered when it was asked last; none if it never was.
    pub fn answered(&self, server: &Server) -> Option<bool> {
        self.0.get(server).map(|last| last.answered)
    }

    /// The servers that have left a question unanswered in the last minute, and none answered since.
    pub fn suspects(&self, now: Instant) -> Vec<Server> {
        let is_suspect = |last: &Last| !last.answered && now.duration_since(last.at).as_secs() < 60;
        self.0.iter().filter(|(_, last)| is_suspect(last)).map(|(server, _)| server.clone()).collect()
    }

    /// Whether it is time to try a silent server again. It then is not for the next questions.
    pub fn is_due(&mut self, server: &Server, now: Instant) -> bool {
        let is_due =
            |last: &&mut Last| !last.answered && now.saturating_duration_since(last.at) >= PROBE_EVERY;
        self.0.get_mut(server).filter(is_due).map(|last| last.at = now).is_some()
    }

    /// Notes whether a server has answered a question that was sent at `sent`.
    pub fn note(&mut self, server: Server, answered: bool, sent: Instant, now: Instant) {
        // If it has answered others since then, only this name takes long. A container that asks for such names must not
        // change the order for all.
        if !answered && self.0.get(&server).is_some_and(|last| last.answered && last.at >= sent) {
            return;
        }
        self.0.retain(|_, last| now.saturating_duration_since(last.at) < MEMORY);
        self.0.insert(server, Last { answered, at: now });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(last: u8) -> Server {
        (SocketAddr::from(([192, 0, 2, last], 53)), None)
    }

    #[test]
    fn a_silent_server_is_asked_last_until_it_answers() {
        let (mut health, start) = (Health::default(), Instant::now());
        let usual = vec![server(1), server(2)];
        health.note(server(1), false, start, start);
        assert!(!health.is_due(&server(1), start));
        let later = start + PROBE_EVERY;
        assert!(
            health.is_due(&server(1), later) && !health.is_due(&server(1), later),
            "one question tries it"
        );
        assert_eq!(health.order(usual.clone()), [server(2), server(1)], "and does not wait for it");
        health.note(server(1), true, later, later);
        assert_eq!(health.order(usual.clone()), usual, "it is back");
    }

    #[test]
    fn if_no_server_answers_the_order_stays() {
        let (mut health, now) = (Health::default(), Instant::now());
        let usual = vec![server(1), server(2)];
        health.note(server(2), false, now, now);
        health.note(server(1), false, now, now);
        assert_eq!(health.order(usual.clone()), usual);
    }

    #[test]
    fn one_slow_name_does_not_make_a_server_silent() {
        let (mut health, sent) = (Health::default(), Instant::now());
        let usual = vec![server(1), server(2)];
        let second = Duration::from_secs(1);
        health.note(server(1), true, sent + second, sent + second);
        health.note(server(1), false, sent, sent + 4 * second);
        assert_eq!(health.order(usual.clone()), usual);
    }

    #[test]
    fn the_same_address_is_another_server_in_another_namespace() {
        let (mut health, now) = (Health::default(), Instant::now());
        health.note((server(1).0, Some("/netns/a".into())), false, now, now);
        let usual = vec![server(1), server(2)];
        assert_eq!(health.order(usual.clone()), usual);
    }
}
