//! A task's container is shown like one that was started by hand.

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, probe, wait};
use nix::sys::signal::Signal;
use serde_json::Value;

/// Flags that `run` and `service create` spell alike.
const SHARED: &str = "--read-only --init --cap-add CAP_NET_ADMIN --cap-drop CAP_MKNOD --ulimit nofile=512:1024 \
    --sysctl net.core.somaxconn=99 --oom-score-adj 5 --dns-search corp.example --user 0:0 --workdir /bin";

fn options(host: &Host, container: &str) -> Result<Vec<(&'static str, Value)>> {
    let shown: Value = serde_json::from_str(&host.rnctl(&["inspect", container])?)?;
    let paths = "HostConfig/ReadonlyRootfs HostConfig/Init HostConfig/CapAdd HostConfig/CapDrop HostConfig/Ulimits \
        HostConfig/Sysctls HostConfig/OomScoreAdj HostConfig/DnsSearch HostConfig/Memory HostConfig/NanoCpus \
        HostConfig/PidsLimit HostConfig/PortBindings HostConfig/Mounts Config/User Config/WorkingDir Config/Cmd";
    let value = |path| shown.pointer(&format!("/0/{path}")).cloned().unwrap_or_default();
    Ok(paths.split(' ').map(|path| (path, value(path))).collect())
}

#[test]
fn inspect_has_all_options_also_after_the_end_and_a_restart() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let rnctl = |line: String| cluster.manager().rnctl(&line.split(' ').collect::<Vec<_>>());
    rnctl(format!(
        "create --name twin {SHARED} -m 64m --cpus 0.5 --pids-limit 50 -p 8080:80 \
         --mount type=volume,src=v1,dst=/v {IMAGE} /bin/rn-testd"
    ))?;
    rnctl(format!(
        "service create -d --name web {SHARED} --limit-memory 64m --limit-cpu 0.5 --limit-pids 50 \
         -p mode=host,published=8080,target=80 --mount type=volume,src=v{{{{.Task.Slot}}}},dst=/v \
         {IMAGE} /bin/rn-testd"
    ))?;
    cluster.wait_running("web", 1)?;
    let task = cluster.container(cluster.manager(), "web")?;
    let expected = options(cluster.manager(), "twin")?;
    ensure!(expected.iter().all(|(_, value)| !value.is_null()), "{expected:?}");
    let is_shown = |host: &Host, state: &str| {
        wait::until("the task's container is shown with its options", wait::LONG, || {
            let found = options(host, &task)?;
            ensure!(found == expected, "{found:?} is not {expected:?}");
            ensure!(host.rnctl(&["inspect", "-f", "{{.State.Status}}", &task])? == state);
            Ok(())
        })
    };
    for state in ["running", "exited"] {
        if state == "exited" {
            // The ended task keeps the options that it had.
            cluster.update(&["-d", "--limit-memory", "128m", "web"])?;
        }
        let host = &mut cluster.hosts[0];
        is_shown(host, state)?;
        host.stop(Signal::SIGTERM)?;
        host.start()?;
        is_shown(host, state)?;
    }
    Ok(())
}

#[test]
fn task_is_ended_by_its_container_and_replaced() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let script = "trap 'echo reloaded' HUP; trap 'exit 3' TERM; echo ready; while true; do sleep 0.1; done";
    host.rnctl(&[
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--restart-delay",
        "0s",
        IMAGE,
        "sh",
        "-c",
        script,
    ])?;
    let prints = |task: &str, words: &str| {
        wait::until(words, wait::LONG, || {
            ensure!(host.rnctl(&["logs", task])?.contains(words));
            Ok(())
        })
    };
    let mut ended: Vec<String> = Vec::new();
    for (verb, code) in [("stop", Some("3")), ("restart", Some("3")), ("kill", Some("137")), ("rm -f", None)]
    {
        let task = wait::until("another task runs", wait::LONG, || {
            cluster.wait_running("web", 1)?;
            let task = cluster.container(host, "web")?;
            ensure!(!ended.contains(&task));
            Ok(task)
        })?;
        prints(&task, "ready")?;
        host.rnctl(&["kill", "-s", "HUP", &task])?;
        prints(&task, "reloaded")?;
        host.says(&["rm", &task], &["container is running"])?;
        host.says(&["rename", &task, "mine"], &["is a task of service web", "service update"])?;
        host.rnctl(&verb.split(' ').chain([task.as_str()]).collect::<Vec<_>>())?;
        if let Some(code) = code {
            ensure!(host.rnctl(&["wait", &task])? == code, "{verb}");
            host.rnctl(&["start", &task])?;
            ensure!(!host.containers()?.contains(&task), "it runs beside its successor");
        }
        ended.push(task);
    }
    host.rnctl(&["container", "prune", "-f"])?;
    let left = host.rnctl(&["ps", "-aq", "--no-trunc"])?;
    ensure!(ended.iter().all(|task| !left.contains(task)), "{left}");
    cluster.wait_running("web", 1)?;
    host.rnctl(&["service", "rm", "web"]).map(drop)
}

#[test]
fn networks_that_are_connected_to_a_task_last_as_long_as_its_container() -> Result<()> {
    let mut cluster = Cluster::with_image(2)?;
    let (client, other) = (Client::all()[0], &cluster.hosts[1]);
    let host = cluster.manager();
    for line in [
        "network create -d overlay own",
        "network create -d overlay --attachable wide",
        "network create near",
    ] {
        client.run(host, line)?;
    }
    client.serve(host, "neighbour", "--network near")?;
    client.serve(other, "remote", "--network wide")?;
    cluster.service(&[
        "--name=proxy",
        "--network=own",
        "--constraint=node.role==manager",
        "--restart-delay=0s",
        "-p",
        "mode=host,published=8080,target=80",
    ])?;
    cluster.wait_running("proxy", 1)?;
    let task = cluster.container(host, "proxy")?;
    client.run(host, &format!("network connect near {task}"))?;
    client.run(host, &format!("network connect --alias front wide {task}"))?;
    client.fails(host, &format!("network connect own {task}"), "")?;
    client.fails(host, &format!("network disconnect own {task}"), "is a task of service proxy")?;
    let reaches =
        |host: &Host, from: &str, name: &str| host.exec(from, &["rn-testd", "get", &format!("{name}:80")]);
    let is_connected = |cluster: &Cluster| {
        wait::until("all reach each other", wait::SHORT, || {
            for name in ["neighbour", "remote", "proxy"] {
                reaches(cluster.manager(), &task, name)?;
            }
            probe::get_from(&cluster.client.path(), cluster.manager().first_at(8080), "/")?;
            reaches(&cluster.hosts[1], "remote", "front")
        })
    };
    is_connected(&cluster)?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    cluster.hosts[0].start()?;
    is_connected(&cluster)?;

    let host = cluster.manager();
    let networks = |task: &str| {
        host.rnctl(&[
            "inspect",
            "-f",
            "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}",
            task,
        ])
    };
    ensure!(networks(&task)? == "near own wide");
    client.run(host, &format!("network disconnect near {task}"))?;
    ensure!(networks(&task)? == "own wide" && reaches(host, &task, "neighbour").is_err());
    client.run(host, &format!("stop {task}"))?;
    client.run(host, &format!("start {task}"))?;
    client.run(&cluster.hosts[1], "rm -f remote")?;
    wait::until("the successor has only the service's network", wait::LONG, || {
        ensure!(!host.containers()?.contains(&task));
        ensure!(networks(&cluster.container(host, "proxy")?)? == "own");
        client.run(host, "network rm wide").map(drop)
    })
}
