//! Rotation of certificates, root CA, unlock key and network keys.

use std::{io::Write, process::Stdio, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, probe::Load, wait};
use nix::sys::signal::Signal;

fn unlock(host: &Host, key: &str) -> Result<(bool, String)> {
    let mut command = host.rnctl_command(&["swarm", "unlock"])?;
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().unwrap().write_all(format!("{key}\n").as_bytes())?;
    let output = child.wait_with_output()?;
    Ok((output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned()))
}

/// The node's certificate, from its file.
fn certificate(host: &Host) -> Result<String> {
    Ok(std::fs::read_to_string(host.data_root().join("swarm/certificates/swarm-node.crt"))?)
}

#[test]
fn certificates_are_renewed_without_a_restart_and_expired_ones_heal() -> Result<()> {
    let mut cluster = Cluster::managed_with(2, 3, &["--min-cert-expiry", "1s"])?;
    cluster
        .manager()
        .says(&["swarm", "update", "--cert-expiry", "500ms"], &["minimum certificate expiry"])?;
    cluster.manager().rnctl(&["swarm", "update", "--cert-expiry", "8s"])?;
    // After this rotation, nodes have certificates that are valid for 8 s, and renew them by themselves. The first ones
    // were valid for 90 days.
    cluster.manager().rnctl(&["swarm", "ca", "--rotate", "-q"])?;
    let before = cluster.hosts.iter().map(certificate).collect::<Result<Vec<_>>>()?;
    wait::until("all certificates are renewed twice", wait::LONG, || {
        for (host, before) in cluster.hosts.iter().zip(&before) {
            ensure!(certificate(host)? != *before, "{} still has its first one", host.name);
        }
        Ok(())
    })?;
    cluster.wait_managers(2)?;
    cluster.wait_ready(3)?;

    // Certificates expire while a worker is stopped, and then while all nodes are stopped. All must recover.
    for gone in [vec![2], vec![0, 1, 2]] {
        for k in &gone {
            cluster.hosts[*k].stop(Signal::SIGTERM)?;
        }
        std::thread::sleep(Duration::from_secs(9)); // until the certificates have expired
        for k in &gone {
            cluster.hosts[*k].launch()?;
        }
        cluster.wait_managers(2)?;
        cluster.wait_ready(3)?;
    }
    Ok(())
}

#[test]
fn the_root_is_replaced_while_everything_goes_on() -> Result<()> {
    let cluster = Cluster::managed(3, 4)?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--replicas", "4", "--publish", "8080:80"])?;
    cluster.wait_running("web", 4)?;
    cluster.wait_answers(8080)?;
    let manager = cluster.manager();
    let first = manager.rnctl(&["swarm", "ca"])?;
    ensure!(first.starts_with("-----BEGIN CERTIFICATE-----"), "{first}");
    manager.says(
        &["swarm", "ca", "--cert-expiry", "5h"],
        &["`--cert-expiry` flag requires the `--rotate` flag"],
    )?;
    manager
        .says(&["swarm", "ca", "--rotate", "--external-ca", "protocol=cfssl,url=x"], &["`--ca-cert` flag"])?;
    let tokens = |role: &str| manager.rnctl(&["swarm", "join-token", "-q", role]);
    let before = [tokens("worker")?, tokens("manager")?];
    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 8, Duration::from_millis(10));
    for _ in 0..2 {
        let old = manager.rnctl(&["swarm", "ca"])?;
        let new = manager.rnctl(&["swarm", "ca", "--rotate"])?;
        ensure!(new.starts_with("-----BEGIN CERTIFICATE-----") && new != old, "{new}");
        ensure!(manager.rnctl(&["swarm", "ca"])? == new);
        for host in &cluster.hosts {
            wait::until("each node trusts the new root alone", wait::LONG, || {
                let kept =
                    std::fs::read_to_string(host.data_root().join("swarm/certificates/swarm-root-ca.crt"))?;
                // The file begins with a line with length and checksum, which PEM parsers ignore.
                let pem = kept.find("-----BEGIN").and_then(|at| kept.get(at..));
                ensure!(pem.map(str::trim) == Some(new.trim()), "{}", host.name);
                Ok(())
            })?;
        }
        manager.rnctl(&["network", "create", "-d", "overlay", &format!("n{}", new.len() + old.len())])?;
        manager.rnctl(&["network", "rm", &format!("n{}", new.len() + old.len())])?;
    }
    let after = [tokens("worker")?, tokens("manager")?];
    ensure!(before.iter().zip(&after).all(|(b, a)| b != a), "both tokens change with the root");
    cluster.wait_managers(3)?;
    cluster.wait_ready(4)?;
    let report = load.stop();
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    let (running, list) = cluster.running("web")?;
    ensure!(running.len() == 4 && list.lines().count() == 4, "no task was replaced:\n{list}");
    // New nodes join with the new root. The old token no longer works.
    let addr = manager.manager_addr();
    cluster.hosts[3].rnctl(&["swarm", "leave"])?;
    cluster.hosts[3].says(&["swarm", "join", "--token", &before[0], &addr], &["does not match"])?;
    cluster.join(&cluster.hosts[3], "worker")?;
    Ok(())
}

