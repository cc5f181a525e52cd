//! Backups of running swarms, and restoring them on other machines.

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host, doctor, external_ca::ExternalCa, image::IMAGE, lan::run, probe::Load, pty::Terminal, wait,
};
use nix::sys::signal::Signal;

/// A swarm with the test image, and a machine beside it that is in none.
fn with_spare(managers: usize, nodes: usize, flags: &[&str]) -> Result<(Cluster, Host)> {
    let mut cluster = Cluster::daemons_with(nodes + 1, flags)?;
    cluster.import()?;
    let spare = cluster.hosts.pop().context("no host")?;
    cluster.form(managers)?;
    Ok((cluster, spare))
}

fn path(host: &Host, name: &str) -> String {
    host.dir().join(name).display().to_string()
}

/// Runs `rnctl`, which must succeed, and returns all that it printed.
fn said(host: &Host, args: &[&str]) -> Result<String> {
    let output = run(&mut host.rnctl_command(args)?)?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("{}$ rnctl {}\n{text}", host.name, args.join(" "));
    Ok(text)
}

fn restore(host: &Host, file: &str, flags: &[&str]) -> Result<String> {
    said(host, &[&["swarm", "restore", "--advertise-addr", &host.advertised(), file], flags].concat())
}

/// Runs the command in `text` that begins like this.
fn run_printed(host: &Host, text: &str, start: &str) -> Result<()> {
    let line =
        text.lines().find(|line| line.trim().starts_with(start)).with_context(|| format!("no {start}"))?;
    said(host, &line.split_whitespace().skip(1).collect::<Vec<_>>()).map(drop)
}

fn block_announcement(host: &Host, from: &Host) -> Result<()> {
    let family = if from.port.advertised.is_ipv4() { "ip" } else { "ip6" };
    let rule = format!(
        "add table inet deaf; add chain inet deaf in {{ type filter hook input priority -10; }}; \
         add rule inet deaf in {family} saddr {} udp dport 7946 drop",
        from.advertised()
    );
    run(host.ns.command("nft").arg(rule)).map(drop)
}

/// Waits until the one running task of the service `changed` is the only container on `host` beside those of `web`.
fn wait_changed_runs(cluster: &Cluster, host: &Host) -> Result<()> {
    wait::until("the worker runs the backup's services", wait::LONG, || {
        let (names, (running, list)) = (host.containers()?, cluster.running("changed")?);
        let others = names.iter().filter(|name| !name.starts_with("web."));
        ensure!(running.len() == 1 && others.eq([&running[0].0]), "{names:?}\n{list}");
        Ok(())
    })
}

fn state(host: &Host) -> Result<String> {
    host.rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}"])
}

/// The ids and start times of a service's containers on a host.
fn processes(host: &Host, service: &str) -> Result<Vec<String>> {
    let mut names = host.containers()?;
    names.retain(|name| name.starts_with(&format!("{service}.")));
    names.sort();
    names
        .iter()
        .map(|name| host.rnctl(&["inspect", "--format", "{{.Id}} {{.State.StartedAt}}", name]))
        .collect()
}

