//! Lets the members ask for names, and compares the answers and the upstream server's record with the model.

use std::{fs, net::SocketAddr};

use anyhow::{Context, Result, ensure};

use super::{
    calls::Protocol,
    model::{self, Verdict},
    outside,
    packets::{self, Demand},
    probes::{Caller, Probe, Target},
    scene::Answer,
    upstream::{CHANGING, ZONE},
    world::World,
};
use crate::{
    bench::queries::{self, Reply, Type},
    chaos::dice::Dice,
    lan, wait,
};

/// It is asked for without the resolver.
const DIRECT: &str = "direct.example";

/// Each member asks for some of the names, so that the addresses of the others stay closed to it.
pub fn compare(world: &mut World, dice: &mut Dice) -> Result<()> {
    for member in 0..world.scene.members.len() {
        let name = world.scene.members[member].name;
        if !has_way_to_upstream(world, member) {
            continue;
        }
        world.upstream.take_questions();
        ask_directly(world, member)?;
        for asked in dice.sample(ZONE.iter().map(|record| record.name).chain([CHANGING]), 3) {
            for v4 in [true, false] {
                ask(world, member, asked, v4, dice).with_context(|| format!("{name} asks for {asked}"))?;
            }
        }
        let is_forbidden = |asked: &String| match asked.as_str() {
            DIRECT => !may_call_upstream(world, member),
            _ => asked.ends_with(".example") && !model::may_ask(&world.policy.rules[member], asked),
        };
        let forbidden: Vec<String> =
            world.upstream.take_questions().into_iter().filter(is_forbidden).collect();
        ensure!(
            forbidden.is_empty(),
            "{name} may not ask for {forbidden:?}, but the upstream server was asked"
        );
    }
    Ok(())
}

/// The servers of `--dns` are asked from the container's own namespace.
fn has_way_to_upstream(world: &World, member: usize) -> bool {
    let (server, egress) = (world.upstream.addr, &world.policy.rules[member].egress);
    let has_source = egress.is_empty() || egress.iter().any(|addr| addr.is_ipv4() == server.is_ipv4());
    has_source && world.scene.containers[member].way_out.like(server).is_some()
}

fn may_call_upstream(world: &World, member: usize) -> bool {
    let (caller, to) = (Caller::Member(member), world.upstream.addr);
    let probe = Probe { caller, source: None, target: Target::Outside, to, protocol: Protocol::Udp };
    !model::verdicts(&world.scene, &[&world.policy], &probe).contains(&Verdict::Refused)
}

/// That the resolver may reach the upstream server must not open it to the container's programs.
fn ask_directly(world: &World, member: usize) -> Result<()> {
    // Only the server's record tells whether it has arrived.
    lan::enter(&world.scene.containers[member].ns(), || {
        drop(queries::send(world.upstream.addr, DIRECT, Type::A))
    })
}

fn ask(world: &mut World, member: usize, name: &'static str, v4: bool, dice: &mut Dice) -> Result<()> {
    let container = &world.scene.containers[member];
    let settings = fs::read_to_string(container.process.join("root/etc/resolv.conf"))?;
    let server =
        settings.lines().find_map(|line| line.strip_prefix("nameserver ")).context("no name server")?;
    let (server, kind) = (SocketAddr::new(server.parse()?, 53), if v4 { Type::A } else { Type::Aaaa });
    let spelled = if dice.one_in(4) { name.to_uppercase() } else { name.to_owned() };
    let reply = wait::until(&format!("{server} answers"), wait::SHORT, || {
        lan::enter(&container.ns(), || queries::reply(server, &spelled, kind))?.and_then(|reply| {
            ensure!(reply != Reply::Failure, "it has failed");
            Ok(reply)
        })
    })?;
    let is_allowed = model::may_ask(&world.policy.rules[member], name);
    let Reply::Addresses(addrs) = reply else {
        ensure!(!is_allowed, "it is allowed, but does not exist");
        return Ok(());
    };
    ensure!(is_allowed && !addrs.is_empty(), "it is allowed: {is_allowed}, and has the addresses {addrs:?}");
    let caller = Caller::Member(member);
    let mut probes =
        Vec::from_iter(addrs.iter().flat_map(|addr| caller.to(Target::Outside, *addr, &outside::PORTS)));
    probes.retain(|probe| container.way_out.like(probe.to).is_some());
    world.scene.answers[member].extend(addrs.into_iter().map(|addr| Answer {
        name,
        addr,
        may_be_forgotten: false,
    }));
    // The addresses have to be in the kernel before the answer is there.
    packets::compare(world, caller, probes.into_iter(), Demand::Now)
}
