//! Daemons in user namespaces, as in unprivileged LXC containers.

use std::{fs, io, net::SocketAddr};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Host, Namespace,
    image::IMAGE,
    lan::{self, ip},
    probe, unprivileged,
    updates::{Updates, WEB},
    wait,
};
use skip::Need;

/// `rnctl` with words that contain no spaces.
fn rnctl(host: &Host, line: &str) -> Result<String> {
    host.rnctl(&line.split_whitespace().collect::<Vec<_>>())
}

/// Runs a script in a new container, and returns its output and the warnings.
fn run(host: &Host, flags: &str, image: &str, script: &str) -> Result<(String, String)> {
    let args: Vec<&str> = ["run"].into_iter().chain(flags.split_whitespace()).collect();
    let output = lan::run(&mut host.rnctl_command(&[&args[..], &[image, "sh", "-c", script]].concat())?)?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim_end().to_owned();
    Ok((text(&output.stdout), text(&output.stderr)))
}

#[test]
fn containers_have_ports_names_and_what_else_the_kernel_allows() -> Result<()> {
    if skip::unless(&[Need::UserNamespaces]) {
        return Ok(());
    }
    let (containers, mut cluster) = unprivileged::daemons(1, 0)?;
    cluster.import()?;
    let host = &cluster.hosts[0];
    let warnings = rnctl(host, "info --format {{.Warnings}}")?;
    ensure!(warnings.contains("user namespace") && !warnings.contains(" is missing: "), "{warnings}");

    rnctl(host, "network create app")?;
    rnctl(host, &format!("run -d --name web --network app -p 8080:80 -p 8080:80/udp {IMAGE} rn-testd"))?;
    let published = SocketAddr::new(host.v4(), 8080);
    wait::until("the port answers", wait::LONG, || probe::get_from(&cluster.client.path(), published, "/"))?;
    probe::udp_many(&cluster.client.path(), published, 3)?.assert_clean("UDP")?;
    run(host, "--rm --network app --user www", IMAGE, "rn-testd get web:80")?;
    rnctl(host, "pause web")?;
    rnctl(host, "unpause web")?;

    let flags =
        "--rm --ulimit nofile=99999999 --oom-score-adj=-500 --device /dev/zero:/dev/nothing --pids-limit 50";
    let script = "ulimit -Hn; cat /proc/self/oom_score_adj /proc/sys/net/ipv4/ping_group_range; stat -c %t:%T /dev/nothing";
    let (output, warnings) = run(host, flags, IMAGE, script)?;
    let own = containers[0].shell("ulimit -Hn; cat /proc/self/oom_score_adj")?;
    ensure!(output == format!("{own}\n0\t65535\n1:5"), "{output}");
    ensure!(warnings.contains("ulimit nofile is") && warnings.contains("oom_score_adj is"), "{warnings}");
    run(
        host,
        "--rm -t --privileged --network host --read-only --tmpfs /tmp -v data:/etc",
        IMAGE,
        "touch /tmp/x /etc/x",
    )?;
    let (domain, _) = run(host, "--rm --domainname example", IMAGE, "cat /proc/sys/kernel/domainname")?;
    ensure!(domain == "example", "{domain}");
    host.says(&["run", "--rm", "--user", "70000", IMAGE, "true"], &["user 70000", "lxc.idmap"])?;

    cluster.hosts[0].stop(nix::sys::signal::SIGTERM)?;
    cluster.hosts[0].start()?;
    cluster.hosts[0].exec("web", &["rn-testd", "get", "web:80"]).map(drop)
}

#[test]
fn layers_hide_lower_ones_and_lose_only_devices_and_unknown_owners() -> Result<()> {
    if skip::unless(&[Need::UserNamespaces]) {
        return Ok(());
    }
    let (_containers, cluster) = unprivileged::daemons(1, 1)?;
    cluster.import()?;
    let [inside, outside] = &cluster.hosts[..] else { unreachable!() };
    let replace = |dir: &str| format!("busybox rm -r {dir} && busybox mkdir {dir} && touch {dir}/new");
    let carry = |from: &Host, to: &Host, image: &str| {
        rnctl(from, &format!("commit {image} {image}"))?;
        let archive = from.dir().join("image.tar");
        rnctl(from, &format!("save -o {} {image}", archive.display()))?;
        rnctl(to, &format!("load -i {}", archive.display()))
    };

    let more = "busybox mknod /var/disk b 8 0 && busybox ln /var/disk /var/link && touch /var/far && busybox chown 70000:5 /var/far";
    run(outside, "--name first", IMAGE, &format!("{} && {more}", replace("/www")))?;
    carry(outside, inside, "first")?;
    let script = format!("ls /www /var; stat -c %u:%g /var/far; {}", replace("/var"));
    let (output, _) = run(inside, "--name second", "first", &script)?;
    ensure!(output == "/var:\nfar\n\n/www:\nnew\n65534:5", "{output}");

    // A container that has ended is mounted by the daemon itself.
    let copy = inside.dir().join("www");
    rnctl(inside, &format!("cp second:/www {}", copy.display()))?;
    let names: io::Result<Vec<_>> = fs::read_dir(copy)?.map(|entry| Ok(entry?.file_name())).collect();
    ensure!(names? == ["new"]);

    carry(inside, outside, "second")?;
    for host in [inside, outside] {
        let (output, _) = run(host, "--rm", "second", "ls /var /www")?;
        ensure!(output == "/var:\nnew\n\n/www:\nnew", "{}: {output}", host.name);
    }
    Ok(())
}

