//! What the daemon tells its service manager, which the test plays.

use std::{fs, os::unix::net::UnixDatagram};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, wait};
use nix::sys::signal::Signal;

#[test]
fn locked_manager_reports_readiness_and_shims_cannot_report() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let host = &mut cluster.hosts[0];
    host.rnctl(&["swarm", "update", "--autolock"])?;
    host.stop(Signal::SIGTERM)?;
    let path = host.dir().join("notify");
    let systemd = UnixDatagram::bind(&path)?;
    systemd.set_read_timeout(Some(wait::LONG))?;
    host.env.push(("NOTIFY_SOCKET", path.display().to_string()));
    host.launch()?;
    for expected in ["FDSTOREREMOVE=1\nFDNAME=api\n", "FDSTORE=1\nFDNAME=api\n", "READY=1\n"] {
        let mut message = [0; 100];
        let length = systemd.recv(&mut message)?;
        assert_eq!(String::from_utf8_lossy(&message[..length]), expected);
    }
    assert_eq!(host.rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?, "locked");

    let id = host.rnctl(&["run", "-d", "--network", "none", IMAGE, "sleep", "600"])?;
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", &id])?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:")).context("PPid")?;
    for process in [&pid, shim.trim()] {
        let environment = fs::read(format!("/proc/{process}/environ"))?;
        ensure!(!String::from_utf8_lossy(&environment).contains("NOTIFY_SOCKET"), "{process} has it");
    }
    Ok(())
}
