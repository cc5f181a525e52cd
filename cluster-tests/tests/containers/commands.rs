//! `rnctl`'s commands for containers, images and volumes, as a user types them.

use std::{
    fs,
    io::Write,
    process::{Output, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, docker::CLIENT, host::binary, image::IMAGE, wait};

const LIMIT: Duration = Duration::from_secs(30);

/// A daemon that is not in a swarm, with the test image and a running container `web`.
fn machine() -> Result<Cluster> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["run", "-d", "--name", "web", "--network", "host", IMAGE, "sleep", "600"])?;
    Ok(cluster)
}

fn piped(host: &Host, args: &[&str], input: &[u8]) -> Result<Output> {
    let mut command = host.rnctl_command(args)?;
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("no input")?.write_all(input)?;
    Ok(child.wait_with_output()?)
}

#[test]
fn files_are_copied_in_and_out() -> Result<()> {
    let cluster = machine()?;
    let host = cluster.manager();
    let dir = tempfile::tempdir()?;
    let at = |name: &str| dir.path().join(name).display().to_string();
    fs::create_dir_all(dir.path().join("conf/sub"))?;
    fs::write(dir.path().join("conf/a"), "one")?;
    fs::write(dir.path().join("conf/sub/b"), "two")?;
    // A directory is copied into an existing one, to a new name, and as contents only (`/.`).
    host.rnctl(&["cp", &at("conf"), "web:/tmp"])?;
    host.rnctl(&["cp", &at("conf"), "web:/tmp/new"])?;
    host.rnctl(&["exec", "web", "busybox", "mkdir", "/tmp/flat"])?;
    host.rnctl(&["cp", &format!("{}/.", at("conf")), "web:/tmp/flat"])?;
    for (path, want) in [
        ("/tmp/conf/a", "one"),
        ("/tmp/new/sub/b", "two"),
        ("/tmp/flat/a", "one"),
        ("/tmp/flat/sub/b", "two"),
    ] {
        ensure!(host.exec("web", &["cat", path])? == want, "{path}");
    }
    // Copy files out of the container.
    host.rnctl(&["cp", "web:/tmp/conf", &at("back")])?;
    ensure!(fs::read_to_string(at("back/sub/b"))? == "two");
    host.rnctl(&["cp", "web:/tmp/conf/a", &at("conf/a2")])?;
    host.rnctl(&["cp", "-q", "web:/tmp/conf/sub/b", &at("conf/a")])?;
    ensure!(fs::read_to_string(at("conf/a2"))? == "one" && fs::read_to_string(at("conf/a"))? == "two");
    // Copy files as archives.
    let out = piped(host, &["cp", "web:/tmp/conf/a", "-"], b"")?;
    ensure!(out.status.success() && out.stdout.len() >= 1024, "{out:?}");
    host.rnctl(&["exec", "web", "busybox", "rm", "/tmp/conf/a"])?;
    let put = piped(host, &["cp", "-", "web:/tmp/conf"], &out.stdout)?;
    ensure!(put.status.success(), "{put:?}");
    ensure!(host.exec("web", &["cat", "/tmp/conf/a"])? == "one");
    for (args, words) in [
        (["cp", "web:/nope", &at("x")], "nope"),
        (["cp", &at("nope"), "web:/tmp"], "No such file"),
        (["cp", "nobody:/a", &at("x")], "nobody"),
        (["cp", &at("a"), &at("b")], "must specify at least one container source"),
        (["cp", &at("conf"), "web:/tmp/flat/a"], "cannot copy directory"),
        (["cp", &at("conf/a"), "web:/tmp/none/"], "no such directory"),
    ] {
        host.says(&args, &[words])?;
    }
    // Changes relative to the image.
    let changed = host.rnctl(&["diff", "web"])?;
    ensure!(changed.lines().any(|line| line == "A /tmp/flat/a"), "{changed}");
    let tar = at("web.tar");
    host.rnctl(&["export", "-o", &tar, "web"])?;
    host.rnctl(&["import", &tar, "again:1"])?;
    let run = ["run", "--rm", "--network", "host", "again:1", "cat", "/tmp/flat/a"];
    ensure!(host.rnctl(&run)? == "one");
    Ok(())
}

