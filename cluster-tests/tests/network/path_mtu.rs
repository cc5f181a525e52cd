//! The MTU of overlays follows the paths between the nodes, while their tasks run.

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Host, Site,
    doctor::{Healthy, finds_nothing},
    probe, wait,
};
use nix::sys::signal::Signal;

use crate::sites::{client_downloads, tasks_download};

/// Waits until each host's task of a service has this MTU on its overlay, and IPv6 there if that is enough for it.
fn wait_mtu(cluster: &Cluster, service: &str, mtu: u32) -> Result<()> {
    cluster.hosts.iter().try_for_each(|host| {
        wait::until(&format!("{service} has the MTU {mtu} on {}", host.name), wait::LONG, || {
            let eth0 = host.exec(&cluster.container(host, service)?, &["ip", "addr", "show", "eth0"])?;
            ensure!(
                eth0.contains(&format!("mtu {mtu} ")) && eth0.contains("inet6 fd") == (mtu >= 1280),
                "{eth0}"
            );
            Ok(())
        })
    })
}

fn converge(cluster: &Cluster) -> Result<()> {
    cluster.manager().rnctl(&["wait", "--converged", "--timeout", "120s"]).map(drop)
}

/// Creates an overlay with these flags, and a service of the same name with a task on each host.
fn serve(cluster: &Cluster, name: &str, network: &[&str], service: &[&str]) -> Result<()> {
    cluster.manager().rnctl(&[&["network", "create", "-d", "overlay"], network, &[name]].concat())?;
    cluster.service(&[&["--name", name, "--network", name, "--mode", "global"], service].concat()).map(drop)
}

/// Makes a host's line drop what is larger, as a wire would.
fn set_mtu(cluster: &Cluster, host: &Host, mtu: u32) -> Result<()> {
    host.ns.shell(&format!("ethtool -K eth0 tx off >/dev/null; ip link set eth0 mtu {mtu}"))?;
    cluster.lan.ns().shell(&format!("ip link set {} mtu {mtu}", host.port.device))
}

#[test]
fn narrow_node_joins_later_and_ipv6_returns_when_it_widens() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Lan, 2, &[])?;
    cluster.import()?;
    let late = cluster.hosts.remove(1);
    cluster.form(1)?;
    serve(&cluster, "web", &[], &["-p", "8080:80"])?;
    serve(&cluster, "advised", &["-o", "com.docker.network.driver.mtu=1280"], &[])?;
    serve(&cluster, "six", &["--subnet", "::/64"], &[])?;
    wait_mtu(&cluster, "web", 1450)?;
    let first = cluster.container(cluster.manager(), "web")?;

    set_mtu(&cluster, cluster.manager(), 1500)?;
    set_mtu(&cluster, &late, 1280)?;
    cluster.join(&late, "worker")?;
    cluster.hosts.push(late);
    for (service, mtu) in [("web", 1230), ("advised", 1230), ("six", 1280)] {
        wait_mtu(&cluster, service, mtu)?;
    }
    converge(&cluster)?;
    ["web", "advised", "six"].into_iter().try_for_each(|service| tasks_download(&cluster, service))?;
    let (manager, client) = (cluster.manager(), cluster.client.path());
    let names = manager.exec(&first, &["sh", "-c", "nslookup web.; nslookup tasks.web."])?;
    ensure!(names.contains("Address: 10.") && !names.contains("Address: fd"), "{names}");
    for [v4, v6] in cluster.hosts.iter().map(|host| host.at(8080)) {
        (0..6).try_for_each(|_| probe::get_from(&client, v4, "/bytes/20000").map(drop))?;
        let refusal = format!("{:?}", probe::get_from(&client, v6, "/"));
        ensure!(refusal.contains("refused"), "so that the client tries IPv4: {refusal}");
    }
    ensure!(manager.network("web")?["EnableIPv6"] == false);
    let shown = "{{.NetworkSettings.Networks.web.GlobalIPv6Address}}";
    ensure!(manager.rnctl(&["inspect", "-f", shown, &first])?.is_empty());
    finds_nothing(manager)?;

    set_mtu(&cluster, &cluster.hosts[1], 1500)?;
    wait_mtu(&cluster, "web", 1450)?;
    wait_mtu(&cluster, "advised", 1280)?;
    cluster.wait_answers_all(8080)?;
    client_downloads(&cluster)?;
    ensure!(cluster.container(manager, "web")? == first, "no task is replaced");
    finds_nothing(manager)
}

#[test]
fn swarm_that_began_on_loopback_takes_a_node_on_the_lan() -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Lan, 2, &[])?;
    let [first, second] = cluster.hosts.as_slice() else { unreachable!() };
    cluster.import()?;
    first.rnctl(&["swarm", "init", "--advertise-addr", "127.0.0.1"])?;
    serve(&cluster, "web", &[], &["-p", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    first.rnctl(&["swarm", "init", "--force-new-cluster", "--advertise-addr", &first.advertised()])?;
    wait::until("it has joined", wait::LONG, || cluster.join(second, "worker"))?;
    wait_mtu(&cluster, "web", 1450)?;
    converge(&cluster)?;
    tasks_download(&cluster, "web")?;
    client_downloads(&cluster)
}

#[test]
fn path_that_drops_large_packets_in_silence_is_measured_and_followed() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Lan, 2, &[])?;
    cluster.hosts.iter().try_for_each(|host| set_mtu(&cluster, host, 1500))?;
    // A veth device takes four bytes more than its MTU, for a VLAN tag.
    cluster.lan.ns().shell("ip link set p1 mtu 1396; ip link set p2 mtu 1396")?;
    cluster.form(1)?;
    cluster.import()?;
    serve(&cluster, "web", &[], &[])?;
    wait_mtu(&cluster, "web", 1350)?;
    converge(&cluster)?;
    tasks_download(&cluster, "web")?;

    let shown =
        |cluster: &Cluster| cluster.manager().rnctl(&["network", "inspect", "-f", "{{.Rn.MTU}}", "web"]);
    for host in &mut cluster.hosts {
        host.stop(Signal::SIGTERM)?;
    }
    for host in &mut cluster.hosts {
        host.start()?;
    }
    wait::until("the nodes have probed each other again", wait::LONG, || {
        let mtu = shown(&cluster)?;
        assert_eq!(mtu, "1350", "a restart does not widen it");
        cluster.manager().rnctl(&["wait", "--converged", "--timeout", "1s"])
    })?;

    cluster.lan.ns().shell("ip link set p1 mtu 1500; ip link set p2 mtu 1500")?;
    wait_mtu(&cluster, "web", 1450)?;
    finds_nothing(cluster.manager())
}
