//! Judges rn on hosts whose routing is generated from a seed. The reference is a twin without rn, on which a plain program
//! listens and calls:
//!
//! * a published port answers every client that the twin's listener answers;
//! * a container reaches what the twin reaches, from the same address, and has the host's name servers;
//! * for the host's own programs and its guests, all is open and closed as on the twin;
//! * `doctor` names a rule for which that cannot hold, and no other.

mod setup;
mod world;

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};

pub use self::setup::Setup;
use self::{
    setup::{RULE_FOR_PORTS, Swarm},
    world::{PLAIN_PORT, World},
};
use crate::{
    Cluster, Host, Site,
    doctor::diagnose,
    image::IMAGE,
    lan,
    probe::{Answer, Http},
    wait,
};

/// How long a call may take. One that fails only for being slow is made again.
const CALL_TIME: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Machine {
    Host,
    Outside,
    Vpn,
    Guest,
}

/// The caller, its address unless it chooses one, and the address that it calls.
type Way = (Machine, Option<&'static str>, &'static str);

const SECOND_UPLINK: &str = "198.51.100.2";
/// The host's on the bridge of its guests.
const LINK_LOCAL: &str = "fe80::1";
const FAR4: Option<&str> = Some("203.0.113.9");
const FAR6: Option<&str> = Some("2001:db8:f::9");

const TO_HOST: [Way; 14] = [
    (Machine::Outside, FAR4, "192.0.2.2"),
    (Machine::Outside, FAR4, "198.51.100.2"),
    (Machine::Outside, FAR6, "2001:db8:a::2"),
    (Machine::Outside, FAR6, "2001:db8:b::2"),
    (Machine::Outside, None, "192.0.2.2"),
    (Machine::Outside, None, "198.51.100.2"),
    (Machine::Vpn, None, "100.64.0.2"),
    (Machine::Vpn, Some("100.99.0.9"), "100.64.0.2"),
    (Machine::Vpn, None, "fd7a::2"),
    (Machine::Guest, None, "192.168.122.1"),
    (Machine::Guest, None, "192.0.2.2"),
    (Machine::Guest, None, LINK_LOCAL),
    (Machine::Host, None, "127.0.0.1"),
    (Machine::Host, None, "198.51.100.2"),
];
const FROM_HOST: [&str; 6] =
    ["203.0.113.9", "2001:db8:f::9", "198.51.100.1", "100.99.0.9", "100.64.0.1", "192.168.122.2"];
const PAST_HOST: [Way; 7] = [
    (Machine::Outside, None, "192.168.122.2"),
    (Machine::Outside, None, "fd12::2"),
    (Machine::Vpn, None, "192.168.122.2"),
    (Machine::Guest, None, "203.0.113.9"),
    (Machine::Guest, None, "2001:db8:f::9"),
    (Machine::Guest, None, "192.168.122.3"),
    (Machine::Guest, None, "fd12::3"),
];

/// A container, or a task behind the routing mesh.
struct Workload {
    name: &'static str,
    port: u16,
    has_ipv6: bool,
    /// The host's address that its network gives to its connections.
    source: Option<&'static str>,
    /// `None` on another node.
    netns: Option<PathBuf>,
}

