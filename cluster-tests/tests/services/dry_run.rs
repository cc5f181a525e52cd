//! `--dry-run`: it changes nothing, and what it says comes true.

use std::{collections::BTreeMap, net::TcpListener};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, wait};

fn rnctl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.manager().rnctl(&line.split_whitespace().collect::<Vec<_>>())
}

/// All that a dry run could change by mistake.
fn specs(cluster: &Cluster) -> Result<String> {
    let mut all = String::new();
    for kind in ["service", "node", "secret"] {
        let ids = rnctl(cluster, &format!("{kind} ls -q"))?;
        if !ids.is_empty() {
            all += &rnctl(cluster, &format!("{kind} inspect --format {{{{.Spec|json}}}} {ids}"))?;
        }
    }
    Ok(all + &rnctl(cluster, "network ls -q")?)
}

/// Runs a command with `--dry-run`, which must end with `code`, say all `words`, and change nothing.
fn foretells(cluster: &Cluster, line: &str, code: i32, words: &[&str]) -> Result<String> {
    let mut args: Vec<&str> = line.split_whitespace().collect();
    args.insert(2, "--dry-run");
    let before = specs(cluster)?;
    let output = cluster.manager().try_rnctl(&args)?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("$ rnctl {}\n{said}", args.join(" "));
    ensure!(
        output.status.code() == Some(code) && words.iter().all(|word| said.contains(word)),
        "expected {code} and {words:?}"
    );
    ensure!(specs(cluster)? == before, "something has changed");
    Ok(said)
}

/// The same, and then the command itself, which must put the tasks where it was said. Returns their nodes.
fn comes_true(cluster: &Cluster, line: &str, words: &[&str]) -> Result<BTreeMap<String, String>> {
    let said = foretells(cluster, line, 0, words)?;
    let rows = said.lines().filter_map(|row| match row.split_whitespace().collect::<Vec<_>>()[..] {
        [task, "start" | "replace", .., node] => Some((task.to_owned(), node.to_owned())),
        _ => None,
    });
    let placed: BTreeMap<String, String> = rows.collect();
    ensure!(!placed.is_empty());
    rnctl(cluster, line)?;
    rnctl(cluster, "wait --converged --timeout 120s")?;
    wait::until("the tasks are where the dry run has said", wait::SHORT, || {
        let real = rnctl(cluster, "stack ps -f desired-state=running --format {{.Name}}={{.Node}} shop")?;
        // Which slot gets which of a service's nodes depends on whether two new services are scheduled together.
        let is_there = |task: &str, node: &str| {
            real.lines().any(|row| row.split('.').next() == task.split('.').next() && row.ends_with(node))
        };
        ensure!(placed.iter().all(|(task, node)| is_there(task, node)), "{real}");
        Ok(())
    })?;
    Ok(placed)
}

#[test]
fn dry_run_foretells_and_changes_nothing() -> Result<()> {
    let mut cluster = Cluster::managed(2, 2)?;
    cluster.import()?;
    cluster.ask(1 - cluster.leader()?);
    let (cluster, dir) = (&cluster, tempfile::tempdir()?);
    let (file, secret) = (dir.path().join("shop.yml"), dir.path().join("key"));
    let write = |front: &str, db_ports: &str| {
        std::fs::write(
            &file,
            format!(
                "services:\n  \
               db: {{image: '{IMAGE}', command: rn-testd, volumes: ['data:/data'], secrets: [key], ports: [{db_ports}]}}\n  \
               {front}\n\
             volumes: {{data: }}\n\
             secrets: {{key: {{file: ./key}}}}\n"
            ),
        )
    };
    let web = |port: u16| {
        format!("web: {{image: '{IMAGE}', command: rn-testd, ports: ['{port}:80'], deploy: {{replicas: 2}}}}")
    };
    let deploy = format!("stack deploy --resolve-image never --prune -c {} shop", file.display());
    std::fs::write(&secret, "first")?;
    write(&web(8080), "")?;
    let placed = comes_true(
        cluster,
        &deploy,
        &["+ create network shop_default", "+ create secret shop_key", "3 to start"],
    )?;
    foretells(
        cluster,
        &deploy,
        0,
        &["shop_db is unchanged", "shop_web is unchanged", "0 to start, 0 to replace"],
    )?;

    // A port may move within a stack, but not be had twice.
    write(&web(8081), "'8080:80'")?;
    foretells(cluster, &deploy, 0, &["~ update service shop_web", "1 to replace"])?;
    write(&web(8080), "'8080:80'")?;
    foretells(cluster, &deploy, 1, &["Would be refused", "port 8080/tcp is already in use"])?;
    write("", "")?;
    foretells(cluster, &deploy, 0, &["- remove service shop_web", "2 to stop"])?;
    std::fs::write(&secret, "second")?;
    foretells(cluster, &deploy, 0, &["+ create secret", ".v2"])?;

    rnctl(cluster, "network create -d overlay --subnet 10.99.0.0/29 small")?;
    let _holder = cluster.hosts[cluster.leader()?].ns.enter(|| TcpListener::bind("0.0.0.0:9000"))??;
    for (flags, code, word) in [
        ("--mode global", 0, "2 to start"),
        ("--publish 8080:80", 1, "already in use by service \"shop_web\""),
        ("--publish 9000:80", 0, "port 9000/tcp is in use on"),
        ("--network nowhere", 1, "network nowhere not found"),
        ("--network small --replicas 6", 0, "not-allocated"),
        ("--constraint node.labels.ssd==yes", 0, "no-suitable-node"),
        ("--network name=shop_default,alias=DB", 0, "the name db stands for new and shop_db"),
    ] {
        foretells(
            cluster,
            &format!("service create --no-resolve-image --name new {flags} {IMAGE}"),
            code,
            &[word],
        )?;
    }

    foretells(cluster, "service update --reserve-memory 900T shop_web", 0, &["leave 1 task as before"])?;
    comes_true(
        cluster,
        "service update --update-monitor 1ms --env-add A=1 shop_web",
        &["+ TaskTemplate.ContainerSpec.Env: \"A=1\"", "2 to replace"],
    )?;
    foretells(
        cluster,
        "service update --rollback shop_web",
        0,
        &["- TaskTemplate.ContainerSpec.Env", "2 to replace"],
    )?;
    let drain = format!("node update --availability drain {}", placed["shop_db.1"]);
    comes_true(cluster, &drain, &["\"active\" -> \"drain\"", "volume-left-behind", "shop_data"]).map(drop)
}