#[test]
fn containers_are_looked_at_and_changed_while_they_run() -> Result<()> {
    let cluster = machine()?;
    let host = cluster.manager();
    let inspect = |template: &str| host.rnctl(&["container", "inspect", "-f", template, "web"]);
    host.rnctl(&["rename", "web", "other"])?;
    host.rnctl(&["rename", "other", "web"])?;
    host.rnctl(&["pause", "web"])?;
    ensure!(inspect("{{.State.Status}}")? == "paused");
    host.says(&["attach", "web"], &["paused"])?;
    host.rnctl(&["unpause", "web"])?;
    host.rnctl(&["update", "--memory", "128m", "--restart", "on-failure:2", "web"])?;
    let limits = "{{.HostConfig.Memory}} {{.HostConfig.MemorySwap}}";
    let changed = inspect(&format!("{limits} {{{{.HostConfig.RestartPolicy.Name}}}}"))?;
    ensure!(changed == "134217728 268435456 on-failure", "{changed}");
    host.rnctl(&["update", "--memory-swap", "192m", "web"])?;
    host.says(&["update", "--memory", "256m", "web"], &["update the memoryswap at the same time"])?;
    ensure!(inspect(limits)? == "134217728 201326592");
    host.says(&["update", "web"], &["you must provide one or more flags"])?;
    let top = host.rnctl(&["top", "web", "-o", "pid,args"])?;
    ensure!(top.starts_with("PID ") && top.contains("sleep 600"), "{top}");
    let guest =
        host.rnctl(&["run", "-d", "--network", "none", "--pid", "container:web", IMAGE, "sleep", "601"])?;
    let top = host.rnctl(&["top", &guest])?;
    ensure!(top.contains("sleep 601") && !top.contains("sleep 600"), "{top}");
    host.rnctl(&["rm", "-f", &guest])?;
    let stats = host.rnctl(&["stats", "--no-stream"])?;
    ensure!(stats.starts_with("CONTAINER ID   NAME ") && stats.contains("/ 128MiB"), "{stats}");
    let shown = host.rnctl(&["stats", "--no-stream", "--format", "{{.Name}} {{.PIDs}}", "web"])?;
    let (name, pids) = shown.split_once(' ').context("no number")?;
    ensure!(name == "web" && pids.parse::<u32>()? > 0, "{shown}");
    host.says(&["stats", "nobody"], &["nobody"])?;
    ensure!(host.rnctl(&["port", "web"])?.is_empty());
    host.says(&["port", "web", "80"], &["no public port '80/tcp' published for web"])?;
    let sized = host.rnctl(&["ps", "-s", "--format", "{{.Size}}"])?;
    ensure!(sized.contains("(virtual "), "{sized}");
    ensure!(host.rnctl(&["inspect", "-s", "-f", "{{.SizeRootFs}}", "web"])?.parse::<u64>()? > 0);
    // The container's id is written to a file, which must not exist before.
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("id").display().to_string();
    let create = ["create", "--cidfile", &file, "--annotation", "a=b", "--network", "host", IMAGE, "true"];
    let id = host.rnctl(&create)?;
    ensure!(fs::read_to_string(&file)? == id);
    ensure!(host.rnctl(&["inspect", "-f", "{{.HostConfig.Annotations.a}}", &id])? == "b");
    host.says(&create, &["container ID file found"])?;
    // Attach to a single stream.
    let script = "echo out; echo err >&2";
    let args = ["run", "--rm", "-a", "stderr", "--network", "host", IMAGE, "sh", "-c", script];
    let out = piped(host, &args, b"")?;
    ensure!(out.status.success() && out.stdout.is_empty() && out.stderr == b"err\n", "{out:?}");
    let (code, text) = host.rnctl_fails(&["run", "--gpus", "all", "--network", "host", IMAGE, "true"])?;
    ensure!(code == 125 && text.contains("gpu=all"), "{code} {text}");
    let runsc = ["run", "--runtime", "runsc", "--network", "host", IMAGE, "true"];
    let (code, text) = host.rnctl_fails(&runsc)?;
    ensure!(code == 125 && text.contains("invalid runtime name: runsc"), "{code} {text}");
    host.rnctl(&["stop", "-t", "0", "web"])?;
    let gone = host.rnctl(&["container", "prune", "-f"])?;
    ensure!(gone.starts_with("Deleted Containers:\n") && gone.contains("Total reclaimed space: "), "{gone}");
    wait::until("nothing is left", LIMIT, || {
        ensure!(host.rnctl(&["ps", "-aq"])?.is_empty());
        Ok(())
    })
}

