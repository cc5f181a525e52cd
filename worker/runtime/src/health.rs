//! Health checks: merges the settings of container and image, and turns results of checks into a health state. Pure.

use std::time::Duration;

use image::ImageConfig;
use proto::model::{Check, Health, HealthReport, Healthcheck, Millis};
use serde::{Deserialize, Serialize};

// Docker's defaults (moby `daemon/health.go`).
const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_secs(5);
const RETRIES: u32 = 3;

/// A container's health check, with all defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Program and arguments to run in the container; exit code 0 means healthy.
    pub args: Vec<String>,
    /// Time between checks, and before the first.
    pub interval: Duration,
    /// Time limit of one check.
    pub timeout: Duration,
    /// Failures in a row after which the container is unhealthy.
    pub retries: u32,
    /// Time after the start during which failures do not count, unless the container has been healthy before.
    pub start_period: Duration,
    /// Time between checks during the start period.
    pub start_interval: Duration,
}

/// The container's settings, completed with the image's. `None` if there is no health check.
pub fn effective(asked: Option<&Healthcheck>, image: &ImageConfig) -> Option<HealthCheck> {
    let shell = &image.shell;
    let image = image.healthcheck.as_ref().map(Healthcheck::from).unwrap_or_default();
    let asked = asked.cloned().unwrap_or_default();
    let test = if asked.test.is_empty() { image.test } else { asked.test };
    let args = match test.split_first() {
        Some((kind, command)) if kind == "CMD" && !command.is_empty() => command.to_vec(),
        Some((kind, command)) if kind == "CMD-SHELL" && !command.is_empty() => {
            let usual = ["/bin/sh", "-c"].map(str::to_owned);
            [if shell.is_empty() { &usual } else { shell.as_slice() }, command].concat()
        }
        _ => return None,
    };
    let time = |asked: Millis, image: Millis, default: Duration| match (asked.0, image.0) {
        (0, 0) => default,
        (0, millis) | (millis, _) => Duration::from_millis(millis),
    };
    Some(HealthCheck {
        args,
        interval: time(asked.interval, image.interval, INTERVAL),
        timeout: time(asked.timeout, image.timeout, TIMEOUT),
        retries: match (asked.retries, image.retries) {
            (0, 0) => RETRIES,
            (0, n) | (n, _) => n,
        },
        start_period: time(asked.start_period, image.start_period, Duration::ZERO),
        start_interval: time(asked.start_interval, image.start_interval, START_INTERVAL),
    })
}

/// Counts the results of checks.
#[derive(Debug, Clone)]
pub struct Tracker {
    health: Health,
    failures: u32,
}

impl Tracker {
    /// Adds the check that was counted last to a report.
    pub fn report(&self, check: Check, to: &mut HealthReport) {
        to.note(check, self.health, self.failures);
    }

    /// Starts without any result.
    pub fn new(health: Health) -> Self {
        Self { health, failures: 0 }
    }

    /// The current state.
    pub fn health(&self) -> Health {
        self.health
    }

    /// The pause until the next check, depending on the time since the start.
    pub fn pause(&self, check: &HealthCheck, since_start: Duration) -> Duration {
        let starting = self.health == Health::Starting && since_start < check.start_period;
        if starting { check.start_interval } else { check.interval }
    }

    /// Adds the result of a check that began this long after the start.
    pub fn note(&mut self, check: &HealthCheck, passed: bool, since_start: Duration) -> Health {
        if passed {
            (self.health, self.failures) = (Health::Healthy, 0);
        } else if self.health != Health::Starting || since_start >= check.start_period {
            self.failures = self.failures.saturating_add(1);
            if self.failures >= check.retries {
                self.health = Health::Unhealthy;
            }
        }
        self.health
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    fn spec(test: &[&str]) -> Healthcheck {
        Healthcheck { test: test.iter().map(|s| (*s).to_owned()).collect(), ..Healthcheck::default() }
    }

    #[test]
    fn spec_overrides_image_and_image_overrides_defaults() {
        let image: ImageConfig = serde_json::from_str(
            r#"{"Healthcheck":{"Test":["CMD-SHELL","wget -q localhost"],"Interval":2000000000,"Retries":7}}"#,
        )
        .unwrap();
        assert_eq!(effective(None, &ImageConfig::default()), None);
        let check = effective(Some(&spec(&["CMD", "/bin/true"])), &ImageConfig::default()).unwrap();
        assert_eq!((check.args, check.interval, check.retries), (vec!["/bin/true".into()], INTERVAL, 3));
        let check = effective(None, &image).unwrap();
        assert_eq!(check.args, ["/bin/sh", "-c", "wget -q localhost"]);
        assert_eq!((check.interval, check.retries), (Duration::from_secs(2), 7));
        let asked = Healthcheck { retries: 1, ..Healthcheck::default() };
        let check = effective(Some(&asked), &image).unwrap();
        assert_eq!((check.args.len(), check.retries), (3, 1), "the image's command, the service's count");
        assert_eq!(effective(Some(&spec(&["NONE"])), &image), None, "--no-healthcheck");
    }

    #[test]
    fn command_line_runs_in_the_images_shell() {
        let image = ImageConfig { shell: vec!["/bin/bash".into(), "-ec".into()], ..ImageConfig::default() };
        let check = effective(Some(&spec(&["CMD-SHELL", "</dev/tcp/localhost/80"])), &image).unwrap();
        assert_eq!(check.args, ["/bin/bash", "-ec", "</dev/tcp/localhost/80"]);
    }

    #[test]
    fn failures_count_in_a_row_and_not_while_it_starts() {
        let check = HealthCheck {
            start_period: Duration::from_secs(10),
            ..effective(Some(&spec(&["CMD", "x"])), &ImageConfig::default()).unwrap()
        };
        let at = Duration::from_secs;
        let mut tracker = Tracker::new(Health::Starting);
        assert_eq!(tracker.pause(&check, at(1)), START_INTERVAL);
        for _ in 0..5 {
            assert_eq!(tracker.note(&check, false, at(9)), Health::Starting);
        }
        assert_eq!(tracker.note(&check, false, at(10)), Health::Starting);
        assert_eq!(tracker.pause(&check, at(10)), INTERVAL);
        assert_eq!(tracker.note(&check, false, at(11)), Health::Starting);
        assert_eq!(tracker.note(&check, true, at(12)), Health::Healthy);
        assert_eq!(tracker.note(&check, false, at(13)), Health::Healthy);
        assert_eq!(tracker.note(&check, false, at(14)), Health::Healthy);
        assert_eq!(tracker.note(&check, false, at(15)), Health::Unhealthy);
        // The start period ends as soon as the container was healthy once.
        let mut tracker = Tracker::new(Health::Starting);
        tracker.note(&check, true, at(1));
        assert_eq!(tracker.pause(&check, at(1)), INTERVAL);
        for _ in 0..3 {
            tracker.note(&check, false, at(2));
        }
        assert_eq!(tracker.health(), Health::Unhealthy);
    }
}
