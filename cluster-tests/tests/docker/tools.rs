//! Other tools that use Docker's API, as packaged by Debian: service discovery by Prometheus, and docker-compose.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    docker::CLIENT,
    image::IMAGE,
    probe,
    prometheus::{PROMETHEUS, Prometheus},
    wait,
};
use serde_json::Value;
use skip::Need;

const COMPOSE: Need<'static> = Need::Tool { program: "docker-compose", package: "docker-compose" };

/// A configuration with which Prometheus discovers targets through a host's read-only socket.
fn discovery(host: &Host) -> String {
    let socket = host.read_only_socket();
    let sd = |kind: &str, more: &str| format!("{kind}: [{{host: \"{socket}\", refresh_interval: 1s{more}}}]");
    let swarm = |role: &str| sd("dockerswarm_sd_configs", &format!(", role: {role}"));
    let jobs = [
        ("tasks", swarm("tasks")),
        ("services", swarm("services")),
        ("nodes", swarm("nodes")),
        ("containers", sd("docker_sd_configs", "")),
    ];
    let mut text = "scrape_configs:\n".to_owned();
    for (name, config) in jobs {
        text += &format!("- job_name: {name}\n  {config}\n");
    }
    text
}

/// The targets that Prometheus has discovered for a job, by the value of a label.
fn discovered(host: &Host, job: &str, label: &str) -> Result<BTreeSet<String>> {
    // HTTP/1.0 has no chunked responses.
    let text = host.ns.enter(|| -> Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", 9090))?;
        stream.write_all(b"GET /api/v1/targets HTTP/1.0\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    })??;
    let (_, body) = text.split_once("\r\n\r\n").with_context(|| text.clone())?;
    let answer: Value = serde_json::from_str(body).with_context(|| text.clone())?;
    let targets = answer["data"]["activeTargets"].as_array().context("targets")?;
    let labels = targets.iter().map(|t| &t["discoveredLabels"]).filter(|l| l["job"] == job);
    Ok(labels.filter_map(|l| l[label].as_str().map(str::to_owned)).collect())
}

#[test]
fn prometheus_discovers_nodes_services_tasks_and_containers() -> Result<()> {
    if skip::unless(&[PROMETHEUS]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(2)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--publish", "8080:80", "--replicas", "2"])?;
    cluster.wait_running("web", 2)?;
    host.rnctl(&["run", "-d", "--name", "solo", "--network", "app", IMAGE, "sleep", "1000"])?;
    let _prometheus = Prometheus::start(host, &discovery(host))?;
    let names = |expected: &[&str]| expected.iter().map(|s| (*s).to_owned()).collect::<BTreeSet<_>>();
    wait::until("everything is discovered", wait::LONG, || {
        for (job, label, expected) in [
            ("nodes", "__meta_dockerswarm_node_hostname", names(&["host1", "host2"])),
            ("services", "__meta_dockerswarm_service_name", names(&["web"])),
            ("tasks", "__meta_dockerswarm_node_hostname", names(&["host1", "host2"])),
            ("tasks", "__meta_dockerswarm_task_state", names(&["running"])),
        ] {
            let found = discovered(host, job, label)?;
            ensure!(found == expected, "{job}: {label} is {found:?}");
        }
        let containers = discovered(host, "containers", "__meta_docker_container_name")?;
        ensure!(containers.contains("/solo") && containers.len() == 2, "{containers:?}");
        Ok(())
    })?;
    // The discovered addresses are reachable.
    let caller = "solo";
    let addresses = discovered(host, "containers", "__address__")?;
    let answers =
        |target: &&String| host.exec(caller, &["wget", "-qO-", &format!("http://{target}/")]).is_ok();
    ensure!(addresses.iter().filter(answers).count() == 1, "{addresses:?}");
    cluster.service(&["--name", "more", "--network", "app"])?;
    wait::until("what is new is discovered", wait::LONG, || {
        let found = discovered(host, "services", "__meta_dockerswarm_service_name")?;
        ensure!(found == names(&["more", "web"]), "{found:?}");
        Ok(())
    })
}

const PROJECT: &str = r#"
version: "3.8"
services:
  web:
    image: testweb:1
    command: ["sh", "-c", "echo web is up; exec httpd -f -p 80 -h /www"]
    networks: [app]
    environment: { COLOUR: blue }
  api:
    image: testweb:1
    command: ["sh", "-c", "echo api is up; exec sleep 1000"]
    depends_on: [web]
    networks: { app: { aliases: [backend] } }
    volumes: ["data:/data"]
  job:
    image: testweb:1
    command: ["sh", "-c", "until wget -qO- http://web/cgi-bin/index.cgi; do sleep 0.1; done; exec sleep 1000"]
    depends_on: [web]
    networks: [app]
volumes: { data: {} }
networks:
  app: { driver: overlay, attachable: true }
"#;

/// A typical project: default network, an image built from a directory, a published port, and a fixed address.
const BUILT: &str = r#"
version: "2.4"
services:
  web:
    build: { context: site, args: { COLOUR: green } }
    image: shop/web
    ports: ["8080:80"]
    restart: unless-stopped
    mem_limit: 64m
  job:
    image: testweb:1
    command: ["sleep", "1000"]
    depends_on: [web]
    links: ["web:shopfront"]
    networks: { default: {}, back: { ipv4_address: 172.28.7.7 } }
  cache:
    image: testweb:1
    command: ["sleep", "1000"]
    network_mode: "service:job"
networks:
  back:
    ipam: { config: [{ subnet: 172.28.0.0/16, gateway: 172.28.0.1 }] }
"#;

const DOCKERFILE: &str = r#"FROM testweb:1
ARG COLOUR=blue
COPY pages /pages
RUN echo "painted $COLOUR" >> /pages/index.html
WORKDIR /pages
EXPOSE 80
CMD ["httpd", "-f", "-p", "80"]
"#;

fn compose(host: &Host, args: &[&str]) -> Result<String> {
    let mut command: Command = host.ns.command("docker-compose");
    command.env("DOCKER_HOST", host.socket()).env("HOME", host.dir()).stdin(Stdio::null());
    let output = command
        .args(["--ansi", "never", "-p", "shop", "-f"])
        .arg(host.dir().join("shop.yml"))
        .args(args)
        .output()
        .context("docker-compose")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "docker-compose {}: {text}{errors}", args.join(" "));
    Ok(text)
}

#[test]
fn a_project_of_docker_compose_lives_on_an_overlay() -> Result<()> {
    if skip::unless(&[COMPOSE, CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    fs::write(host.dir().join("shop.yml"), PROJECT)?;
    compose(host, &["up", "-d"])?;
    let shown = compose(host, &["ps"])?;
    ensure!(shown.matches(" Up ").count() == 3, "{shown}");
    wait::until("the output comes", wait::LONG, || {
        let logs = compose(host, &["logs", "--no-color"])?;
        for words in ["web is up", "api is up", "sees client "] {
            ensure!(logs.contains(words), "{words}: {logs}");
        }
        Ok(())
    })?;
    // Without changes, `up` keeps all containers.
    let before = compose(host, &["ps", "-q"])?;
    compose(host, &["up", "-d"])?;
    ensure!(compose(host, &["ps", "-q"])? == before, "containers were made anew");
    compose(host, &["up", "-d", "--scale", "api=3"])?;
    ensure!(compose(host, &["ps", "-q", "api"])?.lines().count() == 3, "three of api");
    let names = compose(host, &["exec", "-T", "web", "nslookup", "-type=a", "backend"])?;
    ensure!(names.matches("10.0.").count() >= 3, "{names}");
    ensure!(compose(host, &["exec", "-T", "web", "env"])?.contains("COLOUR=blue"), "its environment");
    compose(host, &["restart", "web"])?;
    compose(host, &["pause", "job"])?;
    ensure!(compose(host, &["ps"])?.contains("Paused"), "paused");
    compose(host, &["unpause", "job"])?;
    ensure!(compose(host, &["top", "web"])?.contains("httpd"), "top");
    compose(host, &["down", "-v"])?;
    for (args, gone) in
        [(&["ps", "-aq"][..], "shop"), (&["network", "ls"], "shop_app"), (&["volume", "ls"], "shop_data")]
    {
        let rest = host.docker(args)?;
        ensure!(!rest.contains(gone), "{args:?}: {rest}");
    }
    Ok(())
}

#[test]
fn a_project_of_docker_compose_is_built_and_lives_on_bridges() -> Result<()> {
    if skip::unless(&[COMPOSE, CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    fs::write(host.dir().join("shop.yml"), BUILT)?;
    let site = host.dir().join("site");
    fs::create_dir_all(site.join("pages"))?;
    fs::write(site.join("Dockerfile"), DOCKERFILE)?;
    fs::write(site.join("pages/index.html"), "the shop\n")?;
    compose(host, &["up", "-d"])?;
    let from_outside = || probe::get_from(&cluster.client.path(), SocketAddr::new(host.v4(), 8080), "/");
    let page = wait::until("the published port answers", wait::LONG, from_outside)?;
    ensure!(page.contains("the shop") && page.contains("painted green"), "{page}");
    for (service, name) in [("job", "web"), ("job", "shopfront"), ("cache", "web")] {
        let page = compose(host, &["exec", "-T", service, "wget", "-qO-", &format!("http://{name}/")])?;
        ensure!(page.contains("the shop"), "{service} asks {name}: {page}");
    }
    let addresses = compose(host, &["exec", "-T", "cache", "ip", "-4", "addr"])?;
    ensure!(addresses.contains("172.28.7.7/16"), "{addresses}");
    let before = compose(host, &["ps", "-q"])?;
    compose(host, &["up", "-d"])?;
    ensure!(compose(host, &["ps", "-q"])? == before, "containers were made anew");
    // After a build, only containers of that image are replaced.
    fs::write(site.join("pages/index.html"), "the new shop\n")?;
    let built = compose(host, &["build", "web"])?;
    ensure!(built.contains("Successfully tagged shop/web"), "{built}");
    compose(host, &["up", "-d"])?;
    ensure!(wait::until("it answers again", wait::LONG, from_outside)?.contains("the new shop"));
    compose(host, &["down", "--rmi", "local", "-v"])?;
    let rest = host.docker(&["network", "ls"])? + &host.docker(&["ps", "-a"])?;
    ensure!(!rest.contains("shop"), "{rest}");
    Ok(())
}
