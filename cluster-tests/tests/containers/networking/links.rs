//! `--link`: names in one container for another one.

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, image::IMAGE, wait};

use super::{LIMIT, address, has, inspect, sh};

/// On the default bridge, `--link` adds names to `/etc/hosts` and environment variables.
#[test]
fn on_the_default_bridge_a_link_is_a_line_and_variables() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "app"])?;
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        run(&format!("run -d --name db -h data -e COLOUR=red --expose 80 {IMAGE} rn-testd"))?;
        run(&format!("run -d --name web --link db:my-store {IMAGE} sleep 100000"))?;
        let first = address(client, host, "db", "bridge")?;
        let env = run("exec web env")?;
        has(
            &env,
            &[
                &format!("MY_STORE_PORT=tcp://{first}:80\n"),
                &format!("MY_STORE_PORT_80_TCP=tcp://{first}:80\n"),
                &format!("MY_STORE_PORT_80_TCP_ADDR={first}\n"),
                "MY_STORE_PORT_80_TCP_PORT=80\n",
                "MY_STORE_PORT_80_TCP_PROTO=tcp\n",
                "MY_STORE_NAME=/web/my-store\n",
                "MY_STORE_ENV_COLOUR=red",
            ],
        )?;
        for name in ["my-store", "db", "data"] {
            ensure!(client.pings(host, "web", name), "{name}");
        }
        wait::until("the server listens", LIMIT, || run("exec web rn-testd get my-store:80"))?;
        ensure!(inspect(client, host, "web", "{{json .HostConfig.Links}}")? == r#"["/db:/web/my-store"]"#);
        client.fails(
            host,
            &format!("run --link nosuch {IMAGE} true"),
            "could not get container for nosuch",
        )?;

        // When the linked container starts with another address, its names lead there.
        let renumber = || run("network disconnect bridge db").and_then(|_| run("network connect bridge db"));
        renumber()?;
        sh(client, host, "web", "echo 192.0.2.7 mine >> /etc/hosts")?;
        run("stop -t 1 db")?;
        client.fails(
            host,
            "restart -t 0 web",
            "Cannot link to a non running container: /db AS /web/my-store",
        )?;
        run("start db")?;
        run("start web")?;
        let second = address(client, host, "db", "bridge")?;
        sh(client, host, "web", "echo 192.0.2.7 mine >> /etc/hosts")?;
        renumber()?;
        run("restart -t 1 db")?;
        let third = address(client, host, "db", "bridge")?;
        ensure!(first != second && second != third, "{first}, {second}, {third}");
        let hosts = sh(client, host, "web", "cat /etc/hosts")?;
        has(&hosts, &[&format!("{third}\tmy-store data db"), "192.0.2.7 mine"])?;
        ensure!(!hosts.contains(&format!("{second}\t")), "{hosts}");
        ensure!(client.pings(host, "web", "my-store"), "my-store");

        run("rm --link web/my-store")?;
        let hosts = sh(client, host, "web", "cat /etc/hosts")?;
        ensure!(!hosts.contains("my-store") && hosts.contains("mine"), "{hosts}");
        ensure!(inspect(client, host, "web", "{{json .HostConfig.Links}}")? == "null");

        run(&format!("run -d --name far --network app {IMAGE} sleep 100000"))?;
        let words = "Cannot link to /far, as it does not belong to the default network";
        client.fails(host, &format!("run --link far {IMAGE} true"), words)?;
        let left = run("ps -aq")?;
        run(&format!("rm -f {}", left.replace('\n', " ")))?;
    }
    Ok(())
}

/// On other networks, `--link` adds a name that only this container can resolve.
#[test]
fn on_other_networks_a_link_is_a_name_that_nobody_else_has() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "app"])?;
    host.rnctl(&["network", "create", "more"])?;
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        run(&format!("run -d --name web --network app --link db:store {IMAGE} sleep 100000"))?;
        run(&format!("run -d --name other --network app {IMAGE} sleep 100000"))?;
        ensure!(!client.pings(host, "web", "store"), "nobody is there yet");
        // The name leads to whichever container is called `db` now.
        for _ in 0..2 {
            run(&format!("run -d --name db --network app {IMAGE} sleep 100000"))?;
            ensure!(client.pings(host, "web", "store"), "store");
            ensure!(client.pings(host, "web", "db"), "db");
            ensure!(!client.pings(host, "other", "store"), "it is web's name");
            run("rm -f db")?;
        }
        ensure!(!run("exec web env")?.contains("STORE_"), "no variables");
        run(&format!("run -d --name db --network more {IMAGE} sleep 100000"))?;
        run("network connect --link db:far more web")?;
        ensure!(client.pings(host, "web", "far"), "far");
        let template = "{{json (index .NetworkSettings.Networks \"more\").Links}}";
        ensure!(inspect(client, host, "web", template)? == r#"["db:far"]"#);
        run("rm -f web other db")?;
    }
    Ok(())
}
