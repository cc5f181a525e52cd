//! `--network container:NAME`, and the same for `--pid` and `--ipc`.

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, wait};
use nix::sys::signal::Signal;

use super::{LIMIT, has, inspect, sh};

fn join(client: Client, host: &Host, name: &str, other: &str) -> Result<String> {
    client.run(host, &format!("run -d --name {name} --network container:{other} {IMAGE} sleep 100000"))
}

#[test]
fn container_mode_shares_the_whole_network() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "app"])?;
    host.rnctl(&["network", "create", "more"])?;
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        client.serve(host, "web", "--network app -h www")?;
        join(client, host, "side", "web")?;
        // The container can be given by the beginning of its id, or by one that shares its network.
        let id = inspect(client, host, "web", "{{.Id}}")?;
        join(client, host, "third", &id[..10])?;
        join(client, host, "fourth", "side")?;
        // A new IPv6 address is tentative for a moment.
        let look = "hostname; ip addr | sed 's/ tentative//'; cat /etc/hosts /etc/resolv.conf /etc/hostname";
        let seen = sh(client, host, "web", look)?;
        has(&seen, &["www\n", "eth0", "127.0.0.11"])?;
        for guest in ["side", "third", "fourth"] {
            host.wait_served(guest)?;
            ensure!(sh(client, host, guest, look)? == seen, "{guest} sees something else than {seen}");
            run(&format!("exec {guest} ping -c 1 web"))?;
        }
        let template = "{{.HostConfig.NetworkMode}} {{json .NetworkSettings.Networks}}";
        ensure!(inspect(client, host, "side", template)? == format!("container:{id} {{}}"));
        // Changes of the files, and additional networks, are visible in all of these containers.
        sh(client, host, "side", "echo 192.0.2.9 mine >> /etc/hosts")?;
        run("network connect more web")?;
        has(&sh(client, host, "third", look)?, &["192.0.2.9 mine", "eth1"])?;
        let words = "cannot be connected to any other network";
        client.fails(host, "network connect more side", words)?;

        client.ask(
            host,
            &[
                "run",
                "-d",
                "--name",
                "watch",
                "--network",
                "container:web",
                "--health-cmd",
                "rn-testd get 127.0.0.1:80",
                "--health-interval",
                "100ms",
                IMAGE,
                "sleep",
                "100000",
            ],
        )?;
        wait::until("its check finds the other's server", LIMIT, || {
            let health = inspect(client, host, "watch", "{{.State.Health.Status}}")?;
            ensure!(health == "healthy", "{health}");
            Ok(())
        })?;
        run("rm -f watch fourth third side web")?;
    }
    Ok(())
}

/// With `--network container:NAME`, options that would change the shared network are refused.
#[test]
fn container_mode_refuses_network_options() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "app"])?;
    host.rnctl(&["run", "-d", "--name", "web", IMAGE, "sleep", "100000"])?;
    host.rnctl(&["create", "--name", "made", IMAGE, "true"])?;
    for client in Client::all() {
        for (flags, words) in [
            ("-h x", "conflicting options: hostname and the network mode"),
            ("--dns 192.0.2.1", "conflicting options: dns and the network mode"),
            ("--add-host a:192.0.2.1", "conflicting options: custom host-to-IP mapping and the network mode"),
            ("--mac-address 02:00:00:00:00:01", "conflicting options: mac-address and the network mode"),
            ("-p 80", "conflicting options: port publishing and the container type network mode"),
            ("--expose 80", "conflicting options: port exposing and the container type network mode"),
            ("--link made", "container type network can't be used with links"),
            ("--ip 10.1.1.1", "IP address is supported on user"),
            ("--network-alias a", "network-scoped alias"),
            ("--network app", "cannot attach both user-defined and non-user-defined network-modes"),
        ] {
            client.fails(host, &format!("run --network container:web {flags} {IMAGE} true"), words)?;
        }
        for (other, words) in [
            ("nosuch", "No such container: nosuch"),
            ("made", "cannot join network namespace of a non running container: container made is created"),
        ] {
            client.fails(host, &format!("run --rm --network container:{other} {IMAGE} true"), words)?;
        }
        ensure!(client.run(host, "ps -aq")?.lines().count() == 2, "nothing is left of them");
    }
    host.rnctl(&["swarm", "init", "--advertise-addr", &host.v4().to_string()])?;
    for client in Client::all() {
        client.fails(host, &format!("service create -d --network container:web {IMAGE}"), "container:web")?;
    }
    Ok(())
}

