//! firewalld's zones. It owns its table, so that the kernel lets nobody else change that, and is asked over D-Bus instead.
//!
//! The calls are made by systemd's `busctl`, which takes milliseconds. `firewall-cmd` takes up to a second for each.

use std::{collections::BTreeMap, time::Instant};

use super::{error::Cause, linux::Namespace, nft, program::run};

/// The name of its table, of the family `inet`.
pub const TABLE: &str = "firewalld";
/// The zone of Docker's bridges. What an administrator has configured for it applies to ours too.
pub const DOCKER_ZONE: &str = "docker";
/// The zone that accepts everything, and that every firewalld has.
pub const TRUSTED_ZONE: &str = "trusted";

const NAME: &str = "org.fedoraproject.FirewallD1";
const ZONE_INTERFACE: &str = "org.fedoraproject.FirewallD1.zone";
const PATH: &str = "/org/fedoraproject/FirewallD1";

/// The zones in firewalld's running configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Zones {
    /// [`DOCKER_ZONE`] exists.
    pub has_docker: bool,
    /// The zone of each interface that has one.
    pub of_links: BTreeMap<String, String>,
}

/// firewalld's last answer. It cannot change zones without changing its table, so it is only asked again after that.
#[derive(Debug)]
pub(super) struct Asked {
    transactions: u32,
    zones: Result<Zones, String>,
    /// When a call that has failed is repeated: so late that waiting for a firewalld that hangs takes a tenth of the time.
    again: Instant,
}

/// The zones, or why firewalld does not tell them.
pub(super) fn observe(ns: &Namespace, last: &mut Option<Asked>) -> Result<Result<Zones, String>, Cause> {
    let (transactions, began) = (nft::foreign_transactions(ns)?, Instant::now());
    let holds =
        |last: &Asked| last.transactions == transactions && (last.zones.is_ok() || began < last.again);
    let asked = last.take().filter(holds).unwrap_or_else(|| {
        let zones = zones(ns).map_err(|cause| cause.to_string());
        Asked { transactions, zones, again: began + 10 * began.elapsed() }
    });
    Ok(last.insert(asked).zones.clone())
}

fn zones(ns: &Namespace) -> Result<Zones, Cause> {
    // All the strings of an answer, which `busctl` prints in quotes.
    let ask = |method: &[&str]| -> Result<Vec<String>, Cause> {
        let answer = call(ns, "--timeout=5", &[&[PATH, ZONE_INTERFACE], method].concat())?;
        Ok(answer.split('"').skip(1).step_by(2).map(str::to_owned).collect())
    };
    let (all, active) = (ask(&["getZones"])?, ask(&["getActiveZones"])?);
    let mut of_links = BTreeMap::new();
    for zone in all.iter().filter(|zone| active.contains(zone)) {
        of_links.extend(ask(&["getInterfaces", "s", zone])?.into_iter().map(|link| (link, zone.clone())));
    }
    Ok(Zones { has_docker: all.iter().any(|zone| zone == DOCKER_ZONE), of_links })
}

/// Creates [`DOCKER_ZONE`], which accepts everything, and the policy that lets other zones forward to it. Both can only be added
/// to the permanent configuration, so firewalld is reloaded.
pub(super) fn add_docker_zone(ns: &Namespace) -> Result<(), Cause> {
    let (path, interface) = (format!("{PATH}/config"), format!("{NAME}.config"));
    for definition in [
        format!("addZone2 sa{{sv}} {DOCKER_ZONE} 1 target s ACCEPT"),
        format!(
            "addPolicy sa{{sv}} docker-forwarding 3 target s ACCEPT ingress_zones as 1 ANY egress_zones as 1 \
             {DOCKER_ZONE}"
        ),
    ] {
        let words: Vec<&str> = [path.as_str(), &interface].into_iter().chain(definition.split(' ')).collect();
        change(ns, &words, &["NAME_CONFLICT"])?;
    }
    change(ns, &[PATH, NAME, "reload"], &[])
}

/// Adds an interface to a zone, until firewalld reloads or ends.
pub(super) fn join(ns: &Namespace, zone: &str, link: &str) -> Result<(), Cause> {
    change(ns, &[PATH, ZONE_INTERFACE, "addInterface", "ss", zone, link], &["ZONE_ALREADY_SET"])
}

/// Removes an interface from a zone.
pub(super) fn leave(ns: &Namespace, zone: &str, link: &str) -> Result<(), Cause> {
    change(ns, &[PATH, ZONE_INTERFACE, "removeInterface", "ss", zone, link], &["UNKNOWN_INTERFACE"])
}

/// `fine`: firewalld's codes for errors that mean that there was nothing left to do.
fn change(ns: &Namespace, words: &[&str], fine: &[&str]) -> Result<(), Cause> {
    match call(ns, "--timeout=30", words) {
        Err(Cause::Program { said, .. }) if fine.iter().any(|code| said.contains(code)) => Ok(()),
        done => done.map(drop),
    }
}

/// `words`: object, interface, method, and its signature and arguments.
fn call(ns: &Namespace, timeout: &str, words: &[&str]) -> Result<String, Cause> {
    // A firewalld that the administrator has stopped stays so.
    let options = ["--system", "--auto-start=no", timeout, "call", "--", NAME];
    run(ns, "busctl", &[&options, words].concat(), "")
}
