//! Volumes of plugins, parts of volumes, and volumes that containers share.

use std::{
    fs,
    os::unix::{fs::symlink, net::UnixStream},
    path::PathBuf,
    process::{Child, Stdio},
};

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, host::binary, image::IMAGE, wait};
use nix::{
    mount::{MsFlags, mount, umount},
    sys::signal::Signal,
};
use serde_json::{Value, json};

fn run(host: &Host, line: &str) -> Result<String> {
    Client::Rnctl.run(host, line)
}

/// Runs a shell script in a new container without a network.
fn script(host: &Host, flags: &str, script: &str) -> Result<String> {
    let line = format!("run --network none {flags} {IMAGE} sh -c");
    host.rnctl(&line.split_whitespace().chain([script]).collect::<Vec<_>>())
}

fn refused(result: Result<String>, words: &str) -> Result<()> {
    ensure!(result.as_ref().is_err_and(|error| format!("{error:#}").contains(words)), "{result:?}");
    Ok(())
}

/// The volume plugin `far`, running on a host.
struct Plugin {
    child: Child,
    dir: PathBuf,
}

impl Drop for Plugin {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Plugin {
    fn start(host: &Host) -> Result<Self> {
        let (sockets, dir) = (host.exec_root().join("plugins"), host.dir().join("far"));
        fs::create_dir_all(&sockets)?;
        let socket = sockets.join("far.sock");
        let mut command = host.ns.command(binary("rn-test-plugin")?);
        let child = command.arg(&socket).arg("volumes").arg(&dir).stdout(Stdio::null()).spawn()?;
        let plugin = Self { child, dir };
        wait::until("the plugin listens", wait::LONG, || Ok(UnixStream::connect(&socket)?))?;
        Ok(plugin)
    }

    fn wait_mounts(&self, count: usize) -> Result<()> {
        wait::until(&format!("the plugin has {count} mounts"), wait::LONG, || {
            let now = fs::read_dir(self.dir.join("mounts"))?.count();
            ensure!(now == count, "it has {now}");
            Ok(())
        })
    }

    fn volume(&self, name: &str) -> PathBuf {
        self.dir.join("volumes").join(name)
    }
}

#[test]
fn plugin_volumes_work_like_local_ones() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    // As in Docker, the nodes may get the plugin later.
    let mount = "source=share/web,target=/data,volume-driver=acme/far:latest,volume-opt=size=1";
    cluster.service(&["--name", "web", "--restart-delay", "200ms", "--mount", mount])?;
    wait::until("a task says what it lacks", wait::LONG, || {
        ensure!(run(host, "service ps --no-trunc web")?.contains("plugin \"far\" not found"));
        Ok(())
    })?;
    refused(script(host, "--volume-driver far -v /data", "true"), "plugin \"far\" not found")?;
    ensure!(run(host, "ps -aq")?.is_empty(), "nothing is left of it");
    let plugin = Plugin::start(host)?;
    cluster.wait_running("web", 1)?;
    host.exec(&cluster.container(host, "web")?, &["touch", "/data/of-task"])?;
    ensure!(plugin.volume("share%web/of-task").exists());
    run(host, "service rm web")?;
    plugin.wait_mounts(0)?;
    wait::until("nobody uses it", wait::LONG, || {
        ensure!(host.http("DELETE", "/volumes/share/web")?.status == 204);
        Ok(())
    })?;
    ensure!(run(host, "info --format {{.Plugins.Volume}}")? == "[local far]");

    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        run("volume create -d far --label a=b -o size=2 data")?;
        let shown: Value = serde_json::from_str(&run("volume inspect data")?)?;
        let shown = ["Driver", "Scope", "Labels", "Options", "Status"].map(|key| &shown[0][key]);
        ensure!(
            json!(shown) == json!(["far", "global", {"a": "b"}, {"size": "2"}, {"kept": "well"}]),
            "{shown:?}"
        );
        client.fails(host, "volume create -d local data", "volume name must be unique")?;
        client.fails(host, "volume create -d far -o lie=refuse other", "there is no room for it")?;
        // By its name alone; filled from the image; reached while no container runs.
        run(&format!("create --name user --network none -v data:/bin {IMAGE} true"))?;
        let copy = host.dir().join("copy");
        run(&format!("cp user:/bin/busybox {}", copy.display()))?;
        ensure!(plugin.volume("data/busybox").exists());
        run("start -a user")?;
        run(&format!("cp {} user:/bin/copy", copy.display()))?;
        ensure!(plugin.volume("data/copy").exists());
        plugin.wait_mounts(0)?;
        let shown = run("inspect -f {{range.Mounts}}{{.Driver}}:{{.Source}}{{end}} user")?;
        ensure!(shown == format!("far:{}", plugin.volume("data").display()), "{shown}");
        client.fails(host, "volume rm data", "volume is in use")?;
        run("rm user")?;
        run("volume prune -f --filter label=a")?;
        ensure!(run("volume ls -q -f driver=far")? == "data");
        run("volume rm data")?;
        ensure!(!plugin.volume("data").exists());
    }

    // A volume that another machine has created, and an anonymous one, which goes with its container.
    fs::create_dir_all(plugin.volume("theirs/part"))?;
    script(
        host,
        "--rm --mount source=theirs,target=/p,volume-subpath=part --volume-driver far -v /own",
        "touch /p/x",
    )?;
    ensure!(plugin.volume("theirs/part/x").exists());
    run(host, "volume prune -a -f")?;
    wait::until("only the named volume is left", wait::SHORT, || {
        ensure!(run(host, "volume ls -q")? == "theirs");
        Ok(())
    })?;
    plugin.wait_mounts(0)
}

