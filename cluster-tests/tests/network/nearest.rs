//! Services that prefer near tasks.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, image::IMAGE, probe, wait};

const CALLS: usize = 24;

#[test]
fn nearest_tasks_answer_and_farther_ones_when_those_are_gone() -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    let host = cluster.manager();
    let rnctl = |line: &str| Client::Rnctl.run(host, line);
    for (node, zone) in [("host1", "home"), ("host2", "home"), ("host3", "cloud")] {
        rnctl(&format!("node update --label-add rn.zone={zone} {node}"))?;
    }
    rnctl("network create -d overlay --attachable app")?;
    cluster.service(&[
        "--name=web",
        "--network=app",
        "--mode=global",
        "-p8080:80",
        "--prefer=nearest",
        "--hostname={{.Node.Hostname}}",
        "--constraint=node.labels.web!=no",
    ])?;
    rnctl(&format!("run -d --name caller --network app {IMAGE} rn-testd"))?;
    rnctl("wait --converged")?;
    let answered_by = |wanted: &[&str]| {
        wait::until(&format!("{wanted:?} answer"), wait::SHORT, || {
            let by_port = probe::tcp_many(&cluster.client.path(), host.first_at(8080), CALLS)?;
            by_port.assert_clean("the port")?;
            ensure!(by_port.by_task().keys().eq(wanted), "at the port: {:?}", by_port.by_task());
            let script = format!("for n in $(seq {CALLS}); do wget -qO- http://web/; echo; done");
            let answers = host.exec("caller", &["sh", "-ec", &script])?;
            let by_name =
                BTreeSet::from_iter(answers.lines().filter_map(|line| line.split_whitespace().next()));
            ensure!(by_name.iter().eq(wanted), "by name: {by_name:?}");
            Ok(())
        })
    };

    answered_by(&["host1"])?;
    let names = host.exec("caller", &["nslookup", "-type=a", "tasks.web."])?;
    ensure!(names.matches("Address: ").count() == 3, "{names}");
    rnctl("service update -d --prefer zone web")?;
    answered_by(&["host1", "host2"])?;
    rnctl("service update -d --prefer nearest web")?;
    rnctl("node update --label-add web=no host1")?;
    answered_by(&["host2"])?;
    cluster.lan.cut(&cluster.hosts[1].port)?;
    wait::until("the other zone answers", wait::SHORT, || {
        probe::get_from(&cluster.client.path(), host.first_at(8080), "/")
    })?;
    answered_by(&["host3"])?;
    host.says(
        &["service", "update", "-d", "--label-add", "rn.prefer=near", "web"],
        &["rn.prefer=near", "nearest, zone, any"],
    )
}
