//! Options of services and containers: each one takes effect, or is refused immediately.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, lan, wait};
use nix::sys::signal::Signal;

/// Impossible options of services and containers are refused by the command itself, not later by a node.
#[test]
fn invalid_options_are_refused_at_creation() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    // The same rules apply to services and containers.
    for (flags, words) in [
        (vec!["--mount", "source=d,target=/d,volume-opt=type=nfs"], vec!["volume-opt=device", "mount(8)"]),
        (vec!["--mount", "source=d,target=/d,volume-subpath=../x"], vec!["subpath", "within the volume"]),
        (
            vec!["--mount", "type=bind,source=/,target=/d,bind-recursive=nonsense"],
            vec!["nonsense", "disabled"],
        ),
        (vec!["--mount", "type=bind,source=/,target=/d,bind-propagation=aside"], vec!["aside", "rslave"]),
        (vec!["--mount", "type=tmpfs,target=/d,tmpfs-size=lots"], vec!["lots", "number"]),
        (vec!["--mount", "type=tmpfs,target=/d,tmpfs-mode=rwx"], vec!["rwx", "octal"]),
        (
            vec!["--mount", "source=a,target=/d", "--mount", "source=b,target=/d/"],
            vec!["duplicate mount point"],
        ),
        (vec!["--ulimit", "nosuch=1"], vec!["nosuch", "nofile"]),
        (vec!["--cap-add", "NOPE"], vec!["NOPE", "NET_ADMIN"]),
        (vec!["--cap-drop", "NOPE"], vec!["NOPE", "NET_ADMIN"]),
        (vec!["--sysctl", "net.nope=1"], vec!["net.nope", "core"]),
        (vec!["--sysctl", "vm.swappiness=1"], vec!["vm.swappiness", "whole machine"]),
        (vec!["--stop-signal", "SIGNOPE"], vec!["SIGNOPE", "SIGTERM"]),
        (vec!["--dns-search", "a b"], vec!["a b", "one domain per"]),
        (vec!["--dns-option", "ndots:1 debug"], vec!["ndots:1 debug", "one option per"]),
        (vec!["--hostname", "a\nb"], vec!["invalid hostname", "line breaks"]),
        (vec!["--workdir", "here"], vec!["here", "absolute"]),
        (
            vec!["--network", "host", "--sysctl", "net.core.somaxconn=9"],
            vec!["net.core.somaxconn", "host network"],
        ),
        (vec!["--entrypoint", ""], vec!["no command specified", "image"]),
        (vec!["--label", "=x"], vec!["empty name", "KEY=VALUE"]),
    ] {
        let network: &[&str] = if flags.contains(&"--network") { &[] } else { &["--network", "app"] };
        for command in [&["service", "create", "-d", "--name", "xx"][..], &["run", "-d", "--name", "xx"]] {
            host.says(&[command, network, &flags, &[IMAGE]].concat(), &words)?;
        }
    }
    for (args, words) in [
        (vec!["service", "create", "--no-resolve-image", "UPPER:1"], vec!["UPPER", "lowercase"]),
        (vec!["run", "--network", "app", "--pull", "never", "UPPER:1"], vec!["UPPER", "lowercase"]),
        (vec!["run", "--network", "app", "--memory", "1m", IMAGE], vec!["memory", "4 MiB"]),
        (
            vec!["node", "update", "--label-rm", "nope", "host1"],
            vec!["nope", "doesn't exist", "node inspect"],
        ),
        (vec!["node", "ls", "--filter", "role=boss"], vec!["role=boss", "manager"]),
        (vec!["wait", "--timeout", "5s", "x"], vec!["--timeout", "cannot be used"]),
    ] {
        host.says(&args, &words)?;
    }
    ensure!(host.rnctl(&["service", "ls", "-q"])?.is_empty(), "nothing was half made");
    ensure!(host.rnctl(&["ps", "-aq"])?.is_empty());
    ensure!(host.rnctl(&["network", "ls", "-q", "--filter", "name=y"])?.is_empty());
    Ok(())
}

