//! `POST /containers/{id}/update`.

use proto::{error::ApiError, model::DefinitionUpdate};
use serde_json::Value;

use crate::{
    container::{
        fields::refuse_others,
        host_config::{self, HostConfig},
    },
    json::misfit,
};

/// Supported fields.
const READ: [&str; 13] = [
    "Memory",
    "NanoCpus",
    "CpuQuota",
    "CpuPeriod",
    "PidsLimit",
    "RestartPolicy",
    "CpuShares",
    "CpusetCpus",
    "CpusetMems",
    "MemoryReservation",
    "MemorySwap",
    "MemorySwappiness",
    "BlkioWeight",
];

/// Reads the body. A value of 0 means unchanged, with two exceptions: for the number of processes, 0 and -1 mean no limit,
/// and a `CpuQuota` of -1 means no CPU limit.
///
/// # Errors
/// Names the field that has a wrong type or value, or is not supported.
pub fn read(body: Value) -> Result<DefinitionUpdate, ApiError> {
    refuse_others("", Some(&body), &READ)?;
    // Here, 0 is not the same as absent.
    let pids = body.get("PidsLimit").is_some();
    let body: HostConfig = serde_path_to_error::deserialize(body).map_err(misfit)?;
    let amount = |name: &str, value: i64| match u64::try_from(value) {
        Ok(0) => Ok(None),
        Ok(value) => Ok(Some(value)),
        Err(_) => Err(ApiError::invalid(format!("invalid {name}: {value}: it cannot be negative"))),
    };
    let nano_cpus = host_config::nano_cpus(&body)?;
    Ok(DefinitionUpdate {
        nano_cpus: (nano_cpus != 0 || body.cpu_quota < 0).then_some(nano_cpus),
        memory_bytes: amount("Memory", body.memory)?,
        pids: pids.then(|| u64::try_from(body.pids_limit).unwrap_or_default()),
        shares: host_config::shares(&body)?,
        restart: Some(body.restart_policy.rule()?).filter(|_| !body.restart_policy.name.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_not_said_stays() {
        let body = json!({"BlkioWeight": 0, "CpuShares": 0, "Memory": 0, "MemorySwap": 0, "NanoCpus": 0, "CpusetCpus": "",
            "RestartPolicy": {"Name": "", "MaximumRetryCount": 0}});
        assert_eq!(read(body).unwrap(), DefinitionUpdate::default());
        let body = json!({"Memory": 4096, "PidsLimit": -1, "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 2}});
        let change = read(body).unwrap();
        assert_eq!((change.memory_bytes, change.pids, change.nano_cpus), (Some(4096), Some(0), None));
        assert_eq!(change.restart.unwrap().to_string(), "on-failure:2");
        assert_eq!(read(json!({"CpuShares": 3})).unwrap().shares.cpu_shares, 3);
        assert_eq!(read(json!({"BlkioWeight": 5})).unwrap().shares.block_io_weight, 5);
        let processors = |body| read(body).unwrap().nano_cpus;
        assert_eq!(processors(json!({"CpuQuota": 50_000})), Some(500_000_000));
        assert_eq!(processors(json!({"CpuQuota": -1})), Some(0));
        for (body, words) in [
            (
                json!({"BlkioDeviceReadBps": [{"Path": "/dev/a", "Rate": 1}]}),
                "BlkioDeviceReadBps is not supported",
            ),
            (json!({"CpuShares": -5}), "CpuShares"),
            (json!({"Memory": -1}), "invalid Memory"),
            (json!({"Memory": "x"}), "Memory"),
            (json!({"RestartPolicy": {"Name": "always", "MaximumRetryCount": 2}}), "maximum retry count"),
        ] {
            assert!(read(body.clone()).unwrap_err().message.contains(words), "{body}");
        }
    }
}
