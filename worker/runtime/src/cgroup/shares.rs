//! Limits that only containers started by hand can have, not tasks of services.

use std::{fs, io};

use proto::model::Shares;

use super::{ControllerDir, write};

/// Sets the memory limit and the settings related to it; 0 means no limit.
pub(super) fn memory(place: &ControllerDir, limit: u64, shares: &Shares) -> io::Result<()> {
    let text = |value: u64, none: &str| if value == 0 { none.to_owned() } else { value.to_string() };
    let memory_and_swap = match shares.memory_and_swap_limit(limit) {
        0 => -1,
        both => both,
    };
    // The kernel does not account for swap. Only who asked for a limit has to know.
    let missing = || if shares.memory_and_swap == 0 { Ok(()) } else { no_swap() };
    match place {
        ControllerDir::V1(dir) => {
            let both = dir.join("memory.memsw.limit_in_bytes");
            let set_both = || match both.exists() {
                true => write(&both, &memory_and_swap.to_string()),
                false => missing(),
            };
            // The limit for memory and swap must never be below the one for memory, so the right order depends on the
            // current values.
            let first = set_both();
            write(&dir.join("memory.limit_in_bytes"), &text(limit, "-1"))?;
            if first.is_err() {
                set_both()?;
            }
            if shares.memory_reservation != 0 {
                write(&dir.join("memory.soft_limit_in_bytes"), &shares.memory_reservation.to_string())?;
            }
            match shares.swappiness {
                Some(swappiness) => write(&dir.join("memory.swappiness"), &swappiness.to_string()),
                None => Ok(()),
            }
        }
        ControllerDir::V2(dir) => {
            write(&dir.join("memory.max"), &text(limit, "max"))?;
            let swap = dir.join("memory.swap.max");
            match u64::try_from(memory_and_swap) {
                _ if !swap.exists() => missing()?,
                Ok(both) => write(&swap, &both.saturating_sub(limit).to_string())?,
                Err(_) => write(&swap, "max")?,
            }
            if shares.memory_reservation != 0 {
                write(&dir.join("memory.low"), &shares.memory_reservation.to_string())?;
            }
            match shares.swappiness {
                Some(_) => {
                    Err(io::Error::other("swappiness cannot be set with cgroup v2, which this machine uses"))
                }
                None => Ok(()),
            }
        }
    }
}

/// Without swap accounting, a swap limit only holds if the host has no swap.
fn no_swap() -> io::Result<()> {
    let swaps = fs::read_to_string("/proc/swaps")?;
    match swaps.lines().nth(1) {
        None => Ok(()),
        Some(_) => Err(io::Error::other("this machine's kernel does not support swap limits")),
    }
}

/// Sets its share of the CPU when processors are busy; the default is 1024. 0 leaves it unchanged.
pub(super) fn cpu(place: &ControllerDir, shares: u64) -> io::Result<()> {
    match place {
        _ if shares == 0 => Ok(()),
        ControllerDir::V1(dir) => write(&dir.join("cpu.shares"), &shares.to_string()),
        ControllerDir::V2(dir) => write(&dir.join("cpu.weight"), &weight(shares).to_string()),
    }
}

/// Maps 2..262144 to 1..10000 by a parabola between the logarithms that also passes through the two defaults, 1,024 and 100. So a
/// container with more shares than the default gets more than one without any. runc does the same.
fn weight(shares: u64) -> u64 {
    let log = f64::from(u32::try_from(shares.clamp(2, 262_144)).unwrap_or(u32::MAX)).log2();
    let exponent = (log - 1.0) * (log + 126.0) / 612.0;
    10f64.powf(exponent).round() as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn both_versions_are_told_in_their_words() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        for name in ["memory.memsw.limit_in_bytes", "memory.swap.max"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let shares = Shares {
            memory_and_swap: 3 << 20,
            memory_reservation: 1 << 20,
            swappiness: Some(40),
            ..Shares::default()
        };
        memory(&ControllerDir::V1(dir.path().to_owned()), 2 << 20, &shares).unwrap();
        let set =
            (file("memory.limit_in_bytes"), file("memory.memsw.limit_in_bytes"), file("memory.swappiness"));
        assert_eq!(set, ("2097152".into(), "3145728".into(), "40".into()));
        let unified = ControllerDir::V2(dir.path().to_owned());
        assert!(memory(&unified, 2 << 20, &shares).is_err(), "no swappiness there");
        memory(&unified, 2 << 20, &Shares { swappiness: None, ..shares }).unwrap();
        assert_eq!((file("memory.swap.max"), file("memory.low")), ("1048576".into(), "1048576".into()));
        memory(&unified, 2 << 20, &Shares::default()).unwrap();
        memory(&ControllerDir::V1(dir.path().to_owned()), 2 << 20, &Shares::default()).unwrap();
        assert_eq!(
            (file("memory.swap.max"), file("memory.memsw.limit_in_bytes")),
            ("2097152".into(), "4194304".into()),
            "as much swap as memory"
        );
        memory(&unified, 0, &Shares::default()).unwrap();
        assert_eq!(file("memory.swap.max"), "max");
        cpu(&unified, 1024).unwrap();
        assert_eq!(file("cpu.weight"), "100");
        assert_eq!((weight(2), weight(1024), weight(262_144), weight(0)), (1, 100, 10_000, 1));
    }
}
