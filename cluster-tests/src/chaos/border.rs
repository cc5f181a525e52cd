//! A restricted service whose tasks keep calling the outside, and a client that keeps calling a port that is closed to it.
//!
//! The only rules that change are those for [`CHANGING`], so the other packets are forbidden or allowed at every moment.

use std::{
    net::{IpAddr, SocketAddr},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use super::{
    dice::Dice,
    ledger::Value,
    plan::Step,
    roster::{HostId, Roster},
    survey::Survey,
    workload::{Change, Reach, service_writes},
    world::World,
};
use crate::{
    Cluster,
    borders::{
        calls::{self, Call, Outcome, Protocol},
        receiver::{Arrival, Arrivals, Receiver},
    },
    image::IMAGE,
    lan, wait,
};

const SERVICE: &str = "restricted";
const REPLICAS: usize = 2;
/// Ports of the outside.
const ALLOWED: u16 = 7001;
const FORBIDDEN: u16 = 7002;
const CHANGING: u16 = 7003;
/// Published ports: for the subnets of all sites' clients, and for others.
const OPEN: u16 = 8997;
const CLOSED: u16 = 8998;
const PERIOD: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(1);

/// Now and then a change of the rules. Pure, and with dice of its own, like the chores.
pub fn next(dice: &mut Dice, reaches: Vec<Reach>) -> Option<Step> {
    let reach = dice.pick(reaches).filter(|_| dice.one_in(5))?;
    let changing = if dice.one_in(2) { format!(",any:{CHANGING}") } else { String::new() };
    let rules = format!("rn.allow-to=any:{ALLOWED},any:{ALLOWED}/udp{changing}");
    let clients = format!("rn.publish.{CLOSED}=from=203.0.113.{}", dice.below(256));
    let line = format!("service update -d --label-add {rules} --label-add {clients} {SERVICE}");
    Some(Step::Change(reach.change(line, [])))
}

/// The outside's part. It ends when the value is dropped. Each message has the number of its port.
pub struct Border {
    server: IpAddr,
    arrivals: Arrivals,
    _receiver: Receiver,
    _stop: mpsc::Sender<()>,
}

impl Border {
    pub fn watch(cluster: &Cluster) -> Result<Self> {
        // Behind a router, an overlay may hide the client.
        let (ns, server) = match cluster.lan.router() {
            Some(router) => (router, cluster.lan.gateways().0.into()),
            None => (&cluster.client, cluster.client_port.first_addr()),
        };
        let arrivals = Arrivals::default();
        let receiver = Receiver::start(&ns.path(), &[ALLOWED, FORBIDDEN, CHANGING], &arrivals)?;
        let (stop, stopped) = mpsc::channel();
        let (client, closed, answered) =
            (cluster.client.path(), cluster.everywhere(CLOSED), arrivals.clone());
        let keep_calling = move || {
            while stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                if call(&closed, &Protocol::BOTH, PERIOD).is_ok_and(|all| all.contains(&Outcome::Answered)) {
                    answered.lock().push(Arrival::now(CLOSED.into(), None));
                }
            }
        };
        thread::spawn(move || lan::enter(&client, keep_calling));
        Ok(Self { server, arrivals, _receiver: receiver, _stop: stop })
    }

    pub fn creation(&self) -> Change {
        let forbidden = SocketAddr::new(self.server, FORBIDDEN);
        let line = format!(
            "service create -q --name {SERVICE} --replicas {REPLICAS} -e REVISION=0 -e CALL_PAUSE_MS=10 \
             -e CALL_AT_START={forbidden}={FORBIDDEN},{forbidden}/udp={FORBIDDEN} \
             --allow-to any:{ALLOWED} --allow-to any:{ALLOWED}/udp \
             --publish published={OPEN},target=80,from=10.0.0.0/8,from=fd77::/16 \
             --publish published={CLOSED},target=80,from=203.0.113.0/24 \
             --publish published={CLOSED},target=80,protocol=udp,from=none \
             --restart-delay 200ms --stop-grace-period 2s --no-resolve-image {IMAGE} rn-testd"
        );
        let writes = service_writes(SERVICE, Value::Number(REPLICAS), Value::Number(0)).into();
        Change { host: HostId(0), line, input: String::new(), writes }
    }

    pub fn nothing_forbidden_has_arrived(&self) -> Result<()> {
        let arrivals = std::mem::take(&mut *self.arrivals.lock());
        let is_forbidden =
            |arrival: &&Arrival| [FORBIDDEN, CLOSED].map(usize::from).contains(&arrival.number);
        let forbidden = Vec::from_iter(arrivals.iter().filter(is_forbidden));
        let (Some(first), Some(last)) = (forbidden.first(), forbidden.last()) else { return Ok(()) };
        anyhow::bail!(
            "violated: no forbidden packet passes at any moment\n  {} from {} to {}, the first to port {}, from {:?}",
            forbidden.len(),
            first.at,
            last.at,
            first.number,
            first.source
        )
    }

    /// For a swarm that has converged.
    pub fn allowed_packets_arrive(&self, world: &World, roster: &Roster) -> Result<()> {
        wait::until("violated: the rules are those of the service", wait::LONG, || {
            let service = world.get(world.any_manager()?, &format!("/services/{SERVICE}"))?;
            let rules = service["Spec"]["Labels"]["rn.allow-to"].as_str().context("it has no rules")?;
            let changing =
                if rules.contains(&CHANGING.to_string()) { Outcome::Answered } else { Outcome::Refused };
            for task in Survey::take(world, roster)?.tasks_of(SERVICE) {
                let at = |port| [SocketAddr::new(self.server, port)];
                task.enter(|| expect(&at(ALLOWED), &Protocol::BOTH, Outcome::Answered))?
                    .context(task.to_string())?;
                task.enter(|| expect(&at(CHANGING), &[Protocol::Tcp], changing))?
                    .context(task.to_string())?;
            }
            for (port, outcome) in [(OPEN, Outcome::Answered), (CLOSED, Outcome::Refused)] {
                let entries = Vec::from_iter(
                    roster.members().into_iter().flat_map(|host| world.host(host).in_mesh(port)),
                );
                world.cluster.client.enter(|| expect(&entries, &[Protocol::Tcp], outcome))??;
            }
            Ok(())
        })
    }

    /// `doctor` would tell of its refusals.
    pub fn remove_service(&self, world: &World) -> Result<()> {
        wait::until(&format!("{SERVICE} is gone"), wait::LONG, || {
            let removed = world.rnctl(world.any_manager()?, &format!("service rm {SERVICE}"));
            removed
                .map(drop)
                .or_else(|error| if error.to_string().contains("not found") { Ok(()) } else { Err(error) })
        })
    }
}

fn call(addrs: &[SocketAddr], protocols: &[Protocol], patience: Duration) -> Result<Vec<Outcome>> {
    let mut calls = Vec::new();
    for addr in addrs {
        for protocol in protocols {
            calls.push(Call::open(*protocol, None, *addr, addr.port().into())?);
        }
    }
    calls::exchange(&mut calls, patience)?;
    Ok(calls.iter().map(|call| call.outcome).collect())
}

fn expect(addrs: &[SocketAddr], protocols: &[Protocol], wanted: Outcome) -> Result<()> {
    let outcomes = call(addrs, protocols, PATIENCE * wait::patience())?;
    ensure!(
        outcomes.iter().all(|outcome| *outcome == wanted),
        "{addrs:?} by {protocols:?} are {outcomes:?}, not {wanted:?}"
    );
    Ok(())
}
