//! Releases of a stack: `depends_on` orders them, and changed secrets and configs get new versions.

use std::{
    fs,
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    http_load::{self, Clients, HttpLoad},
};
use tempfile::TempDir;

/// The stack `s`, with its files.
struct Stack {
    cluster: Cluster,
    dir: TempDir,
}

impl Stack {
    fn new(nodes: usize) -> Result<Self> {
        Ok(Self { cluster: Cluster::with_image(nodes)?, dir: tempfile::tempdir()? })
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.dir.path().join(name), text)?)
    }

    /// Begins to deploy `stack.yml` with these variables.
    fn begin(&self, variables: &str, flags: &str) -> Result<Child> {
        self.write("release.env", &variables.replace(' ', "\n"))?;
        let line =
            format!("stack deploy -c stack.yml --env-file release.env --resolve-image never {flags} s");
        let mut command = self.cluster.manager().rnctl_command(&Vec::from_iter(line.split_whitespace()))?;
        println!("$ {variables} rnctl {line}");
        Ok(command.current_dir(&self.dir).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    fn deploy(&self, variables: &str, flags: &str, succeeds: bool) -> Result<String> {
        end(self.begin(variables, flags)?, succeeds)
    }

    fn rnctl(&self, line: &str) -> Result<String> {
        self.cluster.manager().rnctl(&Vec::from_iter(line.split(' ')))
    }

    fn names(&self, kind: &str) -> Result<String> {
        let list = self.rnctl(&format!("{kind} ls --format {{{{.Name}}}}"))?;
        let mut names = Vec::from_iter(list.lines());
        names.sort_unstable();
        Ok(names.join(" "))
    }

    fn tasks(&self, service: &str) -> Result<String> {
        self.rnctl(&format!("service ps -q -f desired-state=running {service}"))
    }
}

/// Waits for a deployment, and returns everything that it has printed.
fn end(deployment: Child, succeeds: bool) -> Result<String> {
    let output = deployment.wait_with_output()?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("{said}");
    ensure!(output.status.success() == succeeds, "{said}");
    Ok(said)
}

fn in_order(said: &str, parts: &[&str]) -> Result<()> {
    let rest = parts.iter().try_fold(said, |rest, part| Some(rest.split_once(part)?.1));
    ensure!(rest.is_some(), "{parts:?} are not in: {said}");
    Ok(())
}

/// The migration fails unless the database answers. The application fails unless its release has been migrated.
const SHOP: &str = r#"
x-service: &service
  image: testweb:1
  command: rn-testd
  stop_grace_period: 2s
  volumes: [./state:/state]
  deploy: {update_config: {order: start-first, monitor: 200ms}}
services:
  app:
    <<: *service
    command: sh -c "test -e /state/$RELEASE && exec rn-testd"
    ports: ["8080:80"]
    configs: [release]
    depends_on:
      migrate: {condition: service_completed_successfully}
  db:
    <<: *service
    environment: {LISTEN_AFTER: 1}
    healthcheck: {test: [CMD, rn-testd, get, "127.0.0.1:80"], start_period: 1m, start_interval: 100ms}
  migrate:
    <<: *service
    command: sh -c "rn-testd get db:80 && ! test -e /state/locked && echo >/state/$RELEASE"
    depends_on:
      db: {condition: service_healthy}
  old: {<<: *service, profiles: [old]}
configs:
  release: {content: "release $RELEASE"}
"#;

#[test]
fn a_migration_ends_before_the_new_release_starts_and_a_failed_one_stops_it() -> Result<()> {
    let stack = Stack::new(2)?;
    let cluster = &stack.cluster;
    fs::create_dir(stack.dir.path().join("state"))?;
    stack.write("stack.yml", SHOP)?;
    let said = stack.deploy("RELEASE=1", "--profile old", true)?;
    in_order(
        &said,
        &["service s_db", "Waiting for s_db", "service s_migrate", "1 out of 1 complete", "service s_app"],
    )?;
    cluster.wait_answers_all(8080)?;
    let load = HttpLoad::start(vec![Clients {
        ns: cluster.client.path(),
        targets: cluster.everywhere(8080),
        keep_alive: 4,
        think: Duration::from_millis(20),
        new_per_second: 40,
    }]);
    load.wait_for(20);

    // The earlier success does not count, and the old release stays whole.
    let first = stack.tasks("s_app")?;
    stack.write("state/locked", "")?;
    let said = stack.deploy("RELEASE=2", "--prune", false)?;
    in_order(
        &said,
        &["s_app depends on s_migrate", "exit (1)", "service logs s_migrate", "not deployed: s_app"],
    )?;
    ensure!(stack.tasks("s_app")? == first && stack.names("service")? == "s_app s_db s_migrate s_old");

    // Nor does the failure, although the files are the same.
    fs::remove_file(stack.dir.path().join("state/locked"))?;
    in_order(
        &stack.deploy("RELEASE=2", "--dry-run", true)?,
        &["s_app would wait for s_migrate", "update service s_app"],
    )?;
    let said = stack.deploy("RELEASE=2", "--prune", true)?;
    in_order(&said, &["1 out of 1 complete", "Updating service s_app", "Removing service s_old"])?;
    cluster.wait_update("s_app", "completed")?;
    ensure!(stack.names("config")? == "s_release s_release.v2");
    load.wait_for(20);
    let report = load.stop()?;
    println!("{} requests were answered", report.done());
    ensure!(report.failures.is_empty(), "{}", http_load::describe(&report.failures));
    ensure!(report.tasks.len() == 2, "{:?}", report.tasks);
    Ok(())
}

#[test]
fn a_dependency_that_does_not_get_healthy_stops_the_deployment() -> Result<()> {
    let stack = Stack::new(1)?;
    let file = |setup: &str| {
        format!(
            "x-service: &service {{image: 'testweb:1', command: rn-testd}}
services:
  app:
    <<: *service
    depends_on: {setup}
  db:
    <<: *service
    command: ${{DB:-rn-testd}}
    healthcheck: {{test: [CMD, rn-testd, get, '127.0.0.1:80'], start_period: 1m, start_interval: 100ms}}
    stop_grace_period: 1s
    deploy: {{update_config: {{failure_action: rollback, monitor: 200ms}}, rollback_config: {{monitor: 200ms}}}}
  setup: {{<<: *service, command: 'true', deploy: {{mode: global, restart_policy: {{condition: none}}}}}}"
        )
    };
    let db = "db: {condition: service_healthy, restart: true, required: '${REQUIRED:-true}'}";
    stack.write("stack.yml", &file(&format!("{{{db}}}")))?;
    let said = stack.deploy("DB='sleep\t1000'", "--dependency-timeout 1s", false)?;
    in_order(
        &said,
        &["gave up on s_db after 1s", "0 out of 1 tasks", "not deployed: s_app", "created service s_db"],
    )?;
    let said = stack.deploy("DB='sleep\t1000' REQUIRED=false", "--dependency-timeout 1s", true)?;
    in_order(&said, &["Creating service s_app", "s_app is deployed without s_db"])?;

    // With `restart`, it follows a change of the dependency, and nothing else.
    let forced = || stack.cluster.inspect("s_app", "{{.Spec.TaskTemplate.ForceUpdate}}");
    for _ in 0..2 {
        stack.deploy("", "", true)?;
        ensure!(forced()? == "1");
    }
    in_order(&stack.deploy("DB=false", "", false)?, &["s_db is rolled back", "not deployed: s_app"])?;
    ensure!(forced()? == "1");
    stack.cluster.wait_update("s_db", "rollback_completed")?;

    // That rollback is not this deployment's. A service that has ended can become a job, one that runs cannot.
    let completed = "{condition: service_completed_successfully}";
    stack.write("stack.yml", &file(&format!("{{{db}, setup: {completed}}}")))?;
    in_order(
        &stack.deploy("", "", true)?,
        &["Removing service s_setup", "Creating service s_setup", "1 out of 1 complete"],
    )?;
    stack.write("stack.yml", &file(&format!("{{db: {completed}}}")))?;
    in_order(
        &stack.deploy("", "", false)?,
        &["s_db is running, but has to become a job", "nothing was changed"],
    )
}

#[test]
fn changed_secrets_get_versions_that_go_when_no_rollback_needs_them() -> Result<()> {
    let stack = Stack::new(1)?;
    let (cluster, host) = (&stack.cluster, stack.cluster.manager());
    stack.write(
        "stack.yml",
        "services:
  web: {image: 'testweb:1', command: rn-testd, secrets: [key], configs: [page], deploy: {update_config: {monitor: 100ms}}}
secrets: {key: {file: key}}
configs: {page: {file: page}}",
    )?;
    stack.write("page", "page")?;
    let has = |content: &str| {
        cluster_tests::wait::until("the task has the secret", cluster_tests::wait::LONG, || {
            let found = host.exec(&cluster.container(host, "s_web")?, &["cat", "/run/secrets/key"])?;
            ensure!(found == content, "{found}");
            Ok(())
        })
    };
    let release = |content: &str, secrets: &str| {
        stack.write("key", content)?;
        stack.deploy("", "-q --detach=false", true)?;
        ensure!(stack.names("secret")? == secrets, "{}", stack.names("secret")?);
        has(content)
    };
    // The first is made as Docker's client makes it.
    stack.write("key", "one")?;
    stack.rnctl(&format!(
        "secret create -l com.docker.stack.namespace=s s_key {}/key",
        stack.dir.path().display()
    ))?;
    release("one", "s_key")?;
    stack.write("key", "two")?;
    in_order(&stack.deploy("", "--dry-run", true)?, &["+ create secret s_key.v2", "1 to replace"])?;
    ensure!(stack.names("secret")? == "s_key");
    release("two", "s_key s_key.v2")?;
    let labels = stack.rnctl("secret inspect -f {{.Spec.Labels}} s_key.v2")?;
    ensure!(labels == "map[com.docker.stack.namespace:s rn.version-of:s_key]", "{labels}");

    let tasks = stack.tasks("s_web")?;
    release("two", "s_key s_key.v2")?;
    ensure!(stack.tasks("s_web")? == tasks, "tasks were replaced");
    stack.rnctl("service rollback -d s_web")?;
    has("one")?;

    // The second is not what a rollback returns to any more. The first stays while another service uses it.
    release("three", "s_key s_key.v3")?;
    cluster.service(&["--name", "outside", "--replicas", "0", "--secret", "s_key"])?;
    release("four", "s_key s_key.v3 s_key.v4")?;
    stack.rnctl("service rm outside")?;
    stack.write("page", "other")?;
    release("three", "s_key.v3 s_key.v4")?;
    ensure!(stack.names("config")? == "s_page s_page.v2");

    stack.rnctl("stack rm s")?;
    ensure!(stack.names("secret")?.is_empty() && stack.names("config")?.is_empty());
    Ok(())
}

/// Release 3 migrates at once. The others go on until they are stopped, and take a while to end.
const SLOW_MIGRATION: &str = r#"
services:
  web:
    image: testweb:1
    command: rn-testd
    environment: [RELEASE=$RELEASE]
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    image: testweb:1
    volumes: [./state:/state]
    stop_grace_period: 1m
    command:
      - sh
      - -c
      - |
        trap 'sleep 1; echo end $RELEASE >>/state/log; exit 1' TERM
        echo begin $RELEASE >>/state/log
        while [ $RELEASE != 3 ]; do sleep 0.1; done
"#;

#[test]
fn interrupted_and_overtaken_deployments_say_so_and_migrations_never_overlap() -> Result<()> {
    let stack = Stack::new(1)?;
    fs::create_dir(stack.dir.path().join("state"))?;
    stack.write("stack.yml", SLOW_MIGRATION)?;
    let log = || Ok::<_, anyhow::Error>(fs::read_to_string(stack.dir.path().join("state/log"))?);
    let migrating = |release: u8| -> Result<Child> {
        let deployment = stack.begin(&format!("RELEASE={release}"), "")?;
        cluster_tests::wait::until("it migrates", cluster_tests::wait::LONG, || {
            ensure!(log()?.contains(&format!("begin {release}")));
            Ok(())
        })?;
        Ok(deployment)
    };
    let first = migrating(1)?;
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(first.id().cast_signed()), nix::sys::signal::SIGINT)?;
    in_order(&end(first, false)?, &["interrupted", "not deployed: s_web", "created service s_migrate"])?;

    let second = migrating(2)?;
    stack.deploy("RELEASE=3", "", true)?;
    in_order(&end(second, false)?, &["overtaken", "s_migrate", "not deployed: s_web"])?;
    ensure!(stack.cluster.inspect("s_web", "{{.Spec.TaskTemplate.ContainerSpec.Env}}")? == "[RELEASE=3]");
    ensure!(log()? == "begin 1\nend 1\nbegin 2\nend 2\nbegin 3\n", "{}", log()?);
    Ok(())
}