#[test]
fn a_swarm_with_an_ordinary_node_serves_through_a_rolling_update() -> Result<()> {
    if skip::unless(&[Need::UserNamespaces]) {
        return Ok(());
    }
    let (_containers, cluster) = unprivileged::daemons(2, 1)?;
    cluster.form(1)?;
    cluster.import()?;
    rnctl(cluster.manager(), "network create -d overlay app")?;
    let web = "--network app --replicas 3 -p 8080:80 -p 8080:80/udp --update-order start-first --update-monitor 200ms";
    cluster.service(&["--name", WEB].into_iter().chain(web.split(' ')).collect::<Vec<_>>())?;
    cluster.service(&["--name", "caller", "--network", "app", "--mode", "global"])?;
    rnctl(cluster.manager(), "wait --converged")?;

    // Somebody deletes the mesh's device, whose successor has another index.
    ip(&format!("-n {} link del rn-ingress", cluster.hosts[1].ns.name()))?;
    cluster.wait_answers_all(8080)?;
    for addr in cluster.everywhere(8080) {
        for many in [probe::tcp_many, probe::udp_many] {
            let tally = many(&cluster.client.path(), addr, 60)?;
            tally.assert_clean(&addr.to_string())?;
            ensure!(tally.by_task().len() == 3, "{addr}: {:?}", tally.by_task());
            let clients: Vec<_> = tally.clients().into_keys().collect();
            ensure!(clients == [cluster.client_addr(addr.ip())], "{addr}: tasks saw {clients:?}");
        }
        for _ in 0..6 {
            ensure!(probe::get_from(&cluster.client.path(), addr, "/bytes/300000")?.len() == 300_000);
        }
    }
    for host in &cluster.hosts {
        let names = host.exec(&cluster.container(host, "caller")?, &["nslookup", "-type=a", "tasks.web"])?;
        ensure!(names.matches("Address: 10.").count() == 3, "{}: {names}", host.name);
    }
    forwarded_packets_reach_a_virtual_address(
        &cluster.hosts[0],
        &cluster.container(&cluster.hosts[0], "caller")?,
    )?;

    let updates = Updates { cluster };
    updates.replaced_under_load("unprivileged")?;
    rnctl(updates.cluster.manager(), "wait --converged").map(drop)
}

/// Makes a container the router of a client, as a VPN's server is.
fn forwarded_packets_reach_a_virtual_address(host: &Host, container: &str) -> Result<()> {
    let pid = rnctl(host, &format!("inspect --format {{{{.State.Pid}}}} {container}"))?;
    let (router, client) = (Namespace::of(pid.parse()?, "router")?, Namespace::new("routed")?);
    ip(&format!("-n {} link add vpn type veth peer name vpn netns {}", router.name(), client.name()))?;
    for (ns, own) in [(&router, 1), (&client, 2)] {
        ip(&format!("-n {} addr add 192.168.99.{own}/24 dev vpn", ns.name()))?;
        ip(&format!("-n {} link set vpn up", ns.name()))?;
    }
    ip(&format!("-n {} route add default via 192.168.99.1", client.name()))?;
    let rules = "add table ip vpn; add chain ip vpn out { type nat hook postrouting priority 100; }; \
                 add rule ip vpn out iifname vpn masquerade";
    lan::run(router.command("nft").arg(rules))?;
    router.enter(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1"))??;
    let names = host.exec(container, &["nslookup", "-type=a", WEB])?;
    let vip =
        names.lines().find_map(|line| line.strip_prefix("Address: ")?.parse().ok()).context("no address")?;
    probe::tcp_many(&client.path(), SocketAddr::new(vip, 80), 10)?.assert_clean("through the router")
}
