//! Log drivers: each line is delivered once, and `logs` can still read it.

use std::{fs, os::unix::net::UnixDatagram, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, wait};
use nix::sys::signal::Signal;

/// A syslog server on the machine.
struct Syslog {
    socket: UnixDatagram,
    option: String,
}

impl Syslog {
    fn new(host: &Host) -> Result<Self> {
        let path = host.dir().join("syslog");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Self { socket, option: format!("syslog-address=unixgram://{}", path.display()) })
    }

    /// The next message without its time: `<30> web[1]: hello`.
    fn next(&self) -> Result<String> {
        let mut buffer = [0; 4096];
        let length = self.socket.recv(&mut buffer).context("no line came")?;
        let text = String::from_utf8(buffer[..length].to_vec())?;
        let (priority, rest) = text.split_once('>').context("no priority")?;
        let tag = rest.get("Jan  1 00:00:00 ".len()..).context("no time")?;
        let (tag, line) = tag.split_once('[').context("no process")?;
        let (_, line) = line.split_once("]: ").context("no text")?;
        Ok(format!("{priority}> {tag}: {line}"))
    }
}

/// The names of a container's log files.
fn files(host: &Host, container: &str) -> Result<Vec<String>> {
    let path = host.rnctl(&["container", "inspect", "--format", "{{.LogPath}}", container])?;
    let dir = Path::new(&path).parent().context("no directory")?;
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    Ok(names.collect::<Result<Vec<_>>>()?.into_iter().filter(|name| name.starts_with("log.json")).collect())
}

#[test]
fn a_syslog_server_gets_each_line_once() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let syslog = Syslog::new(host)?;
    let gate = host.dir().join("gate");
    fs::create_dir_all(&gate)?;
    let mount = format!("type=bind,source={},target=/gate", gate.display());
    let driver = ["--log-driver", "syslog", "--log-opt", &syslog.option, "--log-opt", "tag={{.Name}}"];
    let script = "echo one; while [ ! -e /gate/open ]; do sleep 0.1; done; echo two >&2; sleep 600";
    let rest = ["--network", "host", "--mount", &mount, IMAGE, "sh", "-c", script];
    host.rnctl(&[&["run", "-d", "--name", "web"], &driver[..], &rest].concat())?;
    ensure!(syslog.next()? == "<30> web: one");
    ensure!(host.rnctl(&["logs", "web"])? == "one", "what is sent can be read here, too");
    // Lines that are written while the daemon is stopped are sent afterwards, and no line is sent twice.
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    fs::write(gate.join("open"), "")?;
    host.start()?;
    ensure!(syslog.next()? == "<27> web: two");
    host.rnctl(&["rm", "-f", "web"])?;

    cluster.wait_ready(1)?;
    let host = cluster.manager();
    let service = ["service", "create", "-d", "--name", "task", "--network", "host"];
    host.rnctl(&[&service[..], &driver, &[IMAGE, "sh", "-c", "echo three; sleep 600"]].concat())?;
    let line = syslog.next()?;
    ensure!(line.starts_with("<30> task.1.") && line.ends_with(": three"), "{line}");
    ensure!(host.rnctl(&["service", "logs", "--raw", "task"])? == "three");
    Ok(())
}

/// `logs --details` shows the labels and environment variables that `--log-opt` selects.
#[test]
fn log_details_have_labels_and_variables() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let driver = ["--log-opt", "labels=tier", "--log-opt", "env=A,B", "--env", "A=1,2", "--network", "host"];
    let command = [IMAGE, "sh", "-c", "echo hello; sleep 600"];
    host.rnctl(&[&["run", "-d", "--name", "one", "--label", "tier=front"], &driver[..], &command].concat())?;
    let create = ["service", "create", "-d", "--name", "all", "--container-label", "tier=front"];
    host.rnctl(&[&create[..], &driver, &command].concat())?;
    for (words, told) in [
        (["logs", "--details", "one"].as_slice(), "A=1%2C2,tier=front hello"),
        (&["service", "logs", "--details", "all"], " | A=1,2,tier=front hello"),
        (&["service", "logs", "all"], " | hello"),
    ] {
        wait::until("the line is there", wait::SHORT, || {
            let said = host.rnctl(words)?;
            ensure!(said.ends_with(told), "{words:?}: {said}");
            Ok(())
        })?;
    }
    ensure!(host.rnctl(&["logs", "one"])? == "hello");
    Ok(())
}

/// Rotated log files are compressed, and `logs` reads them like the current one.
#[test]
fn rotated_logs_are_compressed_and_readable() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let limits = ["--log-opt", "max-size=20k", "--log-opt", "max-file=3"];
    for (name, driver) in [
        ("local", ["--log-driver", "local"].as_slice()),
        ("json", &["--log-driver", "json-file", "--log-opt", "compress=true"]),
    ] {
        let command = ["--network", "host", IMAGE, "sh", "-c", "seq 1 20000; sleep 600"];
        host.rnctl(&[&["run", "-d", "--name", name], driver, &limits, &command].concat())?;
        wait::until("rotated files are compressed", wait::SHORT, || {
            ensure!(host.rnctl(&["logs", "--tail", "1", name])? == "20000");
            let mut names = files(host, name)?;
            names.sort();
            ensure!(names == ["log.json", "log.json.1.gz", "log.json.2.gz"], "{names:?}");
            Ok(())
        })?;
        let text = host.rnctl(&["logs", name])?;
        let numbers = text.lines().map(str::parse).collect::<Result<Vec<u32>, _>>()?;
        let first = *numbers.first().context("no lines")?;
        ensure!(numbers.iter().copied().eq(first..=20_000), "{name}: lines are missing after {first}");
        ensure!(host.rnctl(&["logs", "--tail", "700", name])?.lines().count() == 700);
    }
    Ok(())
}

/// The daemon's log driver applies to containers and tasks without their own.
#[test]
fn the_daemons_driver_is_for_containers_that_name_none() -> Result<()> {
    let cluster = Cluster::daemons_with(1, &["--log-driver=local", "--log-opt=max-size=50k"])?;
    cluster.form(1)?;
    cluster.import()?;
    let host = cluster.manager();
    ensure!(host.rnctl(&["info", "--format", "{{.LoggingDriver}}"])? == "local");
    let driver = |name: &str| {
        let format = "{{.HostConfig.LogConfig.Type}} {{json .HostConfig.LogConfig.Config}}";
        host.rnctl(&["container", "inspect", "--format", format, name])
    };
    let sleep = ["--network", "host", IMAGE, "sleep", "600"];
    host.rnctl(&[&["run", "-d", "--name", "usual"], &sleep[..]].concat())?;
    ensure!(driver("usual")? == r#"local {"max-size":"50k"}"#, "{}", driver("usual")?);
    host.rnctl(&[&["run", "-d", "--name", "own", "--log-driver", "json-file"], &sleep[..]].concat())?;
    ensure!(driver("own")? == "json-file {}", "{}", driver("own")?);
    host.rnctl(&[&["service", "create", "-d", "--name", "task"], &sleep[..]].concat())?;
    cluster.wait_running("task", 1)?;
    ensure!(driver(&cluster.container(host, "task")?)?.starts_with("local"));
    // The error for an invalid option names the daemon's default driver.
    let bad = ["run", "--log-opt", "labels=a", "--network", "host", IMAGE, "true"];
    host.says(&bad, &["\"labels\"", "for local log driver"])?;
    host.says(&["run", "--log-driver", "fluentd", IMAGE], &["\"fluentd\" is not available", "json-file"])
}
