//! Tasks that change their node or make way for another: drains, rebalancing, stop-first updates, and local volumes.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Host,
    http_load::{self, Clients, HttpLoad},
    image::IMAGE,
    wait,
};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn serve(cluster: &Cluster, flags: &str) -> Result<()> {
    let line = format!(
        "service create -q --update-monitor 200ms --rollback-monitor 200ms --no-resolve-image {flags} {IMAGE} rn-testd"
    );
    cluster.manager().rnctl(&words(&line)).map(drop)
}

/// The nodes of the running tasks, by slot.
fn nodes(cluster: &Cluster, service: &str) -> Result<Vec<String>> {
    let mut running = cluster.running(service)?.0;
    running.sort();
    Ok(running.into_iter().map(|(_, node)| node).collect())
}

/// Standard output and error of a command that has to succeed.
fn printed(host: &Host, line: &str) -> Result<String> {
    let output = host.try_rnctl(&words(line))?;
    let text = String::from_utf8([output.stderr, output.stdout].concat())?;
    println!("$ rnctl {line}\n{text}");
    ensure!(output.status.success(), "{line}: {text}");
    Ok(text)
}

/// Does something while clients send requests, none of which may fail.
fn under_load(cluster: &Cluster, targets: Vec<SocketAddr>, act: impl FnOnce() -> Result<()>) -> Result<()> {
    let (ns, think) = (cluster.client.path(), Duration::from_millis(20));
    let load = HttpLoad::start(vec![Clients { ns, targets, keep_alive: 4, think, new_per_second: 60 }]);
    load.wait_for(100);
    let acted = act();
    load.wait_for(100);
    let report = load.stop()?;
    println!("{} requests, {} failed", report.done(), report.failures.len());
    acted?;
    ensure!(report.failures.is_empty(), "{}", http_load::describe(&report.failures));
    Ok(())
}

#[test]
fn drain_and_rebalance_drop_no_request() -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    let manager = cluster.manager();
    for node in ["host1", "host2"] {
        manager.rnctl(&["node", "update", "--availability", "pause", node])?;
    }
    serve(&cluster, "--name single -p 8080:80 --update-order start-first -e LISTEN_AFTER=1")?;
    serve(&cluster, "--name many -p 8081:80 --replicas 6")?;
    for node in ["host1", "host2"] {
        manager.rnctl(&["node", "update", "--availability", "active", node])?;
    }
    serve(&cluster, "--name agent --mode global")?;
    cluster.wait_answers(8080)?;
    cluster.wait_answers(8081)?;

    under_load(&cluster, [cluster.everywhere(8080), cluster.everywhere(8081)].concat(), || {
        let said = printed(manager, "node drain host3")?;
        ensure!(said.contains("single.1: runs on host") && said.ends_with("host3 is drained\n"), "{said}");
        ensure!(cluster.host("host3")?.containers()?.is_empty());
        ensure!(nodes(&cluster, "many")?.len() == 6);

        manager.rnctl(&words("node update --availability active host3"))?;
        let before = cluster.running("many")?.0;
        let planned = printed(manager, "service rebalance --dry-run many")?;
        ensure!(
            planned.matches("to host3").count() == 2 && cluster.running("many")?.0 == before,
            "{planned}"
        );
        let said = printed(manager, "service rebalance")?;
        ensure!(
            said.contains("many is balanced: 2 tasks have moved") && said.contains("single is balanced\n"),
            "{said}"
        );
        let after = cluster.running("many")?.0;
        ensure!(after.iter().filter(|task| before.contains(task)).count() == 4, "{after:?}");
        for host in &cluster.hosts {
            ensure!(after.iter().filter(|(_, node)| *node == host.name).count() == 2, "{after:?}");
        }
        Ok(())
    })?;
    manager.says(&words("service rebalance agent"), &["agent cannot be rebalanced", "global"])?;
    manager.says(&words("node update --label-add rn.drain-deadline=soon host3"), &["rn.drain-deadline"])
}

#[test]
fn failing_replacement_ends_a_rebalance_and_holds_a_drain_until_its_deadline() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    manager.rnctl(&words("node update --availability pause host2"))?;
    // Its tasks only start on host1.
    std::fs::create_dir(manager.dir().join("only-host1"))?;
    let mount =
        format!("--mount type=bind,src={}/only-{{{{.Node.Hostname}}}},dst=/x", manager.dir().display());
    serve(&cluster, &format!("--name web --replicas 2 --update-order start-first {mount}"))?;
    manager.rnctl(&words("node update --availability active host2"))?;
    let before = cluster.running("web")?.0;
    manager.says(&words("service rebalance web"), &["called off", "only-host2"])?;
    ensure!(cluster.running("web")?.0 == before);

    manager.rnctl(&words("node drain -d host1"))?;
    manager.says(&words("wait --converged --timeout 2s"), &["2 tasks have yet to leave"])?;
    ensure!(cluster.running("web")?.0 == before);
    let said = printed(manager, "node drain --deadline 0 host1")?;
    ensure!(said.contains("does not run") && manager.containers()?.is_empty(), "{said}");
    Ok(())
}

