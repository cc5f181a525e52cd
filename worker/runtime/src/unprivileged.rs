//! What a daemon in a user namespace, such as an unprivileged LXC container, cannot give its containers. They run with the nearest
//! that is possible, and a warning.

use std::fs;

use nix::sys::resource::{Resource, getrlimit};
use proto::model::{ContainerSpec, Ulimit};

/// The resources of `setrlimit(2)`, by Docker's names.
const RESOURCES: [(&str, Resource); 16] = [
    ("as", Resource::RLIMIT_AS),
    ("core", Resource::RLIMIT_CORE),
    ("cpu", Resource::RLIMIT_CPU),
    ("data", Resource::RLIMIT_DATA),
    ("fsize", Resource::RLIMIT_FSIZE),
    ("locks", Resource::RLIMIT_LOCKS),
    ("memlock", Resource::RLIMIT_MEMLOCK),
    ("msgqueue", Resource::RLIMIT_MSGQUEUE),
    ("nice", Resource::RLIMIT_NICE),
    ("nofile", Resource::RLIMIT_NOFILE),
    ("nproc", Resource::RLIMIT_NPROC),
    ("rss", Resource::RLIMIT_RSS),
    ("rtprio", Resource::RLIMIT_RTPRIO),
    ("rttime", Resource::RLIMIT_RTTIME),
    ("sigpending", Resource::RLIMIT_SIGPENDING),
    ("stack", Resource::RLIMIT_STACK),
];

/// Limits a container to what this daemon can pass on, and returns a warning for each difference.
pub fn limit_to_own_privileges(spec: &mut ContainerSpec) -> Vec<String> {
    if userns::current().is_none() {
        return Vec::new();
    }
    let own_score = fs::read_to_string("/proc/self/oom_score_adj").ok();
    let own_score = own_score.and_then(|text| text.trim().parse().ok()).unwrap_or_default();
    let own_limit = |name: &str| {
        let (_, resource) = RESOURCES.iter().find(|(known, _)| name.eq_ignore_ascii_case(known))?;
        // No limit is the greatest number, which does not fit.
        i64::try_from(getrlimit(*resource).ok()?.1).ok()
    };
    limit(spec, own_score, own_limit)
}

fn limit(spec: &mut ContainerSpec, own_score: i32, own_limit: impl Fn(&str) -> Option<i64>) -> Vec<String> {
    let mut warnings = Vec::new();
    for Ulimit { name, soft, hard } in &mut spec.ulimits {
        // A negative value means no limit.
        let Some(most) = own_limit(name).filter(|most| !(0..=*most).contains(hard)) else { continue };
        (*soft, *hard) = (if *soft < 0 { most } else { most.min(*soft) }, most);
        warnings.push(format!(
            "ulimit {name} is {most}: a daemon in a user namespace cannot exceed its own (in LXC, raise lxc.prlimit.{name})."
        ));
    }
    let access = &mut spec.machine;
    if access.oom_score_adj < own_score {
        if access.oom_score_adj != 0 {
            warnings.push(format!("oom_score_adj is {own_score}: it cannot be lowered in a user namespace."));
        }
        access.oom_score_adj = own_score;
    }
    let is_restricted = |access: &str| !(access.contains('r') && access.contains('w'));
    if !access.device_rules.is_empty() || access.devices.iter().any(|device| is_restricted(&device.access)) {
        warnings.push(
            "Rules for devices have no effect in a user namespace: the container may use those that it is given as the daemon may."
                .to_owned(),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_above_the_daemons_own_are_lowered_and_others_stay() {
        let ulimit = |name: &str, soft, hard| Ulimit { name: name.into(), soft, hard };
        let ulimits = vec![ulimit("memlock", -1, -1), ulimit("nofile", 5, 500), ulimit("nproc", 5, 100)];
        let mut spec = ContainerSpec { ulimits, ..ContainerSpec::default() };
        spec.ulimits.push(ulimit("core", -1, -1));
        let own_limit = |name: &str| (name != "core").then_some(100);
        assert_eq!(limit(&mut spec, 7, own_limit).len(), 2);
        let values: Vec<_> = spec.ulimits.iter().map(|ulimit| (ulimit.soft, ulimit.hard)).collect();
        assert_eq!(values, [(100, 100), (5, 100), (5, 100), (-1, -1)]);
        assert_eq!(spec.machine.oom_score_adj, 7);
        assert!(limit(&mut spec, 7, own_limit).is_empty());
    }
}
