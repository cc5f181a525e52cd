//! More nodes than probe each other every second.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, probe, wait};

/// Most nodes neither watch the one that is lost nor are about to probe it, and its tasks are not replaced during this test.
#[test]
fn all_nodes_stop_using_a_lost_one_and_use_it_again() -> Result<()> {
    const NODES: usize = 8;
    let cluster = Cluster::with_image(NODES)?;
    cluster.manager().rnctl(&["swarm", "update", "--dispatcher-heartbeat", "60s"])?;
    cluster.service(&["--name", "web", "--mode", "global", "--publish", "8080:80"])?;
    cluster.manager().rnctl(&["wait", "--converged"])?;
    let (lost, others) = cluster.hosts.split_last().unwrap();
    let all_reach = |tasks: usize| {
        others.iter().try_for_each(|host| {
            wait::until(&format!("{} balances over {tasks} tasks", host.name), wait::LONG, || {
                let ask = || {
                    probe::Http::connect_within(host.first_at(8080), Duration::from_millis(500))?
                        .get("/", false)
                };
                let answers =
                    cluster.client.enter(|| (0..20 * NODES).map(|_| ask()).collect::<Result<Vec<_>>>())??;
                let seen = answers.iter().map(|(answer, _)| Ok(probe::Answer::parse(answer)?.task));
                let seen = seen.collect::<Result<std::collections::BTreeSet<_>>>()?;
                ensure!(seen.len() == tasks, "{seen:?}");
                Ok(())
            })
        })
    };
    all_reach(NODES)?;
    cluster.lan.cut(&lost.port)?;
    all_reach(NODES - 1)?;
    cluster.lan.heal(&lost.port)?;
    all_reach(NODES)
}
