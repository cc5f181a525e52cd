//! Resource limits and reservations of tasks.

use proto::{error::ApiError, model};
use serde::{Deserialize, Serialize};

use crate::{json::empty, service::generic::GenericResource};

/// Limits and reservations of a task.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ResourceRequirements {
    /// Upper limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<Resources>,
    /// Resources reserved for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reservations: Option<Resources>,
    /// Swap in bytes, in addition to the memory limit; -1 for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swap_bytes: Option<i64>,
    /// How readily its memory is swapped out, 0 to 100; -1 for the node's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_swappiness: Option<i64>,
}

/// Amounts; 0 if not set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Processors in billionths.
    #[serde(rename = "NanoCPUs", alias = "NanoCpus", skip_serializing_if = "empty")]
    pub nano_cpus: i64,
    /// Memory in bytes.
    #[serde(rename = "MemoryBytes", skip_serializing_if = "empty")]
    pub memory_bytes: i64,
    /// Number of processes.
    #[serde(rename = "Pids", skip_serializing_if = "empty")]
    pub pids: i64,
    /// Generic resources; only for reservations.
    #[serde(rename = "GenericResources", skip_serializing_if = "empty")]
    pub generic_resources: Vec<GenericResource>,
}

fn amount(name: &str, value: i64) -> Result<u64, ApiError> {
    u64::try_from(value)
        .map_err(|_| ApiError::invalid(format!("invalid {name}: {value}: it cannot be negative")))
}

/// Converts swap settings to the form used for containers, where the limit is for memory and swap together.
///
/// # Errors
/// There is a swap limit without a memory limit, or a value is not valid.
pub fn shares(swap: Option<i64>, swappiness: Option<i64>, memory: u64) -> Result<model::Shares, ApiError> {
    let memory_and_swap = match swap {
        None => 0,
        Some(-1) => -1,
        Some(_) if memory == 0 => {
            return Err(ApiError::invalid("a swap limit needs a memory limit")
                .help("set a memory limit too, or use -1 for unlimited swap"));
        }
        Some(swap) => i64::try_from(memory.saturating_add(amount("SwapBytes", swap)?)).unwrap_or(i64::MAX),
    };
    let swappiness = swappiness.filter(|s| *s != -1).map(|s| amount("MemorySwappiness", s)).transpose()?;
    Ok(model::Shares { memory_and_swap, swappiness, ..model::Shares::default() })
}

/// Converts back: swap in bytes, and swappiness.
pub fn swap(shares: &model::Shares, memory: u64) -> (Option<i64>, Option<i64>) {
    let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let swap = match shares.memory_and_swap {
        0 => None,
        -1 => Some(-1),
        both => Some(both.saturating_sub(signed(memory))),
    };
    (swap, shares.swappiness.map(signed))
}

/// Without generic resources, which are separate in the model.
impl TryFrom<Resources> for model::Resources {
    type Error = ApiError;

    fn try_from(r: Resources) -> Result<Self, ApiError> {
        Ok(Self {
            nano_cpus: amount("NanoCPUs", r.nano_cpus)?,
            memory_bytes: amount("MemoryBytes", r.memory_bytes)?,
            pids: amount("Pids", r.pids)?,
        })
    }
}

impl From<&model::Resources> for Resources {
    fn from(r: &model::Resources) -> Self {
        let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        Self {
            nano_cpus: signed(r.nano_cpus),
            memory_bytes: signed(r.memory_bytes),
            pids: signed(r.pids),
            generic_resources: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn swap_is_kept_together_with_memory() {
        for said in [(None, None), (Some(-1), None), (Some(0), Some(40)), (Some(1 << 20), Some(0))] {
            let kept = shares(said.0, said.1, 1 << 30).unwrap();
            assert_eq!(swap(&kept, 1 << 30), said);
        }
        assert_eq!(shares(Some(5), None, 10).unwrap().memory_and_swap, 15);
        assert_eq!(shares(None, Some(-1), 0).unwrap(), model::Shares::default());
        assert!(shares(Some(5), None, 0).is_err() && shares(Some(-2), None, 10).is_err());
    }
}
