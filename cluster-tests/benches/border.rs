//! What `--allow-to` and `from=` cost: swarms without rules, with one and with 1,000 of each kind, alternately.
//!
//! The rule that matches is the last one. A second swarm without rules shows how much equal swarms differ. Each name is asked once,
//! and has an address that no other has, so each answer changes the kernel.
//!
//! `make bench BENCHES=border`

use std::{
    cell::Cell,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    process::ExitCode,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host, Site,
    bench::{
        self,
        connections::{Place, Route},
        paths::{in_turn, path},
        queries::{self, Type},
        table::{Aim, Table, Unit},
        task::Task,
    },
    borders::{
        outside,
        upstream::{CHANGING, Upstream},
    },
};

/// Many short rounds, so that the median is one that nothing has disturbed.
const ROUNDS: usize = 300;
/// In each swarm.
const RULES: [u16; 4] = [0, 0, 1, 1000];
const PORT: u16 = 81;
/// In seconds.
const MOST_DELAY: f64 = 1e-3;

fn main() -> ExitCode {
    bench::run("Rules at the border", run)
}

fn run() -> Result<()> {
    let swarms = [Swarm::new(RULES[0])?, Swarm::new(RULES[1])?, Swarm::new(RULES[2])?, Swarm::new(RULES[3])?];
    let figures: [(&str, Unit, fn(&Swarm) -> Result<f64>); 3] = [
        ("new connections out of a task", Unit::Rate, |swarm| swarm.way_out.rate()),
        ("new connections to a published port", Unit::Rate, |swarm| swarm.way_in.rate()),
        ("the first question for a name", Unit::Time, Swarm::first_question),
    ];
    let mut table = Table::new();
    for (what, unit, measure) in figures {
        let paths = swarms.each_ref().map(|swarm| path(what, move || measure(swarm)));
        let [[none], [again], [one], [many]] = in_turn([unit], ROUNDS, paths)?;
        let aim = if unit == Unit::Rate { Aim::Share(0.97) } else { Aim::Below(none.median() + MOST_DELAY) };
        table.beside(&format!("{what}, one rule"), &one, "no rules", &none, aim);
        table.beside(&format!("{what}, 1,000 rules"), &many, "no rules", &none, aim);
        table.note(&format!(
            "another swarm without rules: {:+.1} %",
            100.0 * (again.median() / none.median() - 1.0)
        ));
    }
    table.end();
    Ok(())
}

struct Swarm {
    way_out: Route,
    way_in: Route,
    asker: Place,
    questions: Cell<usize>,
    _upstream: Upstream,
    _cluster: Cluster,
}

impl Swarm {
    fn new(rules: u16) -> Result<Self> {
        let mut cluster = Cluster::at(Site::Lan, 1, Host::new)?;
        outside::set_up(&cluster)?;
        let upstream = Upstream::start(&mut cluster)?;
        cluster.hosts[0].flags.push("--listen-timeout=0s".into());
        cluster.hosts[0].start()?;
        cluster.form(1)?;
        cluster.import()?;
        let host = cluster.manager();
        host.rnctl(&["network", "create", "-d", "overlay", "app"])?;

        // No two of these subnets can be merged.
        let subnet =
            |n: u16| format!("{}/25", Ipv4Addr::new(100, 64 + n.to_be_bytes()[0], n.to_be_bytes()[1], 0));
        let server = SocketAddr::new(outside::address(outside::MACHINES[0], true), PORT);
        let label = |key: &str, other: &dyn Fn(u16) -> String, matching: String| {
            let all: Vec<String> = (1..rules).map(other).chain([matching]).collect();
            (rules > 0).then(|| format!("--label={key}={}", all.join(",")))
        };
        let task = |name: &str, flags: &[Option<String>]| {
            let flags = flags.iter().flatten().map(String::as_str);
            cluster
                .service(&Vec::from_iter(["--name", name, "--network", "app"].into_iter().chain(flags)))?;
            cluster.wait_running(name, 1)?;
            Place::of(&Task::of(&cluster, host, name, "app")?)
        };
        let caller = task(
            "caller",
            &[label("rn.allow-to", &|n| format!("{}:{}", subnet(n), 1000 + n), server.to_string())],
        )?;
        let name = |n: u16| format!("{}name{n}.example", if n.is_multiple_of(2) { "*." } else { "" });
        let asker = task("asker", &[label("rn.allow-to", &name, format!("*.{CHANGING}:{PORT}"))])?;
        let client = format!("from={}", cluster.client_port.v4);
        let from = label(&format!("rn.publish.{PORT}"), &|n| format!("from={}", subnet(n)), client);
        let web = task("web", &[Some(format!("--publish={PORT}:{PORT}")), from])?;
        host.rnctl(&["wait", "--converged"])?;

        let outside = Place::outside(&cluster)?;
        let way_out = Route { from: caller, to: server, server: outside.listen(PORT)? };
        let way_in = Route { from: outside, to: SocketAddr::new(host.v4(), PORT), server: web.listen(PORT)? };
        let other = SocketAddr::new(outside::address(outside::MACHINES[1], true), PORT);
        for place in [&way_out.from, &asker] {
            let is_restricted = place.enter(|| Ok(TcpStream::connect(other).is_err()))?;
            ensure!(is_restricted == (rules > 0), "with {rules} rules, {other} is refused: {is_restricted}");
            if !is_restricted {
                way_out.server.accept()?;
            }
        }
        Ok(Self { way_out, way_in, asker, questions: Cell::new(0), _upstream: upstream, _cluster: cluster })
    }

    /// Seconds until the answer is there.
    fn first_question(&self) -> Result<f64> {
        let name = format!("name{}.{CHANGING}", self.questions.replace(self.questions.get() + 1));
        let server = &self.way_out.server;
        self.asker.enter(|| {
            let start = Instant::now();
            let addrs = queries::addresses(Task::RESOLVER, &name, Type::A)?;
            let time = start.elapsed();
            let addr = *addrs.first().with_context(|| format!("{name} has no address"))?;
            let _client = TcpStream::connect((addr, PORT)).with_context(|| format!("{name} at {addr}"))?;
            server.accept()?;
            Ok(time.as_secs_f64())
        })
    }
}
