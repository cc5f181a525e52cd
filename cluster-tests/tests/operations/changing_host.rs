//! A machine changes while its daemon runs.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    lan::{ip, run},
    wait,
};
use nix::sys::signal::Signal;

/// Waits until the output of `rnctl` is as wanted.
fn shows(host: &Host, args: &[&str], is_wanted: impl Fn(&str) -> bool) -> Result<()> {
    wait::until(&format!("{args:?} follows"), wait::LONG, || {
        let shown = host.rnctl(args)?;
        ensure!(is_wanted(&shown), "{shown}");
        Ok(())
    })
}

#[test]
fn name_size_and_routes_reach_info_the_managers_and_placement() -> Result<()> {
    let mut cluster = Cluster::daemons(2)?;
    // The second host gets files of its own, as from LXCFS, and one CPU.
    let host = &mut cluster.hosts[1];
    let (meminfo, os_release) = (host.dir().join("meminfo"), host.dir().join("os-release"));
    fs::write(&meminfo, "MemTotal: 262144 kB\n")?;
    fs::write(&os_release, "PRETTY_NAME=\"Old\"\n")?;
    let status = fs::read_to_string("/proc/self/status")?;
    let cpus = status.lines().find_map(|l| l.strip_prefix("Cpus_allowed_list:")).context("no CPUs")?.trim();
    let script = format!(
        "mount --bind {} /proc/meminfo && mount --bind {} /etc/os-release && exec taskset -c {} \"$@\"",
        meminfo.display(),
        os_release.display(),
        cpus.split([',', '-']).next().unwrap_or(cpus)
    );
    host.stop(Signal::SIGTERM)?;
    host.wrapper = ["unshare", "--mount", "sh", "-c", &script, "sh"].map(str::to_owned).into();
    host.start()?;
    cluster.form(1)?;
    cluster.import()?;
    let [manager, host] = &cluster.hosts[..] else { unreachable!() };
    let node = host.rnctl(&["info", "--format", "{{.Swarm.NodeID}}"])?;
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let needs = "--name big --network app --constraint node.hostname==renamed --reserve-memory 400M --hostname {{.Node.Hostname}}";
    cluster.service(&needs.split(' ').collect::<Vec<_>>())?;
    cluster.service(&["--name", "other", "--network", "app", "--constraint", "node.role==manager"])?;

    let pid = host.pid().context("no daemon")?.to_string();
    fs::write(&meminfo, "MemTotal: 524288 kB\n")?;
    fs::write(&os_release, "PRETTY_NAME=\"New\"\n")?;
    run(Command::new("taskset").args(["-a", "-p", "-c", cpus, &pid]))?;
    ip(&format!("-n {} route add 10.0.2.0/24 via 10.77.0.254", host.ns.name()))?;
    run(Command::new("nsenter").args(["--target", &pid, "--uts", "hostname", "renamed"]))?;

    let all: u64 = manager.rnctl(&["info", "--format", "{{.NCPU}}"])?.parse()?;
    let info = host.rnctl(&["info", "--format", "{{.Name}} {{.NCPU}} {{.MemTotal}} {{.OperatingSystem}}"])?;
    ensure!(info == format!("renamed {all} 536870912 New"), "{info}");
    let format = "{{.Description.Hostname}} {{.Description.Resources.NanoCPUs}} {{.Description.Resources.MemoryBytes}}";
    shows(manager, &["node", "inspect", "--format", format, &node], |shown| {
        shown == format!("renamed {all}000000000 536870912")
    })?;
    cluster.wait_running("big", 1)?;
    cluster.wait_running("other", 1)?;
    ensure!(host.exec(&cluster.container(host, "big")?, &["hostname"])? == "renamed");
    // These come by gossip.
    shows(manager, &["network", "inspect", "--format", "{{json .Peers}}", "app"], |peers| {
        peers.contains("renamed")
    })?;
    manager.rnctl(&["network", "create", "-d", "overlay", "next"])?;
    let subnets = manager.rnctl(&["network", "inspect", "--format", "{{json .IPAM.Config}}", "next"])?;
    ensure!(
        subnets.contains("10.0.3.0/24"),
        "the subnet that the host has a route to is left out: {subnets}"
    );

    // A balloon takes a little memory, and a new name shows when the daemon has looked again.
    fs::write(&meminfo, "MemTotal: 524000 kB\n")?;
    run(Command::new("nsenter").args(["--target", &pid, "--uts", "hostname", "again"]))?;
    shows(manager, &["node", "inspect", "--format", format, &node], |shown| {
        shown == format!("again {all}000000000 536870912")
    })?;
    cluster.wait_running("big", 0)
}

#[test]
fn a_feature_that_is_installed_later_is_no_longer_missing() -> Result<()> {
    let mut cluster = Cluster::daemons(1)?;
    let host = &mut cluster.hosts[0];
    let programs = host.dir().join("bin");
    fs::create_dir(&programs)?;
    host.stop(Signal::SIGTERM)?;
    host.wrapper = vec!["env".into(), format!("PATH={}", programs.display())];
    host.start()?;
    cluster.form(1)?;
    cluster.import()?;
    let host = cluster.manager();
    cluster.service(&["--name", "web", "-p", "8080:80"])?;
    shows(host, &["service", "ps", "--no-trunc", "web"], |tasks| tasks.contains("nftables"))?;

    let nft = run(Command::new("sh").args(["-c", "command -v nft"]))?.stdout;
    symlink(Path::new(String::from_utf8(nft)?.trim()), programs.join("nft"))?;
    cluster.wait_running("web", 1)?;
    cluster.wait_answers(8080)?;
    shows(host, &["info", "--format", "{{.Warnings}}"], |warnings| !warnings.contains("is missing: "))
}
