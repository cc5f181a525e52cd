//! Docker's documentation of overlay networks and the routing mesh, typed as it stands: once with `rnctl`, once with `docker`.

use std::{collections::BTreeSet, fmt::Debug, net::SocketAddr, path::Path};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    bench::{
        queries::{self, Type},
        task::Task,
    },
    image::IMAGE,
    lan::{enter, ip, run},
    probe, wait,
};
use serde_json::{Value, json};
use skip::Need;

/// A manager and a worker, and the client that their administrator uses.
struct Swarm {
    cluster: Cluster,
    client: Client,
}

impl Swarm {
    fn manager(&self) -> &Host {
        &self.cluster.hosts[0]
    }

    fn worker(&self) -> &Host {
        &self.cluster.hosts[1]
    }

    fn run(&self, line: &str) -> Result<String> {
        self.client.run(self.manager(), line)
    }

    fn fails(&self, line: &str, words: &str) -> Result<()> {
        self.client.fails(self.manager(), line, words)
    }

    fn inspect(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str::<Value>(&self.run(line)?)?[0].take())
    }

    /// Creates a service of the test server, and waits until it has this many tasks everywhere.
    fn serve(&self, name: &str, flags: &str, tasks: usize) -> Result<()> {
        self.run(&format!("service create -d --no-resolve-image --name {name} {flags} {IMAGE} rn-testd"))?;
        self.settle(name, tasks)
    }

    fn settle(&self, service: &str, tasks: usize) -> Result<()> {
        self.cluster.wait_running(service, tasks)?;
        self.manager().rnctl(&["wait", "--converged"]).map(drop)
    }

    fn networks(&self, host: &Host) -> Result<BTreeSet<String>> {
        let list = self.client.run(host, "network ls --format {{.Name}}:{{.Driver}}:{{.Scope}}")?;
        Ok(list.lines().map(str::to_owned).collect())
    }

    /// The tasks that answer an outside client at this port of a host, by TCP and by UDP.
    fn answering(&self, host: &Host, port: u16) -> Result<[usize; 2]> {
        let (from, to) = (self.cluster.client.path(), SocketAddr::new(host.v4(), port));
        let count =
            |is_open: bool, many: fn(&Path, SocketAddr, usize) -> Result<probe::Tally>| -> Result<usize> {
                Ok(if is_open { many(&from, to, 60)?.by_task().len() } else { 0 })
            };
        let (tcp, udp) = (probe::is_open(&from, to), enter(&from, || probe::udp(to))?);
        Ok([count(tcp.is_ok(), probe::tcp_many)?, count(udp.is_ok(), probe::udp_many)?])
    }

    /// The IPv4 addresses of a name, as a task resolves it.
    fn resolve(&self, task: &Task, name: &str) -> Result<BTreeSet<String>> {
        let found = enter(&task.netns, || queries::addresses(Task::RESOLVER, name, Type::A))??;
        Ok(found.iter().map(ToString::to_string).collect())
    }
}

/// Runs a scenario with each client, on hosts that `hosts` has made.
fn with_each_client(hosts: fn(usize) -> Result<Cluster>, scenario: fn(&Swarm) -> Result<()>) -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces]) {
        return Ok(());
    }
    Client::all().into_iter().try_for_each(|client| {
        scenario(&Swarm { cluster: hosts(2)?, client }).with_context(|| format!("with {client:?}"))
    })
}

fn same<T: PartialEq + Debug>(what: &str, seen: T, wanted: T) -> Result<()> {
    ensure!(seen == wanted, "{what}: {seen:?} instead of {wanted:?}");
    Ok(())
}

