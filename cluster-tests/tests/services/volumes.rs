//! Volumes as archives, and volumes that move to another node with their tasks.

use std::{
    fs,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, lan::run, podman, pty::Terminal, wait};
use nix::sys::signal::Signal;

/// Appends numbered lines to each file that it is given, and one more when it is told to stop.
const WRITER: &str = r#"
    write() { for file in "$@"; do touch $file; echo "$(($(grep -c . $file) + 1)) $HOSTNAME" >>$file; done; }
    trap 'sleep 0.3; write "$@"; exit' TERM
    while :; do write "$@"; sleep 0.1; done"#;

const FURNISH: &str = "mkdir dir; echo text >dir/file; ln dir/file hard; ln -s /nowhere soft; mkfifo fifo
    truncate -s 1G sparse; echo end >>sparse; chown 70:71 . dir/file; chmod 4750 dir/file; chmod 700 .";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn data(host: &Host, volume: &str) -> PathBuf {
    host.data_root().join("volumes").join(volume).join("_data")
}

fn shell(dir: &Path, script: &str) -> Result<String> {
    Ok(String::from_utf8(run(Command::new("sh").args(["-ec", script]).current_dir(dir))?.stdout)?)
}

/// Names, types, owners, modes, times, sizes and links.
fn listing(dir: &Path) -> Result<String> {
    shell(dir, "find . -printf '%p %y %U:%G %m %T@ %n %l\\n' -type f -printf '%p %s\\n' | sort")
}

fn furnished(host: &Host, volume: &str) -> Result<PathBuf> {
    host.rnctl(&["volume", "create", "--label", "owner=team", volume])?;
    shell(&data(host, volume), FURNISH)?;
    Ok(data(host, volume))
}

/// A service that writes to `/VOLUME/NAME` in each of its volumes.
fn write_to(cluster: &Cluster, name: &str, volumes: &[&str], flags: &str) -> Result<()> {
    let mounts: String =
        volumes.iter().map(|volume| format!(" --mount src={volume},dst=/{volume}")).collect();
    let line = format!(
        "service create -q --name {name} --update-monitor 200ms --restart-delay 200ms --no-resolve-image {mounts} \
         {flags} {IMAGE} sh -c"
    );
    let files: Vec<String> = volumes.iter().map(|volume| format!("/{volume}/{name}")).collect();
    let args = words(&line).into_iter().chain([WRITER, "sh"]).chain(files.iter().map(String::as_str));
    cluster.manager().rnctl(&args.collect::<Vec<_>>()).map(drop)
}

/// The lines in a file of the writer, none of which may be missing.
fn records(host: &Host, volume: &str, file: &str) -> Result<String> {
    let text = fs::read_to_string(data(host, volume).join(file))?;
    let is_numbered = text.lines().zip(1..).all(|(line, number)| line.starts_with(&format!("{number} ")));
    ensure!(is_numbered, "{text}");
    Ok(text)
}

fn volumes(host: &Host, flags: &str) -> Result<Vec<String>> {
    Ok(host.rnctl(&words(&format!("volume ls -q {flags}")))?.lines().map(str::to_owned).collect())
}

/// Checks that all which was written on `from`, to the last line, is on `to`, and that the writer goes on
/// there.
fn ensure_continued(from: &Host, to: &Host, volume: &str, file: &str) -> Result<()> {
    let outdated = volumes(from, &format!("--filter label=rn.outdated-copy-of={volume}"))?;
    ensure!(outdated.len() == 1 && !data(from, volume).exists(), "{outdated:?}");
    let before = records(from, &outdated[0], file)?;
    wait::until("the new task writes", wait::LONG, || {
        let now = records(to, volume, file)?;
        ensure!(
            !before.is_empty() && now.starts_with(&before) && now.len() > before.len(),
            "{before}\n--\n{now}"
        );
        Ok(())
    })
}

fn nodes(cluster: &Cluster, service: &str) -> Result<Vec<String>> {
    let mut running = cluster.running(service)?.0;
    running.sort();
    Ok(running.into_iter().map(|(_, node)| node).collect())
}

