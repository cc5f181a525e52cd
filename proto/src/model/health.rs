//! Results of health checks.

/// A container's health state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// Not yet known.
    Starting,
    /// The last checks passed, or there is no health check.
    Healthy,
    /// Too many checks in a row have failed.
    Unhealthy,
}

impl Health {
    /// Docker's word for it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Health::Starting => "starting",
            Health::Healthy => "healthy",
            Health::Unhealthy => "unhealthy",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// When it started, in ns since the epoch.
    pub start: u64,
    /// When it ended, in ns since the epoch.
    pub end: u64,
    /// The exit code; -1 if it could not be run or took too long.
    pub exit_code: i32,
    /// Its output, or the error.
    pub output: String,
}

/// A container's health with its recent checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthReport {
    /// The current state.
    pub health: Health,
    /// Failures in a row.
    pub failing_streak: u32,
    /// The most recent checks, oldest first.
    pub log: std::collections::VecDeque<Check>,
}

impl HealthReport {
    /// How many checks are kept (moby `maxLogEntries`).
    const KEPT: usize = 5;

    /// A report without checks.
    pub fn new(health: Health) -> Self {
        Self { health, failing_streak: 0, log: Default::default() }
    }

    /// Adds a check, after which the container has this health and this many failures in a row.
    pub fn note(&mut self, check: Check, health: Health, failures: u32) {
        if self.log.len() == Self::KEPT {
            self.log.pop_front();
        }
        self.failing_streak = if check.exit_code == 0 { 0 } else { failures };
        self.health = health;
        self.log.push_back(check);
    }
}
