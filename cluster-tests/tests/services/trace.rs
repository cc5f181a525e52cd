//! `trace`: the first hop that fails is the cause, and the command that it prints removes it.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, lan::run, wait};

/// Names that nobody has are not asked for beyond the container.
const DNS: &str = "--dns 127.0.0.1";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Waits until a trace says `text`, and first fails at the hop `cause`, or else arrives.
fn trace(host: &Host, way: &str, cause: Option<&str>, text: &str) -> Result<String> {
    let said = wait::until(&format!("trace {way} ends at {cause:?} with {text:?}"), wait::SHORT, || {
        let output = host.try_rnctl(&words(&format!("trace {way}")))?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        let failed = said.lines().find_map(|line| line.strip_prefix("✗ ")?.split(' ').next());
        ensure!(
            failed == cause && said.contains(text) && output.status.code() == Some(cause.is_some().into()),
            "{said}"
        );
        Ok(said)
    })?;
    println!("$ rnctl trace {way}\n{said}");
    Ok(said)
}

/// The same for a failure, after which the printed commands are run.
fn repair(host: &Host, way: &str, cause: &str, text: &str) -> Result<()> {
    let said = trace(host, way, Some(cause), text)?;
    let (_, commands) = said.lines().find_map(|line| line.split_once(": rnctl ")).context("no command")?;
    commands.split("&& rnctl").try_for_each(|command| host.rnctl(&words(command)).map(drop))
}

#[test]
fn trace_names_the_failing_hop_in_a_swarm() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let (manager, worker) = (&cluster.hosts[0], &cluster.hosts[1]);
    for network in ["front", "back"] {
        manager.rnctl(&["network", "create", "-d", "overlay", network])?;
    }
    for flags in [
        "--name web --network front --constraint node.role==worker --update-monitor 1ms",
        "--name api --network back --mode global --publish 8080:80 --isolate",
        "--name idle --network front --constraint node.labels.ssd==yes",
        "--name rr --network front --endpoint-mode dnsrr --replicas 0",
    ] {
        manager
            .rnctl(&words(&format!("service create -d --no-resolve-image {DNS} {flags} {IMAGE} rn-testd")))?;
    }
    cluster.wait_running("web", 1)?;
    cluster.wait_running("api", 2)?;

    repair(manager, "web api:80", "network", "api is on network back, web is not")?;
    repair(manager, "web api:80", "policy", "refused")?;
    let port = |host: &Host, rest: &str| format!("{}:{rest}", host.name);
    for (way, cause, text) in [
        ("web api", None, "all 3 attempts arrived"),
        ("web.1 tasks.api:80", None, "all 2 attempts arrived"),
        ("web api:80/udp", None, "answered"),
        ("web api:81/udp", Some("listener"), "refused"),
        ("web api:8080", Some("listener"), "only on 80"),
        ("web idle:80", Some("backends"), "no suitable node"),
        ("web rr:80", Some("backends"), "rr has no task"),
        ("web nobody:80", Some("name"), "does not resolve"),
        (&port(worker, "8080 api"), None, &format!("from {}", manager.name)),
        (&port(manager, "8080"), None, &format!("from {}", worker.name)),
        (&port(worker, "8080 web"), Some("port"), "not to web"),
        (&port(worker, "8081"), Some("port"), "nothing publishes"),
    ] {
        trace(manager, way, cause, text)?;
    }
    trace(worker, "web api:80", None, "only a manager can ask")?;
    manager.says(&["trace", "idle", "web"], &["idle has no running task"])?;
    manager.says(&["trace", &worker.name, "web"], &[":PORT"])?;

    // The connection is translated at its socket, like a program's: no packet has the virtual IP.
    let said = trace(manager, "web api:80", None, "virtual IP")?;
    let vip = said
        .lines()
        .find_map(|line| line.strip_prefix("✓ vip")?.split_whitespace().next())
        .context("no virtual IP")?;
    let pid = worker.rnctl(&["inspect", "-f", "{{.State.Pid}}", &cluster.container(worker, "web")?])?;
    let rule = format!(
        "table ip t {{ chain c {{ type filter hook postrouting priority 0; ip daddr {vip} drop; }}; }}"
    );
    run(cluster_tests::lan::command(format!("/proc/{pid}/ns/net").as_ref(), "nft").arg(rule))?;
    trace(manager, "web api:80", None, "all 3 attempts arrived")?;

    // One of two backends is cut off. Whichever the balancer takes, that one is named.
    let rule = "table inet t { chain c { type filter hook input priority 0; udp dport 4789 drop; }; }";
    run(manager.ns.command("nft").arg(rule))?;
    let output = manager.try_rnctl(&["trace", "web", "api:80"])?;
    let said = String::from_utf8(output.stdout)?;
    println!("{said}");
    ensure!(
        output.status.code() == Some(1) && said.contains(&format!("attempts, to api on {}\n", manager.name))
    );
    trace(manager, "web api:80", Some("nodes"), "vxlan-blocked").map(drop)
}

#[test]
fn trace_works_without_a_swarm() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = &cluster.hosts[0];
    host.rnctl(&words("network create --internal --subnet 10.98.0.0/24 closed"))?;
    for (flags, command) in [
        ("--name web --add-host me:127.0.0.1", "rn-testd"),
        ("--name db -p 8080:80", "rn-testd"),
        ("--name shy -p 8081:80", "httpd -f -p 127.0.0.1:80"),
        ("--name inner --network closed", "rn-testd"),
        ("--name outer --network host", "sleep 1000"),
    ] {
        host.rnctl(&words(&format!("run -d {DNS} {flags} {IMAGE} {command}")))?;
    }
    host.rnctl(&words(&format!("run -d --name side --network container:web {IMAGE} sleep 1000")))?;
    repair(host, "web db", "network", "which has no names")?;
    host.rnctl(&["stop", "db"])?;
    repair(host, "web db", "name", "db is not running")?;
    for (way, cause, text) in [
        ("web db", None, "listening on [::]:80"),
        ("side db:80", None, "answered"),
        ("web me:80", None, "says /etc/hosts"),
        ("web [::1]:80", None, "itself"),
        ("outer localhost:8080", None, "the machine itself"),
        ("outer db", Some("network"), "excludes all others"),
        (":8080 db", None, "leads to db, port 80"),
        (":8081", Some("listener"), "listening only on 127.0.0.1:80"),
        ("web 10.98.0.2", Some("network"), "inner is on network closed, web is not"),
        ("inner 10.98.0.77", Some("network"), "nobody on network closed"),
        (
            &format!("inner {}:80", cluster.client_port.addr(true)),
            Some("network"),
            "no network with a way out",
        ),
        ("--format json web db", None, r#"{"Arrived":true,"Hops":[{"Step":"source","Result":"ok""#),
    ] {
        trace(host, way, cause, text)?;
    }
    host.says(&["trace", "ghost", "db"], &["no such container or service: ghost"])?;
    host.says(&["trace", "web"], &["needs a destination"])?;
    host.says(&["trace", "web", "db:http"], &["a port is a number"])
}