#[test]
fn volume_options_take_effect() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    let dir = host.dir().join("elsewhere");
    fs::create_dir_all(dir.join("below"))?;
    fs::write(dir.join("greeting"), "hello\n")?;
    let bound = format!(
        "source=bound,target=/bound,volume-driver=local,volume-label=a=b,volume-opt=type=none,\"volume-opt=o=bind,ro\",volume-opt=device={}",
        dir.display()
    );
    let memory = "source=memory,target=/memory,volume-opt=type=tmpfs,\"volume-opt=o=size=2m,mode=0700\",volume-opt=device=tmpfs";
    let tmpfs = "type=tmpfs,target=/scratch,tmpfs-size=3MB";
    let flags = ["--network", "app", "--mount", &bound, "--mount", memory, "--mount", tmpfs];
    cluster.service(&[&["--name", "web"][..], &flags].concat())?;
    cluster.wait_running("web", 1)?;
    host.rnctl(&[&["run", "-d", "--name", "hand"][..], &flags, &[IMAGE, "sleep", "600"]].concat())?;
    for container in [cluster.container(host, "web")?, "hand".to_owned()] {
        let run = |script: &str| host.exec(&container, &["sh", "-c", script]);
        ensure!(
            run("cat /bound/greeting")? == "hello",
            "{container}: it is the directory, not a plain volume"
        );
        ensure!(run("touch /bound/x 2>/dev/null || echo no")? == "no", "{container}: mounted read-only");
        let mounts = run("grep -E ' /(memory|scratch) ' /proc/mounts")?;
        ensure!(mounts.contains("size=2048k") && mounts.contains("size=3072k"), "{container}: {mounts}");
        run("echo x > /memory/x")?;
    }
    let volumes = host.data_root().join("volumes");
    let own = |name: &str| fs::read_dir(volumes.join(name).join("_data")).map(Iterator::count).ok();
    ensure!(
        own("memory").unwrap_or(0) == 0 && own("bound").unwrap_or(0) == 0,
        "nothing went into a plain folder"
    );
    let mounts = cluster.inspect("web", "{{json .Spec.TaskTemplate.ContainerSpec.Mounts}}")?;
    ensure!(
        mounts.contains(r#""Labels":{"a":"b"}"#) && mounts.contains(r#""o":"size=2m,mode=0700""#),
        "{mounts}"
    );
    // If a volume cannot be mounted, the error says so, but does not contain its options, which may have a password.
    let nowhere =
        "source=n,target=/n,volume-opt=type=nosuchfs,volume-opt=o=password=secret,volume-opt=device=x";
    let (_, text) =
        host.rnctl_fails(&["run", "-d", "--network", "app", "--mount", nowhere, IMAGE, "true"])?;
    ensure!(text.contains("nosuchfs") && !text.contains("secret"), "{text}");
    Ok(())
}

/// Options of `volume create` also apply to containers and tasks that use the volume by name.
#[test]
fn a_volume_that_was_made_with_options_has_them_for_everybody() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let dir = cluster.manager().dir().join("elsewhere");
    fs::create_dir_all(&dir)?;
    fs::write(dir.join("greeting"), "hello\n")?;
    let device = format!("device={}", dir.display());
    let create = ["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "chosen"];
    cluster.manager().rnctl(&create)?;
    // The options are stored on the machine, so they survive a restart of the daemon.
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    cluster.hosts[0].start()?;
    let host = cluster.manager();
    ensure!(host.rnctl(&["volume", "inspect", "-f", "{{.Options.o}}", "chosen"])? == "bind");
    let read = ["run", "--rm", "--network", "none", "-v", "chosen:/data", IMAGE, "cat", "/data/greeting"];
    ensure!(host.rnctl(&read)? == "hello");
    cluster.service(&["--name", "web", "--mount", "source=chosen,target=/data"])?;
    cluster.wait_running("web", 1)?;
    ensure!(host.exec(&cluster.container(host, "web")?, &["cat", "/data/greeting"])? == "hello");
    host.rnctl(&["service", "rm", "web"])?;
    wait::until("nobody has the volume", wait::SHORT, || host.rnctl(&["volume", "rm", "chosen"]).map(drop))?;
    ensure!(dir.join("greeting").exists(), "what was mounted stays");
    host.rnctl(&["volume", "create", "chosen"])?;
    ensure!(host.rnctl(&["volume", "inspect", "-f", "{{json .Options}}", "chosen"])? == "null");
    Ok(())
}

/// A missing source directory is created for `-v`, but for `--mount` only with `bind-create-src`, as with Docker.
#[test]
fn missing_bind_source_is_created_on_request() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let missing = |name: &str| host.dir().join(name).join("data").display().to_string();
    let write = ["--network", "none", IMAGE, "touch", "/data/x"];
    let volume = format!("{}:/data:z", missing("volume"));
    host.rnctl(&[&["run", "--rm", "-v", &volume][..], &write].concat())?;
    let mount = format!("type=bind,source={},target=/data", missing("mount"));
    let (_, text) = host.rnctl_fails(&[&["run", "--rm", "--mount", &mount][..], &write].concat())?;
    ensure!(text.contains("bind source path does not exist"), "{text}");
    let mount = format!("{mount},bind-create-src");
    host.rnctl(&[&["run", "--rm", "--mount", &mount][..], &write].concat())?;
    for name in ["volume", "mount"] {
        ensure!(Path::new(&missing(name)).join("x").exists(), "{name}: nothing was written on the machine");
    }
    Ok(())
}

