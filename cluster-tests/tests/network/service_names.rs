//! DNS names of services, and their virtual IPs.

use std::{collections::BTreeSet, fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    docker::CLIENT,
    image::IMAGE,
    lan::{self, run},
    wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

fn pid(host: &Host, container: &str) -> Result<i32> {
    Ok(host.rnctl(&["inspect", "--format", "{{.State.Pid}}", container])?.parse()?)
}

/// The output of `dig +short` in this container, sorted.
fn dig(host: &Host, container: &str, words: &str) -> Result<Vec<String>> {
    let ns = PathBuf::from(format!("/proc/{}/ns/net", pid(host, container)?));
    let mut command = lan::command(&ns, "dig");
    command.args(["@127.0.0.11", "+short", "+tries=1", "+time=3"]).args(words.split(' '));
    let text = String::from_utf8_lossy(&run(&mut command)?.stdout).into_owned();
    let lines: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    Ok(lines.into_iter().collect())
}

/// The virtual IPs of a service as (network, address). Docker's API has room for one per network.
fn vips(cluster: &Cluster, service: &str) -> Result<Vec<(String, String)>> {
    let text = cluster.inspect(service, "{{json .Endpoint.VirtualIPs}}")?;
    let list: Vec<serde_json::Value> = serde_json::from_str(&text)?;
    let one = |vip: &serde_json::Value| {
        let id = vip["NetworkID"].as_str().context("no network")?;
        let name = cluster.manager().rnctl(&["network", "inspect", "--format", "{{.Name}}", id])?;
        let addr = vip["Addr"].as_str().and_then(|addr| addr.split('/').next()).context("no address")?;
        Ok((name, addr.to_owned()))
    };
    list.iter().map(one).collect()
}

/// Two stacks have a service of the same name. Each stack's tasks resolve the name to their own service.
#[test]
fn one_name_means_another_service_in_each_stack() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    let dir = tempfile::tempdir()?;
    for stack in ["red", "blue"] {
        let file = dir.path().join(stack);
        let service = |name: &str| {
            format!(
                "  {name}: {{image: {IMAGE}, command: /bin/rn-testd, hostname: {stack}-{name}, deploy: {{mode: global}}}}\n"
            )
        };
        let text = format!("version: '3.8'\nservices:\n{}{}", service("web"), service("caller"));
        fs::write(&file, text)?;
        manager.rnctl(&["stack", "deploy", "-c", &file.display().to_string(), stack])?;
    }
    for stack in ["red", "blue"] {
        for service in ["web", "caller"] {
            cluster.wait_running(&format!("{stack}_{service}"), 2)?;
        }
        for host in &cluster.hosts {
            let caller = cluster.container(host, &format!("{stack}_caller"))?;
            wait::until("the stack's own answers", wait::SHORT, || {
                let said = host.exec(&caller, &["rn-testd", "get", "web:80"])?;
                ensure!(said.starts_with(&format!("{stack}-web ")), "{stack} on {}: {said}", host.name);
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Wildcard aliases (`*.example`) and SRV records.
#[test]
fn wildcard_aliases_and_srv_records_resolve() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let shop = ["--name", "shop", "--replicas", "2", "--network", "name=app,alias=*.shop.example"];
    cluster.service(&shop)?;
    cluster.service(&["--name", "cart", "--network", "name=app,alias=cart.shop.example"])?;
    cluster.service(&["--name", "names", "--network", "app", "--endpoint-mode", "dnsrr"])?;
    for (service, tasks) in [("shop", 2), ("cart", 1), ("names", 1)] {
        cluster.wait_running(service, tasks)?;
    }
    host.rnctl(&["wait", "--converged", "--timeout", "60s"])?;
    let caller = cluster.container(host, "cart")?;
    let [shop, cart] = ["shop", "cart"].map(|name| dig(host, &caller, name));
    let (shop, cart) = (shop?, cart?);
    ensure!(shop.len() == 1 && cart.len() == 1 && shop != cart, "{shop:?} {cart:?}");
    for (name, wanted) in
        [("a.shop.example", &shop), ("b.a.SHOP.example", &shop), ("cart.shop.example", &cart)]
    {
        let found = dig(host, &caller, name)?;
        ensure!(found == *wanted, "{name}: {found:?}, not {wanted:?}");
    }
    // An SRV record contains the port and the name of its service. Priority and weight are not used.
    let found = dig(host, &caller, "-t SRV _80._tcp.shop")?;
    ensure!(found.len() == 1 && found[0].ends_with(" 80 shop.app."), "{found:?}");
    let tasks = dig(host, &caller, "-t SRV _80._tcp.tasks.shop")?;
    ensure!(tasks.len() == 2 && tasks.iter().all(|task| task.contains(" 80 shop.")), "{tasks:?}");
    let by_task = dig(host, &caller, "-t SRV _80._tcp.names")?;
    let target = by_task.first().and_then(|text| text.split(' ').nth(3)).context("no port of names")?;
    ensure!(dig(host, &caller, target)? == dig(host, &caller, "names")?, "{target} is found, too");
    Ok(())
}

#[test]
fn a_service_has_the_virtual_address_that_its_user_wants() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "-d", "overlay", "--subnet", "10.0.9.0/24", "app"])?;
    cluster.service(&["--name", "web", "--replicas", "2", "--network", "name=app,vip=10.0.9.9"])?;
    cluster.service(&["--name", "caller", "--mode", "global", "--network", "app"])?;
    cluster.wait_running("web", 2)?;
    cluster.wait_running("caller", 2)?;
    let answers = |addr: &str| -> Result<()> {
        ensure!(
            vips(&cluster, "web")? == [("app".to_owned(), addr.to_owned())],
            "{:?}",
            vips(&cluster, "web")
        );
        for host in &cluster.hosts {
            let caller = cluster.container(host, "caller")?;
            for name in [addr, "web"] {
                wait::until(&format!("{name} answers on {}", host.name), wait::SHORT, || {
                    host.exec(&caller, &["rn-testd", "get", &format!("{name}:80")]).map(drop)
                })?;
            }
        }
        Ok(())
    };
    answers("10.0.9.9")?;
    let before = cluster.running("web")?.0;
    host.rnctl(&["service", "update", "-d", "--network-add", "name=app,vip=10.0.9.99", "web"])?;
    wait::until("the address is another one", wait::SHORT, || answers("10.0.9.99"))?;
    ensure!(cluster.running("web")?.0 == before, "no task is replaced for it");

    // Docker's client has no flag for this, but can pass it as a driver option.
    if !skip::unless(&[CLIENT]) {
        let place = "name=app,driver-opt=rn.vip=10.0.9.77";
        host.docker(&[
            "service",
            "create",
            "-d",
            "--name",
            "other",
            "--network",
            place,
            IMAGE,
            "/bin/rn-testd",
        ])?;
        wait::until("it has that address", wait::SHORT, || {
            let vips = vips(&cluster, "other")?;
            ensure!(vips == [("app".to_owned(), "10.0.9.77".to_owned())], "{vips:?}");
            Ok(())
        })?;
    }
    let create = ["service", "create", "-d", "--name", "third", "--network"];
    for (place, words) in [
        ("name=app,vip=10.0.9.99", &["10.0.9.99", "web"][..]),
        ("name=app,vip=10.0.8.9", &["10.0.8.9", "10.0.9.0/24"]),
        ("name=app,vip=10.0.9.1", &["10.0.9.1"]),
    ] {
        host.says(&[&create[..], &[place, IMAGE]].concat(), words)?;
    }
    Ok(())
}

/// A replacement task gets the addresses of its predecessor.
#[test]
fn replacement_task_keeps_its_slots_address() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let restart = ["--restart-delay", "0s", "--restart-condition", "any"];
    cluster.service(&[&["--name", "web", "--replicas", "4", "--network", "app"], &restart[..]].concat())?;
    cluster.wait_running("web", 4)?;
    // Each slot's task and its addresses.
    let places = || -> Result<Vec<(String, String)>> {
        let (running, list) = cluster.running("web")?;
        ensure!(running.len() == 4, "{list}");
        let one = |(name, _): &(String, String)| {
            let id = name.rsplit('.').next().context("no id")?;
            let format = "{{range .NetworksAttachments}}{{range .Addresses}}{{.}} {{end}}{{end}}\
                          {{range .Rn.Addresses}}{{.Addr}} {{end}}";
            let addrs = manager.rnctl(&["inspect", "--type", "task", "--format", format, id])?;
            Ok((name.clone(), addrs))
        };
        let mut all = running.iter().map(one).collect::<Result<Vec<_>>>()?;
        all.sort();
        Ok(all)
    };
    let before = places()?;
    let (third, _) = &before[2];
    ensure!(third.starts_with("web.3."), "{third}");
    let host = cluster.host(&cluster.running("web")?.0.iter().find(|(name, _)| name == third).unwrap().1)?;
    let container =
        host.containers()?.into_iter().find(|name| name.starts_with("web.3.")).context("no task")?;
    kill(Pid::from_raw(pid(host, &container)?), Signal::SIGKILL)?;
    wait::until("another task has the slot, and its address", wait::LONG, || {
        let now = places()?;
        ensure!(now[2].0 != *third, "{third} still runs");
        let addrs = |all: &[(String, String)]| all.iter().map(|(_, addrs)| addrs.clone()).collect::<Vec<_>>();
        ensure!(addrs(&now) == addrs(&before), "{now:?}, not {before:?}");
        Ok(())
    })
}

