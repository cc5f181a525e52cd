//! Programs that know nothing of rn work unchanged: virtual IPs carry whatever they send, and they are not led to IPv6.

use std::{
    collections::BTreeSet,
    fs::read_dir,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster,
    image::IMAGE,
    lan::{self, Namespace},
    probe, wait,
};
use nix::sys::signal::Signal;
use skip::Need;

const DIG: Need = Need::Tool { program: "dig", package: "bind9-dnsutils" };

/// Runs a script in a namespace as an administrator would: outside of any cgroup with the daemon's eBPF programs.
fn nsenter(ns: &Path, script: &str) -> Result<String> {
    let leave = skip::group::way_out().map(|procs| format!("echo $$ > {};", procs.display()));
    let script = format!("{} {script}", leave.unwrap_or_default());
    let output = lan::run(lan::command(ns, "sh").args(["-ec", &script]))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// A swarm with the overlay `app`, two tasks of `web`, and the container `caller`, which may change its own network.
struct Scene {
    cluster: Cluster,
    caller: PathBuf,
}

impl Scene {
    fn new(flags: &[&str]) -> Result<Self> {
        let cluster = Cluster::managed_with(1, 2, flags)?;
        cluster.import()?;
        let host = cluster.manager();
        host.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
        cluster.service(&["--name", "web", "--network", "app", "--replicas", "2"])?;
        let run = format!("run -d --name caller --network app --cap-add NET_ADMIN {IMAGE} sleep 1000");
        host.rnctl(&run.split(' ').collect::<Vec<_>>())?;
        cluster.wait_running("web", 2)?;
        host.rnctl(&["wait", "--converged"])?;
        let caller =
            host.rnctl(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", "caller"])?.into();
        Ok(Self { cluster, caller })
    }

    /// The addresses of a name, by `nsenter -n dig`.
    fn dig(&self, question: &str) -> Result<Vec<IpAddr>> {
        let answer = nsenter(&self.caller, &format!("dig +short +tries=1 @127.0.0.11 {question}"))?;
        answer.lines().map(|line| line.parse().with_context(|| format!("{question}: {answer}"))).collect()
    }

    /// The virtual IPs of `web`, with its port.
    fn vips(&self) -> Result<Vec<SocketAddr>> {
        let both = [self.dig("web A")?, self.dig("+tcp web AAAA")?].concat();
        ensure!(both.len() == 2, "{both:?}");
        Ok(both.into_iter().map(|addr| SocketAddr::new(addr, 80)).collect())
    }
}

#[test]
fn udp_sockets_keep_their_task_and_follow_it_through_an_update() -> Result<()> {
    if skip::unless(&[DIG]) {
        return Ok(());
    }
    let scene = Scene::new(&[])?;
    let mut sockets = Vec::new();
    for vip in scene.vips()?.repeat(4) {
        let socket = lan::enter(&scene.caller, || probe::udp_from(0, vip))??;
        let first = probe::ask(&socket)?;
        for _ in 0..5 {
            socket.send_to(b"who\n", vip)?;
            let mut answer = [0; 512];
            let (length, from) = socket.recv_from(&mut answer).context("connect, then sendto")?;
            ensure!((from, &answer[..length]) == (vip, first.as_bytes()), "{from} answers for {vip}");
        }
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        sockets.push((socket, first));
    }
    scene.cluster.update(&["--force", "web"])?;
    for (socket, first) in &sockets {
        let next = wait::until("a new task answers the same socket", wait::SHORT, || probe::ask(socket))?;
        ensure!(next != *first, "{next}");
    }

    // A sender without pauses finds the service again after it has had no task.
    let (socket, _) = &sockets[0];
    scene.cluster.manager().rnctl(&["service", "scale", "web=0"])?;
    wait::until("nobody answers", wait::SHORT, || probe::ask(socket).err().context("somebody does"))?;
    scene.cluster.manager().rnctl(&["service", "scale", "-d", "web=1"])?;
    wait::until("the service is back", wait::SHORT, || probe::ask(socket))?;

    // The only task is led to itself.
    scene.cluster.wait_running("web", 1)?;
    let host = scene.cluster.host(&scene.cluster.running("web")?.0[0].1)?;
    let task = scene.cluster.container(host, "web")?;
    let task = host.rnctl(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", &task])?;
    for vip in scene.vips()? {
        lan::enter(Path::new(&task), || probe::udp(vip))?.with_context(|| format!("its own {vip}"))?;
    }
    Ok(())
}

#[test]
fn udp_flows_leave_a_task_that_went_while_their_daemon_was_stopped() -> Result<()> {
    if skip::unless(&[DIG]) {
        return Ok(());
    }
    let mut cluster = Cluster::with_image(2)?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    manager.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    let place = ["--constraint", "node.role==manager", "--update-order", "start-first"];
    cluster.service(
        &[&["--name", "web", "--network", "app", "--publish", "8080:80/udp"], &place[..]].concat(),
    )?;
    worker.rnctl(&["run", "-d", "--name", "caller", "--network", "app", IMAGE, "sleep", "1000"])?;
    manager.rnctl(&["wait", "--converged"])?;
    let caller = worker.rnctl(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", "caller"])?;
    let vip: IpAddr = nsenter(Path::new(&caller), "dig +short +tries=1 @127.0.0.11 web A")?.parse()?;
    let mut sockets = vec![lan::enter(Path::new(&caller), || probe::udp_from(0, (vip, 80).into()))??];
    for port in worker.in_mesh(8080) {
        sockets.push(lan::enter(&cluster.client.path(), || probe::udp_from(0, port))??);
    }
    let ask = |socket| anyhow::Ok(probe::Answer::parse(&probe::ask(socket)?)?.task);
    let before = sockets.iter().map(ask).collect::<Result<Vec<_>>>()?;
    sockets.iter().try_for_each(|socket| socket.set_read_timeout(Some(Duration::from_millis(200))))?;

    cluster.hosts[1].stop(Signal::SIGTERM)?;
    cluster.update(&["--force", "web"])?;
    wait::until("the old task has ended", wait::LONG, || {
        ensure!(sockets.iter().all(|socket| probe::ask(socket).is_err()), "it answers");
        Ok(())
    })?;
    cluster.hosts[1].start()?;
    for (socket, before) in sockets.iter().zip(before) {
        let what = format!("the new task answers for {:?}", socket.peer_addr());
        ensure!(wait::until(&what, wait::LONG, || ask(socket))? != before);
    }
    Ok(())
}

#[test]
fn packets_that_pass_no_socket_of_the_container_reach_virtual_ips() -> Result<()> {
    if skip::unless(&[DIG, Need::Tool { program: "socat", package: "socat" }]) {
        return Ok(());
    }
    for flags in [&[][..], &["--virtual-addresses=nftables"]] {
        let scene = Scene::new(flags)?;
        let (vips, behind) = (scene.vips()?, Namespace::new("behind")?);
        // The caller becomes a router, with an address and a default route of its own.
        let router = format!(
            "ip link add down0 type veth peer name up0 netns {}; ip link set down0 up
             ip addr add 192.168.9.1/24 dev down0; ip addr add fd09::1/64 dev down0 nodad
             ip addr add 192.168.8.1/32 dev eth0; ip route replace default dev down0
             sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
             nft 'add table inet nat; add chain inet nat out {{ type nat hook postrouting priority 100; }}'
             nft add rule inet nat out iifname down0 masquerade",
            behind.name()
        );
        nsenter(&scene.caller, &router)?;
        let client =
            "ip link set up0 up; ip addr add 192.168.9.2/24 dev up0; ip addr add fd09::2/64 dev up0 nodad
                      ip route add default via 192.168.9.1; ip route add default via fd09::1";
        nsenter(&behind.path(), client)?;
        for vip in &vips {
            let mut tasks = BTreeSet::new();
            wait::until(&format!("{flags:?}: both tasks answer at {vip}"), wait::SHORT, || {
                let answer = probe::get_from(&behind.path(), *vip, "/")?;
                tasks.extend(answer.split(' ').next().map(str::to_owned));
                (tasks.len() == 2).then_some(()).context("only one has")
            })?;
            ensure!(probe::get_from(&behind.path(), *vip, "/bytes/1000000")?.len() == 1_000_000);
            probe::udp_many(&behind.path(), *vip, 10)?.assert_clean("forwarded datagrams")?;
            let by_hand = format!(
                r"printf 'GET /bytes/3 HTTP/1.1\r\nConnection: close\r\n\r\n' | socat -t9 - TCP:{vip}"
            );
            ensure!(nsenter(&scene.caller, &by_hand)?.ends_with("xxx"), "{flags:?}: nsenter");
        }

        // A raw socket: a UDP header from port 4000 to port 80, without a checksum.
        let answers = lan::enter(&scene.caller, || probe::udp_from(4000, vips[0]))??;
        let raw = format!(r"printf '\17\240\0\120\0\11\0\0?' | socat -u - IP4-SENDTO:{}:17", vips[0].ip());
        nsenter(&scene.caller, &raw)?;
        answers.recv(&mut [0; 512]).with_context(|| format!("{flags:?}: a raw socket"))?;

        // Once the daemon has repaired something else there, it has seen what the router has changed.
        nsenter(&scene.caller, "ip link set lo down")?;
        wait::until("lo is up again", wait::SHORT, || scene.vips())?;
        let own = nsenter(&scene.caller, "ip route show default; ip addr show eth0")?;
        ensure!(own.starts_with("default dev down0") && own.contains("192.168.8.1"), "{own}");
    }
    Ok(())
}

#[test]
fn programs_choose_ipv4_unless_a_network_was_given_an_ipv6_subnet() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let create = ["network", "create", "-d", "overlay"];
    host.rnctl(&[&create[..], &["plain"]].concat())?;
    host.rnctl(&[&create[..], &["--ipv6", "--subnet", "fd66::/64", "asked"]].concat())?;
    cluster.service(&["--name", "four", "--network", "plain"])?;
    cluster.service(&["--name", "six", "--network", "asked"])?;
    cluster.service(&["--name", "caller", "--network", "plain", "--network", "asked"])?;
    ["four", "six", "caller"].into_iter().try_for_each(|service| cluster.wait_running(service, 1))?;
    let caller = cluster.container(host, "caller")?;
    // The client asks the C library, and connects to its first address.
    let seen_as = |to: &str| probe::Answer::parse(&host.exec(&caller, &["rn-testd", "get", to])?);
    for name in ["four:80", "tasks.four:80"] {
        ensure!(seen_as(name)?.client.is_ipv4(), "{name}");
    }
    ensure!(seen_as("six:80")?.client.is_ipv6());

    let names = host.exec(&caller, &["nslookup", "-type=AAAA", "four."])?;
    let vip = names.split_whitespace().find(|word| word.starts_with("fd")).with_context(|| names.clone())?;
    ensure!(seen_as(&format!("[{vip}]:80"))?.client.is_ipv6(), "IPv6 works for those who use it");
    Ok(())
}

#[test]
fn a_task_that_listens_on_ipv4_only_has_no_ipv6_address_in_answers() -> Result<()> {
    if skip::unless(&[DIG]) {
        return Ok(());
    }
    let scene = Scene::new(&[])?;
    let (cluster, host) = (&scene.cluster, scene.cluster.manager());
    // It is ready before it listens, and serves IPv6 too once the file is there.
    let program = "sleep 1; httpd -p 0.0.0.0:80; until [ -e /tmp/six ]; do sleep 0.1; done; exec rn-testd 81";
    let create =
        "service create -d --name old --network app --constraint node.hostname==host2 --stop-signal KILL";
    host.rnctl(&[create.split(' ').collect(), vec![IMAGE, "sh", "-c", program]].concat())?;
    cluster.wait_running("old", 1)?;
    let has_ipv6 = |wanted: usize| {
        for name in ["old", "tasks.old"] {
            let (v4, v6) = (scene.dig(&format!("{name} A"))?, scene.dig(&format!("{name} AAAA"))?);
            ensure!((v4.len(), v6.len()) == (1, wanted), "{name}: {v4:?} {v6:?}");
        }
        Ok(())
    };
    wait::until("its names have IPv4 only", wait::SHORT, || has_ipv6(0))?;
    let other = &cluster.hosts[1];
    other.exec(&cluster.container(other, "old")?, &["touch", "/tmp/six"])?;
    wait::until("its names have IPv6 again", wait::SHORT, || has_ipv6(1))?;
    let vip = SocketAddr::new(scene.dig("old AAAA")?[0], 81);
    probe::get_from(&scene.caller, vip, "/").map(drop)
}

#[test]
fn thousands_of_aliases_and_ports_work_and_more_are_refused() -> Result<()> {
    if skip::unless(&[DIG]) {
        return Ok(());
    }
    let scene = Scene::new(&[])?;
    let (cluster, host) = (&scene.cluster, scene.cluster.manager());
    let descriptors = || {
        Ok::<_, anyhow::Error>(read_dir(format!("/proc/{}/fd", host.pid().context("no daemon")?))?.count())
    };
    let before = descriptors()?;
    let aliases = |count, end: &str| (1..=count).map(|n| format!("customer-{n}{end}")).collect::<Vec<_>>();
    let network = |aliases: Vec<String>| format!("name=app,alias={}", aliases.join(",alias="));
    let many = network(aliases(3000, ".shop.example.org"));
    let there = [
        "--constraint",
        "node.hostname==host2",
        "-p",
        "20000-21999:80-2079",
        "--health-cmd",
        "true",
        "--health-interval",
        "100ms",
    ];
    cluster.service(&[&["--name", "shop", "--network", &many][..], &there].concat())?;
    cluster.wait_running("shop", 1)?;
    let vip = scene.dig("customer-3000.shop.example.org")?;
    probe::get_from(&scene.caller, SocketAddr::new(*vip.first().context("no address")?, 80), "/")?;
    cluster.wait_answers(20000)?;
    ensure!(descriptors()? < before + 300, "{before} file descriptors became {}", descriptors()?);

    // Not by `says`, which would print all the aliases.
    let refused = |args: &[&str], words: &str| {
        let (_, why) = host.rnctl_fails(args)?;
        ensure!(why.contains(words), "{why}");
        Ok(())
    };
    let create = ["service", "create", "-d", "--name", "more"];
    refused(&[&create[..], &["--network", &network(aliases(4097, "")), IMAGE]].concat(), "at most 4096")?;
    refused(&[&create[..], &["-p", "30000-38192:40000-48192", IMAGE]].concat(), "too many published ports")?;
    let own: Vec<_> = aliases(3000, "").iter().map(|alias| format!("--network-alias={alias}")).collect();
    let run = ["run", "--network", "app"].into_iter().chain(own.iter().map(String::as_str));
    refused(&run.chain([IMAGE, "true"]).collect::<Vec<_>>(), "3000 aliases take more than 32768 bytes")
}