#[test]
fn restore_after_all_managers_were_wiped_keeps_tasks_secrets_and_traffic() -> Result<()> {
    let (mut cluster, spare) = with_spare(3, 5, &[])?;
    let manager = cluster.manager();
    // A new leader would give up on a worker before `swarm restore` has printed its command.
    manager.rnctl(&["swarm", "update", "--dispatcher-heartbeat", "3s"])?;
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let web =
        "--name web --replicas 4 --network app --publish 8080:80 --constraint node.role==worker --secret key";
    ensure!(manager.answered(&["secret", "create", "key", "-"], "hush")?.status.success());
    cluster.service(&web.split(' ').collect::<Vec<_>>())?;
    cluster.service(&["--name", "changed", "--constraint", "node.hostname==host4"])?;
    cluster.wait_running("web", 4)?;
    cluster.wait_running("changed", 1)?;
    cluster.wait_answers_all(8080)?;
    let workers = |cluster: &Cluster| -> Result<Vec<_>> {
        cluster
            .hosts
            .iter()
            .filter(|host| ["host4", "host5"].contains(&&*host.name))
            .map(|host| processes(host, "web"))
            .collect()
    };
    let before = workers(&cluster)?;
    let targets = cluster.hosts[3..].iter().flat_map(|host| host.in_mesh(8080)).collect();
    let load = Load::start(cluster.client.path(), targets, 4, Duration::from_millis(20));
    load.wait_for(20);

    // A follower's backup has what the leader has just acknowledged.
    let (leader, file) = (cluster.leader()?, path(&spare, "swarm.backup"));
    ensure!(cluster.hosts[leader].answered(&["config", "create", "last", "-"], "word")?.status.success());
    let text = said(&cluster.hosts[(leader + 1) % 3], &["swarm", "backup", &file])?;
    ensure!(text.contains("1 config") && text.contains("the swarm's keys") && !text.contains("Warning"));
    cluster.update(&["--force", "changed"])?;
    cluster.service(&["--name", "later", "--constraint", "node.hostname==host4"])?;
    cluster.wait_running("later", 1)?;

    for mut host in cluster.hosts.drain(..3) {
        cluster.lan.cut(&host.port)?;
        host.stop(Signal::SIGKILL)?;
        fs::remove_dir_all(host.data_root().join("swarm"))?;
    }
    block_announcement(&cluster.hosts[1], &spare)?;
    let text = restore(&spare, &file, &[])?;
    ensure!(text.contains("Missing: ") && text.contains("host5"));
    cluster.hosts.push(spare);
    cluster.ask(2);
    cluster.wait_ready(2)?;
    // The finding's code depends on whether the worker's gossip is heard.
    wait::until("doctor advises to follow", wait::LONG, || {
        doctor::manager_to_follow(cluster.manager())?.context("no such advice")
    })?;
    run_printed(&cluster.hosts[1], &text, "rnctl swarm follow")?;
    run(cluster.hosts[1].ns.command("nft").arg("delete table inet deaf"))?;
    run_printed(cluster.manager(), &text, "rnctl node rm")?;
    cluster.wait_ready(3)?;
    ensure!(cluster.statuses()?.len() == 3);

    // What has changed since the backup is as it was then.
    wait_changed_runs(&cluster, &cluster.hosts[0])?;
    cluster.manager().rnctl(&["wait", "--converged"])?;
    cluster.wait_answers_all(8080)?;
    let report = load.stop();
    println!("{} requests, {} failed", report.done, report.failures.len());
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    ensure!(workers(&cluster)? == before, "no task was restarted");

    // New tasks get the secret, and new managers the state.
    cluster.service(&["--name", "new", "--secret", "key", "--constraint", "node.role==manager"])?;
    cluster.wait_running("new", 1)?;
    let task = cluster.container(cluster.manager(), "new")?;
    ensure!(cluster.manager().exec(&task, &["cat", "/run/secrets/key"])?.trim() == "hush");
    cluster.manager().rnctl(&["node", "promote", "host4", "host5"])?;
    cluster.wait_managers(3)?;
    cluster.hosts[2].stop(Signal::SIGKILL)?;
    wait::until("the others go on", wait::LONG, || {
        cluster.hosts[0].rnctl(&["config", "rm", "last"]).map(drop)
    })
}

