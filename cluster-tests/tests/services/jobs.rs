//! Jobs (`--mode replicated-job` and `global-job`): services whose tasks run to completion.

use std::{fs, path::PathBuf};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, docker::CLIENT, image::IMAGE, wait};

/// Creates a directory, and the `--mount` option that mounts it at `/gate` in all tasks.
fn gate(cluster: &Cluster, name: &str) -> Result<(PathBuf, String)> {
    let dir = cluster.manager().dir().join(name);
    fs::create_dir_all(&dir)?;
    let mount = format!("type=bind,source={},target=/gate", dir.display());
    Ok((dir, mount))
}

/// A script that runs until the test creates the file `open` in that directory.
const UNTIL_OPEN: &str = "while [ ! -e /gate/open ]; do sleep 0.1; done";

/// Waits until `service ls` shows these replicas for a job.
fn wait_replicas(cluster: &Cluster, job: &str, want: &str) -> Result<()> {
    wait::until(&format!("{job} is at {want}"), wait::LONG, || {
        let format = "{{.Name}} {{.Mode}} {{.Replicas}}";
        let list = cluster.manager().rnctl(&["service", "ls", "--format", format])?;
        ensure!(list.lines().any(|line| line == format!("{job} {want}")), "{list}");
        Ok(())
    })
}

#[test]
fn a_replicated_job_runs_so_many_at_once_and_again_with_each_update() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    let (dir, mount) = gate(&cluster, "sums")?;
    let create = ["service", "create", "--mode", "replicated-job", "--mount", &mount];
    let numbers = ["-d", "--name", "sum", "--replicas", "3", "--max-concurrent", "2"];
    manager.rnctl(&[&create[..], &numbers, &[IMAGE, "sh", "-c", UNTIL_OPEN]].concat())?;
    wait_replicas(&cluster, "sum", "replicated job 2/2 (0/3 completed)")?;
    // The job has converged when the permitted number of tasks is running.
    manager.rnctl(&["wait", "--converged", "--timeout", "60s"])?;
    fs::write(dir.join("open"), "")?;
    wait_replicas(&cluster, "sum", "replicated job 0/2 (3/3 completed)")?;
    let format = "{{.DesiredState}} {{.CurrentState}}";
    let tasks = manager.rnctl(&["service", "ps", "--format", format, "sum"])?;
    ensure!(tasks.lines().filter(|l| l.starts_with("Complete Complete")).count() == 3, "{tasks}");

    let run = || -> Result<u64> { Ok(cluster.inspect("sum", "{{.JobStatus.JobIteration.Index}}")?.parse()?) };
    let first = run()?;
    let said = manager.rnctl(&["service", "update", "--force", "sum"])?;
    ensure!(said.contains("job progress: 3 out of 3 complete") && said.ends_with("job complete"), "{said}");
    let second = run()?;
    ensure!(second > first, "{first} {second}");
    manager.rnctl(&["service", "update", "--label-add", "a=b", "sum"])?;
    ensure!(run()? > second, "any update is another run");
    manager.rnctl(&["service", "scale", "sum=1"])?;
    wait_replicas(&cluster, "sum", "replicated job 0/2 (1/1 completed)")?;
    let pretty = manager.rnctl(&["service", "inspect", "--pretty", "sum"])?;
    ensure!(pretty.contains("Replicated job") && pretty.contains("Last Execution"), "{pretty}");

    manager.rnctl(&["service", "rollback", "sum"])?;
    let completions = cluster.inspect("sum", "{{.Spec.Mode.ReplicatedJob.TotalCompletions}}")?;
    ensure!(completions != "1", "a rollback runs the previous spec");
    manager.says(&["service", "update", "--update-delay", "1s", "sum"], &["not supported for jobs"])?;
    manager.says(&["service", "update", "--replicas", "4", "sum"], &["replicas can only be used with"])?;
    Ok(())
}

#[test]
fn a_failure_is_tried_again_or_ends_the_job_as_its_policy_says() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let manager = cluster.manager();
    let (_, mount) = gate(&cluster, "failures")?;
    let job =
        ["service", "create", "--mode", "replicated-job", "--restart-delay", "100ms", "--mount", &mount];
    let script = "[ -e /gate/tried ] && exit 0; touch /gate/tried; exit 3";
    let said = manager.rnctl(&[&job[..], &["--name", "again", IMAGE, "sh", "-c", script]].concat())?;
    ensure!(said.ends_with("job complete"), "{said}");
    let never = ["--name", "never", "--restart-condition", "none", IMAGE, "sh", "-c", "exit 3"];
    let (code, said) = manager.rnctl_fails(&[&job[..], &never].concat())?;
    ensure!(
        code == 1 && said.contains("0 out of 1 tasks of job never") && said.contains("exit (3)"),
        "{said}"
    );
    Ok(())
}