/// # Errors
/// The host with rn differs from its twin; says how, and after which change.
pub fn judge(setup: &Setup) -> Result<()> {
    let nodes = if setup.swarm == Swarm::TaskOnAnotherNode { 2 } else { 1 };
    let (mut cluster, twin) =
        (Cluster::at(Site::Lan, nodes, Host::new)?, Cluster::at(Site::Lan, 1, Host::new)?);
    let ours = World::around(cluster.manager().ns.clone())?;
    let reference = World::around(twin.manager().ns.clone())?;
    let apply = |change| [&ours, &reference].into_iter().try_for_each(|world| world.apply(change));
    setup.before_start.iter().try_for_each(apply)?;
    let mount = format!("mount --bind {} /etc/resolv.conf && exec \"$@\"", ours.resolv_conf.path().display());
    cluster.hosts[0].wrapper = ["unshare", "--mount", "sh", "-c", &mount, "sh"].map(str::to_owned).into();
    cluster.hosts.iter_mut().try_for_each(Host::start)?;
    let workloads = start_workloads(&cluster, setup.swarm)?;
    let excused = setup.has(&RULE_FOR_PORTS).then_some(SECOND_UPLINK);
    let agree = |moment: &str| {
        let agreed = wait::until("both hosts agree", wait::SHORT, || {
            compare(&ours, &reference, &workloads, excused)?;
            compare_resolvers(cluster.manager(), &ours)
        });
        agreed.with_context(|| format!("{setup}\nafter {moment}"))
    };
    agree("the start")?;
    for change in &setup.while_running {
        apply(change)?;
        agree(change.name)?;
    }
    let judged = wait::until("doctor names the rules that are not followed", wait::LONG, || {
        let mut findings = diagnose(cluster.manager())?.findings;
        findings.retain(|finding| finding["Code"] == "rule-not-followed");
        let is_named = |finding: &serde_json::Value| finding.to_string().contains("priority 310");
        ensure!(findings.iter().all(is_named) && findings.is_empty() == excused.is_none(), "{findings:?}");
        Ok(())
    });
    judged.with_context(|| setup.to_string())
}

/// Only a container on the default bridge asks the host's servers by itself.
fn compare_resolvers(host: &Host, world: &World) -> Result<()> {
    let wanted = fs::read_to_string(world.resolv_conf.path())?;
    for (container, first_word) in
        [("on-bridge", "nameserver"), ("on-bridge", "search"), ("on-dual", "search")]
    {
        let found = host.exec(container, &["cat", "/etc/resolv.conf"])?;
        let lines = |text: &str| text.lines().filter(|line| line.starts_with(first_word)).collect::<String>();
        ensure!(wanted.is_empty() || lines(&found) == lines(&wanted), "{container} has\n{found}");
    }
    Ok(())
}

fn start_workloads(cluster: &Cluster, swarm: Swarm) -> Result<Vec<Workload>> {
    let host = cluster.manager();
    let netns = |container: &str| {
        let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", container])?;
        anyhow::Ok(Some(PathBuf::from(format!("/proc/{pid}/ns/net"))))
    };
    cluster.import()?;
    host.rnctl(&["network", "create", "--ipv6", "dual"])?;
    let own_source = format!("--opt=com.docker.network.host_ipv4={SECOND_UPLINK}");
    host.rnctl(&["network", "create", &own_source, "second"])?;
    let mut workloads = Vec::new();
    for (name, port, has_ipv6, source) in [
        ("bridge", 8080, false, None),
        ("dual", 8081, true, None),
        ("second", 8083, false, Some(SECOND_UPLINK)),
    ] {
        let publish = format!("{port}:80");
        let named = format!("--name=on-{name}");
        let id =
            host.rnctl(&["run", "-d", &named, "--network", name, "-p", &publish, IMAGE, "/bin/rn-testd"])?;
        workloads.push(Workload { name, port, has_ipv6, source, netns: netns(&id)? });
    }
    if swarm != Swarm::None {
        cluster.form(1)?;
        let role = if swarm == Swarm::TaskHere { "node.role==manager" } else { "node.role==worker" };
        cluster.service(&["--name", "mesh", "--constraint", role, "-p", "8082:80"])?;
        cluster.wait_running("mesh", 1)?;
        let netns = if swarm == Swarm::TaskHere { netns(&cluster.container(host, "mesh")?)? } else { None };
        workloads.push(Workload { name: "mesh", port: 8082, has_ipv6: true, source: None, netns });
    }
    Ok(workloads)
}