/// Standard output and error of a command that has to succeed.
fn printed(host: &Host, line: &str) -> Result<String> {
    finish(host.rnctl_command(&words(line))?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

fn finish(child: Child) -> Result<String> {
    let output = child.wait_with_output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("{text}");
    ensure!(output.status.success(), "{text}");
    Ok(text)
}

#[test]
fn archive_takes_a_volume_to_another_node_and_overwrites_nothing() -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    let [manager, from, to] = [0, 1, 2].map(|n| &cluster.hosts[n]);
    let original = furnished(from, "site")?;
    let dir = manager.dir().to_owned();
    let file = |name: &str| dir.join(name).display().to_string();
    manager.rnctl(&["--node", "host2", "volume", "export", "-o", &file("site.tar"), "site"])?;
    shell(&dir, "gzip -k site.tar; head -c 3072 site.tar >cut.tar; echo text >text")?;
    manager.rnctl(&["--node", "host3", "volume", "import", "site", &file("site.tar.gz")])?;
    ensure!(listing(&data(to, "site"))? == listing(&original)?);
    ensure!(fs::metadata(data(to, "site").join("sparse"))?.blocks() < 1000);
    let all = manager.rnctl(&words("volume ls --all-nodes --format {{.Node}}:{{.Name}}"))?;
    ensure!(all == "host2:site\nhost3:site", "{all}");

    to.says(&["volume", "import", "site", &file("site.tar")], &["has files", "rnctl volume rm site"])?;
    to.says(&["volume", "import", "other", &file("cut.tar")], &["nothing was imported"])?;
    to.says(&["volume", "import", "other", &file("text")], &["not a tar"])?;
    to.says(&["volume", "import", "no+name", &file("site.tar")], &["invalid characters"])?;
    to.says(&["volume", "export", "-o", &file("none.tar"), "other"], &["no such volume"])?;
    ensure!(fs::read_dir(to.data_root().join("volumes"))?.count() == 1 && !dir.join("none.tar").exists());
    let full = fs::File::create("/dev/full")?;
    ensure!(!to.rnctl_command(&words("volume export site"))?.stdout(full).output()?.status.success());
    to.rnctl(&words(&format!("run -d --name user -v empty:/data {IMAGE} sleep 1000")))?;
    to.says(&["volume", "import", "empty", &file("site.tar")], &["has the volume mounted"])?;
    let said = printed(to, &format!("volume export -o {} empty", file("empty.tar")))?;
    ensure!(said.contains("WARNING: user runs on volume empty"), "{said}");
    to.rnctl(&words("volume create -o type=tmpfs -o device=tmpfs memory"))?;
    to.says(&["volume", "export", "-o", &file("none.tar"), "memory"], &["another file system"])
}

#[test]
fn archives_are_exchanged_with_podman() -> Result<()> {
    if skip::unless(&podman::PODMAN) {
        return Ok(());
    }
    let cluster = Cluster::daemons(1)?;
    let host = cluster.manager();
    let original = furnished(host, "site")?;
    // Podman fills holes.
    fs::File::options().write(true).open(original.join("sparse"))?.set_len(1 << 20)?;
    let [ours, theirs] = ["ours.tar", "theirs.tar"].map(|name| host.dir().join(name).display().to_string());
    host.rnctl(&["volume", "export", "-o", &ours, "site"])?;
    fs::write(host.dir().join("containers.conf"), "")?;
    for line in ["create site", &format!("import site {ours}"), &format!("export -o {theirs} site")] {
        run(podman::command(&host.ns, host.dir(), "vfs").arg("volume").args(words(line)))?;
    }
    host.rnctl(&["volume", "import", "back", &theirs])?;
    let described =
        |dir| shell(dir, "find . -mindepth 1 -printf '%p %y %U:%G %m %n %l\\n' | sort; cksum hard sparse");
    let back = data(host, "back");
    ensure!(described(&back)? == described(&original)?, "{}", described(&back)?);
    Ok(())
}

#[test]
fn move_takes_two_volumes_and_two_services_there_and_back() -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    let [manager, first, second] = [0, 1, 2].map(|n| &cluster.hosts[n]);
    let files = furnished(first, "data")?;
    let furniture = |dir: &Path| {
        let all = listing(dir)?;
        anyhow::Ok(
            all.lines().skip(1).filter(|line| !line.starts_with("./db ")).collect::<Vec<_>>().join("\n"),
        )
    };
    let before = furniture(&files)?;
    write_to(&cluster, "db", &["data", "wal"], "--follow-volumes")?;
    write_to(&cluster, "shipper", &["wal"], "--constraint node.hostname==host2")?;
    manager.says(&words("volume move data --to host3"), &["host3 cannot take shipper.1", "constraint"])?;
    cluster.update(&words("--constraint-rm node.hostname==host2 shipper"))?;

    let said = printed(manager, "volume move data --to host3")?;
    ensure!(
        said.contains("data, wal: moved to host3") && said.contains("--follow-volumes shipper"),
        "{said}"
    );
    ensure!([nodes(&cluster, "db")?, nodes(&cluster, "shipper")?] == [["host3"], ["host3"]]);
    for (volume, file) in [("data", "db"), ("wal", "db"), ("wal", "shipper")] {
        ensure_continued(first, second, volume, file)?;
    }
    ensure!(furniture(&data(second, "data"))? == before);
    ensure!(volumes(second, "")? == ["data", "wal"]);
    ensure!(second.rnctl(&["volume", "inspect", "-f", "{{json .Labels}}", "data"])? == r#"{"owner":"team"}"#);
    ensure!(printed(manager, "volume move data --to host3")? == "data is on host3 already\n");

    fs::remove_file(data(second, "data").join("soft"))?;
    printed(manager, "volume move wal --to host2")?;
    ensure_continued(second, first, "data", "db")?;
    ensure!(!files.join("soft").is_symlink() && volumes(first, "")?.len() == 4);
    manager.rnctl(&words("--node host2 volume prune -f --all --filter label=rn.outdated-copy-of"))?;
    ensure!(volumes(first, "")? == ["data", "wal"]);
    cluster.update(&words("--force db"))?;
    ensure!(nodes(&cluster, "db")? == ["host2"]);
    Ok(())
}

#[test]
fn volume_of_a_removed_service_is_free_once_the_swarm_has_converged() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    // As process 1 it ignores SIGTERM, and so outlasts its service by the grace period.
    host.rnctl(&words(&format!(
        "service create -q --name db --update-monitor 200ms --stop-grace-period 2s --no-resolve-image \
         --mount src=data,dst=/data {IMAGE} sleep 1000"
    )))?;
    host.says(&words("volume rm data"), &["volume is in use"])?;
    host.rnctl(&words("service rm db"))?;
    host.rnctl(&words("wait --converged --timeout 60s"))?;
    ensure!(host.containers()?.is_empty(), "its task still runs");
    host.rnctl(&words("volume rm data")).map(drop)
}