#[test]
fn volumes_and_images_have_their_commands() -> Result<()> {
    let cluster = machine()?;
    let host = cluster.manager();
    ensure!(host.rnctl(&["volume", "create", "--label", "a=b", "data"])? == "data");
    host.rnctl(&["volume", "create", "spare"])?;
    let run = ["run", "--rm", "--network", "host", "-v", "data:/d", IMAGE, "sh", "-c", ": >/d/x"];
    host.rnctl(&run)?;
    let list = host.rnctl(&["volume", "ls"])?;
    ensure!(list == "DRIVER    VOLUME NAME\nlocal     data\nlocal     spare", "{list}");
    ensure!(host.rnctl(&["volume", "ls", "-q", "--filter", "label=a=b"])? == "data");
    let place = host.rnctl(&["volume", "inspect", "-f", "{{.Mountpoint}}", "data"])?;
    ensure!(place.ends_with("/data/_data"), "{place}");
    ensure!(host.rnctl(&["inspect", "-f", "{{.Name}}", "spare"])? == "spare");
    ensure!(host.rnctl(&["volume", "rm", "data"])? == "data");
    host.says(&["volume", "rm", "data"], &["data"])?;
    let gone = host.rnctl(&["volume", "prune", "-a", "-f"])?;
    ensure!(gone.starts_with("Deleted Volumes:\nspare\n"), "{gone}");
    let history = host.rnctl(&["history", IMAGE])?;
    ensure!(history.starts_with("IMAGE ") && history.lines().count() >= 2, "{history}");
    ensure!(host.rnctl(&["image", "inspect", "-f", "{{.Os}}", IMAGE])? == "linux");
    let dir = tempfile::tempdir()?;
    let tar = dir.path().join("saved.tar").display().to_string();
    host.rnctl(&["tag", IMAGE, "saved:1"])?;
    host.rnctl(&["save", "-o", &tar, "saved:1"])?;
    host.rnctl(&["rmi", "saved:1"])?;
    let loaded = host.rnctl(&["load", "-i", &tar])?;
    ensure!(loaded == "Loaded image: saved:1", "{loaded}");
    Ok(())
}