#[test]
fn a_swarm_forms_with_a_data_path_of_its_own_behind_a_firewall() -> Result<()> {
    with_each_client(Cluster::without_swarm, |s| {
        let (manager, worker) = (s.manager(), s.worker());
        s.fails("network create -d overlay app", "not a swarm manager")?;

        // A second cable, which alone may carry VXLAN. Nothing else is open between the hosts.
        ip(&format!(
            "-n {} link add data type veth peer name data netns {}",
            manager.ns.name(),
            worker.ns.name()
        ))?;
        for (host, other, n) in [(manager, worker, 1), (worker, manager, 2)] {
            ip(&format!("-n {} addr add 10.78.0.{n}/24 dev data", host.ns.name()))?;
            ip(&format!("-n {} link set data up", host.ns.name()))?;
            let (v4, v6) = (other.v4(), other.v6());
            run(host.ns.command("nft").arg(format!(
                "table inet site {{ chain input {{ type filter hook input priority 0;
                   iifname data udp dport 4789 accept; iifname data drop;
                   ct state established accept; tcp dport 2377 accept; udp dport 7946 accept;
                   ip saddr {v4} drop; ip6 saddr {v6} drop; }}; }}"
            )))?;
        }
        let bridge = "com.docker.network.bridge";
        s.run(&format!(
            "network create --subnet 10.11.0.0/16 --opt {bridge}.name=rn_gwbridge --opt {bridge}.enable_icc=false \
             --opt {bridge}.enable_ip_masquerade=true rn_gwbridge"
        ))?;
        s.run(&format!("swarm init --advertise-addr {} --data-path-addr 10.78.0.1", manager.v4()))?;
        let (token, at) = (s.run("swarm join-token -q worker")?, manager.v4());
        let join = format!(
            "swarm join --token {token} --advertise-addr {} --data-path-addr data {at}:2377",
            worker.v4()
        );
        s.client.run(worker, &join)?;
        s.cluster.wait_ready(2)?;
        for (role, name) in [("manager", "host1"), ("worker", "host2")] {
            same(
                "role filter",
                s.run(&format!("node ls --filter role={role} --format {{{{.Hostname}}}}"))?,
                name.into(),
            )?;
        }
        for host in [manager, worker] {
            wait::until("the default networks exist", wait::SHORT, || {
                let all = s.networks(host)?;
                ensure!(
                    all.contains("ingress:overlay:swarm") && all.contains("rn_gwbridge:bridge:local"),
                    "{all:?}"
                );
                Ok(())
            })?;
        }

        s.run("network create -d overlay app")?;
        same("the overlay on the worker", s.networks(worker)?.contains("app:overlay:swarm"), false)?;
        s.serve("web", "--network app --mode global -p 8080:80", 2)?;
        same("the overlay on the worker", s.networks(worker)?.contains("app:overlay:swarm"), true)?;
        s.cluster.tasks_reach_each_other("web")?;
        same("the data path", s.answering(worker, 8080)?, [2, 0])?;
        let routes = s.run(&format!("exec {} ip route", s.cluster.container(manager, "web")?))?;
        ensure!(routes.contains("default via 10.11.0.1"), "the gateway: {routes}");
        s.run("service rm web")?;
        wait::until("the overlay on the worker", wait::LONG, || {
            same("the overlay on the worker", s.networks(worker)?.contains("app:overlay:swarm"), false)
        })
    })
}

