//! `update`: changes the resource limits of containers, even while they run.

use clap::Args;
use docker_api::container::host_config::RestartPolicy;
use serde_json::{Map, Value, json};

use super::flags::signed;
use crate::{
    api::Client,
    exit::Failure,
    output::{self, error_line},
    parse::{
        container::{memory_swap, restart},
        units,
    },
};

/// Flags of `update`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  rnctl update --memory 256m --cpus 0.5 web")]
pub struct UpdateArgs {
    /// Maximum number of CPUs
    #[arg(long, value_name = "CPUS", value_parser = units::cpus)]
    cpus: Option<u64>,
    /// Share of the CPU relative to other containers
    #[arg(short, long, value_name = "N")]
    cpu_shares: Option<i64>,
    /// Period for --cpu-quota, in microseconds
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_period: Option<i64>,
    /// CPU time per period, in microseconds
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_quota: Option<i64>,
    /// CPUs that the containers may use: 0-3, 0,1
    #[arg(long, value_name = "CPUS")]
    cpuset_cpus: Option<String>,
    /// Memory nodes that the containers may use: 0-3, 0,1
    #[arg(long, value_name = "NODES")]
    cpuset_mems: Option<String>,
    /// Memory limit
    #[arg(short, long, value_name = "BYTES", value_parser = units::memory)]
    memory: Option<u64>,
    /// Memory that the containers keep when the machine runs short
    #[arg(long, value_name = "BYTES", value_parser = units::memory)]
    memory_reservation: Option<u64>,
    /// Limit for memory and swap together, -1 for no limit
    #[arg(long, value_name = "BYTES", value_parser = memory_swap)]
    memory_swap: Option<i64>,
    /// Share of block I/O relative to other containers, 10 to 1000
    #[arg(long, value_name = "WEIGHT")]
    blkio_weight: Option<u16>,
    /// Maximum number of processes, -1 for no limit
    #[arg(long, value_name = "N")]
    pids_limit: Option<i64>,
    /// Restart policy: no, on-failure[:times], always, unless-stopped
    #[arg(long, value_name = "POLICY", value_parser = restart)]
    restart: Option<RestartPolicy>,
    /// Containers, by name or id
    #[arg(value_name = "CONTAINER", required = true)]
    containers: Vec<String>,
}

impl UpdateArgs {
    /// The given flags, by Docker's field names.
    fn body(&self) -> Map<String, Value> {
        let given = [
            ("NanoCpus", self.cpus.map(signed).map(Value::from)),
            ("CpuShares", self.cpu_shares.map(Value::from)),
            ("CpuPeriod", self.cpu_period.map(Value::from)),
            ("CpuQuota", self.cpu_quota.map(Value::from)),
            ("CpusetCpus", self.cpuset_cpus.clone().map(Value::from)),
            ("CpusetMems", self.cpuset_mems.clone().map(Value::from)),
            ("Memory", self.memory.map(signed).map(Value::from)),
            ("MemoryReservation", self.memory_reservation.map(signed).map(Value::from)),
            ("MemorySwap", self.memory_swap.map(Value::from)),
            ("BlkioWeight", self.blkio_weight.map(Value::from)),
            ("PidsLimit", self.pids_limit.map(Value::from)),
            ("RestartPolicy", self.restart.as_ref().map(|policy| json!(policy))),
        ];
        given.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}

/// `update`.
pub async fn run(rn: &Client, args: UpdateArgs) -> Result<(), Failure> {
    let body = args.body();
    if body.is_empty() {
        return Err(Failure::usage("update", "you must provide one or more flags when using this command"));
    }
    let mut failures = Vec::new();
    for key in &args.containers {
        match rn.post(&["containers", key, "update"]).body(&body).json::<Value>().await {
            Ok(said) => {
                output::line(key);
                for warning in said["Warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                    error_line(&format!("WARNING: {warning}"));
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    Failure::all(failures)
}
