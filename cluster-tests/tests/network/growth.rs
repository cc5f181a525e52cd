//! Networks that run out of addresses, and get more from the pools while they are in use.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Host,
    image::IMAGE,
    probe::{self, Load},
    wait,
};

fn rnctl(host: &Host, line: &str) -> Result<String> {
    host.rnctl(&line.split(' ').collect::<Vec<_>>())
}

fn subnets(host: &Host, network: &str) -> Result<Vec<String>> {
    let listed =
        host.rnctl(&["network", "inspect", "-f", "{{range .IPAM.Config}}{{.Subnet}} {{end}}", network])?;
    Ok(listed.split_whitespace().filter(|subnet| !subnet.contains(':')).map(str::to_owned).collect())
}

#[test]
fn ingress_and_overlays_grow_under_load_unless_the_user_chose_the_subnet() -> Result<()> {
    const TASKS: usize = 12;
    let cluster = Cluster::without_swarm(3)?;
    let [manager, second, late] = &cluster.hosts[..] else { unreachable!() };
    // Five addresses each.
    let pool = "--default-addr-pool 10.0.0.0/16 --default-addr-pool-mask-length 29";
    rnctl(manager, &format!("swarm init --advertise-addr {} {pool}", manager.advertised()))?;
    cluster.join(second, "worker")?;
    rnctl(manager, "network create -d overlay --attachable app")?;
    rnctl(manager, "network create -d overlay --attachable --subnet 10.99.0.0/29 chosen")?;
    cluster.service(&["--name", "web", "--network", "app", "--publish", "8080:80"])?;
    rnctl(second, &format!("run -d --name client --network app {IMAGE} rn-testd"))?;
    rnctl(manager, "wait --converged")?;
    ensure!(
        (subnets(manager, "ingress")?, subnets(manager, "app")?)
            == (vec!["10.0.0.0/29".into()], vec!["10.0.0.8/29".into()])
    );

    let targets = [manager, second].iter().flat_map(|host| host.in_mesh(8080)).collect();
    let load = Load::start(cluster.client.path(), targets, 4, Duration::from_millis(10));
    load.wait_for(50);
    for n in 0..3 {
        rnctl(manager, &format!("run -d --name hand{n} --network app {IMAGE} rn-testd"))?;
    }
    ensure!(subnets(manager, "app")?.len() == 2);
    second.exec("client", &["rn-testd", "get", "hand2:80"])?;
    rnctl(manager, &format!("service scale -d web={TASKS}"))?;
    cluster.wait_running("web", TASKS)?;
    cluster.join(late, "worker")?;
    rnctl(manager, "wait --converged")?;
    let report = load.stop();
    ensure!(report.failures.is_empty(), "{:#?}", report.failures);
    println!("ingress: {:?}; app: {:?}", subnets(manager, "ingress")?, subnets(manager, "app")?);

    for addr in cluster.everywhere(8080) {
        let tally = probe::tcp_many(&cluster.client.path(), addr, 30 * TASKS)?;
        tally.assert_clean(&addr.to_string())?;
        ensure!(tally.by_task().len() == TASKS, "{addr}: {:?}", tally.by_task());
        ensure!(tally.clients().into_keys().eq([cluster.client_addr(addr.ip())]));
    }
    let mut reached = BTreeSet::new();
    wait::until("a container of the first subnet reaches all tasks", wait::LONG, || {
        let answer = second.exec("client", &["rn-testd", "get", "web:80"])?;
        reached.extend(answer.split_whitespace().next().map(str::to_owned));
        ensure!(reached.len() == TASKS, "{reached:?}");
        Ok(())
    })?;

    // What is empty goes back, also from the routes of containers that stay.
    let (grown, routes) = (subnets(manager, "app")?, || second.exec("client", &["ip", "route"]));
    rnctl(manager, "rm -f hand0 hand1 hand2")?;
    rnctl(manager, "service scale -d web=0")?;
    wait::until("the overlay is as it was", wait::LONG, || {
        let routes = routes()?;
        ensure!(
            subnets(manager, "app")? == grown[..1] && !grown[1..].iter().any(|s| routes.contains(s)),
            "{routes}"
        );
        Ok(())
    })?;
    let events = rnctl(manager, "events --since 0 --until 0s --filter type=network --filter event=update")?;
    ensure!(events.contains(&format!("subnets.new={},", grown[0])) && events.contains(&grown[1]), "{events}");
    rnctl(manager, "service scale -d web=1")?;
    cluster.wait_answers_all(8080)?;

    for _ in 0..5 {
        rnctl(manager, &format!("run -d --network chosen {IMAGE} rn-testd"))?;
    }
    manager.says(&["run", "--network", "chosen", IMAGE, "true"], &["network chosen has no free address"])
}
