//! Resource limits of a container.

use clap::Args;
use docker_api::container::host_config::{HostConfig, ThrottleDevice, WeightDevice};
use proto::model::Ulimit;

use crate::parse::{
    container::{device_bps, device_iops, device_weight, memory_swap},
    units,
};

/// Limits.
#[derive(Debug, Args)]
#[command(next_help_heading = "Limits")]
pub struct LimitFlags {
    /// Set a resource limit (ulimit); may be repeated
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = units::ulimit)]
    ulimit: Vec<Ulimit>,
    /// Maximum number of CPUs
    #[arg(long, value_name = "CPUS", value_parser = units::cpus, default_value = "0", hide_default_value = true)]
    cpus: u64,
    /// Share of the CPU relative to other containers
    #[arg(short, long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    cpu_shares: i64,
    /// Period for --cpu-quota, in microseconds
    #[arg(long, value_name = "MICROSECONDS", default_value_t = 0, hide_default_value = true)]
    cpu_period: i64,
    /// CPU time per period, in microseconds
    #[arg(long, value_name = "MICROSECONDS", default_value_t = 0, hide_default_value = true)]
    cpu_quota: i64,
    /// CPUs that the container may use: 0-3, 0,1
    #[arg(long, value_name = "CPUS", default_value = "", hide_default_value = true)]
    cpuset_cpus: String,
    /// Memory nodes that the container may use: 0-3, 0,1
    #[arg(long, value_name = "NODES", default_value = "", hide_default_value = true)]
    cpuset_mems: String,
    /// Memory limit
    #[arg(short, long, value_name = "BYTES", value_parser = units::memory, default_value = "0", hide_default_value = true)]
    memory: u64,
    /// Memory that the container keeps when the machine runs short
    #[arg(long, value_name = "BYTES", value_parser = units::memory, default_value = "0", hide_default_value = true)]
    memory_reservation: u64,
    /// Limit for memory and swap together, -1 for no limit
    #[arg(long, value_name = "BYTES", value_parser = memory_swap)]
    memory_swap: Option<i64>,
    /// How readily the container's memory is swapped out, 0 to 100, -1 for the machine's default
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(i64).range(-1..=100))]
    memory_swappiness: Option<i64>,
    /// Do not kill the container when memory runs out
    #[arg(long)]
    oom_kill_disable: bool,
    /// How early the container is killed when memory runs out, -1000 to 1000
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(-1000..=1000))]
    oom_score_adj: Option<i64>,
    /// Maximum number of processes, -1 for no limit
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pids_limit: i64,
    /// Size of /dev/shm
    #[arg(long, value_name = "BYTES", value_parser = units::memory, default_value = "0", hide_default_value = true)]
    shm_size: u64,
    /// Share of block I/O relative to other containers, 10 to 1000
    #[arg(long, value_name = "WEIGHT", default_value_t = 0, hide_default_value = true)]
    blkio_weight: u16,
    /// The same for a single device: /dev/sda:300; may be repeated
    #[arg(long, value_name = "DEVICE:WEIGHT", value_parser = device_weight)]
    blkio_weight_device: Vec<WeightDevice>,
    /// Maximum number of bytes read from a device per second: /dev/sda:10mb; may be repeated
    #[arg(long, value_name = "DEVICE:BYTES", value_parser = device_bps)]
    device_read_bps: Vec<ThrottleDevice>,
    /// Maximum number of bytes written to a device per second: /dev/sda:10mb; may be repeated
    #[arg(long, value_name = "DEVICE:BYTES", value_parser = device_bps)]
    device_write_bps: Vec<ThrottleDevice>,
    /// Maximum number of read operations on a device per second: /dev/sda:500; may be repeated
    #[arg(long, value_name = "DEVICE:N", value_parser = device_iops)]
    device_read_iops: Vec<ThrottleDevice>,
    /// Maximum number of write operations on a device per second: /dev/sda:500; may be repeated
    #[arg(long, value_name = "DEVICE:N", value_parser = device_iops)]
    device_write_iops: Vec<ThrottleDevice>,
}

/// Docker's API uses signed numbers.
pub fn signed(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

impl LimitFlags {
    /// Applies the given flags.
    pub fn apply(self, host: &mut HostConfig) {
        host.ulimits = self
            .ulimit
            .into_iter()
            .map(|u| docker_api::service::container_spec::Ulimit { name: u.name, hard: u.hard, soft: u.soft })
            .collect();
        host.nano_cpus = signed(self.cpus);
        host.cpu_shares = self.cpu_shares;
        host.cpu_period = self.cpu_period;
        host.cpu_quota = self.cpu_quota;
        host.cpuset_cpus = self.cpuset_cpus;
        host.cpuset_mems = self.cpuset_mems;
        host.memory = signed(self.memory);
        host.memory_reservation = signed(self.memory_reservation);
        host.memory_swap = self.memory_swap.unwrap_or_default();
        host.memory_swappiness = self.memory_swappiness;
        host.oom_kill_disable = self.oom_kill_disable;
        host.oom_score_adj = self.oom_score_adj.unwrap_or_default();
        host.pids_limit = self.pids_limit;
        host.shm_size = signed(self.shm_size);
        host.blkio_weight = self.blkio_weight;
        host.blkio_weight_device = self.blkio_weight_device;
        host.blkio_device_read_bps = self.device_read_bps;
        host.blkio_device_write_bps = self.device_write_bps;
        host.blkio_device_read_iops = self.device_read_iops;
        host.blkio_device_write_iops = self.device_write_iops;
    }
}
