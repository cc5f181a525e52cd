//! `POST /containers/{id}/update`.

use proto::{error::ApiError, model::DefinitionUpdate};
use serde_json::Value;

use super::{
    host_config::{self, HostConfig, amount},
    ignored,
};
use crate::json;

/// Reads the body, and returns warnings too. A value of 0 means unchanged, except for the number of processes, where 0 and
/// -1 mean no limit. As in Docker, members that are no limits are ignored.
///
/// # Errors
/// Names the field that has a wrong type or value.
pub fn read(body: Value) -> Result<(DefinitionUpdate, Vec<String>), ApiError> {
    let (has_pids, warnings) = (body.get("PidsLimit").is_some(), ignored::warnings(&body));
    let body: HostConfig = json::typed(body)?;
    let changed =
        |name: &str, value: i64| amount(name, value).map(|value| Some(value).filter(|value| *value != 0));
    let update = DefinitionUpdate {
        nano_cpus: changed("NanoCpus", body.nano_cpus)?,
        memory_bytes: changed("Memory", body.memory)?,
        pids: has_pids.then(|| u64::try_from(body.pids_limit).unwrap_or_default()),
        shares: host_config::shares(&body)?,
        restart: (!body.restart_policy.name.is_empty()).then_some(body.restart_policy.rule()?),
    };
    Ok((update, warnings))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_not_said_stays() {
        let read = |body| read(body).map(|(update, _)| update);
        let body = json!({"BlkioWeight": 0, "CpuShares": 0, "Memory": 0, "MemorySwap": 0, "NanoCpus": 0, "CpusetCpus": "",
            "RestartPolicy": {"Name": "", "MaximumRetryCount": 0}});
        assert_eq!(read(body).unwrap(), DefinitionUpdate::default());
        let body = json!({"Memory": 4096, "PidsLimit": -1, "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 2}});
        let change = read(body).unwrap();
        assert_eq!((change.memory_bytes, change.pids, change.nano_cpus), (Some(4096), Some(0), None));
        assert_eq!(change.restart.unwrap().to_string(), "on-failure:2");
        assert_eq!(read(json!({"CpuShares": 3})).unwrap().shares.cpu_shares, 3);
        assert_eq!(read(json!({"BlkioWeight": 5})).unwrap().shares.block_io_weight, 5);
        assert_eq!(read(json!({"CpuQuota": -1})).unwrap().shares.cpu_quota, -1);
        for (body, words) in [
            (json!({"CpuShares": -5}), "CpuShares"),
            (json!({"Memory": -1}), "HostConfig.Memory"),
            (json!({"Memory": "x"}), "Memory"),
            (json!({"RestartPolicy": {"Name": "always", "MaximumRetryCount": 2}}), "maximum retry count"),
        ] {
            assert!(read(body.clone()).unwrap_err().message.contains(words), "{body}");
        }
    }
}
