//! `rnctl debug`.

use std::{
    fs,
    io::Read,
    net::SocketAddr,
    os::unix::process::CommandExt,
    process::{Command, Output},
};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    bench::packages::unpacked,
    image::{self, IMAGE},
    lan::run,
    pty::Terminal,
    registry::{Registry, USER},
    wait,
};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use serde_json::json;

use super::{Background, Transport, errors, many_bytes, swarm, words};

/// Ignores signals, and has processes that are in no process group of the shell's.
const STUBBORN: &str = "trap '' INT TERM HUP; (busybox setsid sleep 999 &); echo up; sleep 999; true";

/// Runs a shell script beside the task of `service`.
fn script(cluster: &Cluster, transport: Transport, service: &str, text: &str) -> Result<Command> {
    let mut command =
        transport.rnctl(cluster.manager(), &format!("debug {service} --image {IMAGE} sh -c"))?;
    command.arg(text);
    Ok(command)
}

fn started(command: &mut Command) -> Result<Background> {
    let mut client = Background::start(command)?;
    ensure!(client.line()? == "up");
    Ok(client)
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn ensure_removed(cluster: &Cluster) -> Result<()> {
    let left = cluster.host("host2")?.rnctl(&words("ps -aq --filter label=rn.debug.target"))?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

/// The task's server reaps nothing, so it would keep every process that had become its child.
fn ensure_no_trace(cluster: &Cluster) -> Result<()> {
    wait::until("the container is removed", wait::LONG, || ensure_removed(cluster))?;
    let processes = cluster.manager().rnctl(&words("service exec web ps -o pid,stat,comm"))?;
    ensure!(processes.lines().count() == 3, "{processes}");
    Ok(())
}

#[test]
fn debug_sees_the_task_and_passes_streams_and_codes_on() -> Result<()> {
    let cluster = swarm()?;
    let manager = cluster.manager();
    manager.rnctl(&words("service exec -u 0 web touch /only-in-the-task"))?;
    let look = "cat /proc/1/comm; ls /proc/1/root; rn-testd get 127.0.0.1:80; nslookup tasks.web.; exit 7";
    let sent = manager.dir().join("sent");
    fs::write(&sent, many_bytes())?;
    for transport in Transport::ALL {
        let output = script(&cluster, transport, "web.1", look)?.output()?;
        ensure!(output.status.code() == Some(7), "{output:?}");
        for seen in ["rn-testd\n", "only-in-the-task", "slot1", "Name:\ttasks.web"] {
            ensure!(printed(&output).contains(seen), "{seen}: {output:?}");
        }
        ensure_removed(&cluster)?;

        let mut echo = script(&cluster, transport, "-i web", "cat; echo end >&2")?;
        let echo = echo.stdin(fs::File::open(&sent)?).output()?;
        ensure!(echo.stdout == many_bytes() && errors(&echo) == "end\n", "{}", errors(&echo));
    }
    terminal_works(&cluster)?;
    errors_name_their_cause(&cluster)?;
    tcpdump_is_pulled_and_captures(&cluster)?;
    ensure_no_trace(&cluster)
}

fn terminal_works(cluster: &Cluster) -> Result<()> {
    let command = cluster.manager().rnctl_command(&["debug", "-it", "web", "--image", IMAGE, "sh"])?;
    let mut terminal = Terminal::start(command, 31, 97)?;
    let greeting = terminal.read_until("# ")?;
    ensure!(!greeting.contains("job control"), "{greeting}");
    terminal.send("sh -c 'busybox stty size; exec sleep 999'\n")?;
    terminal.read_until("31 97")?;
    terminal.send("\x03")?;
    terminal.read_until("# ")?;
    terminal.send("sleep 999 & exit 3\n")?;
    ensure!(terminal.wait()?.code() == Some(3));
    Ok(())
}

fn errors_name_their_cause(cluster: &Cluster) -> Result<()> {
    let manager = cluster.manager();
    let reader = manager.read_only_socket();
    for (line, code, said) in [
        (format!("debug nothing --image {IMAGE} true"), 125, "no such service or container"),
        (format!("debug web.2 --image {IMAGE} true"), 125, "no running task in slot 2"),
        (format!("debug web --image {IMAGE} missing"), 127, "not found"),
        (format!("debug web --image {IMAGE} /etc"), 126, "directory"),
        ("debug web --pull never --image none:1".to_owned(), 125, "No such image"),
        (format!("-H {reader} debug web --image {IMAGE} true"), 125, "read-only"),
    ] {
        let failure = manager.rnctl_fails(&words(&line))?;
        ensure!(failure.0 == code && failure.1.contains(said), "{line}: {failure:?}");
    }
    ensure_no_trace(cluster)
}

fn tcpdump_is_pulled_and_captures(cluster: &Cluster) -> Result<()> {
    let (manager, worker) = (cluster.manager(), cluster.host("host2")?);
    let dir = tempfile::tempdir()?;
    let [base, tools, root] = ["base.tar", "tools.tar", "root"].map(|name| dir.path().join(name));
    image::build(&base, false)?;
    image::copy_program(&unpacked(&["tcpdump"])?.join("usr/bin/tcpdump"), &root)?;
    run(Command::new("tar").arg("-C").arg(&root).arg("-cf").arg(&tools).arg("."))?;
    let address = SocketAddr::from(([127, 0, 0, 1], 5000));
    let registry = Registry::start(&worker.ns, address, &dir.path().join("registry"), true)?;
    // The command and the user of `debug` take the place of these.
    let config = json!({"Entrypoint": ["false"], "User": "www", "StopSignal": "SIGUSR1"});
    registry.push("tools", "1", &[fs::read(base)?, fs::read(tools)?], &config)?;

    let line =
        format!("debug web --image {} tcpdump -Z root -i lo -U -w - port 80", registry.name("tools:1"));
    let refused = Transport::Unix.rnctl(manager, &line)?.output()?;
    ensure!(refused.status.code() == Some(125), "{refused:?}");
    let login = format!("--node host2 login {address} -u {} -p", USER.0);
    run(Transport::Unix.rnctl(manager, &login)?.arg(USER.1))?;

    let mut capture = Background::start(&mut Transport::Unix.rnctl(manager, &line)?)?;
    let mut magic = [0; 4];
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| capture.stdout.read_exact(&mut magic));
        wait::until("a packet is captured", wait::LONG, || {
            manager.rnctl(&words("service exec web rn-testd get 127.0.0.1:80"))?;
            ensure!(reader.is_finished());
            Ok(())
        })
    })?;
    ensure!(u32::from_ne_bytes(magic) == 0xa1b2_c3d4, "{magic:?}: {:?}", capture.end()?);
    capture.signal(Signal::SIGINT)?;
    let (code, errors) = capture.end()?;
    ensure!(code == Some(0) && errors.contains("captured"), "{code:?}: {errors}");
    Ok(())
}