#[test]
fn mistyped_tag_costs_no_request_of_a_stop_first_service() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let manager = cluster.manager();
    cluster.import_as("testweb:2", &[])?;
    serve(&cluster, "--name web --mode global -p mode=host,published=8080,target=80")?;
    let before = cluster.running("web")?.0;
    under_load(&cluster, manager.in_mesh(8080).collect(), || {
        manager.says(
            &words("service update --no-resolve-image --image localhost:1/web:tpyo web"),
            &["update paused"],
        )?;
        manager.rnctl(&words("service rollback web")).map(drop)
    })?;
    ensure!(cluster.running("web")?.0 == before);
    cluster.update(&words("--no-resolve-image --image testweb:2 web"))?;
    ensure!(cluster.running("web")?.0 != before);
    cluster.wait_answers(8080)
}

#[test]
fn tasks_stay_with_their_data_or_say_that_they_have_not() -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    let (manager, home) = (cluster.manager(), cluster.host("host3")?);
    home.rnctl(&["run", "--rm", "-v", "pg:/data", IMAGE, "sh", "-c", "echo rows >/data/table"])?;
    serve(&cluster, "--name cache --constraint node.hostname!=host3 --mount src=tmp,dst=/data")?;
    let create = "--name db --follow-volumes --mount src=pg,dst=/data";
    serve(&cluster, create)?;
    let has_rows = || {
        cluster.wait_running("db", 1)?;
        ensure!(home.exec(&cluster.container(home, "db")?, &["cat", "/data/table"])? == "rows");
        Ok(())
    };
    has_rows()?;
    manager.says(&words("service rebalance db"), &["volume pg"])?;

    let said = printed(manager, "node drain host3")?;
    ensure!(said.contains("db.1 does not run: volume pg is on host3"), "{said}");
    manager.rnctl(&words("node update --availability active host3"))?;
    has_rows()?;
    manager.rnctl(&words("service rm db"))?;
    serve(&cluster, create)?;
    has_rows()?;

    let from = nodes(&cluster, "cache")?.remove(0);
    let said = printed(manager, &format!("node drain {from}"))?;
    ensure!(said.contains("WARNING") && said.contains(&format!("volume tmp would stay on {from}")), "{said}");
    let conditions = || cluster.inspect("cache", "{{json .Rn}}");
    ensure!(conditions()?.contains(&format!("the data of volume tmp is on {from}")), "{}", conditions()?);
    wait::until("doctor tells", wait::LONG, || {
        let found = String::from_utf8(manager.try_rnctl(&["doctor"])?.stdout)?;
        ensure!(found.contains("volume-left-behind"), "{found}");
        Ok(())
    })?;
    let before = cluster.running("cache")?.0;
    cluster.update(&words("--follow-volumes=false cache"))?;
    ensure!(!conditions()?.contains("volume-left-behind") && cluster.running("cache")?.0 == before);
    manager.says(&words("service update --label-add rn.follow-volumes=yes db"), &["true or false"])
}

#[test]
fn task_does_not_follow_a_volume_that_was_just_removed() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    // From the second service on, host2 has fewer tasks.
    for (name, removal) in [("one", "rm one"), ("two", "rm two"), ("three", "prune --all --force")] {
        cluster.hosts.iter().try_for_each(|host| host.rnctl(&["volume", "create", name]).map(drop))?;
        cluster.host("host2")?.rnctl(&words(&format!("volume {removal}")))?;
        serve(&cluster, &format!("--name {name} --follow-volumes --mount src={name},dst=/data"))?;
        ensure!(nodes(&cluster, name)? == ["host1"], "after volume {removal}");
    }
    Ok(())
}

#[test]
fn failing_update_is_no_success_of_a_wait_or_a_drain() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    serve(&cluster, "--name web --restart-delay 1s --update-failure-action continue")?;
    let node = nodes(&cluster, "web")?.remove(0);
    manager.rnctl(&words("service update -d --no-resolve-image --image localhost:1/web:tpyo web"))?;
    wait::until("the list tells", wait::LONG, || {
        let replicas = manager.rnctl(&words("service ls --format {{.Replicas}}"))?;
        ensure!(replicas == "1/1 (update stalled)", "{replicas}");
        Ok(())
    })?;
    manager.says(&words("wait --converged --timeout 2s"), &["1 task still runs an earlier spec"])?;
    manager.says(
        &["node", "drain", "--deadline", "1s", &node],
        &["update that has failed", "replacements fail: web.1"],
    )
}

#[test]
fn repair_of_a_volume_left_behind_leads_back_to_the_data() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    serve(&cluster, "--name db --mount src=pg,dst=/data")?;
    let home = cluster.host(&nodes(&cluster, "db")?.remove(0))?;
    home.exec(&cluster.container(home, "db")?, &["sh", "-c", "echo rows >/data/table"])?;
    printed(manager, &format!("node drain {}", home.name))?;
    manager.rnctl(&["node", "update", "--availability", "active", &home.name])?;
    let found = cluster_tests::doctor::finds_among_others(manager, "volume-left-behind", &[])?;
    let repair = found.lines().find_map(|line| line.split_once("on a manager, rnctl "));
    printed(manager, repair.map_or("", |(_, command)| command))?;
    for replicas in ["db=0", "db=1"] {
        ensure!(replicas == "db=1" || nodes(&cluster, "db")? == [home.name.clone()]);
        manager.rnctl(&["service", "scale", replicas])?;
        manager.rnctl(&words("wait --converged"))?;
    }
    ensure!(home.exec(&cluster.container(home, "db")?, &["cat", "/data/table"])? == "rows");
    Ok(())
}
