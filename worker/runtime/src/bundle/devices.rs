//! The devices that a container has and may use. Pure.

use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxDevice, LinuxDeviceCgroup, LinuxDeviceType};
use proto::model::{DeviceRule, MachineAccess};
use shim_wire::DeviceAccess;

/// A device node to create in the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceNode {
    /// Its path on the host.
    pub source: PathBuf,
    /// Its path in the container.
    pub path: String,
    /// `c` (character device) or `b` (block device).
    pub kind: char,
    pub major: u32,
    pub minor: u32,
    /// Permissions, as on the host.
    pub mode: u32,
    /// Owner, as on the host.
    pub uid: u32,
    /// Group, as on the host.
    pub gid: u32,
    /// Allowed access, of `r`, `w` and `m`.
    pub access: String,
}

impl DeviceNode {
    /// Whether it has another path in the container.
    pub fn is_renamed(&self) -> bool {
        self.source != Path::new(&self.path)
    }
}

fn rules(access: &MachineAccess, devices: &[DeviceNode]) -> Vec<DeviceRule> {
    let of_nodes = devices.iter().map(|device| DeviceRule {
        kind: device.kind,
        major: Some(device.major),
        minor: Some(device.minor),
        access: device.access.clone(),
    });
    of_nodes.chain(access.device_rules.iter().cloned()).collect()
}

/// The device rules in the form that the shim takes.
pub fn access(access: &MachineAccess, devices: &[DeviceNode]) -> DeviceAccess {
    let one = |rule: DeviceRule| shim_wire::DeviceRule {
        block: match rule.kind {
            'b' => Some(true),
            'c' => Some(false),
            _ => None,
        },
        major: rule.major,
        minor: rule.minor,
        access: [('m', 1), ('r', 2), ('w', 4)]
            .iter()
            .filter(|(c, _)| rule.access.contains(*c))
            .map(|(_, n)| n)
            .sum(),
    };
    DeviceAccess { all: access.privileged, rules: rules(access, devices).into_iter().map(one).collect() }
}

/// The rules for cgroup v1: Docker's, then the container's own. On cgroup v2 the shim applies the same ones.
pub fn cgroup_rules(access: &MachineAccess, devices: &[DeviceNode]) -> Vec<LinuxDeviceCgroup> {
    let mut everything = LinuxDeviceCgroup::default();
    everything.set_allow(access.privileged).set_access(Some("rwm".to_owned()));
    if access.privileged {
        return vec![everything];
    }
    let allow = |kind, major: Option<u32>, minor: Option<u32>, access: &str| {
        let mut rule = LinuxDeviceCgroup::default();
        rule.set_allow(true).set_typ(Some(device_type(kind))).set_access(Some(access.to_owned()));
        rule.set_major(major.map(i64::from)).set_minor(minor.map(i64::from));
        rule
    };
    let mut all = vec![everything, allow('c', None, None, "m"), allow('b', None, None, "m")];
    for (major, minor) in [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 1), (5, 2)] {
        all.push(allow('c', Some(major), Some(minor), "rwm"));
    }
    all.push(allow('c', Some(136), None, "rwm"));
    all.extend(rules(access, devices).iter().map(|r| allow(r.kind, r.major, r.minor, &r.access)));
    all
}

fn device_type(kind: char) -> LinuxDeviceType {
    match kind {
        'b' => LinuxDeviceType::B,
        'c' => LinuxDeviceType::C,
        _ => LinuxDeviceType::A,
    }
}

impl From<&DeviceNode> for LinuxDevice {
    fn from(node: &DeviceNode) -> Self {
        let mut device = Self::default();
        device.set_path(node.path.clone().into()).set_typ(device_type(node.kind));
        device.set_major(node.major.into()).set_minor(node.minor.into());
        device.set_file_mode(Some(node.mode)).set_uid(Some(node.uid)).set_gid(Some(node.gid));
        device
    }
}
