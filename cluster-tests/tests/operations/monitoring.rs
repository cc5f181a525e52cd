//! `deploy/monitoring`: Prometheus discovers the nodes, and the daemons serve all metrics that its alerts and dashboard use.

use std::{collections::BTreeSet, fs, net::SocketAddr, process::Command};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    lan::run,
    probe,
    prometheus::{PROMETHEUS, Prometheus},
    repository, wait,
};

/// The names of rn's metrics in a text.
fn names(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_lowercase() && c != '_').filter(|word| word.starts_with("rn_")).collect()
}

#[test]
fn prometheus_finds_the_nodes_and_all_that_is_asked_for_is_served() -> Result<()> {
    if skip::unless(&[PROMETHEUS]) {
        return Ok(());
    }
    let files = repository::path("deploy/monitoring");
    run(Command::new("promtool").args(["test", "rules", "alerts_test.yml"]).current_dir(&files))?;
    let cluster = Cluster::managed_with(1, 2, &["--metrics-addr", "0.0.0.0:9323"])?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--publish", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    let host = cluster.manager();

    let metrics = probe::get_from(&host.ns.path(), SocketAddr::new(host.v4(), 9323), "/metrics")?;
    for series in [
        "engine_daemon_container_states_containers{state=\"running\"}",
        "swarm_manager_nodes{state=\"ready\"} 2",
        "swarm_manager_leader 1",
    ] {
        ensure!(metrics.contains(series), "{series}:\n{metrics}");
    }
    let served = names(&metrics);
    for file in ["alerts.yml", "dashboard.json"] {
        let text = fs::read_to_string(files.join(file))?;
        // These metrics only exist after something has failed, or after the first container was created.
        let later = ["rn_raft_rpc_failures", "rn_swarm_node_conditions", "rn_containers"];
        let missing = names(&text).into_iter().find(|n| !served.contains(n) && !later.contains(n));
        ensure!(missing.is_none(), "{file} asks for {missing:?}:\n{metrics}");
    }

    let config = fs::read_to_string(files.join("prometheus.yml"))?
        .replace("unix:///run/rn/rn-ro.sock", &host.read_only_socket())
        .replace("scrape_interval: 15s", "scrape_interval: 1s")
        .replace("alerts.yml", &files.join("alerts.yml").to_string_lossy());
    let _prometheus = Prometheus::start(host, &config)?;
    wait::until("both nodes are asked", wait::LONG, || {
        let addr = SocketAddr::from(([127, 0, 0, 1], 9090));
        let answer = probe::get_from(&host.ns.path(), addr, "/api/v1/query?query=rn_agent_synced")?;
        ensure!(answer.contains("\"host1\"") && answer.contains("\"host2\""), "{answer}");
        Ok(())
    })
}