#[test]
fn restore_takes_back_old_managers_and_workers_with_other_keys() -> Result<()> {
    let (mut cluster, spare) = with_spare(3, 4, &["--network-key-rotation", "2s"])?;
    cluster.service(&["--name", "web", "--publish", "8080:80", "--constraint", "node.hostname==host4"])?;
    cluster.service(&["--name", "changed", "--constraint", "node.hostname==host4"])?;
    cluster.wait_running("web", 1)?;
    cluster.wait_running("changed", 1)?;
    let before = processes(&cluster.hosts[3], "web")?;
    let (file, stale) = (path(&spare, "swarm.backup"), path(&spare, "stale.backup"));
    cluster.hosts[3].says(&["swarm", "backup", &file], &["not a swarm manager"])?;
    said(cluster.manager(), &["swarm", "backup", &file])?;
    let version = || cluster.manager().rnctl(&["info", "--format", "{{.Swarm.Cluster.Version.Index}}"]);
    for _ in 0..4 {
        let was = version()?;
        wait::until("the keys rotate", wait::LONG, || {
            ensure!(version()? != was);
            Ok(())
        })?;
    }

    // Without a quorum there is a backup too, but no restore beside a manager that runs.
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    cluster.hosts[2].stop(Signal::SIGKILL)?;
    ensure!(said(cluster.manager(), &["swarm", "backup", &stale])?.contains("may lack the latest changes"));
    ensure!(said(&spare, &["swarm", "restore", "--verify", &stale])?.contains("may lack the latest changes"));
    let addr = spare.advertised();
    spare.says(
        &["swarm", "restore", "--advertise-addr", &addr, &file],
        &["still runs", "--force-new-cluster"],
    )?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    restore(&spare, &file, &["--detach"])?;
    cluster.hosts.push(spare);
    cluster.ask(4);
    cluster.wait_ready(2)?;

    // An old manager alone follows by itself. Two of them have a quorum, but get no worker, and have to be told.
    cluster.hosts[0].start()?;
    cluster.wait_ready(3)?;
    cluster.hosts[1].launch()?;
    cluster.hosts[2].launch()?;
    for host in &cluster.hosts[1..3] {
        wait::until("it follows", wait::LONG, || said(host, &["swarm", "follow", &addr]))?;
    }
    cluster.wait_ready(5)?;
    for host in &cluster.hosts[..3] {
        wait::until("it is a worker", wait::LONG, || {
            ensure!(state(host)? == "active false");
            Ok(())
        })?;
    }
    cluster.wait_answers(8080)?;

    // The same backup once more, after yet another epoch. The worker finds the manager at the address that it knows.
    cluster.update(&["--force", "changed"])?;
    cluster.manager().rnctl(&["swarm", "init", "--force-new-cluster"])?;
    cluster.manager().rnctl(&["wait", "--converged"])?;
    cluster.manager().rnctl(&["swarm", "leave", "--force"])?;
    block_announcement(&cluster.hosts[3], cluster.manager())?;
    restore(cluster.manager(), &file, &["--detach"])?;
    cluster.wait_ready(5)?;
    run(cluster.hosts[3].ns.command("nft").arg("delete table inet deaf"))?;
    wait_changed_runs(&cluster, &cluster.hosts[3])?;
    cluster.wait_answers(8080)?;
    ensure!(processes(&cluster.hosts[3], "web")? == before, "the task was never restarted");
    Ok(())
}

fn address_on(host: &Host, container: &str, network: &str) -> Result<String> {
    let template = format!("{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}");
    host.rnctl(&["container", "inspect", "--format", &template, container])
}

fn run_on(host: &Host, container: &str, network: &str) -> Result<String> {
    host.rnctl(&["run", "-d", "--name", container, "--network", network, IMAGE, "sleep", "600"])?;
    address_on(host, container, network)
}