/// A directory with a shared mount in the daemon's mount namespace, to test bind propagation.
struct Shared<'a> {
    pid: i32,
    dir: &'a Path,
}

impl<'a> Shared<'a> {
    fn new(pid: i32, dir: &'a Path) -> Result<Self> {
        let shared = Self { pid, dir };
        shared.run(&["mount", "--bind"], &[dir, dir])?;
        shared.run(&["mount", "--make-shared"], &[dir])?;
        Ok(shared)
    }

    fn run(&self, command: &[&str], paths: &[&Path]) -> Result<()> {
        let mut enter = Command::new("nsenter");
        enter.args(["--mount", "--target", &self.pid.to_string()]).args(command).args(paths);
        lan::run(&mut enter).map(drop)
    }
}

impl Drop for Shared<'_> {
    fn drop(&mut self) {
        let _ = self.run(&["umount", "--recursive"], &[self.dir]);
    }
}

/// Bind propagation: a file system that is mounted on the machine later appears in containers that requested this.
#[test]
fn mount_propagation_shows_later_mounts() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let dir = host.dir().join("tree");
    for sub in ["before", "inside", "later"] {
        fs::create_dir_all(dir.join(sub))?;
    }
    let shared = Shared::new(host.pid().context("no daemon")?, &dir)?;
    let tmpfs = |sub: &str| shared.run(&["mount", "-t", "tmpfs", "tmpfs"], &[&dir.join(sub)]);
    tmpfs("before")?;
    for (name, more) in [
        ("private", ""),
        ("slave", ",bind-propagation=rslave"),
        ("shared", ",bind-propagation=rshared"),
        ("alone", ",bind-recursive=disabled"),
        ("locked", ",readonly"),
        ("halfway", ",readonly,bind-recursive=writable"),
    ] {
        let mount = format!("type=bind,source={},target=/d{more}", dir.display());
        host.rnctl(&[
            "run",
            "-d",
            "--name",
            name,
            "--network",
            "host",
            "--mount",
            &mount,
            IMAGE,
            "sleep",
            "600",
        ])?;
    }
    tmpfs("later")?;
    for (name, below) in [
        ("private", "/d/before"),
        ("slave", "/d/before /d/later"),
        ("shared", "/d/before /d/later"),
        ("alone", ""),
        ("locked", "/d/before"),
        ("halfway", "/d/before"),
    ] {
        let seen = host.exec(name, &["sh", "-c", "grep -o ' /d/[a-z]*' /proc/mounts | sort"])?;
        let seen = seen.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(seen == below, "{name}: {seen}");
    }
    let writes =
        |name: &str| host.exec(name, &["sh", "-c", "touch /d/before/x 2>/dev/null && echo yes || echo no"]);
    ensure!(writes("private")? == "yes" && writes("halfway")? == "yes");
    ensure!(writes("locked")? == "no", "read-only is read-only all the way down");
    // A mount inside a container with shared propagation appears on the machine.
    host.rnctl(&["exec", "--privileged", "shared", "mount", "-t", "tmpfs", "none", "/d/inside"])?;
    shared.run(&["mountpoint"], &[&dir.join("inside")])?;
    Ok(())
}

#[test]
fn bind_above_the_data_root_shows_later_mounts() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let (tree, root) = (host.dir().join("tree"), host.dir().display().to_string());
    fs::create_dir_all(tree.join("later"))?;
    let shared = Shared::new(host.pid().context("no daemon")?, &tree)?;
    for (name, options) in [("default", "ro"), ("private", "ro,rprivate")] {
        host.rnctl(&[
            "run",
            "-d",
            "--name",
            name,
            "-v",
            &format!("{root}:/host:{options}"),
            IMAGE,
            "sleep",
            "600",
        ])?;
    }
    shared.run(&["mount", "-t", "tmpfs", "tmpfs"], &[&tree.join("later")])?;
    let sees_it =
        |name| anyhow::Ok(host.exec(name, &["cat", "/proc/mounts"])?.contains(" /host/tree/later "));
    ensure!(sees_it("default")? && !sees_it("private")?);
    Ok(())
}

