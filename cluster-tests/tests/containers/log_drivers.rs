//! Log drivers: each line is delivered once, and `logs` can still read it.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream, UdpSocket},
    os::unix::net::UnixDatagram,
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, lan, wait};
use nix::sys::signal::Signal;
use rustls::{ServerConfig, ServerConnection, StreamOwned, pki_types::PrivatePkcs8KeyDer};
use serde_json::{Value, json};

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

/// How the names of a container's log files go on after that of the current one.
fn files(host: &Host, container: &str) -> Result<Vec<String>> {
    let path = host.rnctl(&["container", "inspect", "--format", "{{.LogPath}}", container])?;
    let dir = Path::new(&path).parent().context("no directory")?;
    let paths = fs::read_dir(dir)?.flatten().map(|entry| entry.path().display().to_string());
    Ok(paths.filter_map(|file| file.strip_prefix(&path).map(str::to_owned)).collect())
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
            ensure!(names == ["", ".1.gz", ".2.gz"], "{names:?}");
            Ok(())
        })?;
        let text = host.rnctl(&["logs", name])?;
        let numbers = text.lines().map(str::parse).collect::<Result<Vec<u32>, _>>()?;
        let first = *numbers.first().context("no lines")?;
        ensure!(numbers.iter().copied().eq(first..=20_000), "{name}: lines are missing after {first}");
        // How many lines fit depends on the lengths of their times.
        let tail = host.rnctl(&["logs", "--tail", &(numbers.len() - 1).to_string(), name])?;
        ensure!(tail.lines().eq(text.lines().skip(1)), "{name}: the tail through all three files");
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
    let bad = ["run", "--log-opt", "syslog-facility=user", "--network", "host", IMAGE, "true"];
    host.says(&bad, &["'syslog-facility'", "for local log driver"])?;
    host.says(&["run", "--log-driver", "frob", IMAGE], &["no log driver named 'frob'", "json-file"])
}

/// Collectors find the files by Docker's pattern and read its form; a driver that rn lacks leaves them there too.
#[test]
fn json_file_has_dockers_names_and_form() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let records = |container: &str| -> Result<Vec<Value>> {
        let id = host.rnctl(&["inspect", "--format", "{{.Id}}", container])?;
        let path = host.data_root().join(format!("containers/{id}/{id}-json.log"));
        ensure!(Path::new(&host.rnctl(&["inspect", "--format", "{{.LogPath}}", container])?) == path);
        fs::read_to_string(path)?.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    };
    let flags = "run --name web --network none --label tier=front --log-opt labels-regex=^ti --log-opt tag={{.Name}} \
                 --log-opt mode=non-blocking --log-opt max-buffer-size=4m";
    let script = r"printf 'one\n\377\nlast' >&2";
    host.try_rnctl(&flags.split(' ').chain([IMAGE, "sh", "-c", script]).collect::<Vec<_>>())?;
    let mut all = records("web")?;
    ensure!(
        Vec::from_iter(all.iter().map(|record| &record["log"])) == ["one\n", "\u{fffd}\n", "last"],
        "{all:?}"
    );
    let time = all[0]["time"].take();
    lan::run(Command::new("date").arg("-d").arg(time.as_str().context("no time")?))?;
    let attrs = json!({"tag": "web", "tier": "front"});
    ensure!(all[0] == json!({"log": "one\n", "stream": "stderr", "attrs": attrs, "time": null}), "{all:?}");
    ensure!(host.try_rnctl(&["logs", "web"])?.stderr == b"one\n\xff\nlast");

    let create =
        "service create -d --name task --network host --log-driver loki --log-opt loki-url=http://loki";
    let made = host.try_rnctl(
        &create.split(' ').chain([IMAGE, "sh", "-c", "echo kept; sleep 600"]).collect::<Vec<_>>(),
    )?;
    let said = String::from_utf8_lossy(&made.stderr);
    ensure!(made.status.success() && said.contains("kept as with json-file"), "{said}");
    ensure!(cluster.inspect("task", "{{.Spec.TaskTemplate.LogDriver.Name}}")? == "loki");
    wait::until("the task's line is in its file", wait::LONG, || {
        ensure!(records(&cluster.container(host, "task")?)?.iter().any(|record| record["log"] == "kept\n"));
        Ok(())
    })
}

fn accept(listener: &TcpListener) -> Result<TcpStream> {
    listener.set_nonblocking(true)?;
    let (stream, _) = wait::until("the daemon connects", wait::LONG, || Ok(listener.accept()?))?;
    stream.set_read_timeout(Some(wait::LONG))?;
    Ok(stream)
}

/// Reads the kinds of MessagePack's values that the daemon sends.
fn unpack(from: &mut impl Read) -> Result<Value> {
    let mut bytes = |count: u32| -> Result<Vec<u8>> {
        let mut bytes = vec![0; count.try_into()?];
        Ok(from.read_exact(&mut bytes).map(|()| bytes)?)
    };
    let marker = bytes(1)?[0];
    if marker == 0x94 {
        return (0..4).map(|_| unpack(from)).collect();
    }
    let number = u32::from_be_bytes(bytes(4)?[..].try_into()?);
    match marker {
        0xce => Ok(number.into()),
        0xdb => Ok(String::from_utf8(bytes(number)?)?.into()),
        0xdf => (0..number)
            .map(|_| Ok((unpack(from)?.as_str().context("a key")?.to_owned(), unpack(from)?)))
            .collect(),
        _ => anyhow::bail!("marker {marker:x}"),
    }
}

