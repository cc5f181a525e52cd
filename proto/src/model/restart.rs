//! Restart policies of containers started by hand.

use std::{fmt, str::FromStr, time::Duration};

use crate::error::ApiError;

/// Delay before the first restart; it doubles (moby `restartmanager`).
const MIN_DELAY: Duration = Duration::from_millis(100);
/// Longest delay before a restart.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// A container that has run this long starts again with the first delay.
const RESET_AFTER: Duration = Duration::from_secs(10);

/// A restart policy as given with `--restart`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RestartRule {
    /// Never.
    #[default]
    No,
    /// After a failure, this many times; none = unlimited.
    OnFailure(Option<u32>),
    /// Always; when the daemon starts, even if a user has stopped it.
    Always,
    /// Always, unless a user has stopped it.
    UnlessStopped,
}

impl RestartRule {
    /// Whether to restart a container that ended with `code`, after `restarts` restarts. `stopped`: a user
    /// has stopped it.
    pub fn after_exit(self, code: i32, restarts: u32, stopped: bool) -> bool {
        match self {
            _ if stopped => false,
            RestartRule::No => false,
            RestartRule::OnFailure(limit) => code != 0 && limit.is_none_or(|limit| restarts < limit),
            RestartRule::Always | RestartRule::UnlessStopped => true,
        }
    }

    /// Whether to start a container when the daemon starts.
    pub fn at_daemon_start(self, code: i32, restarts: u32, stopped: bool) -> bool {
        self == RestartRule::Always || self.after_exit(code, restarts, stopped)
    }
}

/// The next delay, for a container that has run for `ran`.
pub fn restart_delay(before: Duration, ran: Duration) -> Duration {
    if ran >= RESET_AFTER { MIN_DELAY } else { (before * 2).clamp(MIN_DELAY, MAX_DELAY) }
}

impl FromStr for RestartRule {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let invalid = || {
            ApiError::invalid(format!(
                "invalid restart policy {text:?}: no, on-failure[:times], always or unless-stopped"
            ))
        };
        match text.split_once(':') {
            None if text.is_empty() || text == "no" => Ok(RestartRule::No),
            None if text == "on-failure" => Ok(RestartRule::OnFailure(None)),
            None if text == "always" => Ok(RestartRule::Always),
            None if text == "unless-stopped" => Ok(RestartRule::UnlessStopped),
            Some(("on-failure", times)) => {
                let times: u32 = times.parse().map_err(|_| invalid())?;
                Ok(RestartRule::OnFailure((times != 0).then_some(times)))
            }
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for RestartRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestartRule::No => f.write_str("no"),
            RestartRule::OnFailure(None) => f.write_str("on-failure"),
            RestartRule::OnFailure(Some(times)) => write!(f, "on-failure:{times}"),
            RestartRule::Always => f.write_str("always"),
            RestartRule::UnlessStopped => f.write_str("unless-stopped"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn rules_decide_by_exit_code_count_and_stop() {
        let rule = |text: &str| text.parse::<RestartRule>().unwrap();
        let cases = [
            ("no", 1, 0, false, false),
            ("on-failure", 0, 0, false, false),
            ("on-failure", 3, 9, false, true),
            ("on-failure:2", 3, 1, false, true),
            ("on-failure:2", 3, 2, false, false),
            ("always", 0, 99, false, true),
            ("always", 0, 0, true, false),
            ("unless-stopped", 137, 0, false, true),
            ("unless-stopped", 137, 0, true, false),
        ];
        for (text, code, restarts, stopped, again) in cases {
            assert_eq!(
                rule(text).after_exit(code, restarts, stopped),
                again,
                "{text} {code} {restarts} {stopped}"
            );
            assert_eq!(rule(text).to_string(), text);
        }
        assert!(
            rule("always").at_daemon_start(0, 0, true) && !rule("unless-stopped").at_daemon_start(0, 0, true)
        );
        assert!("sometimes".parse::<RestartRule>().is_err() && "always:3".parse::<RestartRule>().is_err());
    }

    #[test]
    fn delay_grows_and_is_reset() {
        let short = Duration::from_secs(1);
        assert_eq!(restart_delay(Duration::ZERO, short), MIN_DELAY);
        assert_eq!(restart_delay(MIN_DELAY, short), MIN_DELAY * 2);
        assert_eq!(restart_delay(MAX_DELAY, short), MAX_DELAY);
        assert_eq!(restart_delay(MAX_DELAY, RESET_AFTER), MIN_DELAY);
    }
}