#[test]
fn move_that_cannot_succeed_stops_nothing_and_leaves_nothing() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let [to, from] = [0, 1].map(|n| &cluster.hosts[n]);
    fs::write(furnished(from, "data")?.join("large"), vec![1; 3 << 20])?;
    write_to(&cluster, "db", &["data"], "--follow-volumes")?;
    let task = cluster.running("db")?.0;
    let refused = |why: &[&str], left: &[&str]| {
        to.says(&words("volume move data --from host2 --to host1"), why)?;
        ensure!(
            cluster.running("db")?.0 == task && volumes(to, "")? == left && volumes(from, "")? == ["data"]
        );
        Ok(())
    };
    from.rnctl(&words(&format!("create --name by-hand -v data:/data {IMAGE} true")))?;
    refused(&["on host2", "started by hand"], &[])?;
    from.rnctl(&words("rm by-hand"))?;

    let namesake = furnished(to, "data")?;
    let before = listing(&namesake)?;
    refused(&["on host1", "which has files"], &["data"])?;
    ensure!(listing(&namesake)? == before);
    to.rnctl(&words("volume rm data"))?;

    let disk = to.data_root().join("volumes");
    run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=2m", "small"]).arg(&disk))?;
    refused(&["the copy needs 4 MB", "2 MB free"], &[])?;
    run(Command::new("umount").arg(&disk))?;

    to.rnctl(&words("volume create data"))?;
    printed(to, "volume move data --to host1")?;
    ensure_continued(from, to, "data", "db")
}