#[test]
fn tasks_go_to_the_node_that_has_got_their_plugin() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    let _plugin = Plugin::start(worker)?;
    let mount = "source=data,target=/data,volume-driver=far";
    wait::until("no task is tried on the other node", wait::LONG, || {
        cluster.service(&[
            "--name",
            "db",
            "--replicas",
            "2",
            "--restart-condition",
            "none",
            "--mount",
            mount,
        ])?;
        let states = wait::until("both have had their turn", wait::LONG, || {
            let states = run(manager, "service ps --format {{.CurrentState}} db")?;
            ensure!(states.matches("Running").count() + states.matches("Rejected").count() == 2, "{states}");
            Ok(states)
        })?;
        run(manager, "service rm db")?;
        ensure!(!states.contains("Rejected"), "{states}");
        Ok(())
    })
}

#[test]
fn plugin_mounts_end_whatever_happens_to_daemon_and_plugin() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    let plugin = Plugin::start(host)?;
    run(host, "volume create -d far data")?;
    for name in ["first", "second", "third"] {
        let until_told = format!("until [ -e /data/{name} ]; do sleep 0.05; done");
        script(host, &format!("-d --name {name} -v data:/data -v data:/again"), &until_told)?;
    }
    plugin.wait_mounts(3)?;
    host.rnctl_fails(&["run", "--network", "none", "-v", "data:/data", IMAGE, "/no/such/program"])?;
    run(host, "restart -t 0 third")?;
    plugin.wait_mounts(3)?;

    let pid = run(host, "inspect -f {{.State.Pid}} first")?;
    host.stop(Signal::SIGKILL)?;
    fs::write(plugin.volume("data/first"), "")?;
    wait::until("the first has ended", wait::LONG, || {
        ensure!(!fs::exists(format!("/proc/{pid}"))?);
        Ok(())
    })?;
    host.start()?;
    plugin.wait_mounts(2)?;

    drop(plugin);
    run(host, "rm -f second")?;
    let listed = host.http("GET", "/volumes")?.body;
    ensure!(listed.contains(r#""Name":"data""#) && listed.contains("does not answer"), "{listed}");
    let plugin = Plugin::start(host)?;
    plugin.wait_mounts(1)?;

    drop(plugin);
    host.reboot()?;
    let plugin = Plugin::start(host)?;
    plugin.wait_mounts(0)?;
    run(host, "container prune -f")?;
    drop(plugin);
    refused(run(host, "volume rm data"), "does not answer")?;
    refused(run(host, "volume rm -f data"), "does not answer")?;
    ensure!(run(host, "volume ls -q")?.is_empty(), "it is forgotten nevertheless");
    Ok(())
}

#[test]
fn subpaths_stay_within_their_volume() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let make =
        "cd /v; mkdir -p a/b; echo inner >a/b/file; echo outer >file; ln -s a/b inside; ln -s ../.. up";
    script(host, "--rm -v data:/v", make)?;
    let (volume, elsewhere) = (host.data_root().join("volumes/data/_data"), host.dir().join("elsewhere"));
    fs::create_dir(&elsewhere)?;
    symlink(&elsewhere, volume.join("out"))?;
    let part = |path: &str| format!("--mount source=data,target=/p,volume-subpath={path}");
    ensure!(script(host, &part("inside"), "cat /p/file")? == "inner");
    ensure!(
        script(host, &part("a/b/file,readonly"), "cat /p; echo x 2>/dev/null >/p || echo no")? == "inner\nno"
    );
    for (path, words) in
        [("out", "escapes"), ("up/data", "escapes"), ("../x", "within the volume"), ("no", "No such file")]
    {
        refused(script(host, &part(path), "true"), words)?;
    }

    script(host, &format!("--name user {}", part("a/b")), "true")?;
    ensure!(script(host, "--volumes-from user", "ls /p")? == "file", "only the part is passed on");
    let copy = format!("cp {} user:/p/copy", volume.join("file").display());
    run(host, &copy)?;
    ensure!(volume.join("a/b/copy").exists());
    // The path is resolved anew each time.
    fs::remove_dir_all(volume.join("a/b"))?;
    symlink(&elsewhere, volume.join("a/b"))?;
    refused(run(host, "start user"), "escapes")?;
    ensure!(run(host, &copy).is_err() && !elsewhere.join("copy").exists());
    run(host, "rm user")?;

    let file = host.dir().join("stack.yml");
    let mount = json!({"type": "volume", "source": "data", "target": "/p", "volume": {"subpath": "a"}});
    let service = json!({"image": IMAGE, "command": "sleep 600", "volumes": [mount, "own:/own"]});
    let volumes = json!({"data": {"external": true}, "own": {}});
    fs::write(&file, json!({"services": {"web": service}, "volumes": volumes}).to_string())?;
    run(host, &format!("stack deploy -d -c {} shop", file.display()))?;
    cluster.wait_running("shop_web", 1)?;
    ensure!(host.exec(&cluster.container(host, "shop_web")?, &["ls", "/p"])? == "b");
    let mounts = cluster.inspect("shop_web", "{{json .Spec.TaskTemplate.ContainerSpec.Mounts}}")?;
    ensure!(mounts.contains(r#""Subpath":"a""#), "{mounts}");
    ensure!(run(host, "volume ls -q -f label=com.docker.stack.namespace=shop")? == "shop_own");
    Ok(())
}

#[test]
fn local_volumes_are_created_shared_and_removed_as_dockers() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    run(host, &format!("create --name owner --network none -v /data {IMAGE} true"))?;
    let name = run(host, "volume ls -q -f label=com.docker.volume.anonymous")?;
    ensure!(name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()), "{name:?}");
    ensure!(!run(host, "inspect -f {{.HostConfig}} owner")?.contains(&name), "nobody has sent it");
    run(host, &format!("create --name heir --network none --volumes-from owner {IMAGE} true"))?;
    run(host, "rm -v owner")?;
    ensure!(run(host, "volume ls -q")? == name);
    run(host, "rm -v heir")?;
    ensure!(run(host, "volume ls -q")?.is_empty());

    run(host, "volume create -o type=tmpfs -o device=tmpfs memory")?;
    script(host, "-d --name keeper -v memory:/m", "sleep 600")?;
    script(host, "--rm -v memory:/m", "echo shared >/m/file")?;
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    ensure!(script(host, "--rm -v memory:/m", "cat /m/file")? == "shared");
    run(host, "rm -f keeper")?;
    wait::until("it has gone with its last user", wait::SHORT, || {
        ensure!(!host.exec_root().join("volumes/memory").exists());
        Ok(())
    })?;

    let mounted = script(host, "--rm --tmpfs /t:noatime,nr_inodes=100,suid", "grep ' /t ' /proc/mounts")?;
    ensure!(
        mounted.contains("noatime") && mounted.contains("nr_inodes=100") && !mounted.contains("nosuid"),
        "{mounted}"
    );

    // A size is taken, and leaves a plain directory.
    refused(run(host, "volume create -o size=much sized"), "invalid size")?;
    let mount = json!({"Type": "volume", "Source": "sized", "Target": "/s", "VolumeOptions": {"DriverConfig": {"Options": {"size": "1G"}}}});
    let body = json!({"Image": IMAGE, "Cmd": ["true"], "HostConfig": {"Mounts": [mount]}});
    let made = host.http_json("POST", "/containers/create", &body.to_string())?;
    ensure!(made.status == 201 && made.body.contains("size=1G of volume"), "{made:?}");
    ensure!(run(host, "volume inspect -f {{.Options.size}} sized")? == "1G");
    script(host, "--rm -v sized:/s", "touch /s/file")?;
    ensure!(host.data_root().join("volumes/sized/_data/file").exists());

    // Only plain directories are pruned: all of them up to version 1.41.
    run(host, "volume create plain")?;
    ensure!(host.http("POST", "/v1.42/volumes/prune")?.body.contains(r#""VolumesDeleted":[]"#));
    ensure!(host.http("POST", "/v1.41/volumes/prune")?.body.contains(r#""VolumesDeleted":["plain"]"#));
    Ok(())
}

#[test]
fn mounts_that_hang_hold_up_nobody_else_and_are_reported() -> Result<()> {
    let cluster = Cluster::managed_with(1, 1, &["--max-concurrent-starts", "2"])?;
    cluster.import()?;
    let host = cluster.manager();
    let plugin = Plugin::start(host)?;
    run(host, "volume create -d far share")?;
    run(host, "volume create unused")?;
    let signal =
        |signal| nix::sys::signal::kill(nix::unistd::Pid::from_raw(plugin.child.id().cast_signed()), signal);
    signal(Signal::SIGSTOP)?;
    cluster.service(&[
        "--name",
        "db",
        "--replicas",
        "2",
        "--mount",
        "src=share,dst=/data,volume-driver=far",
    ])?;
    let wait_tasks = |format: &str, word: &str| {
        wait::until(word, wait::LONG, || {
            let tasks = run(host, &format!("service ps --no-trunc --format {format} db"))?;
            ensure!(tasks.matches(word).count() == 2, "{tasks}");
            Ok(())
        })
    };
    wait_tasks("{{.Error}}", "waiting for its mounts")?;

    cluster.service(&["--name", "web"])?;
    cluster.wait_running("web", 1)?;
    run(host, "volume rm unused")?;
    run(host, "image prune -f")?;
    wait::until("doctor tells", wait::LONG, || {
        let found = String::from_utf8(host.try_rnctl(&["doctor"])?.stdout)?;
        ensure!(found.contains("long-wait") && found.contains("waits for its mounts: share"), "{found}");
        Ok(())
    })?;
    run(host, "service update -d --mount-rm /data --update-parallelism 0 db")?;
    cluster.wait_running("db", 2)?;
    signal(Signal::SIGCONT)?;
    run(host, "service rm db")?;
    wait::until("the late containers are gone", wait::LONG, || run(host, "volume rm share"))?;
    plugin.wait_mounts(0)
}

#[test]
fn filling_that_fails_leaves_nothing_and_a_later_start_overwrites_nothing() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    // It is mounted as long as the first container runs, and too small for the image's programs.
    run(host, "volume create --opt type=tmpfs --opt device=tmpfs --opt o=size=64k share")?;
    run(
        host,
        &format!(
            "run -d --name other --network none --mount src=share,dst=/data,volume-nocopy {IMAGE} rn-testd"
        ),
    )?;
    run(host, &format!("create --name late --network none -v share:/bin {IMAGE} /bin/sh"))?;
    refused(run(host, "start late"), "No space left")?;
    ensure!(host.exec("other", &["ls", "-A", "/data"])?.is_empty());
    host.exec("other", &["sh", "-c", "echo rows >/data/sh"])?;
    refused(run(host, "start late"), "permission denied")?;
    ensure!(host.exec("other", &["sh", "-c", "ls -A /data; cat /data/sh"])? == "sh\nrows");
    Ok(())
}

#[test]
fn removal_spares_a_file_system_that_is_mounted_in_the_volume() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    run(host, "volume create outer")?;
    run(host, "volume create plain")?;
    let (disk, point) = (host.dir().join("disk"), host.data_root().join("volumes/outer/_data/a disk"));
    [&disk, &point].into_iter().try_for_each(fs::create_dir)?;
    fs::write(disk.join("rows"), "1")?;
    mount(Some(&disk), &point, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    let (removed, pruned) = (run(host, "volume rm outer"), run(host, "volume prune -af"));
    umount(&point)?;
    refused(removed, "unmount it first")?;
    ensure!(pruned?.contains("plain") && disk.join("rows").exists());
    run(host, "volume rm outer").map(drop)
}