/// `swarm ca --rotate` with the user's own root certificate and key.
#[test]
fn a_root_can_be_brought_along() -> Result<()> {
    let cluster = Cluster::managed(1, 2)?;
    let dir = tempfile::tempdir()?;
    let (cert, key) = (dir.path().join("ca.crt"), dir.path().join("ca.key"));
    let made = std::process::Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "3650",
        ])
        .args(["-subj", "/O=Our house/CN=our root", "-keyout"])
        .arg(&key)
        .arg("-out")
        .arg(&cert)
        .output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    let manager = cluster.manager();
    manager.says(&["swarm", "ca", "--rotate", "--ca-cert", &cert], &["external CA"])?;
    let shown = manager.rnctl(&["swarm", "ca", "--rotate", "--ca-cert", &cert, "--ca-key", &key])?;
    ensure!(shown.trim() == std::fs::read_to_string(&cert)?.trim(), "{shown}");

    // The current root calls off a rotation, here one that a stopped node holds up after the manager has moved.
    let issuer = || cluster.hosts[0].rnctl(&["node", "inspect", "-f", "{{.Description.TLSInfo}}", "self"]);
    let (before, token) = (issuer()?, manager.rnctl(&["swarm", "join-token", "-q", "worker"])?);
    let frozen = cluster.hosts[1].freeze()?;
    manager.rnctl(&["swarm", "ca", "--rotate", "--detach"])?;
    let comes_to = |what: &str, same: bool| {
        wait::until(what, wait::LONG, || {
            ensure!((issuer()? == before) == same);
            Ok(())
        })
    };
    comes_to("the manager has moved", false)?;
    ensure!(manager.rnctl(&["swarm", "ca", "--rotate", "--ca-cert", &cert, "--ca-key", &key])? == shown);
    comes_to("the manager is back", true)?;
    drop(frozen);
    ensure!(manager.rnctl(&["swarm", "join-token", "-q", "worker"])? == token);
    cluster.wait_ready(2)
}

