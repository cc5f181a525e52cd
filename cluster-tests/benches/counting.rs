//! What counting costs a new connection: swarms with and without `count-connections`, alternately.
//!
//! One thread is both client and server, and they exchange one byte. So there is no scheduler's noise, and no application's work
//! that would hide the cost. A second swarm without counting shows how much equal swarms differ.

use std::{net::SocketAddr, process::ExitCode};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    bench::{
        self,
        connections::{CONNECTIONS, Place, Route},
        paths::{in_turn, path},
        table::{Aim, Table, Unit},
        task::Task,
    },
};

/// Many short rounds, so that the median is one that nothing has disturbed.
const ROUNDS: usize = 300;
const PORT: u16 = 81;

fn main() -> ExitCode {
    bench::run("Counting connections", run)
}

fn run() -> Result<()> {
    let swarms = [Swarm::new(true)?, Swarm::new(false)?, Swarm::new(false)?];
    let mut table = Table::new();
    for (n, what) in ["VIP, same node", "VIP, another node", "mesh, another node"].into_iter().enumerate() {
        let paths = swarms.each_ref().map(|swarm| path(what, move || swarm.routes[n].rate()));
        let [[on], [off], [again]] = in_turn([Unit::Rate], ROUNDS, paths)?;
        table.beside(&format!("{what}: new connections"), &on, "not counted", &off, Aim::Share(0.98));
        let [on, again] = [on, again].map(|rates| 100.0 * (rates.median() / off.median() - 1.0));
        table.note(&format!("counted: {on:+.1} %; another swarm that does not count: {again:+.1} %"));
    }
    table.end();
    let flows = swarms[0].cluster.manager().rnctl(&["flows"])?;
    ensure!(flows.contains("near") && flows.contains("far"), "nothing was counted:\n{flows}");
    println!("\n{flows}\n  of {} connections each", (ROUNDS + 1) * CONNECTIONS as usize);
    Ok(())
}

struct Swarm {
    routes: [Route; 3],
    cluster: Cluster,
}

impl Swarm {
    fn new(counts: bool) -> Result<Self> {
        let cluster =
            Cluster::managed_with(1, 2, &[&format!("--count-connections={counts}"), "--listen-timeout=0s"])?;
        cluster.import()?;
        let manager = cluster.manager();
        manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
        let task = |name: &str, host: usize, flags: &[&str]| {
            let host = &cluster.hosts[host];
            let place = format!("node.hostname=={}", host.name);
            cluster
                .service(&[&["--name", name, "--network", "app", "--constraint", &place], flags].concat())?;
            cluster.wait_running(name, 1)?;
            Task::of(&cluster, host, name, "app")
        };
        let (client, near) = (task("client", 0, &[])?, task("near", 0, &[])?);
        let far = task("far", 1, &["--publish", &format!("{PORT}:{PORT}")])?;
        manager.rnctl(&["wait", "--converged"])?;

        let listen = |task: &Task| Place::of(task)?.listen(PORT);
        let by_vip = |name, server| -> Result<Route> {
            let to = SocketAddr::new(client.resolve(name, true)?, PORT);
            Ok(Route { from: Place::of(&client)?, to, server })
        };
        let (to, server) = (SocketAddr::new(manager.v4(), PORT), listen(&far)?);
        let routes = [
            by_vip("near", listen(&near)?)?,
            by_vip("far", server.try_clone()?)?,
            Route { from: Place::outside(&cluster)?, to, server },
        ];
        Ok(Self { routes, cluster })
    }
}
