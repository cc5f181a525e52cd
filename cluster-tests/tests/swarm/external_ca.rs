//! Swarms whose node certificates are signed by an external CA.

use std::{fs, net::SocketAddr, process::Stdio};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, external_ca::ExternalCa, wait};

/// Starts an external CA on the client's machine. Returns it with the path of a file that contains its root certificate.
fn authority(cluster: &Cluster) -> Result<(ExternalCa, String)> {
    let addr = SocketAddr::new(cluster.client_port.addr(true), 8443);
    let ca = ExternalCa::start(&cluster.client, addr)?;
    let file = cluster.hosts[0].dir().join("root.pem");
    fs::write(&file, &ca.root_pem)?;
    Ok((ca, file.display().to_string()))
}

/// Waits until each host's certificate was signed by this CA.
fn all_signed(cluster: &Cluster, ca: &ExternalCa) -> Result<()> {
    for host in &cluster.hosts {
        wait::until(&format!("{}'s certificate is the authority's", host.name), wait::LONG, || {
            let file = host.data_root().join("swarm/certificates/swarm-node.crt");
            ensure!(ca.has_signed(&fs::read_to_string(file)?));
            Ok(())
        })?;
    }
    Ok(())
}

fn state(host: &Host) -> Result<String> {
    host.rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}} {{.Swarm.Error}}"])
}

#[test]
fn a_swarm_begins_with_an_external_ca_and_waits_for_it() -> Result<()> {
    let cluster = Cluster::daemons(3)?;
    let manager = cluster.manager();
    let (mut ca, root) = authority(&cluster)?;
    let (own, spec) = (manager.advertised(), ca.spec());
    let init = ["swarm", "init", "--advertise-addr", &own, "--ca-cert", &root, "--external-ca", &spec];
    let begun = manager.rnctl_command(&init)?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    // The external CA does not trust the first manager yet. The node reports this.
    wait::until("the first manager gets no certificate", wait::LONG, || {
        let shown = manager.rnctl(&["node", "inspect", "--pretty", "self"])?;
        ensure!(shown.contains("certificate: external CA") && shown.contains(&ca.url), "{shown}");
        Ok(())
    })?;
    ca.trust(&manager.rnctl(&["swarm", "ca"])?)?;
    let output = begun.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    wait::until("the swarm has the authority's root", wait::LONG, || {
        let shown = manager.rnctl(&["swarm", "ca"])?;
        ensure!(shown.trim() == ca.root_pem.trim(), "{shown}");
        Ok(())
    })?;
    cluster.join(&cluster.hosts[1], "manager")?;
    cluster.join(&cluster.hosts[2], "worker")?;
    cluster.wait_ready(3)?;
    cluster.wait_managers(2)?;
    all_signed(&cluster, &ca)?;
    let shown = manager.rnctl(&["info"])?;
    ensure!(shown.contains(&format!("cfssl: {}", ca.url)), "{shown}");

    // While the external CA is down, a join is pending and completes later.
    let joiner = &cluster.hosts[2];
    joiner.rnctl(&["swarm", "leave"])?;
    ca.down();
    let refused = cluster.join(joiner, "worker").unwrap_err();
    ensure!(format!("{refused:#}").contains(&ca.url), "{refused:#}");
    wait::until("the join is pending", wait::SHORT, || {
        let state = state(joiner)?;
        ensure!(state.starts_with("pending ") && state.contains(&ca.url), "{state}");
        Ok(())
    })?;
    manager.rnctl(&["swarm", "update", "--task-history-limit", "3"])?;
    ca.up(&cluster.client)?;
    wait::until("the join goes on", wait::LONG, || {
        let state = state(joiner)?;
        ensure!(state.starts_with("active"), "{state}");
        Ok(())
    })?;
    cluster.wait_ready(3)?;
    all_signed(&cluster, &ca)?;

    // If the external CA signs for another node than requested, the certificate is rejected.
    joiner.rnctl(&["swarm", "leave"])?;
    ca.lie(true);
    let refused = format!("{:#}", cluster.join(joiner, "worker").unwrap_err());
    ensure!(refused.contains(&ca.url) && refused.contains("it names worker somebody"), "{refused}");
    ensure!(state(joiner)?.starts_with("inactive"));
    ca.lie(false);
    cluster.join(joiner, "worker")?;
    cluster.wait_ready(3)?;
    Ok(())
}