/// A call in the world with rn, and the one in the twin's that it is compared with.
struct Check {
    what: String,
    ours: Call,
    reference: Call,
    rule: Rule,
}

enum Rule {
    /// If the reference is answered, so is ours.
    Answered,
    /// And its server sees the same client.
    AnsweredAlike,
    /// And otherwise it is not.
    Same,
}

/// Published ports need not answer at the address `excused`.
fn compare(ours: &World, reference: &World, workloads: &[Workload], excused: Option<&str>) -> Result<()> {
    ours.advertise()?;
    reference.advertise()?;
    let from_host = FROM_HOST.map(|to| (Machine::Host, None, to));
    let mut checks = Vec::new();
    for way in TO_HOST.into_iter().chain(from_host).chain(PAST_HOST) {
        let plain = |world| Call::new(world, way, PLAIN_PORT);
        let mut check = |what: &str, ours, reference, rule| {
            checks.push(Check { what: format!("{what} {way:?}"), ours, reference, rule });
        };
        check("without containers", plain(ours)?, plain(reference)?, Rule::Same);
        for workload in workloads.iter().filter(|workload| workload.has_ipv6 || !way.2.contains(':')) {
            let name = workload.name;
            // The mesh has no relay, and a link-local client cannot be forwarded.
            let is_excused = excused == Some(way.2) || name == "mesh" && way.2 == LINK_LOCAL;
            if TO_HOST.contains(&way) && !is_excused {
                check(
                    &format!("to {name}"),
                    Call::new(ours, way, workload.port)?,
                    plain(reference)?,
                    Rule::Answered,
                );
            } else if let Some(netns) = workload.netns.clone().filter(|_| from_host.contains(&way)) {
                let bound = Call::new(reference, (Machine::Host, workload.source, way.2), PLAIN_PORT)?;
                check(&format!("from {name}"), Call { netns, ..plain(ours)? }, bound, Rule::AnsweredAlike);
            }
        }
    }
    let faults: Vec<String> = thread::scope(|scope| {
        let running = Vec::from_iter(checks.iter().map(|check| scope.spawn(|| check.fault())));
        running.into_iter().filter_map(|thread| thread.join().unwrap_or(Some("a panic".to_owned()))).collect()
    });
    ensure!(faults.is_empty(), "\n{}", faults.join("\n"));
    Ok(())
}

impl Check {
    fn fault(&self) -> Option<String> {
        let (reference, ours) = (self.reference.client_seen(), self.ours.client_seen());
        let holds = match self.rule {
            Rule::Answered => reference.is_none() || ours.is_some(),
            Rule::AnsweredAlike => reference.is_none() || ours == reference,
            Rule::Same => ours == reference,
        };
        (!holds).then(|| format!("{}: seen as {ours:?}, on the twin as {reference:?}", self.what))
    }
}

struct Call {
    netns: PathBuf,
    from: Option<IpAddr>,
    to: SocketAddr,
}

impl Call {
    fn new(world: &World, (caller, from, to): Way, port: u16) -> Result<Self> {
        let netns = match caller {
            Machine::Host => world.host.path(),
            Machine::Outside => world.outside.path(),
            Machine::Vpn => world.vpn.path(),
            Machine::Guest => world.guest.path(),
        };
        Ok(Self { netns, from: from.map(str::parse).transpose()?, to: SocketAddr::new(to.parse()?, port) })
    }

    /// `None` if there is no answer.
    fn client_seen(&self) -> Option<IpAddr> {
        let call = || {
            let mut to = self.to;
            if let SocketAddr::V6(to) = &mut to
                && to.ip().is_unicast_link_local()
            {
                to.set_scope_id(nix::net::if_::if_nametoindex("eth0")?);
            }
            Answer::parse(&Http::connect_as(self.from, to, CALL_TIME)?.get("/", false)?.0)
        };
        lan::enter(&self.netns, call).ok()?.ok().map(|answer| answer.client)
    }
}