#[test]
fn a_locked_manager_waits_for_its_key() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    cluster.manager().says(&["swarm", "unlock-key"], &["no unlock key is set"])?;
    let said = cluster.manager().rnctl(&["swarm", "update", "--autolock"])?;
    let key = cluster.manager().rnctl(&["swarm", "unlock-key", "-q"])?;
    ensure!(said.contains("Swarm updated.") && said.contains(&key) && key.starts_with("SWMKEY-1-"), "{said}");
    // Both secrets on the manager's disk are encrypted, or none.
    let is_locked = |host: &Host, locked: bool| -> Result<()> {
        for file in ["certificates/swarm-node.key", "raft/key"] {
            let key = std::fs::read(host.data_root().join("swarm").join(file))?;
            ensure!(key.windows(9).any(|w| w == b"RN-LOCKED") == locked, "{}: {file}", host.name);
        }
        Ok(())
    };
    // The command has waited for that.
    cluster.hosts.iter().try_for_each(|host| is_locked(host, true))?;
    cluster.hosts[2].stop(Signal::SIGKILL)?;
    cluster.hosts[2].start()?;
    let locked = "Swarm is encrypted and needs to be unlocked before it can be used. \
                  Please use \"rnctl swarm unlock\" to unlock it.";
    for args in [&["node", "ls"][..], &["service", "ls"], &["swarm", "init"], &["swarm", "leave"]] {
        cluster.hosts[2].says(args, &[locked])?;
    }
    let state = cluster.hosts[2].rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?;
    ensure!(state == "locked", "{state}");
    let (ok, text) = unlock(&cluster.hosts[2], "SWMKEY-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA")?;
    ensure!(!ok && text.contains("invalid key provided"), "{text}");
    let (ok, text) = unlock(&cluster.hosts[2], &key)?;
    ensure!(ok, "{text}");
    cluster.wait_managers(3)?;
    let (ok, text) = unlock(&cluster.hosts[2], &key)?;
    ensure!(!ok && text.contains("swarm is not locked"), "{text}");

    // After a rotation, a manager that was stopped meanwhile still needs the old key.
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    let said = cluster.manager().rnctl(&["swarm", "unlock-key", "--rotate"])?;
    let next = cluster.manager().rnctl(&["swarm", "unlock-key", "-q"])?;
    ensure!(
        said.contains("Successfully rotated manager unlock key.") && said.contains(&next) && next != key,
        "{said}"
    );
    cluster.hosts[1].start()?;
    ensure!(!unlock(&cluster.hosts[1], &next)?.0);
    let (ok, text) = unlock(&cluster.hosts[1], &key)?;
    ensure!(ok, "{text}");
    cluster.wait_managers(3)?;
    wait::until("both have the new key", wait::LONG, || {
        for k in [1, 2] {
            cluster.hosts[k].stop(Signal::SIGKILL)?;
            cluster.hosts[k].start()?;
            let (ok, text) = unlock(&cluster.hosts[k], &next)?;
            if !ok {
                ensure!(unlock(&cluster.hosts[k], &key)?.0, "neither key fits: {text}");
            }
            // It may have been stopped while it was changing the key. A key that opens one of its secrets must open all of them.
            wait::until("it is a manager again", wait::LONG, || {
                cluster.hosts[k].rnctl(&["node", "ls"]).map(drop)
            })?;
            cluster.wait_managers(3)?;
            ensure!(ok, "{text}");
        }
        Ok(())
    })?;

    ensure!(cluster.manager().rnctl(&["swarm", "update", "--autolock=false"])? == "Swarm updated.");
    cluster.hosts.iter().try_for_each(|host| is_locked(host, false))?;
    cluster.hosts[2].stop(Signal::SIGKILL)?;
    cluster.hosts[2].start()?;
    cluster.wait_managers(3)?;
    Ok(())
}

#[test]
fn unlocked_manager_without_its_port_goes_on_alone_at_another() -> Result<()> {
    let mut cluster = Cluster::managed(1, 1)?;
    cluster.manager().rnctl(&["swarm", "update", "--autolock"])?;
    let key = cluster.manager().rnctl(&["swarm", "unlock-key", "-q"])?;
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    let _taken = host.ns.enter(|| std::net::TcpListener::bind("[::]:2377"))??;
    host.start()?;
    unlock(host, &key)?;
    let addr = host.first_at(2378).to_string();
    host.rnctl(&["swarm", "init", "--force-new-cluster", "--advertise-addr", &addr, "--listen-addr", &addr])?;
    cluster.wait_managers(1)
}

#[test]
fn network_keys_rotate_and_no_node_falls_silent() -> Result<()> {
    let cluster = Cluster::managed_with(1, 3, &["--network-key-rotation", "1s"])?;
    cluster.import()?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--replicas", "3", "--publish", "8080:80"])?;
    cluster.wait_running("web", 3)?;
    cluster.wait_answers(8080)?;
    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 8, Duration::from_millis(10));
    // More than ten rotations, so that each of the three keys that a node keeps is replaced several times.
    let rotated = || -> Result<usize> {
        let log = std::fs::read_to_string(cluster.hosts[2].log())?;
        Ok(log.matches("gossip keys").count())
    };
    let before = rotated()?;
    wait::until("ten rotations have reached a worker", wait::LONG, || {
        let seen = rotated()? - before;
        ensure!(seen >= 10, "{seen}");
        Ok(())
    })?;
    let report = load.stop();
    println!("{} requests, {} failed", report.done, report.failures.len());
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    // Gossip still works: the other nodes resolve a new task.
    cluster.manager().rnctl(&["service", "scale", "-d", "web=5"])?;
    cluster.wait_running("web", 5)?;
    let task = cluster.container(&cluster.hosts[2], "web")?;
    wait::until("all five are resolved", wait::SHORT, || {
        let found = cluster.hosts[2].exec(&task, &["nslookup", "-type=a", "tasks.web"])?;
        let n = found.lines().filter(|l| l.starts_with("Address") && l.contains("10.0.")).count();
        ensure!(n == 5, "{found}");
        Ok(())
    })?;
    Ok(())
}
