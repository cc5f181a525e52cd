//! Limits for block I/O: weights, and maximum rates for single devices.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
};

use proto::model::{BlockDeviceLimits, Shares};

use super::{ControllerDir, write};

/// Sets these limits; those that are 0 stay unchanged.
pub(super) fn limit(place: &ControllerDir, shares: &Shares) -> io::Result<()> {
    if shares.block_io_weight != 0 {
        weight(place, None, shares.block_io_weight)?;
    }
    shares.block_devices.iter().try_for_each(|limits| device(place, &number(&limits.path)?, limits))
}

/// The number of a disk, `major:minor`.
fn number(path: &str) -> io::Result<String> {
    let refuse = |why: &str| io::Error::other(format!("{path}: {why}"));
    let device = fs::metadata(path).map_err(|error| refuse(&error.to_string()))?;
    if !device.file_type().is_block_device() {
        return Err(refuse("not a block device"));
    }
    let number = format!("{}:{}", libc::major(device.rdev()), libc::minor(device.rdev()));
    if Path::new("/sys/dev/block").join(&number).join("partition").exists() {
        return Err(refuse("the kernel limits whole disks only, and this is a partition"));
    }
    Ok(number)
}

fn device(place: &ControllerDir, number: &str, limits: &BlockDeviceLimits) -> io::Result<()> {
    if limits.weight != 0 {
        weight(place, Some(number), limits.weight)?;
    }
    for (rate, v1, v2) in [
        (limits.read_bps, "blkio.throttle.read_bps_device", "rbps"),
        (limits.write_bps, "blkio.throttle.write_bps_device", "wbps"),
        (limits.read_iops, "blkio.throttle.read_iops_device", "riops"),
        (limits.write_iops, "blkio.throttle.write_iops_device", "wiops"),
    ] {
        match place {
            _ if rate == 0 => {}
            ControllerDir::V1(dir) => write(&dir.join(v1), &format!("{number} {rate}"))?,
            ControllerDir::V2(dir) => write(&dir.join("io.max"), &format!("{number} {v2}={rate}"))?,
        }
    }
    Ok(())
}

/// Sets the weight for one device, or for all others. The file depends on the I/O schedulers that the kernel has.
fn weight(place: &ControllerDir, device: Option<&str>, weight: u32) -> io::Result<()> {
    let (dir, names) = match (place, device) {
        (ControllerDir::V1(dir), None) => (dir, ["blkio.weight", "blkio.bfq.weight"]),
        (ControllerDir::V1(dir), Some(_)) => (dir, ["blkio.weight_device", "blkio.bfq.weight_device"]),
        (ControllerDir::V2(dir), _) => (dir, ["io.bfq.weight", "io.weight"]),
    };
    let file = names.iter().map(|name| dir.join(name)).find(|file| file.exists()).ok_or_else(|| {
        io::Error::other(
            "this machine's kernel has no weights for block I/O; they need the I/O scheduler BFQ (modprobe bfq)",
        )
    })?;
    // `io.weight` ranges from 1 to 10000. The formula is that of runc and crun.
    let weight =
        if file.ends_with("io.weight") { 1 + weight.saturating_sub(10) * 9999 / 990 } else { weight };
    match device {
        Some(number) => write(&file, &format!("{number} {weight}")),
        None => write(&file, &weight.to_string()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn both_versions_are_told_in_their_words() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        let (v1, v2) = (ControllerDir::V1(dir.path().to_owned()), ControllerDir::V2(dir.path().to_owned()));
        let writes = BlockDeviceLimits { write_bps: 4096, ..BlockDeviceLimits::default() };
        device(&v1, "8:0", &writes).unwrap();
        device(&v2, "8:0", &writes).unwrap();
        assert_eq!(file("blkio.throttle.write_bps_device"), "8:0 4096");
        assert_eq!(file("io.max"), "8:0 wbps=4096");

        assert!(weight(&v1, None, 500).unwrap_err().to_string().contains("modprobe bfq"));
        for name in ["blkio.bfq.weight", "blkio.bfq.weight_device", "io.weight"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        weight(&v1, None, 500).unwrap();
        weight(&v1, Some("8:0"), 20).unwrap();
        assert_eq!(
            (file("blkio.bfq.weight"), file("blkio.bfq.weight_device")),
            ("500".into(), "8:0 20".into())
        );
        weight(&v2, Some("8:0"), 1000).unwrap();
        assert_eq!(file("io.weight"), "8:0 10000");
    }

    #[test]
    fn device_that_is_no_disk_is_named() {
        for path in ["/dev/null", "/dev/nosuch"] {
            assert!(number(path).unwrap_err().to_string().starts_with(path), "{path}");
        }
    }
}
