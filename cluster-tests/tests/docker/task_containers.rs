//! A task's container is shown like one that was started by hand.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, wait};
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
