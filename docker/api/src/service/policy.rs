//! Restart policies and update settings of services.

use proto::{
    error::ApiError,
    model::{self, FailureAction, Millis, RestartCondition, UpdateOrder},
};
use serde::{Deserialize, Serialize};

use crate::{json::empty, time};

/// When a task is restarted. Times are in ns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RestartPolicy {
    /// `none`, `on-failure` or `any`; empty for any.
    #[serde(skip_serializing_if = "empty")]
    pub condition: String,
    /// Pause before a restart; 5 s if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<i64>,
    /// Maximum number of restarts within the window; no limit if absent or 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u64>,
    /// The window in which restarts are counted; unlimited if absent or 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<i64>,
}

/// How a service is updated. Times are in ns.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpdateConfig {
    /// How many tasks are replaced at the same time; 0 for all.
    pub parallelism: u64,
    /// Pause between two groups.
    #[serde(skip_serializing_if = "empty")]
    pub delay: i64,
    /// `pause`, `continue` or `rollback`; empty for pause.
    #[serde(skip_serializing_if = "empty")]
    pub failure_action: String,
    /// How long a new task is monitored for failure; 0 for 5 s.
    #[serde(skip_serializing_if = "empty")]
    pub monitor: i64,
    /// The fraction of tasks that may fail.
    pub max_failure_ratio: f64,
    /// `stop-first` or `start-first`; empty for stop-first.
    pub order: String,
}

impl TryFrom<RestartPolicy> for model::RestartPolicy {
    type Error = ApiError;

    fn try_from(policy: RestartPolicy) -> Result<Self, ApiError> {
        let usual = Self::default();
        let condition = match policy.condition.as_str() {
            "" | "any" => RestartCondition::Any,
            "none" => RestartCondition::None,
            "on-failure" => RestartCondition::OnFailure,
            other => {
                return Err(ApiError::invalid(format!("invalid RestartCondition: {other:?}"))
                    .help("none, on-failure or any"));
            }
        };
        let span = |name, nanos: Option<i64>, default| nanos.map_or(Ok(default), |n| time::rounded(name, n));
        Ok(Self {
            condition,
            delay: span("RestartPolicy.Delay", policy.delay, usual.delay)?,
            max_attempts: policy.max_attempts.unwrap_or(usual.max_attempts),
            window: span("RestartPolicy.Window", policy.window, usual.window)?,
        })
    }
}

impl From<&model::RestartPolicy> for RestartPolicy {
    fn from(policy: &model::RestartPolicy) -> Self {
        Self {
            condition: match policy.condition {
                RestartCondition::None => "none",
                RestartCondition::OnFailure => "on-failure",
                RestartCondition::Any => "any",
            }
            .into(),
            delay: Some(time::nanos(policy.delay)),
            max_attempts: Some(policy.max_attempts),
            window: (policy.window != Millis(0)).then(|| time::nanos(policy.window)),
        }
    }
}

impl TryFrom<UpdateConfig> for model::UpdateConfig {
    type Error = ApiError;

    fn try_from(config: UpdateConfig) -> Result<Self, ApiError> {
        let failure_action = match config.failure_action.as_str() {
            "" | "pause" => FailureAction::Pause,
            "continue" => FailureAction::Continue,
            "rollback" => FailureAction::Rollback,
            other => return Err(ApiError::invalid(format!("unrecognized update failure action {other}"))),
        };
        let order = match config.order.as_str() {
            "" | "stop-first" => UpdateOrder::StopFirst,
            "start-first" => UpdateOrder::StartFirst,
            other => return Err(ApiError::invalid(format!("unrecognized update order {other}"))),
        };
        let monitor = time::rounded("UpdateConfig.Monitor", config.monitor)?;
        Ok(Self {
            parallelism: config.parallelism,
            delay: time::rounded("UpdateConfig.Delay", config.delay)?,
            failure_action,
            monitor: if monitor == Millis(0) { Self::default().monitor } else { monitor },
            max_failure_ratio: config.max_failure_ratio,
            order,
        })
    }
}

impl From<&model::UpdateConfig> for UpdateConfig {
    fn from(config: &model::UpdateConfig) -> Self {
        Self {
            parallelism: config.parallelism,
            delay: time::nanos(config.delay),
            failure_action: match config.failure_action {
                FailureAction::Pause => "pause",
                FailureAction::Continue => "continue",
                FailureAction::Rollback => "rollback",
            }
            .into(),
            // Docker's clients treat zero as the default and omit it.
            monitor: time::nanos(config.monitor.max(Millis(1))),
            max_failure_ratio: config.max_failure_ratio,
            order: match config.order {
                UpdateOrder::StopFirst => "stop-first",
                UpdateOrder::StartFirst => "start-first",
            }
            .into(),
        }
    }
}
