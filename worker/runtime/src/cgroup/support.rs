//! Which limits this machine's kernel can enforce. As in Docker, a container runs without the others.

use std::{collections::BTreeSet, fs, mem::take};

use proto::model::{Resources, Shares};
use shim_wire::cgroup::hierarchies;

use super::read;

/// What the kernel offers.
#[derive(Debug, Default)]
struct Support {
    controllers: BTreeSet<String>,
    swappiness: bool,
    block_io_weights: bool,
}

/// Removes the limits that this machine cannot enforce, and returns a warning for each.
pub fn discard_unsupported(limits: &mut Resources, shares: &mut Shares) -> Vec<String> {
    if *limits == Resources::default() && *shares == Shares::default() {
        return Vec::new();
    }
    Support::probe().discard(limits, shares)
}

/// Which of the controllers for the usual limits this machine lacks.
pub fn missing_controllers() -> Vec<&'static str> {
    let has = Support::probe().controllers;
    ["memory", "cpu", "cpuset", "pids"].into_iter().filter(|name| !has.contains(*name)).collect()
}

impl Support {
    fn probe() -> Self {
        let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
        let mut schedulers = disks.map(|disk| read(&disk.path().join("queue/scheduler")));
        let mut support =
            Self { block_io_weights: schedulers.any(|names| names.contains("bfq")), ..Self::default() };
        for hierarchy in hierarchies() {
            let unified = read(&hierarchy.mount.join("cgroup.controllers"));
            support.controllers.extend(unified.split_whitespace().map(str::to_owned));
            support.swappiness |= hierarchy.controllers.iter().any(|name| name == "memory");
            support.block_io_weights |= hierarchy.mount.join("blkio.weight").exists()
                || (unified.contains("io") && hierarchy.mount.join("io.cost.qos").exists());
            support.controllers.extend(hierarchy.controllers);
        }
        support
    }

    fn discard(&self, limits: &mut Resources, shares: &mut Shares) -> Vec<String> {
        fn unset<T: Default + PartialEq>(value: &mut T) -> bool {
            take(value) != T::default()
        }
        let lacks = |controller: &str| !self.controllers.contains(controller);
        let discarded = [
            (
                "memory limits (no cgroup controller memory)",
                lacks("memory")
                    && unset(&mut limits.memory_bytes)
                        | unset(&mut shares.memory_reservation)
                        | unset(&mut shares.memory_and_swap),
            ),
            ("memory swappiness (only cgroup v1 has it)", !self.swappiness && unset(&mut shares.swappiness)),
            (
                "CPU limits (no cgroup controller cpu)",
                lacks("cpu")
                    && unset(&mut limits.nano_cpus)
                        | unset(&mut shares.cpu_quota)
                        | unset(&mut shares.cpu_shares),
            ),
            (
                "cpusets (no cgroup controller cpuset)",
                lacks("cpuset") && unset(&mut shares.cpus) | unset(&mut shares.memory_nodes),
            ),
            ("limits of processes (no cgroup controller pids)", lacks("pids") && unset(&mut limits.pids)),
            (
                "block I/O limits (no cgroup controller io)",
                lacks("io")
                    && lacks("blkio")
                    && unset(&mut shares.block_devices) | unset(&mut shares.block_io_weight),
            ),
            (
                "block I/O weights (they need the I/O scheduler BFQ: modprobe bfq)",
                !self.block_io_weights
                    && (shares.block_devices.iter_mut())
                        .fold(unset(&mut shares.block_io_weight), |any, device| {
                            any | unset(&mut device.weight)
                        }),
            ),
        ];
        let discarded = discarded.into_iter().filter(|(_, was_set)| *was_set);
        discarded
            .map(|(what, _)| format!("Your kernel does not support {what}. Limitation discarded."))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_without_a_controller_are_discarded_and_others_stay() {
        // A Raspberry Pi as it comes.
        let controllers = ["cpuset", "cpu", "io", "pids"].map(str::to_owned).into();
        let support = Support { controllers, ..Support::default() };
        let mut limits = Resources { nano_cpus: 5, memory_bytes: 64 << 20, pids: 7 };
        let mut shares =
            Shares { memory_and_swap: -1, swappiness: Some(0), cpu_shares: 2, ..Shares::default() };
        let warnings = support.discard(&mut limits, &mut shares);
        assert_eq!(limits, Resources { nano_cpus: 5, memory_bytes: 0, pids: 7 });
        assert_eq!(shares, Shares { cpu_shares: 2, ..Shares::default() });
        assert!(matches!(&warnings[..], [a, b] if a.contains("memory limits") && b.contains("swappiness")));
        assert!(support.discard(&mut limits, &mut shares).is_empty());
    }
}
