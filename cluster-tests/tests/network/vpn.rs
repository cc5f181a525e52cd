//! Nodes on a VPN, beyond the main job of `sites`.

use anyhow::{Result, ensure};
use cluster_tests::{Site, doctor::Healthy, wait};
use nix::sys::signal::Signal;

use crate::sites::{VPN, tasks_download};

#[test]
fn node_waits_for_its_vpn_instead_of_moving_to_its_public_address() -> Result<()> {
    if skip::unless(&VPN) {
        return Ok(());
    }
    let mut cluster = Healthy::daemons_at(Site::Vpn, 2, &[])?;
    cluster.form(1)?;
    cluster.import()?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--mode", "global"])?;
    cluster.wait_running("web", 2)?;

    // As at a boot: the daemon is there before the VPN.
    let host = &mut cluster.hosts[1];
    let (addr, device) = (host.advertised(), "$(ip -o link | grep -o 'vpn[0-9-]*')");
    host.stop(Signal::SIGTERM)?;
    host.ns.shell(&format!("ip addr del {addr}/24 dev {device}"))?;
    host.start()?;
    let advertised = host.rnctl(&["info", "--format", "{{.Swarm.NodeAddr}}"])?;
    ensure!(advertised == addr, "it advertises {advertised}");
    host.ns.shell(&format!("ip addr add {addr}/24 dev {device}"))?;

    wait::until("the swarm has converged", wait::LONG, || {
        cluster.manager().rnctl(&["wait", "--converged", "--timeout", "20s"])
    })?;
    cluster.tasks_reach_each_other("web")?;
    tasks_download(&cluster, "web")
}
