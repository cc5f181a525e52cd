//! `rnctl report`.

use std::{collections::BTreeMap, fs, io::Read, process::Command};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use cluster_tests::{Cluster, Host, doctor::Healthy, http, image::IMAGE, lan::run, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// Part of everything that the test wants to keep secret.
const CANARY: &str = "canary";

/// Makes a report, and returns its files by their paths below the top directory.
fn report(host: &Host, flags: &[&str]) -> Result<BTreeMap<String, String>> {
    let path = host.dir().join("report.tar.gz").display().to_string();
    ensure!(host.rnctl(&[flags, &["report", "-o", &path]].concat())? == path);
    let archive = run(Command::new("gzip").args(["-dc", &path]))?.stdout;
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(&archive[..]).entries()? {
        let (mut entry, mut text) = (entry?, String::new());
        entry.read_to_string(&mut text)?;
        let path = entry.path()?.display().to_string();
        files.insert(path.split_once('/').context("a directory")?.1.to_owned(), text);
    }
    Ok(files)
}

/// Puts secrets wherever users do, and makes the daemons quote some of them.
fn plant_secrets(cluster: &Cluster) -> Result<()> {
    let (manager, worker) = (&cluster.hosts[0], &cluster.hosts[1]);
    let rnctl = |host: &Host, line: &str| host.rnctl(&line.split(' ').collect::<Vec<_>>());
    cluster.import_as(
        "baked:1",
        &["ENV BAKED=canary-image", "CMD [\"/bin/rn-testd\"]", "LABEL baked=canary-image-label"],
    )?;
    for kind in ["secret", "config"] {
        ensure!(manager.answered(&[kind, "create", kind, "-"], &format!("canary-{kind}"))?.status.success());
    }
    for line in [
        "swarm update --autolock",
        "node update --label-add pin=canary-node host2",
        "network create -d overlay --label name=canary-network app",
        "service create -q --name web --mode global --network app --secret secret --config config -e DB_PASSWORD=canary-old \
         --label auth=canary-label --container-label auth=canary-container baked:1",
        "service update -q --env-add DB_PASSWORD=canary-new web",
        "service create -d --name lost --constraint node.hostname==host2 \
         --restart-condition none -e WHO=canary-user --user canary-user baked:1 sh canary-argument",
    ] {
        rnctl(manager, line)?;
    }
    let sick =
        "--name=sick --secret=secret --restart-condition=none --health-interval=200ms --health-retries=1";
    let check = "--health-cmd=cat /run/secrets/secret; false canary-check";
    cluster.service(&sick.split(' ').chain([check]).collect::<Vec<_>>())?;

    let spec =
        json!({"Name": "private", "TaskTemplate": {"ContainerSpec": {"Image": "127.0.0.1:1/private"}}});
    let auth = BASE64_STANDARD.encode(r#"{"username":"me","password":"canary-registry"}"#);
    let create = http::request("POST", "/services/create", Some(&spec.to_string()));
    ensure!(
        manager
            .raw(create.replacen("\r\n", &format!("\r\nX-Registry-Auth: {auth}\r\n"), 1).as_bytes())?
            .status
            == 201
    );

    for line in [
        "volume create -o type=tmpfs -o device=tmpfs -o o=password=canary-volume share",
        "run -d --name own -e KEY=canary-run --annotation a=canary-annotation baked:1",
        "exec -e A=canary-exec-variable own echo canary-exec",
        "run --rm --label a=canary-removed baked:1 echo canary-output",
        "create --log-driver syslog --log-opt syslog-address=udp://127.0.0.1:1 --log-opt tag=canary-log baked:1",
    ] {
        rnctl(worker, line)?;
    }
    worker.rnctl_fails(&["run", "-v", "share:/share", IMAGE, "true"])?;
    worker.rnctl_fails(&["run", "--entrypoint", "mysql -pcanary-program", IMAGE])?;
    wait::until("errors quote a secret and a variable", wait::LONG, || {
        let tasks = rnctl(manager, "service ps --no-trunc sick lost")?;
        ensure!(tasks.contains("canary-secret") && tasks.contains("canary-user"), "{tasks}");
        Ok(())
    })
}

/// The swarm's own tokens and keys, and the forms that the canary may take.
fn secrets(cluster: &Cluster) -> Result<Vec<String>> {
    let bytes = format!("{:?}", CANARY.as_bytes()).replace(['[', ']'], "");
    let mut all = vec![CANARY.into(), BASE64_STANDARD.encode(CANARY), bytes, "PRIVATE KEY".into()];
    for command in [&["join-token", "worker"][..], &["join-token", "manager"], &["unlock-key"]] {
        let token = cluster.manager().rnctl(&[&["swarm"], command, &["-q"]].concat())?;
        all.push(token[token.len() - 20..].to_owned());
    }
    let key = fs::read_to_string(cluster.hosts[1].data_root().join("swarm/certificates/swarm-node.key"))?;
    all.extend(key.lines().filter(|line| line.len() == 64).map(str::to_owned));
    Ok(all)
}

#[test]
fn report_covers_all_nodes_and_contains_no_secret() -> Result<()> {
    let flags = ["--debug", "--label=pin=canary-engine", "--https-proxy=http://me:canary-proxy@127.0.0.1:1"];
    let mut cluster = Healthy::daemons(3, &flags)?;
    cluster.form(1)?;
    cluster.import()?;
    plant_secrets(&cluster)?;
    cluster.hosts[2].stop(Signal::SIGTERM)?;

    let all = report(cluster.manager(), &[])?;
    for node in ["host1", "host2"] {
        for (file, words) in [
            ("rnd.log", "connected to the managers"),
            ("kernel/host.txt", "table inet rn-vxlan"),
            ("containers.json", "DB_PASSWORD=<redacted>"),
            ("networks.json", "\"app\""),
            ("events.json", "\"start\""),
            ("metrics.txt", "rn_build"),
            ("facts.json", "OverlayMtu"),
            ("info.json", node),
        ] {
            let text = all.get(&format!("nodes/{node}/{file}"));
            ensure!(
                text.is_some_and(|text| text.contains(words)),
                "{node}/{file}: {text:?}\n{}",
                all["missing.txt"]
            );
        }
    }
    ensure!(all.iter().any(|(path, text)| !path.ends_with("host.txt") && text.contains("vxlan id")));
    ensure!(all["doctor.json"].contains("Findings") && all["flows.json"].contains("Drops"));
    ensure!(all["swarm/tasks.json"].contains("unhealthy container: <redacted>"));
    ensure!(all["missing.txt"].contains("nodes/host3/: node host3"), "{}", all["missing.txt"]);

    let of_worker = report(&cluster.hosts[1], &[])?;
    ensure!(of_worker["missing.txt"].contains("the other nodes"));
    let of_one = report(cluster.manager(), &["--node=host2"])?;
    for files in [&of_worker, &of_one] {
        ensure!(files.contains_key("nodes/host2/rnd.log") && !files.contains_key("nodes/host1/rnd.log"));
    }

    let secrets = secrets(&cluster)?;
    for (path, text) in all.iter().chain(&of_worker).chain(&of_one) {
        let leak = text.lines().find(|line| secrets.iter().any(|secret| line.contains(secret)));
        ensure!(leak.is_none(), "{path}: {leak:?}");
        ensure!(!path.ends_with(".json") || serde_json::from_str::<Value>(text).is_ok(), "{path}");
    }
    Ok(())
}
