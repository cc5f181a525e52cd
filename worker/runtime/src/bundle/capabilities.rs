//! The Linux capabilities of a container. Pure.

use oci_spec::runtime::Capabilities;
use proto::rules::capability::{self, ALL, Capability};

use crate::{Result, RuntimeError};

/// Docker's default set (moby `daemon/pkg/oci/caps/defaults.go`).
const DEFAULT: [&str; 14] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FSETID",
    "CAP_FOWNER",
    "CAP_MKNOD",
    "CAP_NET_RAW",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETFCAP",
    "CAP_SETPCAP",
    "CAP_NET_BIND_SERVICE",
    "CAP_SYS_CHROOT",
    "CAP_KILL",
    "CAP_AUDIT_WRITE",
];

/// The default set plus `add` minus `drop`; both may name `ALL`. `drop` wins over `add`, unless it names `ALL`, as in
/// Docker.
///
/// `available` is the daemon's own bounding set as a bit mask (`CapBnd` in `proc(5)`). If the daemon itself runs with fewer
/// capabilities, for example in a container, `ALL` and the default set are limited to these.
pub fn effective(add: &[String], drop: &[String], available: u64) -> Result<Capabilities> {
    let (add_all, add) = parse(add)?;
    let (drop_all, drop) = parse(drop)?;
    let has = |(number, name): &(u32, &'static str)| {
        let base = if drop_all { add_all } else { add_all || DEFAULT.contains(name) };
        let base = base && available & 1 << number != 0;
        (base || add.contains(name)) && !drop.contains(name)
    };
    let typed = |(_, name): (u32, &str)| name.trim_start_matches("CAP_").parse().map_err(|_| unknown(name));
    (0..).zip(ALL).filter(has).map(typed).collect()
}

fn unknown(name: &str) -> RuntimeError {
    RuntimeError::Invalid(format!("unknown capability: {name:?}"))
}

fn parse(names: &[String]) -> Result<(bool, Vec<&'static str>)> {
    let mut all = false;
    let mut known = Vec::new();
    for name in names {
        match capability::find(name) {
            Some(Capability::All) => all = true,
            Some(Capability::One(name)) => known.push(name),
            None => return Err(unknown(name)),
        }
    }
    Ok((all, known))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use oci_spec::runtime::Capability;

    use super::*;

    fn caps(add: &[&str], drop: &[&str]) -> Capabilities {
        let owned = |list: &[&str]| list.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        effective(&owned(add), &owned(drop), u64::MAX).unwrap()
    }

    #[test]
    fn sets_are_added_to_and_taken_from() {
        assert_eq!(caps(&[], &[]).len(), DEFAULT.len());
        assert!(caps(&["net_admin"], &[]).contains(&Capability::NetAdmin));
        assert!(!caps(&[], &["CAP_NET_RAW"]).contains(&Capability::NetRaw));
        assert_eq!(caps(&["NET_BIND_SERVICE"], &["ALL"]), [Capability::NetBindService].into());
        assert_eq!(caps(&["ALL"], &["SYS_MODULE"]).len(), ALL.len() - 1);
        assert!(effective(&["NOPE".to_owned()], &[], u64::MAX).is_err());
        let some = effective(&["ALL".to_owned()], &[], !(1 << 24)).unwrap();
        assert!(some.len() == ALL.len() - 1 && !some.contains(&Capability::SysResource), "{some:?}");
    }
}
