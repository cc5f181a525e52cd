//! Data roots that released versions have written open whole, and one that is too new is left alone.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::SystemTime};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, lan::run, probe, wait};
use nix::sys::signal::Signal;

use super::{
    release::Release,
    shown::{self, Shown},
    stock::rnctl,
};

#[test]
fn a_released_data_root_opens_whole() -> Result<()> {
    Release::all().try_for_each(|release| open(release).context(release.commit))
}

/// The worker boots with this build, and its manager does not answer.
fn open(release: Release) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("rn-test-").tempdir()?;
    let cluster = Cluster::daemons(0)?;
    let _manager = Host::new(&cluster.lan, dir.path(), "host1")?;
    let mut host = Host::new(&cluster.lan, dir.path(), "host2")?;
    run(Command::new("tar").args(["--xattrs", "-xzf"]).arg(release.frozen_root()).arg("-C").arg(host.dir()))?;
    // Its certificate was valid then.
    let frozen_at = fs::metadata(host.dir().join("shown.json"))?.modified()?;
    let age = SystemTime::now().duration_since(frozen_at).unwrap_or_default();
    host.clock = 60 - i64::try_from(age.as_secs())?;
    host.start()?;

    let before: Shown = serde_json::from_slice(&fs::read(host.dir().join("shown.json"))?)?;
    let lost = shown::lost(&before, &host)?;
    ensure!(lost.is_empty(), "{}", lost.join("\n"));
    let damaged = run(Command::new("find").arg(host.data_root()).args(["-name", "*.damaged"]))?.stdout;
    ensure!(damaged.is_empty(), "set aside: {}", String::from_utf8_lossy(&damaged));

    // Membership, certificate and assignments.
    ensure!(rnctl(&host, "info --format {{.Swarm.LocalNodeState}}")? == "active");
    let answers = |port| {
        let addr = SocketAddr::new(host.v4(), port);
        let page = wait::until(&format!("{addr} answers"), wait::LONG, || {
            probe::get_from(&cluster.client.path(), addr, "/motd")
        })?;
        ensure!(page.trim() == "of the image", "{page}");
        Ok(())
    };
    answers(8080)?;
    if release.format > 1 {
        answers(8082)?;
        ensure!(host.exec("bridged", &["/bin/busybox", "ip", "addr"])?.contains("10.8.0.7/24"));
    }

    // Exit status, log, writable layer and volumes of a container that has ended.
    ensure!(rnctl(&host, "inspect --format {{.State.ExitCode}} ended")? == "3");
    let first = "of the image\n/written\n/named/file\n/anonymous/file";
    ensure!(rnctl(&host, "logs ended")? == first);
    ensure!(rnctl(&host, "diff ended")?.contains("A /written"));
    rnctl(&host, "volume prune --all --force")?;
    rnctl(&host, "start ended")?;
    rnctl(&host, "wait ended")?;
    let second =
        "of the image\n/written\n/written\n/named/file\n/named/file\n/anonymous/file\n/anonymous/file";
    let log = rnctl(&host, "logs ended")?;
    ensure!(log == format!("{first}\n{second}"), "{log}");
    ensure!(rnctl(&host, "start --attach created")? == "first");
    Ok(())
}

/// Names, modes, sizes and times of everything in a directory.
fn listing(dir: &Path) -> Result<Vec<u8>> {
    Ok(run(Command::new("find").arg(dir).args(["-printf", "%p %m %s %T@ %C@\n"]))?.stdout)
}

#[test]
fn a_data_root_that_is_too_new_is_refused_and_left_untouched() -> Result<()> {
    let mut cluster = Cluster::daemons(1)?;
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    let (root, file) = (host.data_root(), host.data_root().join("format"));
    let own = fs::read_to_string(&file)?;
    let format: u32 = own.lines().next_back().context("empty")?.parse()?;
    fs::write(&file, format!("{}\n", format + 1))?;
    // A start would delete this, as the rest of an interrupted write.
    fs::write(root.join(".something.1-1.new"), "new")?;
    let before = listing(&root)?;

    let mut rnd = host.ns.command(cluster_tests::host::binary("rnd")?);
    rnd.arg("--data-root")
        .arg(&root)
        .arg("--exec-root")
        .arg(host.exec_root())
        .args(["--host", &host.socket()]);
    let mut rnd = rnd.stderr(fs::File::create(host.log())?).spawn()?;
    let ended = wait::until("it ends", wait::SHORT, || rnd.try_wait()?.context("it runs"));
    rnd.kill()?;
    rnd.wait()?;
    let said = fs::read_to_string(host.log())?;
    let words = format!("data root {} has format {}", root.display(), format + 1);
    ensure!(ended?.code() == Some(1) && said.contains(&words), "{said}");
    ensure!(listing(&root)? == before, "it was touched");

    fs::write(&file, own)?;
    host.start()
}