#[test]
fn restore_adopts_or_removes_what_is_newer_than_the_backup() -> Result<()> {
    let mut cluster = Cluster::daemons(4)?;
    cluster.import()?;
    let (spare, late) = cluster.hosts.pop().zip(cluster.hosts.pop()).context("no hosts")?;
    cluster.form(1)?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    manager.rnctl(&["swarm", "update", "--dispatcher-heartbeat", "3s"])?;
    manager.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    cluster.service(&["--name", "web", "--replicas", "2", "--publish", "8080:80"])?;
    cluster.wait_running("web", 2)?;
    let file = path(&spare, "swarm.backup");
    said(manager, &["swarm", "backup", &file])?;

    let had = run_on(worker, "kept", "app")?;
    let taken = run_on(worker, "moved", "app")?;
    manager.rnctl(&["network", "create", "-d", "overlay", "--attachable", "newer"])?;
    run_on(worker, "cut", "newer")?;
    cluster.join(&late, "worker")?;
    cluster.service(&["--name", "later", "--constraint", "node.hostname==host3"])?;
    wait::until("the late node has a task", wait::LONG, || cluster.container(&late, "later"))?;

    cluster.hosts[0].stop(Signal::SIGKILL)?;
    let worker = &cluster.hosts[1];
    block_announcement(worker, &spare)?;
    ensure!(restore(&spare, &file, &["--detach"])?.contains("join-token --rotate"));
    ensure!(![&had, &taken].contains(&&run_on(&spare, "first", "app")?));
    spare.rnctl(&["run", "-d", "--network", "app", "--ip", &taken, IMAGE, "sleep", "600"])?;
    run(worker.ns.command("nft").arg("delete table inet deaf"))?;
    for name in ["kept", "moved"] {
        wait::until("it is on its network again", wait::LONG, || {
            spare.exec("first", &["ping", "-c1", "-W1", name])
        })?;
    }
    let (kept, moved) = (address_on(worker, "kept", "app")?, address_on(worker, "moved", "app")?);
    ensure!(kept == had && moved != taken, "{had} became {kept:?}, and {taken} became {moved:?}");
    wait::until("both losses are told", wait::LONG, || {
        let events =
            worker.rnctl(&["events", "--since", "1h", "--until", "0s", "--filter", "type=network"])?;
        ensure!(events.contains("already in use") && events.contains("disconnect newer"), "{events}");
        Ok(())
    })?;
    wait::until("the late node has ended its task, and says why", wait::LONG, || {
        let error = late.rnctl(&["info", "--format", "{{.Swarm.Error}}"])?;
        ensure!(late.containers()?.is_empty() && error.contains("restored"), "{error}");
        Ok(())
    })?;
    doctor::finds_among_others(&spare, "stale-epoch", &["host3 has joined after the backup"])?;
    late.rnctl(&["swarm", "leave", "--force"])?;

    // The old manager is a majority by itself.
    let mut old = cluster.hosts.remove(0);
    cluster.hosts.push(spare);
    cluster.ask(1);
    cluster.wait_running("web", 2)?;
    cluster.manager().rnctl(&["wait", "--converged"])?;
    cluster.wait_answers_all(8080)?;
    let targets = cluster.hosts.iter().flat_map(|host| host.in_mesh(8080)).collect();
    let load = Load::start(cluster.client.path(), targets, 4, Duration::from_millis(20));
    old.start()?;
    let follow = format!("rnctl swarm follow {}", cluster.manager().manager_addr());
    doctor::finds_among_others(cluster.manager(), "stale-epoch", &["host1", &follow])?;
    wait::until("it has replaced the others' tasks", wait::LONG, || {
        ensure!(processes(&old, "web")?.len() == 2);
        Ok(())
    })?;
    cluster.manager().rnctl(&["node", "rm", "--force", "host1"])?;
    old.stop(Signal::SIGTERM)?;
    old.start()?;
    let printed = doctor::finds_among_others(&old, "stale-epoch", &["rnctl swarm follow"])?;
    ensure!(!printed.contains("-blocked"), "{printed}");
    let report = load.stop();
    // Connections to the old manager's task would be cut as soon as the two swarms part.
    ensure!(report.tasks.len() == 2, "{:?} have answered", report.tasks);
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    Ok(())
}

