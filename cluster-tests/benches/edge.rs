//! A floating address beside keepalived, and the swarm's WireGuard beside one that is made by hand.

use std::{
    fs,
    net::SocketAddr,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    bench::{
        self,
        handmade::Handmade,
        iperf,
        paths::{in_turn, path},
        running::Running,
        table::{Aim, Samples, Table, Unit},
        task::Task,
    },
    front::{self, OpenConnections},
    probe::Http,
    wait,
};

const ROUNDS: usize = 5;
const OPEN_CONNECTIONS: usize = 20;
/// Much shorter than the second after which TCP would try again.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(50);

fn main() -> ExitCode {
    bench::run("Floating addresses and WireGuard", || {
        let mut table = Table::new();
        failover(&mut table)?;
        wireguard(&mut table)?;
        table.end();
        Ok(())
    })
}

fn rnctl(cluster: &Cluster, line: &str) -> Result<String> {
    Client::Rnctl.run(cluster.manager(), line)
}

fn await_answer(cluster: &Cluster, at: SocketAddr) -> Result<()> {
    let ask = || Http::connect_within(at, CONNECT_TIMEOUT)?.get("/", false).map(drop);
    cluster.client.enter(|| wait::until("the address answers", wait::SHORT, ask))?
}

/// With its default timers.
fn keepalived(host: &Host, at: SocketAddr) -> Result<Running> {
    let file = |end: &str| host.dir().join("keepalived").with_extension(end);
    let instance = "state BACKUP\nnopreempt\ninterface eth0\nvirtual_router_id 7\npriority 100";
    fs::write(
        file("conf"),
        format!("vrrp_instance front {{\n{instance}\nvirtual_ipaddress {{\n{}\n}}\n}}\n", at.ip()),
    )?;
    let mut command = host.ns.command("keepalived");
    command.args(["--dont-fork", "--vrrp", "-f"]).arg(file("conf"));
    Running::start(command.arg("-p").arg(file("pid")).arg("-r").arg(file("vrrp")), None)
}

fn failover(table: &mut Table) -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    cluster.service(&["--name=web", "-p8080:80", "--constraint=node.role==manager"])?;
    let addresses = [SocketAddr::new(front::V4, 8080), ([10, 77, 0, 251], 8080).into()];
    rnctl(&cluster, &format!("address create --constraint node.role==worker {}", front::V4))?;
    let _baseline =
        [keepalived(&cluster.hosts[1], addresses[1])?, keepalived(&cluster.hosts[2], addresses[1])?];

    let mut outages = [Unit::Time; 2].map(Samples::new);
    for _ in 0..ROUNDS {
        for (at, outages) in addresses.into_iter().zip(&mut outages) {
            rnctl(&cluster, "wait --converged")?;
            let holder = &cluster.hosts[front::await_holder(&cluster, at, |_| true)?];
            cluster.lan.cut(&holder.port)?;
            let start = Instant::now();
            await_answer(&cluster, at)?;
            outages.push_time(start.elapsed());
            cluster.lan.heal(&holder.port)?;
            wait::until("it is a candidate again", wait::SHORT, || {
                ensure!(rnctl(&cluster, &format!("address inspect {}", front::V4))?.contains("standby"));
                Ok(())
            })?;
        }
    }
    let [ours, theirs] = &outages;
    table.beside("the holder dies, until an answer", ours, "keepalived", theirs, Aim::Below(3.5));

    rnctl(&cluster, "wait --converged")?;
    let mut open = OpenConnections::default();
    open.open(&cluster, addresses[0], OPEN_CONNECTIONS)?;
    let next = cluster.hosts[1..].iter().find(|host| !front::has(host, front::V4)).context("two holders")?;
    rnctl(&cluster, &format!("address move {} {}", front::V4, next.name))?;
    let broken = Samples::one(Unit::Count, open.broken().len() as f64);
    table.figure(&format!("of {OPEN_CONNECTIONS} connections, broken by a move"), &broken, Aim::Below(1.0));
    Ok(())
}

fn wireguard(table: &mut Table) -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    rnctl(&cluster, "swarm update --wireguard")?;
    rnctl(&cluster, "network create -d overlay app")?;
    cluster.service(&["--name=web", "--network=app", "--mode=global"])?;
    rnctl(&cluster, "wait --converged")?;
    let (near, far) = (&cluster.hosts[1], &cluster.hosts[2]);
    let (client, server) = (Task::of(&cluster, near, "web", "app")?, Task::of(&cluster, far, "web", "app")?);
    let (_iperf, addr) = (iperf::serve(&server.netns)?, server.addr(true)?);

    rnctl(
        &cluster,
        &format!("run -d --name plain --network none {} sleep 100000", cluster_tests::image::IMAGE),
    )?;
    let plain = rnctl(&cluster, "inspect -f {{.State.Pid}} plain")?.parse()?;
    let handmade = Handmade::overlay(&cluster.lan, client.mtu()?, plain)?;
    let _baseline = iperf::serve(&handmade.second.task.path())?;
    let _devices = handmade.put_into_wireguard()?;
    let paths = [
        path("rn", || iperf::bits(&client.netns, addr, iperf::PORT)),
        path("by hand", || {
            iperf::bits(&handmade.first.task.path(), handmade.second.task_addr(true), iperf::PORT)
        }),
    ];
    let [[ours], [theirs]] = in_turn([Unit::Bits], 2 * ROUNDS + 1, paths)?;
    table.beside("TCP through an overlay in WireGuard", &ours, "by hand", &theirs, Aim::Share(0.9));

    let [mut to_relay, mut back] = [Unit::Time; 2].map(Samples::new);
    let time_until = |is_relayed: bool| -> Result<Duration> {
        let start = Instant::now();
        cluster_tests::vpn::await_path(near, &far.name, is_relayed)?;
        let ask = || Http::connect_within((addr, 80).into(), CONNECT_TIMEOUT).map(drop);
        cluster_tests::lan::enter(&client.netns, || wait::until("the task answers", wait::SHORT, ask))??;
        Ok(start.elapsed())
    };
    for _ in 0..ROUNDS {
        cluster.lan.deafen(&near.port, &far.port)?;
        to_relay.push_time(time_until(true)?);
        cluster.lan.hear()?;
        back.push_time(time_until(false)?);
    }
    table.figure("a path breaks, until a relay is used", &to_relay, Aim::Below(10.0));
    table.figure("it works again, until it is used", &back, Aim::Below(10.0));
    Ok(())
}