#[test]
fn move_goes_on_when_its_nodes_and_the_leader_are_killed_and_can_be_cancelled() -> Result<()> {
    const TABLE_BYTES: u64 = 24 << 20;
    let mut cluster = Cluster::managed(3, 5)?;
    cluster.import()?;
    let leader = cluster.leader()?;
    cluster.ask((leader + 1) % 3);
    let [from, to] = [3, 4];
    let files = furnished(&cluster.hosts[from], "data")?;
    shell(&files, &format!("head -c {TABLE_BYTES} /dev/urandom >table"))?;
    write_to(&cluster, "db", &["data"], "--follow-volumes")?;
    cluster.hosts[from].ns.shell("tc qdisc add dev eth0 root tbf rate 8mbit burst 32k latency 200ms")?;
    let wait_for_more = |cluster: &Cluster, known: u64| {
        wait::until("more of the table has arrived", wait::LONG, || {
            let copies = volumes(&cluster.hosts[to], "--filter label=rn.incomplete-copy-of")?;
            let table = data(&cluster.hosts[to], copies.first().context("no copy")?).join("table");
            let arrived = fs::metadata(table)?.blocks() * 512;
            ensure!(arrived > known + (1 << 20), "{arrived} bytes");
            Ok(arrived)
        })
    };

    let mut terminal =
        Terminal::start(cluster.manager().rnctl_command(&words("volume move data --to host5"))?, 24, 80)?;
    terminal.read_until("[==>")?;
    let listed = cluster.manager().rnctl(&words("volume moves --format {{.Volumes}}:{{.To}}:{{.Phase}}"))?;
    ensure!(listed == "data:host5:copying", "{listed}");
    ensure!(
        printed(cluster.manager(), "volume move -q --cancel data")?
            == "the move is cancelled: the data stays on host4\n"
    );
    terminal.read_until("it was cancelled")?;
    ensure!(terminal.wait()?.code() == Some(1) && volumes(&cluster.hosts[to], "")?.is_empty());

    let mut command = cluster.manager().rnctl_command(&words("volume move data --to host5"))?;
    let moving = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut arrived = 0;
    for victim in [to, from, leader] {
        arrived = wait_for_more(&cluster, arrived)?;
        cluster.hosts[victim].stop(Signal::SIGKILL)?;
        cluster.hosts[victim].start()?;
    }
    wait_for_more(&cluster, arrived)?;
    fs::File::options().write(true).open(files.join("table"))?.write_all_at(b"changed in place", 100)?;
    let sum = shell(&files, "cksum table")?;
    cluster.hosts[from].ns.shell("tc qdisc del dev eth0 root")?;
    finish(moving)?;
    ensure!(shell(&data(&cluster.hosts[to], "data"), "cksum table")? == sum);
    ensure_continued(&cluster.hosts[from], &cluster.hosts[to], "data", "db")
}

#[test]
fn source_stays_sealed_through_a_reboot_until_the_managers_decide() -> Result<()> {
    let mut cluster = Cluster::with_image(3)?;
    cluster.hosts[1].rnctl(&words("volume create data"))?;
    // It ignores the stop signal, so the move stays in its last pass.
    let create = format!(
        "service create -q --name db --update-monitor 200ms --follow-volumes --stop-grace-period 1h \
         --mount src=data,dst=/data --no-resolve-image {IMAGE} sleep 100000"
    );
    cluster.manager().rnctl(&words(&create))?;
    fs::write(data(&cluster.hosts[1], "data").join("file"), "rows")?;
    cluster.manager().rnctl(&words("volume move -d data --to host3"))?;
    let is_sealed = |host: &Host| host.says(&words("volume create data"), &["is being moved between nodes"]);
    wait::until("both ends are sealed", wait::LONG, || cluster.hosts[1..].iter().try_for_each(is_sealed))?;
    cluster.hosts[2].says(&words("volume rm data"), &["is being moved between nodes"])?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    cluster.hosts[1].reboot()?;
    let peek = format!("run --rm -v data:/data {IMAGE} cat /data/file");
    cluster.hosts[1].says(&words(&peek), &["is being moved between nodes"])?;
    cluster.hosts[0].start()?;
    printed(cluster.manager(), "volume move data --to host3")?;
    ensure!(cluster.hosts[2].rnctl(&words(&peek))? == "rows" && nodes(&cluster, "db")? == ["host3"]);
    Ok(())
}

#[test]
fn task_returns_to_the_source_while_the_target_is_lost_in_the_last_pass() -> Result<()> {
    let mut cluster = Cluster::with_image(3)?;
    cluster.manager().rnctl(&words("swarm update --dispatcher-heartbeat 2s"))?;
    cluster.hosts[1].rnctl(&words("volume create data"))?;
    let create = format!(
        "service create -q --name db --update-monitor 200ms --follow-volumes --stop-grace-period 1h \
         --mount src=data,dst=/data --no-resolve-image {IMAGE} sh -c"
    );
    let stops_when_allowed =
        "trap 'until [ -e /data/may-stop ]; do sleep 0.1; done; echo stopped >>/data/log; exit' TERM
        echo started >>/data/log; while :; do sleep 0.1; done";
    cluster.manager().rnctl(&[words(&create), vec![stops_when_allowed]].concat())?;
    let mut command = cluster.manager().rnctl_command(&words("volume move data --to host3"))?;
    let moving = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    wait::until("the last pass is due", wait::LONG, || {
        ensure!(cluster.manager().rnctl(&words("volume moves --format {{.Phase}}"))? == "finishing");
        Ok(())
    })?;
    cluster.hosts[2].stop(Signal::SIGKILL)?;
    fs::write(data(&cluster.hosts[1], "data").join("may-stop"), "")?;
    let log = |host: &Host| fs::read_to_string(data(host, "data").join("log"));
    wait::until("it runs on the source again", wait::LONG, || {
        ensure!(log(&cluster.hosts[1])? == "started\nstopped\nstarted\n");
        Ok(())
    })?;
    // The command has to outlive its own daemon too.
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    cluster.hosts[0].start()?;
    cluster.hosts[2].start()?;
    finish(moving)?;
    wait::until("it runs on the target", wait::LONG, || {
        ensure!(log(&cluster.hosts[2])? == "started\nstopped\n".repeat(2) + "started\n");
        Ok(())
    })
}