/// `commit` and `--volumes-from`.
#[test]
fn a_container_becomes_an_image_and_lends_its_volumes() -> Result<()> {
    let cluster = machine()?;
    let host = cluster.manager();
    let write = "echo own >/written; echo shared >/data/x";
    let first = ["run", "--name", "first", "--network", "none", "-v", "data:/data", IMAGE, "sh", "-c", write];
    host.rnctl(&first)?;
    let id = host.rnctl(&["commit", "-m", "a note", "-c", "LABEL tier=front", "first", "made:1"])?;
    ensure!(id.starts_with("sha256:"), "{id}");
    let labels = host.rnctl(&["image", "inspect", "-f", "{{json .Config.Labels}}", "made:1"])?;
    ensure!(labels.contains(r#""tier":"front""#), "{labels}");
    let read = "run --rm --network none --volumes-from first made:1 cat /written /data/x";
    ensure!(host.rnctl(&read.split(' ').collect::<Vec<_>>())? == "own\nshared");
    // A volume without a name stays as long as another container has it, even one that was never started.
    let write = "echo kept >/data/x";
    host.rnctl(&["run", "--name", "old", "--network", "none", "-v", "/data", IMAGE, "sh", "-c", write])?;
    let new = "create --name new --network none --volumes-from old";
    host.rnctl(&new.split(' ').chain([IMAGE, "cat", "/data/x"]).collect::<Vec<_>>())?;
    host.rnctl(&["rm", "-f", "-v", "old"])?;
    ensure!(host.rnctl(&["start", "-a", "new"])? == "kept");
    host.says(&["commit", "nobody"], &["nobody"])
}

/// `system df` and `system prune`.
#[test]
fn system_df_reports_usage_and_prune_frees_it() -> Result<()> {
    let cluster = machine()?;
    let host = cluster.manager();
    host.rnctl(&["create", "--name", "idle", "--network", "host", "-v", "/data", IMAGE, "true"])?;
    host.rnctl(&["volume", "create", "named"])?;
    let kinds = ["system", "df", "--format", "{{.Type}} {{.TotalCount}} {{.Active}}"];
    let before = host.rnctl(&kinds)?;
    ensure!(before.starts_with("Images 1 1\nContainers 2 1\nLocal Volumes "), "{before}");
    ensure!(before.ends_with("Build Cache 0 0"), "{before}");
    let each = host.rnctl(&["system", "df", "-v"])?;
    for part in ["Images space usage:", "testweb", "Containers space usage:", "idle", "VOLUME NAME", "named"]
    {
        ensure!(each.contains(part), "{each}");
    }
    if !skip::unless(&[CLIENT]) {
        let (ours, dockers) = (host.rnctl(&["system", "df"])?, host.docker(&["system", "df"])?);
        ensure!(ours == dockers, "{ours}\n{dockers}");
    }
    // Standard input is empty, so nobody has confirmed the question.
    let asked = host.rnctl(&["system", "prune"])?;
    ensure!(asked.contains("  - all stopped containers\n") && asked.contains("[y/N]"), "{asked}");
    ensure!(host.rnctl(&kinds)? == before);
    let said = host.rnctl(&["system", "prune", "-f", "--volumes"])?;
    ensure!(said.starts_with("Deleted Containers:\n") && said.contains("Total reclaimed space: "), "{said}");
    ensure!(host.rnctl(&["ps", "-a", "--format", "{{.Names}}"])? == "web");
    ensure!(host.rnctl(&["volume", "ls", "-q"])? == "named", "volumes with a name stay");
    if !skip::unless(&[CLIENT]) {
        ensure!(host.docker(&["system", "prune", "-f"])? == "Total reclaimed space: 0B");
    }
    host.says(&["system", "prune", "--volumes", "--filter", "until=1h"], &["not supported with"])
}

/// Swarm commands of `rnctl` through the daemon's TCP socket.
#[test]
fn a_swarm_is_managed_over_tcp() -> Result<()> {
    const AT: &str = "tcp://127.0.0.1:2375";
    let cluster = Cluster::daemons_with(1, &["-H", AT])?;
    let host = cluster.manager();
    let rnctl = |args: &[&str], input: &str| -> Result<String> {
        let mut command = host.ns.command(binary("rnctl")?);
        command.args(["-H", AT]).args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        child.stdin.take().context("no input")?.write_all(input.as_bytes())?;
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "rnctl {args:?}");
        Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
    };
    let said = rnctl(&["swarm", "init", "--advertise-addr", "eth0", "--autolock"], "")?;
    let hint = format!(" {}:2377", host.v4());
    ensure!(said.contains(&hint) && said.contains("SWMKEY-1-"), "{said}");
    ensure!(rnctl(&["swarm", "update", "--task-history-limit", "3"], "")? == "Swarm updated.");
    let shown = "{{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}} {{.Swarm.Managers}}";
    ensure!(rnctl(&["info", "--format", shown], "")? == "3 1");
    let id = rnctl(&["secret", "create", "key", "-"], "hush")?;
    ensure!(rnctl(&["secret", "ls", "-q"], "")? == id);
    ensure!(rnctl(&["config", "create", "conf", "-"], "open").is_ok());
    ensure!(rnctl(&["config", "inspect", "--format", "{{.Spec.Data}}", "conf"], "")? == "b3Blbg==");
    let versions = rnctl(&["version", "--format", "{{.Client.Version}} {{.Server.Version}}"], "")?;
    ensure!(versions.split_once(' ').is_some_and(|(client, server)| client == server), "{versions}");
    for file in ["certificates/swarm-node.key", "raft/key"] {
        let key = fs::read(host.data_root().join("swarm").join(file))?;
        ensure!(key.windows(9).any(|w| w == b"RN-LOCKED"), "{file} is in clear");
    }
    let log = fs::read_to_string(host.log())?;
    ensure!(!log.contains("state is locked as the swarm requires"), "it was in clear at first");
    ensure!(rnctl(&["swarm", "leave", "--force"], "")? == "Node left the swarm.");
    Ok(())
}

#[test]
fn exec_without_output_reports_a_program_that_cannot_run() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["run", "-dt", "--name", "one", "--network", "none", IMAGE, "sleep", "100000"])?;
    for flags in ["-d", "-dt"] {
        host.says(&["exec", flags, "one", "nosuch"], &["nosuch", "not found"])?;
        host.rnctl(&["exec", flags, "one", "sleep", "100000"])?;
    }
    ensure!(!host.exec("one", &["env"])?.contains("TERM="), "only a process with a terminal has one");
    Ok(())
}

#[test]
fn ps_shows_the_id_of_an_image_whose_tag_has_moved() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let shown = || host.rnctl(&["ps", "-a", "--no-trunc", "--format", "{{.Image}}"]);
    let id = host.rnctl(&["image", "inspect", "--format", "{{.Id}}", IMAGE])?;
    host.rnctl(&["create", IMAGE, "true"])?;
    ensure!(shown()? == IMAGE);
    cluster.import_as(IMAGE, &["ENV NEW=1"])?;
    ensure!(shown()? == id);
    ensure!(host.rnctl(&["events", "--until", "0s", "--filter", "type=container"])?.contains("create"));
    Ok(())
}

#[test]
fn volumes_from_goes_before_an_anonymous_volume_and_the_last_counts() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let run = |args: &[&str], script| {
        cluster
            .manager()
            .rnctl(&[&["run", "--network=none", "-v", "/data"], args, &[IMAGE, "sh", "-c", script]].concat())
    };
    run(&["--name=a1"], "echo a >/data/f")?;
    run(&["--name=b1"], "echo b >/data/f")?;
    ensure!(run(&["--volumes-from=a1", "--volumes-from=b1"], "cat /data/f")? == "b");
    Ok(())
}
