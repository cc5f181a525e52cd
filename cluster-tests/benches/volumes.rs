//! How long a volume takes to move, how long its service is away, and what that costs in memory.
//!
//! The baseline is `tar | tar` between the same two hosts, whose link is limited to `MBIT` (1000). The volume
//! is one file of `MEGABYTES` (1024), to which a task writes a page ten times a second.

use std::{
    fs,
    net::{SocketAddr, TcpListener, TcpStream},
    os::fd::OwnedFd,
    path::Path,
    process::{Command, ExitCode},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::{
        self, memory,
        table::{Aim, Samples, Table, Unit},
    },
    host::timed,
    image::IMAGE,
    lan::run,
    wait,
};

/// Notes the machine's uptime with each write, and stops without delay. Its argument is the number of pages.
const DATABASE: &str = r#"trap exit TERM
    while :; do
        busybox dd if=/dev/urandom of=/data/table bs=8k count=1 seek=$(((RANDOM * 32768 + RANDOM) % $1)) conv=notrunc 2>/dev/null
        cat /proc/uptime >>/data/beats
        sleep 0.1 & wait
    done"#;
const ROUNDS: usize = 3;

fn main() -> ExitCode {
    bench::run("Moving a volume", measure)
}

struct Figures {
    baseline: Samples,
    whole: Samples,
    away: Samples,
    memory: Samples,
}

fn measure() -> Result<()> {
    let megabytes = bench::size("MEGABYTES", 1024);
    let small = figures(megabytes.div_ceil(8))?;
    let large = figures(megabytes)?;
    let mut table = Table::new();
    table.beside(
        &format!("move of {megabytes} MiB"),
        &large.whole,
        "tar | tar",
        &large.baseline,
        Aim::AtMost(1.5),
    );
    table.beside("its service is away", &large.away, "tar | tar", &large.baseline, Aim::AtMost(0.1));
    table.beside(
        "anonymous memory of a daemon",
        &large.memory,
        "an eighth of the size",
        &small.memory,
        Aim::AtMost(1.2),
    );
    table.end();
    Ok(())
}

fn figures(megabytes: usize) -> Result<Figures> {
    let cluster = Cluster::with_image(3)?;
    let shaping = format!(
        "tc qdisc add dev eth0 root tbf rate {}mbit burst 1mb latency 20ms",
        bench::size("MBIT", 1000)
    );
    cluster.hosts.iter().try_for_each(|host| host.ns.shell(&shaping))?;
    let data = |host: &Host| host.data_root().join("volumes/data/_data");
    let mut from = &cluster.hosts[1];
    let mut to = &cluster.hosts[2];
    from.rnctl(&["volume", "create", "data"])?;
    let fill = format!("head -c {megabytes}M /dev/urandom >table; sync -f table");
    run(Command::new("sh").args(["-ec", &fill]).current_dir(data(from)))?;
    let create = "service create -q --name db --follow-volumes --mount src=data,dst=/data --no-resolve-image";
    let pages = (megabytes * 128).to_string();
    let args: Vec<&str> = create.split(' ').chain([IMAGE, "sh", "-c", DATABASE, "sh", &pages]).collect();
    cluster.manager().rnctl(&args)?;
    let time = || Samples::new(Unit::Time);
    let mut figures =
        Figures { baseline: time(), whole: time(), away: time(), memory: Samples::new(Unit::Bytes) };
    for _ in 0..ROUNDS {
        figures.baseline.push_time(tar_pipe(from, &data(from), to)?);
        fs::write(data(from).join("beats"), "")?;
        let (took, peak) = with_peak_memory(&cluster, || {
            Ok(timed(|| cluster.manager().rnctl(&["volume", "move", "-q", "data", "--to", &to.name]))?.0)
        })?;
        figures.whole.push_time(took);
        figures.memory.push(peak as f64);
        let beats = data(to).join("beats");
        let length = fs::metadata(&beats)?.len();
        wait::until("the new task writes", wait::LONG, || {
            ensure!(fs::metadata(&beats)?.len() > length, "no further beat");
            Ok(())
        })?;
        figures.away.push(longest_pause(&fs::read_to_string(beats)?));
        from.rnctl(&["volume", "prune", "--all", "--force"])?;
        std::mem::swap(&mut from, &mut to);
    }
    Ok(figures)
}

fn tar_pipe(from: &Host, dir: &Path, to: &Host) -> Result<Duration> {
    let copy = tempfile::tempdir_in(to.dir())?;
    let listener = to.ns.enter(|| TcpListener::bind(SocketAddr::new(to.v4(), 0)))??;
    let addr = listener.local_addr()?;
    let output = OwnedFd::from(from.ns.enter(|| TcpStream::connect(addr))??);
    let input = OwnedFd::from(listener.accept()?.0);
    let piped = timed(|| {
        // It exits with 1, since the file changes while it is read.
        let mut sender = Command::new("tar")
            .args(["--warning=none", "-c", "."])
            .current_dir(dir)
            .stdout(output)
            .spawn()?;
        ensure!(Command::new("tar").arg("-x").current_dir(&copy).stdin(input).status()?.success());
        Ok(sender.wait()?)
    });
    Ok(piped?.0)
}

/// Also returns the most anonymous memory that one daemon has had meanwhile.
fn with_peak_memory<T>(cluster: &Cluster, work: impl FnOnce() -> Result<T>) -> Result<(T, u64)> {
    let pids: Vec<i32> = cluster.hosts.iter().filter_map(Host::pid).collect();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let mut peak = 0;
            while !is_done.load(Ordering::Relaxed) {
                peak = pids
                    .iter()
                    .flat_map(|pid| memory::of(*pid))
                    .map(|held| held.anonymous)
                    .fold(peak, u64::max);
                thread::sleep(Duration::from_millis(200));
            }
            peak
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        Ok((result?, watcher.join().ok().context("the watcher of memory has panicked")?))
    })
}

/// In seconds.
fn longest_pause(beats: &str) -> f64 {
    let times: Vec<f64> = beats.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect();
    times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
}