/// With `--external-ca` but without `--ca-cert`, the swarm has a new root whose key the external CA lacks. The user is
/// warned that nobody can join.
#[test]
fn an_external_ca_cannot_have_the_key_of_a_new_root() -> Result<()> {
    let cluster = Cluster::daemons(1)?;
    let (manager, url) = (cluster.manager(), "https://ca.example/sign");
    let (own, spec) = (manager.advertised(), format!("protocol=cfssl,url={url}"));
    let begun = manager.try_rnctl(&["swarm", "init", "--advertise-addr", &own, "--external-ca", &spec])?;
    let said = String::from_utf8_lossy(&begun.stderr);
    ensure!(begun.status.success() && said.contains("no node can join") && said.contains(url), "{said}");
    Ok(())
}

#[test]
fn a_swarm_goes_over_to_an_external_ca_and_back() -> Result<()> {
    let cluster = Cluster::managed(2, 3)?;
    let manager = cluster.manager();
    let (ca, root) = authority(&cluster)?;
    let (spec, first) = (ca.spec(), manager.rnctl(&["swarm", "ca"])?);
    manager.says(&["swarm", "ca", "--external-ca", &spec], &["requires the `--rotate` flag"])?;
    manager.says(&["swarm", "ca", "--rotate", "--external-ca", &spec], &["`--ca-cert`"])?;
    let rotate = ["swarm", "ca", "--rotate", "--ca-cert", &root, "--external-ca", &spec];
    // The external CA does not trust the managers yet.
    manager.says(&rotate, &[&ca.url])?;
    ensure!(manager.rnctl(&["swarm", "ca"])? == first, "nothing has changed");
    ca.trust(&first)?;
    let shown = manager.rnctl(&rotate)?;
    ensure!(shown.trim() == ca.root_pem.trim(), "{shown}");
    all_signed(&cluster, &ca)?;

    let other = cluster.hosts[0].dir().join("first.pem").display().to_string();
    fs::write(&other, &first)?;
    // With the root's key the managers need no external CA, until they give the key up again.
    let key = cluster.hosts[0].dir().join("root.key");
    fs::write(&key, ca.key_pem())?;
    manager.rnctl(&[
        "swarm",
        "ca",
        "--rotate",
        "--ca-cert",
        &root,
        "--ca-key",
        &key.display().to_string(),
    ])?;
    let elsewhere = ["swarm", "update", "--external-ca", &format!("{spec},cacert={other}")];
    manager.rnctl(&elsewhere)?;
    manager.rnctl(&rotate)?;
    manager.says(&elsewhere, &["the managers do not have the key"])?;

    // Change back to a root of the managers. The external CA's root cross-signs it.
    let shown = manager.rnctl(&["swarm", "ca", "--rotate"])?;
    ensure!(shown.trim() != ca.root_pem.trim() && shown != first, "{shown}");
    cluster.wait_managers(2)?;
    cluster.wait_ready(3)?;
    for host in &cluster.hosts {
        // A certificate is used before it is written to disk.
        wait::until(&format!("{}'s certificate is the managers'", host.name), wait::LONG, || {
            let cert = fs::read_to_string(host.data_root().join("swarm/certificates/swarm-node.crt"))?;
            let leaf = cert.split_inclusive("-----END CERTIFICATE-----").next().unwrap_or_default();
            ensure!(!ca.has_signed(leaf), "it is still the authority's");
            Ok(())
        })?;
    }
    Ok(())
}