#[test]
fn pid_and_ipc_namespaces_are_shared() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let joining = format!("--pid container:db --ipc container:db {IMAGE}");
    for client in Client::all() {
        client.run(host, &format!("run -d --name db {IMAGE} sleep 100000"))?;
        sh(client, host, "db", "echo shared > /dev/shm/note")?;
        client.run(host, &format!("run -d --name side {joining} sleep 20000"))?;
        has(&sh(client, host, "side", "cat /dev/shm/note; ps")?, &["shared", "sleep 100000", "sleep 20000"])?;
        let id = inspect(client, host, "db", "{{.Id}}")?;
        let modes = inspect(client, host, "side", "{{.HostConfig.PidMode}} {{.HostConfig.IpcMode}}")?;
        ensure!(modes == format!("container:{id} container:{id}"), "{modes}");
        client.run(host, "stop -t 0 db")?;
        let words = "cannot join pid namespace of a non running container: container db is exited";
        client.fails(host, &format!("run --rm {joining} true"), words)?;
        client.run(host, "rm -f side db")?;
    }
    Ok(())
}

/// Waits until the container has only its loopback interface, because the other one was removed.
fn alone(client: Client, host: &Host) -> Result<()> {
    wait::until("side has its loopback interface only", LIMIT, || {
        let links = client.run(host, "exec side ip -o link")?;
        ensure!(!links.contains("eth0"), "{links}");
        Ok(())
    })
}

/// What happens to a container that shares another one's network when that one stops, restarts or is removed.
#[test]
fn shared_network_follows_its_owners_restarts() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    cluster.manager().rnctl(&["network", "create", "app"])?;
    for client in Client::all() {
        let host = &mut cluster.hosts[0];
        client.serve(host, "web", "--network app --restart always")?;
        join(client, host, "side", "web")?;
        client.run(host, "update --restart always side")?;
        let pid = inspect(client, host, "side", "{{.State.Pid}}")?;

        client.run(host, "stop -t 1 web")?;
        alone(client, host)?;
        let words = "cannot join network namespace of a non running container: container web is exited";
        client.fails(host, &format!("run --rm --network container:web {IMAGE} true"), words)?;
        for order in ["start web", "restart -t 1 web"] {
            client.run(host, order)?;
            host.wait_served("side")?;
            client.run(host, "exec side ping -c 1 web")?;
        }
        // The container is not affected by a restart of the daemon.
        host.stop(Signal::SIGKILL)?;
        host.start()?;
        host.wait_served("side")?;
        ensure!(inspect(client, host, "side", "{{.State.Pid}}")? == pid);
        client.run(host, "restart -t 0 side")?;
        host.wait_served("side")?;

        // After a reboot, containers that start early wait for the one whose network they share.
        host.reboot()?;
        host.wait_served("side")?;
        client.run(host, "exec side ping -c 1 web")?;

        client.run(host, "rm -f web")?;
        alone(client, host)?;
        client.fails(host, "restart -t 0 side", "No such container")?;
        client.run(host, "rm -f side")?;
        wait::until("its namespace has gone", LIMIT, || {
            let left = std::fs::read_dir(host.exec_root().join("netns"))?.count();
            ensure!(left <= 1, "{left} namespaces are left");
            Ok(())
        })?;
    }
    Ok(())
}