#[test]
fn services_publish_ports() -> Result<()> {
    with_each_client(Cluster::with_image, |s| {
        let (manager, worker) = (s.manager(), s.worker());
        s.serve("quiet", "", 1)?;
        same(
            "virtual IP without ports",
            s.inspect("service inspect quiet")?["Endpoint"]["VirtualIPs"].get(0),
            None,
        )?;
        let ports = "-p 8080:80 -p published=8081,target=80 -p 8082:80/udp -p published=8083,target=80,protocol=udp \
                     -p 8084:80/tcp -p 8084:80/udp";
        s.serve("web", &format!("--replicas 2 --constraint node.hostname==host1 {ports}"), 2)?;
        for host in [manager, worker] {
            for (port, wanted) in
                [(8080, [2, 0]), (8081, [2, 0]), (8082, [0, 2]), (8083, [0, 2]), (8084, [2, 2])]
            {
                same(&format!("port {port} of {}", host.name), s.answering(host, port)?, wanted)?;
            }
        }
        let endpoint = s.inspect("service inspect web")?["Endpoint"].take();
        same(
            "the virtual IP's network",
            &endpoint["VirtualIPs"][0]["NetworkID"],
            &s.inspect("network inspect ingress")?["Id"],
        )?;
        for port in [&endpoint["Spec"]["Ports"][0], &endpoint["Ports"][0]] {
            same(
                "port",
                port,
                &json!({"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}),
            )?;
        }
        s.fails(&format!("service create -d --no-resolve-image -p 8080:80 {IMAGE}"), "web")?;

        s.run("service update -d --publish-rm published=8080,target=80 --publish-add 8085:80 web")?;
        s.settle("web", 2)?;
        same("changed ports", [s.answering(worker, 8080)?, s.answering(worker, 8085)?], [[0, 0], [2, 0]])?;

        s.serve(
            "each",
            "--mode global --endpoint-mode dnsrr --publish mode=host,published=9090,target=80",
            2,
        )?;
        same("host mode", [s.answering(manager, 9090)?, s.answering(worker, 9090)?], [[1, 0]; 2])?;
        s.serve("own", "--network host --constraint node.hostname==host2", 1)?;
        wait::until("it listens", wait::SHORT, || same("host network", s.answering(worker, 80)?, [1, 1]))?;
        same("host network", s.answering(manager, 80)?, [0, 0])
    })
}

#[test]
fn the_ingress_network_is_replaced() -> Result<()> {
    with_each_client(Cluster::with_image, |s| {
        let create = "network create --driver overlay --ingress --subnet=10.11.0.0/16 --gateway=10.11.0.2 \
                      --opt com.docker.network.driver.mtu=1200 my-ingress";
        s.fails(create, "already present")?;
        s.fails(&format!("run --rm --network ingress {IMAGE} true"), "not manually attachable")?;
        s.serve("web", "", 1)?;
        let asked = s.client.confirm(s.manager(), "network rm ingress")?;
        ensure!(asked.contains("WARNING! Before removing the routing-mesh network"), "ingress: {asked}");

        s.serve("other", "", 1)?;
        s.fails("service update -d --publish-add 8080:80 web", "no ingress network")?;
        s.fails("network create -d overlay --ingress --attachable mesh", "attachable")?;
        s.run(create)?;
        s.run("service update -d --publish-add 8080:80 web")?;
        s.cluster.hosts.iter().try_for_each(|host| {
            wait::until("it answers", wait::LONG, || same("ingress", s.answering(host, 8080)?, [1, 0]))
        })
    })
}

#[test]
fn overlays_have_their_options() -> Result<()> {
    with_each_client(Cluster::with_image, |s| {
        let (manager, worker) = (s.manager(), s.worker());
        s.run(
            "network create -d overlay --attachable --subnet 10.20.0.0/24 --gateway 10.20.0.254 --ip-range 10.20.0.128/25 \
             --subnet 10.21.0.0/24 app",
        )?;
        s.serve("web", "--network app --mode global", 2)?;
        let app = s.inspect("network inspect -v app")?;
        // Docker's client sends the subnets in random order. Tasks get addresses from whichever comes first.
        let mut subnets = [0, 1].map(|n| app["IPAM"]["Config"][n].clone());
        let in_use =
            if app["IPAM"]["Config"][0]["Subnet"] == "10.20.0.0/24" { "10.20.0.1" } else { "10.21.0." };
        subnets.sort_by_key(|subnet| subnet["Subnet"].to_string());
        let expected = [
            json!({"Subnet": "10.20.0.0/24", "IPRange": "10.20.0.128/25", "Gateway": "10.20.0.254"}),
            json!({"Subnet": "10.21.0.0/24", "Gateway": "10.21.0.1"}),
        ];
        same("subnets", subnets, expected)?;
        let fields = "Name Id Created Scope Driver EnableIPv6 Internal Attachable Ingress ConfigFrom ConfigOnly Containers Options";
        fields
            .split(' ')
            .try_for_each(|field| same(&format!("inspect: {field}"), app[field].is_null(), false))?;
        same("inspect", app["Peers"].as_array().map(Vec::len), Some(2))?;

        let (web, task) = (&app["Services"]["web"], Task::of(&s.cluster, worker, "web", "app")?);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let tasks: BTreeSet<_> =
            web["Tasks"].as_array().context("no tasks")?.iter().map(|t| text(&t["EndpointIP"])).collect();
        ensure!(tasks.len() == 2 && tasks.iter().all(|addr| addr.starts_with(in_use)), "subnets: {tasks:?}");
        same("DNS", s.resolve(&task, "web")?, [text(&web["VIP"])].into())?;
        same("DNS", s.resolve(&task, "tasks.web")?, tasks)?;

        s.client.serve(worker, "alone", "--network app -p 8080:80 -p 8080:80/udp -p 8080:80/sctp")?;
        s.client.run(worker, "exec alone rn-testd get web:80")?;
        same(
            "a container's ports",
            [s.answering(worker, 8080)?, s.answering(manager, 8080)?],
            [[1, 1], [0, 0]],
        )?;

        s.run("network create -d overlay --internal inner")?;
        s.fails(&format!("run --rm --network inner {IMAGE} true"), "not manually attachable")?;
        s.run("service update -d --update-parallelism 0 --network-add inner --network-rm app web")?;
        let task = wait::until("changed networks", wait::LONG, || {
            let task = Task::of(&s.cluster, worker, "web", "inner")?;
            same("changed networks", (task.addrs.len(), s.resolve(&task, "tasks.web")?.len()), (2, 2))?;
            Ok(task)
        })?;
        same("changed networks", s.client.run(worker, "exec alone rn-testd get web:80").is_ok(), false)?;
        let routes = s.client.run(worker, &format!("exec {} ip route", task.name))?;
        ensure!(!routes.contains("default"), "a way out: {routes}");

        // `encrypted.rs` listens on the wire.
        s.run("network create --opt encrypted --driver overlay --attachable sealed")?;
        let sealed = s.inspect("network inspect sealed")?;
        same("options", [&sealed["Options"]["encrypted"], &sealed["Attachable"]], [&json!(""), &json!(true)])
    })
}