#[test]
fn servers_of_fluentd_gelf_and_tls_get_lines() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let (tcp, udp) =
        host.ns.enter(|| (TcpListener::bind("127.0.0.1:5140"), UdpSocket::bind("127.0.0.1:5140")))?;
    let (tcp, udp) = (tcp?, udp?);
    udp.set_read_timeout(Some(wait::LONG))?;
    let run = |name: &str, driver: &str, options: &[&str], script: &str| {
        let mut line =
            vec!["run", "-d", "--name", name, "--network", "none", "-e", "A=1", "--log-driver", driver];
        line.extend(
            options.iter().chain(&["env=A", "cache-disabled=true"]).flat_map(|option| ["--log-opt", option]),
        );
        host.rnctl(&[&line[..], &[IMAGE, "sh", "-c", script]].concat())
    };
    let long = "printf %020000d 0; echo";

    let options =
        ["fluentd-address=127.0.0.1:5140", "fluentd-request-ack=true", "fluentd-async=true", "tag=app"];
    let id = run("fl", "fluentd", &options, &format!("echo hello; {long}"))?;
    // A line that is not acknowledged comes again.
    unpack(&mut accept(&tcp)?)?;
    let mut stream = accept(&tcp)?;
    let mut next = || -> Result<Value> {
        let event = unpack(&mut stream)?;
        let chunk = event[3]["chunk"].as_str().context("no chunk")?;
        stream
            .write_all(&[b"\x81\xa3ack\xd9", &[u8::try_from(chunk.len())?][..], chunk.as_bytes()].concat())?;
        Ok(event)
    };
    let (hello, head, tail) = (next()?, next()?, next()?);
    let record =
        json!({"container_id": id, "container_name": "/fl", "source": "stdout", "log": "hello", "A": "1"});
    ensure!(hello[0] == "app" && hello[2] == record, "{hello}");
    ensure!(head[2]["partial_id"] == tail[2]["partial_id"] && head[2]["partial_last"] == "false");
    ensure!(tail[2]["partial_ordinal"] == "2" && tail[2]["partial_last"] == "true");

    let id = run("ge", "gelf", &["gelf-address=tcp://127.0.0.1:5140"], "echo oops >&2")?;
    let message = BufReader::new(accept(&tcp)?).split(0).next().context("no message")??;
    let message: Value = serde_json::from_slice(&message)?;
    let shown = ["version", "short_message", "level", "_container_id", "_container_name", "_A"]
        .map(|key| &message[key]);
    ensure!(json!(shown) == json!(["1.1", "oops", 3, id, "ge", "1"]), "{message}");

    // Level 0 leaves the line too long for one datagram.
    run("udp", "gelf", &["gelf-address=udp://127.0.0.1:5140", "gelf-compression-level=0"], long)?;
    let (mut packed, mut datagram) = (Vec::new(), [0; 1500]);
    for n in 1.. {
        let length = udp.recv(&mut datagram)?;
        ensure!(datagram[..2] == [0x1e, 0x0f] && datagram[10] == n - 1);
        packed.extend(&datagram[12..length]);
        if datagram[11] == n {
            break;
        }
    }
    let file = host.dir().join("message.gz");
    fs::write(&file, packed)?;
    let message: Value = serde_json::from_slice(&lan::run(Command::new("zcat").arg(file))?.stdout)?;
    ensure!(message["short_message"] == "0".repeat(16 << 10));

    let own = rcgen::generate_simple_self_signed(["elsewhere".to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(tls_client::provider());
    let config = config.with_safe_default_protocol_versions()?.with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key.into())?);
    let line = || -> Result<String> {
        let stream = StreamOwned::new(ServerConnection::new(config.clone())?, accept(&tcp)?);
        Ok(BufReader::new(stream).lines().next().context("no line")??)
    };
    let address = "syslog-address=tcp+tls://127.0.0.1:5140";
    run("lax", "syslog", &[address, "syslog-tls-skip-verify=true"], "echo secret")?;
    ensure!(line()?.ends_with(": secret"));
    run("strict", "syslog", &[address], "echo secret")?;
    ensure!(line().is_err(), "nobody has signed the server's certificate");
    Ok(())
}

#[test]
fn lines_outlive_their_container_and_its_daemon_until_they_are_sent() -> Result<()> {
    const LINES: usize = 200;
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    let flags = "run --rm --network none --log-driver syslog --log-opt syslog-address=tcp://127.0.0.1:5140";
    let count = LINES.to_string();
    host.rnctl(&flags.split(' ').chain([IMAGE, "seq", &count]).collect::<Vec<_>>())?;
    let wait_left = |host: &Host, dirs: usize| {
        wait::until("only unsent lines are left", wait::LONG, || {
            let left: Vec<_> = fs::read_dir(host.data_root().join("containers"))?.flatten().collect();
            ensure!(
                left.len() == dirs && !left.iter().any(|dir| dir.path().join("upper").exists()),
                "{left:?}"
            );
            Ok(())
        })
    };
    wait_left(host, 1)?;
    host.stop(Signal::SIGKILL)?;
    host.start()?;
    ensure!(host.rnctl(&["ps", "-aq"])?.is_empty());

    let server = host.ns.enter(|| TcpListener::bind("127.0.0.1:5140"))??;
    let lines = BufReader::new(accept(&server)?).lines().collect::<Result<Vec<_>, _>>()?;
    let numbers = lines.iter().filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok());
    ensure!(numbers.eq(1..=LINES), "{lines:?}");
    wait_left(host, 0)
}