#[test]
fn aliases_and_local_networks_may_have_names_that_are_no_host_names() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    let long = "x".repeat(70);
    let odd = format!("alias=_a,alias=b-,alias=c/d,alias=h:80,alias=e f,alias=g.,alias={long}");
    cluster.service(&["--name", "web", "--network", &format!("name=app,{odd},alias=")])?;
    cluster.wait_running("web", 1)?;
    host.rnctl(&["run", "-d", "--name", "asks", "--network", "app", IMAGE, "sleep", "600"])?;
    let finds_all = |own: &str| {
        let addrs = dig(host, "asks", own)?;
        for alias in ["_a", "b-", "c/d", "h:80"] {
            ensure!(!addrs.is_empty() && dig(host, "asks", alias)? == addrs, "{alias}: not {addrs:?}");
        }
        Ok(())
    };
    wait::until("the service is found", wait::SHORT, || finds_all("web"))?;
    ensure!(dig(host, "asks", ".").unwrap_or_default().is_empty(), "the root is nobody's name");
    host.rnctl(&["network", "disconnect", "app", "asks"])?;

    for client in Client::all() {
        client.run(host, "network create team/connect")?;
        client.run(host, "network connect team/connect asks")?;
        let network = format!("name=team/connect,{odd}");
        client.ask(host, &["run", "-d", "--name", "db", "--network", &network, IMAGE, "sleep", "600"])?;
        finds_all("db.team/connect")?;
        ensure!(client.run(host, "network inspect -f {{.Name}} team/connect")? == "team/connect");
        client.run(host, "network disconnect team/connect asks")?;
        client.run(host, "rm -f db")?;
        client.run(host, "network rm team/connect")?;
    }
    Ok(())
}