#[test]
fn shared_tmpfs_passes_mounts_to_its_peers() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let script = "mkdir /t/in /peer; mount --bind /t /peer; mount -t tmpfs none /peer/in; cat /proc/mounts";
    for (options, is_seen) in [("shared", true), ("shared,private", false)] {
        let tmpfs = format!("/t:{options}");
        let run = ["run", "--rm", "--privileged", "--tmpfs", &tmpfs, IMAGE, "sh", "-ec", script];
        ensure!(cluster.manager().rnctl(&run)?.contains(" /t/in ") == is_seen, "{options}");
    }
    Ok(())
}

/// An empty option (`--entrypoint ''`, `-e NAME=`) is not the same as a missing one.
#[test]
fn empty_options_differ_from_absent_ones() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    // An image with its own entrypoint, command and environment variable.
    cluster
        .import_as("own:1", &["ENTRYPOINT [\"/bin/echo\", \"entry\"]", "CMD [\"cmd\"]", "ENV GONE=image"])?;
    let run = |flags: &[&str], command: &[&str]| {
        host.rnctl(&[&["run", "--rm", "--network", "app"][..], flags, &["own:1"], command].concat())
    };
    ensure!(run(&[], &[])? == "entry cmd");
    ensure!(run(&[], &["x"])? == "entry x");
    ensure!(run(&["--entrypoint", ""], &["/bin/echo", "x"])? == "x", "the image's is off");
    ensure!(run(&["--entrypoint", "/bin/echo"], &[])?.is_empty(), "and its command with it");
    let gone = ["sh", "-c", "echo ${GONE-unset}"];
    ensure!(run(&["--entrypoint", ""], &gone)? == "image");
    ensure!(run(&["--entrypoint", "", "-e", "GONE="], &gone)?.is_empty(), "empty");
    ensure!(run(&["--entrypoint", "", "-e", "GONE"], &gone)? == "unset", "no such variable here: it goes");

    let logs = |service: &str, want: &str| {
        wait::until(&format!("{service} says {want}"), wait::LONG, || {
            let logs = host.rnctl(&["service", "logs", "--raw", service])?;
            ensure!(logs.lines().any(|line| line == want), "{logs}");
            Ok(())
        })
    };
    let once = ["service", "create", "-d", "--restart-condition", "none", "--name"];
    host.rnctl(&[&once[..], &["plain", "own:1"]].concat())?;
    logs("plain", "entry cmd")?;
    host.rnctl(&[&once[..], &["off", "--entrypoint", "", "own:1", "/bin/echo", "off"]].concat())?;
    logs("off", "off")?;
    host.rnctl(&["service", "update", "-d", "--entrypoint", "", "--args", "/bin/echo later", "plain"])?;
    logs("plain", "later")?;
    host.says(&["service", "update", "--args", "", "off"], &["no command specified"])?;
    Ok(())
}

/// Templates in the options of services work like Go's, which Docker uses.
#[test]
fn templates_follow_go_syntax() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let env = [
        "LABEL={{index .Service.Labels \"com.x\"}}",
        "SLOT={{.Task.Slot}}",
        "LITERAL={{\"{{\"}}.Task.Slot}}",
        "BOTH={{if .Service.Labels}}{{join \"-\" .Service.Name .Node.Hostname}}{{end}}",
    ];
    let env: Vec<&str> = env.iter().flat_map(|e| ["--env", *e]).collect();
    let create = ["service", "create", "-d", "--label", "com.x=y", "--mode"];
    // These services have no networks. So the node can only have received their labels with the task itself.
    for mode in ["replicated", "global"] {
        host.rnctl(&[&create[..], &[mode, "--name", mode], &env, &[IMAGE, "sleep", "600"]].concat())?;
        cluster.wait_running(mode, 1)?;
    }
    let node = host.rnctl(&["node", "inspect", "--format", "{{.ID}}", "self"])?;
    for (service, slot) in [("replicated", "1"), ("global", node.as_str())] {
        let container = cluster.container(host, service)?;
        let said = host.exec(&container, &["sh", "-c", "echo \"$LABEL $SLOT $LITERAL $BOTH\""])?;
        ensure!(said == format!("y {slot} {{{{.Task.Slot}}}} {service}-host1"), "{service}: {said}");
    }
    host.says(
        &["service", "create", "--env", "X={{.Service.Nmae}}", IMAGE],
        &["Nmae", ".Service.Name", ".Service.Labels"],
    )?;
    Ok(())
}
