//! Whether the daemons' memory, descriptors and threads stay level while objects are created and removed.
//!
//! The baseline is the second quarter of the run. A manager needs some 250 cycles before its store's write buffers are full and it
//! has taken a snapshot, so a short run shows growth.
//!
//! `make bench BENCHES=cycles` takes an hour, or `MINUTES`. Therefore it is not among the benchmarks that run by default.

use std::{
    fs,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    bench::{
        self, memory,
        table::{Aim, Samples, Table, Unit},
    },
    image::IMAGE,
    wait,
};

const MANAGERS: usize = 3;
const PORT: u16 = 8080;

/// What a daemon holds between two cycles.
struct Held {
    anonymous: u64,
    descriptors: u64,
    threads: u64,
}

impl Held {
    fn by(host: &Host) -> Result<Self> {
        let pid = host.pid().context("the daemon runs")?;
        let count = |dir: &str| anyhow::Ok(fs::read_dir(format!("/proc/{pid}/{dir}"))?.count() as u64);
        Ok(Self { anonymous: memory::of(pid)?.anonymous, descriptors: count("fd")?, threads: count("task")? })
    }
}

fn main() -> ExitCode {
    bench::run("Cycles of creating and removing", run)
}

fn run() -> Result<()> {
    let minutes: u32 = std::env::var("MINUTES").map_or(Ok(60), |text| text.parse()).context("MINUTES")?;
    let cluster = Cluster::managed(MANAGERS, MANAGERS + 1)?;
    cluster.import()?;
    let end = Instant::now() + Duration::from_secs(60) * minutes;
    let mut history: Vec<Vec<Held>> = Vec::new();
    while Instant::now() < end || history.len() < 4 {
        let number = history.len();
        cycle(&cluster, number).with_context(|| format!("cycle {number}"))?;
        let held = cluster.hosts.iter().map(Held::by).collect::<Result<Vec<_>>>()?;
        if number.is_multiple_of(20) {
            let sizes: Vec<_> = held.iter().map(|held| Unit::Bytes.show(held.anonymous as f64)).collect();
            println!("  after cycle {number}: {}", sizes.join(", "));
        }
        history.push(held);
    }

    let quarter = history.len() / 4;
    let (early, late) = (&history[quarter..2 * quarter], &history[history.len() - quarter..]);
    let figures: [(&str, Unit, fn(&Held) -> u64); 3] = [
        ("anonymous memory", Unit::Bytes, |held| held.anonymous),
        ("descriptors", Unit::Count, |held| held.descriptors),
        ("threads", Unit::Count, |held| held.threads),
    ];
    let mut table = Table::new();
    for (what, unit, of) in figures {
        for (k, host) in cluster.hosts.iter().enumerate() {
            let samples = |cycles: &[Vec<Held>]| {
                let mut samples = Samples::new(unit);
                cycles.iter().for_each(|held| samples.push(of(&held[k]) as f64));
                samples
            };
            let role = if k < MANAGERS { "manager" } else { "worker" };
            let what = format!("{}, {role}: {what}, last quarter", host.name);
            table.beside(&what, &samples(late), "second quarter", &samples(early), Aim::AtMost(1.1));
        }
    }
    table.note(&format!("{} cycles in {minutes} minutes", history.len()));
    table.end();
    Ok(())
}

/// Creates objects of each kind, uses them and removes them. Their names are new each time, so that no entry is reused.
fn cycle(cluster: &Cluster, n: usize) -> Result<()> {
    let (manager, host) = (&cluster.hosts[n % MANAGERS], &cluster.hosts[n % cluster.hosts.len()]);
    let on = |host: &Host, line: String| Client::Rnctl.run(host, &line);
    on(manager, format!("network create -d overlay --attachable app{n}"))?;
    on(manager, format!("secret create key{n} /etc/hostname"))?;
    on(manager, format!("config create settings{n} /etc/hostname"))?;
    let uses = format!("--network app{n} --secret key{n} --config settings{n} --publish {PORT}:80");
    on(manager, format!("service create -d --name web{n} --replicas 4 {uses} {IMAGE} rn-testd"))?;
    cluster.wait_running(&format!("web{n}"), 4)?;
    cluster.wait_answers(PORT)?;

    on(host, format!("network create local{n}"))?;
    on(host, format!("run -d --name tool{n} --network local{n} -v data{n}:/data -p 80 {IMAGE} rn-testd"))?;
    on(host, format!("network connect app{n} tool{n}"))?;
    wait::until("the container reaches the service", wait::SHORT, || {
        on(host, format!("exec tool{n} rn-testd get web{n}:80"))
    })?;
    on(manager, format!("service logs web{n}"))?;

    on(host, format!("rm -f tool{n}"))?;
    on(host, format!("volume rm data{n}"))?;
    on(host, format!("network rm local{n}"))?;
    on(manager, format!("service rm web{n}"))?;
    wait::until("all containers are gone", wait::LONG, || {
        cluster.hosts.iter().try_for_each(|host| {
            let left = host.rnctl(&["ps", "-aq"])?;
            ensure!(left.is_empty(), "{}: {left}", host.name);
            Ok(())
        })
    })?;
    on(manager, format!("secret rm key{n}"))?;
    on(manager, format!("config rm settings{n}"))?;
    wait::until("the network is unused", wait::SHORT, || on(manager, format!("network rm app{n}"))).map(drop)
}