#[test]
fn a_job_moves_with_its_nodes_and_a_global_one_runs_on_each() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    let (dir, mount) = gate(&cluster, "nodes")?;
    let job = |mode| ["service", "create", "-d", "--mode", mode, "--mount", mount.as_str()];
    let rest = [IMAGE, "sh", "-c", UNTIL_OPEN];
    manager.rnctl(&[&job("global-job")[..], &["--name", "each"], &rest].concat())?;
    wait_replicas(&cluster, "each", "global job 2/2 (0/2 completed)")?;
    let on_two = ["--name", "moves", "--constraint", "node.labels.moves==yes"];
    manager.rnctl(&["node", "update", "--label-add", "moves=yes", "host2"])?;
    manager.rnctl(&[&job("replicated-job")[..], &on_two, &rest].concat())?;
    wait_replicas(&cluster, "moves", "replicated job 1/1 (0/1 completed)")?;
    manager.rnctl(&["node", "update", "--label-add", "moves=yes", "host1"])?;
    manager.rnctl(&["node", "update", "--availability", "drain", "host2"])?;
    wait::until("the job runs on the other node", wait::LONG, || {
        let format = "{{.Node}} {{.CurrentState}}";
        let list = manager.rnctl(&["service", "ps", "--format", format, "moves"])?;
        ensure!(list.lines().any(|l| l.starts_with("host1 Running")), "{list}");
        Ok(())
    })?;
    wait_replicas(&cluster, "each", "global job 1/1 (0/1 completed)")?;
    fs::write(dir.join("open"), "")?;
    wait_replicas(&cluster, "moves", "replicated job 0/1 (1/1 completed)")?;
    wait_replicas(&cluster, "each", "global job 0/0 (1/1 completed)")?;
    // The job also runs on a node that becomes active later, but not again on the other one.
    manager.rnctl(&["node", "update", "--availability", "active", "host2"])?;
    wait_replicas(&cluster, "each", "global job 0/0 (2/2 completed)")
}

#[test]
fn stacks_have_jobs() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let manager = cluster.manager();
    let file = manager.dir().join("jobs.yml");
    let text = format!(
        "version: '3.8'\nservices:\n  once:\n    image: {IMAGE}\n    command: ['true']\n    deploy: {{mode: replicated-job, replicas: 2}}\n"
    );
    fs::write(&file, text)?;
    let path = file.display().to_string();
    let said = manager.rnctl(&["stack", "deploy", "--detach=false", "-c", &path, "nightly"])?;
    ensure!(said.contains("nightly_once: 2 out of 2 tasks complete"), "{said}");
    wait_replicas(&cluster, "nightly_once", "replicated job 0/2 (2/2 completed)")?;
    // `stack deploy` does not wait for tasks that have ended and will not be restarted: those of jobs, and of services
    // without restarts.
    for (mode, command, words) in [
        ("replicated-job", "exit 3", "0 out of 1 tasks of job late_once"),
        ("replicated", "exit 3", "1 of 1 tasks of service late_once have ended"),
        ("replicated", "exit 0", ""),
    ] {
        let deploy = format!("deploy: {{mode: {mode}, restart_policy: {{condition: none}}}}");
        let text = format!(
            "version: '3.8'\nservices:\n  once:\n    image: {IMAGE}\n    command: ['sh', '-c', '{command}']\n    {deploy}\n"
        );
        fs::write(&path, text)?;
        let args = ["stack", "deploy", "--detach=false", "-c", &path, "late"];
        if words.is_empty() {
            manager.rnctl(&args)?;
        } else {
            manager.says(&args, &[words, "exit (3)"])?;
        }
        manager.rnctl(&["stack", "rm", "--detach=false", "late"])?;
    }
    Ok(())
}

#[test]
fn dockers_client_follows_a_job_to_its_end() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let job =
        ["service", "create", "--mode", "replicated-job", "--replicas", "3", "--name", "sum", IMAGE, "true"];
    let said = host.docker(&job)?;
    ensure!(said.contains("job complete"), "{said}");
    let list = host.docker(&["service", "ls", "--format", "{{.Mode}} {{.Replicas}}"])?;
    ensure!(list == "replicated job 0/3 (3/3 completed)", "{list}");
    host.docker_says(
        &["service", "create", "--mode", "global-job", "--update-delay", "1s", IMAGE],
        1,
        &["update and rollback configuration is not supported for jobs"],
    )
}
