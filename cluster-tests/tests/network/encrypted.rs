//! Encrypted overlays, with ESP and with WireGuard. Nothing crosses the wire unencrypted, and no packet is lost when
//! keys change or daemons restart.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Host,
    encrypted::{Encrypted, Method, wait_rotations},
    lan::{command, run},
    wait,
    wire::WIREGUARD,
};
use nix::sys::signal::Signal;
use skip::Need;

/// If the kernel lacks this encryption, nothing is sent. Tasks are rejected, and the reason names the missing feature.
fn refuses(method: Method) -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let manager = cluster.manager();
    manager.rnctl(&["network", "create", "-d", "overlay", "--opt", method.option(), "sealed"])?;
    cluster.service(&["--name", "web", "--network", "sealed"])?;
    wait::until("the task is rejected", wait::LONG, || {
        let (running, list) = cluster.running("web")?;
        ensure!(running.is_empty() && list.contains("Rejected") && list.contains("modprobe"), "{list}");
        ensure!(list.contains("network sealed is encrypted"), "{list}");
        Ok(())
    })?;
    // The directory only exists once there was a sandbox.
    for entry in fs::read_dir(manager.exec_root().join("netns")).into_iter().flatten() {
        let name = entry?.file_name();
        ensure!(!name.to_string_lossy().starts_with("ov-"), "there is a device: {name:?}");
    }
    Ok(())
}

/// Removes the keys, or the WireGuard device, behind the daemon's back.
fn disarm(host: &Host, method: Method) -> Result<()> {
    match method {
        Method::Esp => {
            for kind in ["state", "policy"] {
                run(host.ns.command("ip").args(["xfrm", kind, "flush"]))?;
            }
        }
        Method::Wireguard => {
            let tunnel = host.exec_root().join("netns/wireguard");
            run(command(&tunnel, "ip").args(["link", "del", "wg0"]))?;
        }
    }
    Ok(())
}

/// What the host currently uses for encryption: XFRM states, or WireGuard's socket.
fn arms(host: &Host, method: Method) -> Result<String> {
    let listed = match method {
        Method::Esp => run(host.ns.command("ip").args(["xfrm", "state"]))?,
        Method::Wireguard => {
            run(host.ns.command("ss").args(["-lunH", "sport", "=", &format!(":{WIREGUARD}")]))?
        }
    };
    Ok(String::from_utf8_lossy(&listed.stdout).into_owned())
}

#[test]
fn esp_sends_no_clear_text_and_loses_nothing() -> Result<()> {
    is_sealed(Method::Esp, 0)
}

#[test]
fn wireguard_sends_no_clear_text_and_loses_nothing() -> Result<()> {
    is_sealed(Method::Wireguard, 0)
}

#[test]
#[ignore = "takes a quarter of an hour: make test-kernel TESTS=encrypted ONLY=million"]
fn esp_encrypts_a_million_packets() -> Result<()> {
    is_sealed(Method::Esp, 1_000_000)
}

#[test]
#[ignore = "as above"]
fn wireguard_encrypts_a_million_packets() -> Result<()> {
    is_sealed(Method::Wireguard, 1_000_000)
}

/// The whole scenario. In each of its four parts, a quarter of `packets` is sent in addition to its own.
fn is_sealed(method: Method, packets: u64) -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces]) {
        return Ok(());
    }
    if method == Method::Esp && !method.need().met() {
        refuses(method)?;
    }
    if skip::unless(&[method.need()]) {
        return Ok(());
    }
    // On user-mode Linux, a daemon may take 15 s to restart. Meanwhile its node must neither miss two changes of the keys, nor
    // count as down, which would replace the tasks that answer the pings.
    let mut cluster = Cluster::managed_with(1, 3, &["--network-key-rotation", "20s"])?;
    cluster.manager().rnctl(&["swarm", "update", "--dispatcher-heartbeat", "20s"])?;
    cluster.import()?;
    let mut encrypted = Encrypted::on(&cluster, method)?;
    encrypted.is_used(&cluster)?;
    encrypted.is_balanced(&cluster)?;
    encrypted.flood(&cluster, packets / 4)?;
    encrypted.ping(&cluster)?;
    let policies = |cluster: &Cluster| -> Result<String> {
        let listed = run(cluster.hosts[2].ns.command("ip").args(["xfrm", "policy"]))?;
        Ok(String::from_utf8_lossy(&listed.stdout).into_owned())
    };
    if method == Method::Esp {
        wait_rotations(4, || policies(&cluster))?;
    }
    // After a flush of the firewall and restarts of the daemons, packets still arrive, and encrypted.
    run(cluster.hosts[1].ns.command("nft").args(["flush", "ruleset"]))?;
    for (k, signal) in [(1, Signal::SIGTERM), (2, Signal::SIGKILL), (0, Signal::SIGTERM)] {
        cluster.hosts[k].stop(signal)?;
        cluster.hosts[k].start()?;
        cluster.wait_ready(3)?;
    }
    match method {
        Method::Esp => wait_rotations(1, || policies(&cluster))?,
        Method::Wireguard => encrypted.wait_handshakes(&cluster)?,
    }
    encrypted.lost_none(&cluster)?;
    encrypted.flood(&cluster, packets / 4)?;

    // If the keys or the device are removed, nothing is sent until they are restored.
    disarm(&cluster.hosts[1], method)?;
    cluster.tasks_reach_each_other("web")?;
    encrypted.flood(&cluster, packets / 4)?;
    cluster.hosts[2].reboot()?;
    cluster.wait_ready(3)?;
    cluster.wait_running("web", 3)?;
    cluster.tasks_reach_each_other("web")?;
    encrypted.is_verified(&cluster)?;
    encrypted.flood(&cluster, packets / 4)?;
    encrypted.wire.is_sealed(packets.max(2000))?;

    // With the last task, all keys and devices are removed.
    let manager = cluster.manager();
    manager.rnctl(&["service", "rm", "web"])?;
    for host in &cluster.hosts {
        for name in
            host.rnctl(&["ps", "-a", "--format", "{{.Names}}"])?.lines().filter(|n| n.starts_with("pings"))
        {
            host.rnctl(&["rm", "-f", name])?;
        }
        wait::until(&format!("{} has nothing left to encrypt with", host.name), wait::LONG, || {
            let left = arms(host, method)?;
            ensure!(left.is_empty(), "{left}");
            Ok(())
        })?;
    }
    Ok(())
}