#[test]
fn debug_container_goes_with_its_client_its_daemon_and_its_task() -> Result<()> {
    let mut cluster = swarm()?;
    let task = cluster.running("web")?.0;
    for (signal, code) in [(Signal::SIGINT, 130), (Signal::SIGTERM, 143), (Signal::SIGHUP, 129)] {
        let mut client = started(&mut script(&cluster, Transport::Unix, "web", STUBBORN)?)?;
        client.signal(signal)?;
        let end = client.end()?;
        ensure!(end == (Some(code), String::new()), "{signal}: {end:?}");
        ensure_removed(&cluster)?;
    }
    for transport in Transport::ALL {
        started(&mut script(&cluster, transport, "web", STUBBORN)?)?.signal(Signal::SIGKILL)?;
        ensure_no_trace(&cluster)?;
    }

    // A terminal sends Ctrl-C to ssh too.
    let mut client = started(script(&cluster, Transport::Ssh, "web", STUBBORN)?.process_group(0))?;
    killpg(Pid::from_raw(client.child.id().try_into()?), Signal::SIGINT)?;
    let end = client.end()?;
    ensure!(end == (Some(130), String::new()), "{end:?}");
    ensure_no_trace(&cluster)?;

    let mut client = started(&mut script(&cluster, Transport::Unix, "web", STUBBORN)?)?;
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    let (code, errors) = client.end()?;
    ensure!(code == Some(125) && errors.contains("was lost"), "{code:?}: {errors}");
    cluster.hosts[1].start()?;
    wait::until("host2 is back", wait::LONG, || cluster.manager().rnctl(&words("--node host2 ps")))?;
    ensure_no_trace(&cluster)?;
    ensure!(cluster.running("web")?.0 == task);

    // Nobody reads the output of the second.
    let mut client = started(&mut script(&cluster, Transport::Unix, "web", STUBBORN)?)?;
    let _blocked = started(&mut script(&cluster, Transport::Unix, "web", "echo up; cat /dev/zero")?)?;
    cluster.update(&words("--force web"))?;
    let (code, errors) = client.end()?;
    ensure!(code == Some(137) && errors.contains("web.1 has ended"), "{code:?}: {errors}");
    ensure_no_trace(&cluster)?;

    // The kernel ends nothing with a container whose process namespace is another's.
    let worker = cluster.host("host2")?;
    let task = cluster.container(worker, "web")?;
    worker.rnctl(&words(&format!("run -d --name guest --pid container:{task} {IMAGE} sleep 999")))?;
    let mut client =
        started(&mut worker.rnctl_command(&["debug", "guest", "--image", IMAGE, "sh", "-c", STUBBORN])?)?;
    worker.rnctl(&words("rm -f guest"))?;
    ensure!(client.end()?.1.contains("guest has ended"));
    ensure_no_trace(&cluster)
}