#[test]
fn drain_asks_before_it_leaves_data_and_can_take_it_along() -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    let [manager, drained] = [0, 2].map(|n| &cluster.hosts[n]);
    let create = format!(
        "service create -q --name shard --replicas 3 --update-monitor 200ms --stop-grace-period 0s \
         --mount src=shard-{{{{.Task.Slot}}}},dst=/data --no-resolve-image {IMAGE} sleep 100000"
    );
    manager.rnctl(&words(&create))?;
    let volume = volumes(drained, "")?.remove(0);
    fs::write(data(drained, &volume).join("file"), "rows")?;
    let mut terminal = Terminal::start(manager.rnctl_command(&words("node drain host3"))?, 24, 200)?;
    terminal.read_until("rnctl node drain --move-volumes host3")?;
    terminal.read_until("[y/N]")?;
    terminal.send("n\n")?;
    ensure!(terminal.wait()?.code() == Some(1));
    ensure!(manager.rnctl(&words("node inspect -f {{.Spec.Availability}} host3"))? == "active");

    let said = printed(manager, "node drain --move-volumes host3")?;
    ensure!(said.contains("host3 is drained"), "{said}");
    let slot: usize = volume.trim_start_matches("shard-").parse()?;
    let home = cluster.host(&nodes(&cluster, "shard")?[slot - 1])?;
    ensure!(fs::read_to_string(data(home, &volume).join("file"))? == "rows");
    ensure!(!cluster.inspect("shard", "{{json .Rn}}")?.contains("volume-left-behind"));
    Ok(())
}

#[test]
fn deploy_keeps_a_service_following_its_volumes_until_the_file_says_otherwise() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let manager = cluster.manager();
    let file = manager.dir().join("shop.yml");
    let deploy = |labels: &str| {
        let service =
            format!("{{image: '{IMAGE}', command: sleep 1000, deploy: {{replicas: 0, labels: [{labels}]}}}}");
        fs::write(&file, format!("services:\n  db: {service}\n"))?;
        let said =
            printed(manager, &format!("stack deploy -d --resolve-image never -c {} shop", file.display()))?;
        let label = cluster.inspect("shop_db", r#"{{index .Spec.Labels "rn.follow-volumes"}}"#)?;
        anyhow::Ok((said.contains("keeps following its volumes"), label))
    };
    deploy("")?;
    manager.rnctl(&words("service update -d --follow-volumes shop_db"))?;
    ensure!(deploy("")? == (true, "true".into()));
    ensure!(deploy("rn.follow-volumes=false")? == (false, "false".into()));
    Ok(())
}

#[test]
fn changed_options_hold_for_everybody_or_the_update_warns() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let mount = |volume: &str, place: &str| {
        let dir = host.dir().join(place);
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("place"), place)?;
        let options = format!("volume-opt=type=none,volume-opt=o=bind,volume-opt=device={}", dir.display());
        anyhow::Ok(format!("src={volume},dst=/{volume},{options}"))
    };
    let update = |mount: &str| {
        let output = host.try_rnctl(&["service", "update", "--mount-add", mount, "db"])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stderr)?)
    };
    let by_hand = |volume: &str, script| {
        host.rnctl(&["run", "--rm", &format!("-v={volume}:/v"), IMAGE, "sh", "-c", script])
    };
    cluster.service(&[
        "--name",
        "db",
        "--mount",
        &mount("share", "old")?,
        "--mount",
        "src=plain,dst=/plain",
    ])?;
    cluster.wait_running("db", 1)?;

    ensure!(!update(&mount("share", "new")?)?.contains("volume share"));
    ensure!(by_hand("share", "cat /v/place")? == "new");
    ensure!(host.rnctl(&["volume", "inspect", "-f", "{{.Options.device}}", "share"])?.ends_with("/new"));
    ensure!(update("src=share,dst=/share")?.contains("volume share keeps its old options"));

    by_hand("plain", "echo own >/v/place")?;
    ensure!(update(&mount("plain", "new")?)?.contains("where volume plain has files"));
    ensure!(by_hand("plain", "cat /v/place")? == "own");
    Ok(())
}