#[test]
fn restore_of_a_locked_swarm_with_an_external_ca_is_all_or_nothing() -> Result<()> {
    let (mut cluster, mut spare) = with_spare(1, 2, &[])?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    let [file, root, phrase, other] =
        ["swarm.backup", "root.pem", "phrase", "other"].map(|name| path(&spare, name));
    let mut ca = ExternalCa::start(&cluster.client, SocketAddr::new(cluster.client_port.addr(true), 8443))?;
    fs::write(&root, &ca.root_pem)?;
    ca.trust(&manager.rnctl(&["swarm", "ca"])?)?;
    manager.rnctl(&["swarm", "ca", "--rotate", "--ca-cert", &root, "--external-ca", &ca.spec()])?;
    manager.rnctl(&["swarm", "update", "--autolock"])?;
    let key = manager.rnctl(&["swarm", "unlock-key", "-q"])?;
    // More than a message or a JSON body may have.
    fs::write(&other, "large ".repeat(80_000))?;
    for n in 0..12 {
        manager.rnctl(&["config", "create", &format!("config{n}"), &other])?;
    }

    manager.says(&["swarm", "backup", &file], &["autolock", "--passphrase-file"])?;
    manager.says(&["swarm", "backup", "--encrypt", &file], &["no terminal"])?;
    let mut terminal =
        Terminal::start(manager.rnctl_command(&["swarm", "backup", "--encrypt", &file])?, 24, 200)?;
    for prompt in ["Enter passphrase: ", "Enter it again: "] {
        terminal.read_until(prompt)?;
        terminal.send("sésame ouvre\n")?;
    }
    ensure!(!terminal.read_until("the swarm's keys")?.contains("ouvre") && terminal.wait()?.success());
    let whole = fs::read(&file)?;
    ensure!(fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600);
    ensure!(whole.len() > 5 << 20 && !whole.windows(6).any(|bytes| bytes == b"large "));

    // As Notepad saves it.
    fs::write(&phrase, "\u{feff}sésame ouvre\r\n")?;
    let piped = run(&mut manager.rnctl_command(&["swarm", "backup", "--passphrase-file", &phrase, "-"])?)?;
    fs::write(&other, piped.stdout)?;
    let mut verify =
        worker.rnctl_command(&["swarm", "restore", "--verify", "--passphrase-file", &phrase, "-"])?;
    ensure!(String::from_utf8(run(verify.stdin(fs::File::open(&other)?))?.stdout)?.contains("12 configs"));
    worker.says(&["swarm", "restore", "--passphrase-file", &phrase, &file], &["already part of a swarm"])?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;

    let addr = spare.advertised();
    let refused = |file: &str, phrase: &str, flags: &[&str], words: &[&str]| -> Result<()> {
        let restore = ["swarm", "restore", "--advertise-addr", &addr, "--passphrase-file", phrase, file];
        spare.says(&[&restore, flags].concat(), words)?;
        ensure!(state(&spare)? == "inactive false" && !spare.data_root().join("swarm").exists());
        Ok(())
    };
    fs::write(&other, &whole[..whole.len() / 2])?;
    refused(&other, &phrase, &[], &["damaged", "it ends after"])?;
    refused(&root, &phrase, &[], &["not a file of"])?;
    fs::write(&other, "sesame ouvre")?;
    refused(&file, &other, &[], &["the passphrase is wrong"])?;
    ca.down();
    refused(&file, &phrase, &[], &[&ca.url])?;
    ca.up(&cluster.client)?;
    // This fails when everything is on the disk already.
    let taken = spare.ns.enter(|| std::net::TcpListener::bind("0.0.0.0:2378"))??;
    refused(&file, &phrase, &["--listen-addr", "0.0.0.0:2378"], &["in use"])?;
    drop(taken);

    // A manager of another swarm is not followed.
    spare.rnctl(&["swarm", "init", "--advertise-addr", &addr])?;
    cluster.hosts[1].says(&["swarm", "follow", &addr], &["certificate"])?;
    spare.rnctl(&["swarm", "leave", "--force"])?;

    ensure!(restore(&spare, &file, &["--passphrase-file", &phrase, "--detach"])?.contains(&key));
    ensure!(ca.has_signed(&fs::read_to_string(spare.data_root().join("swarm/certificates/swarm-node.crt"))?));
    spare.stop(Signal::SIGKILL)?;
    spare.start()?;
    ensure!(state(&spare)?.starts_with("locked"));
    ensure!(spare.answered(&["swarm", "unlock"], &key)?.status.success());
    ensure!(spare.rnctl(&["config", "ls", "-q"])?.lines().count() == 12);
    cluster.hosts.push(spare);
    cluster.ask(2);
    cluster.wait_ready(2)
}
