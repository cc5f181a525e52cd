//! The operator's way into a task on another node: `forward` and `debug`.

mod debug;
mod forward;

use std::{
    env, fs,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    process::{Child, ChildStdout, Command, Output, Stdio},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, host::binary, lan::run};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const CERTIFICATES: &str = "
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $new -subj /CN=ca -keyout ca.key -out ca.pem
    $new -subj /CN=rn -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:false \
        -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem";

/// How a client reaches the manager.
#[derive(Debug, Clone, Copy)]
enum Transport {
    Unix,
    Tls,
    Ssh,
}

impl Transport {
    const ALL: [Self; 3] = [Self::Unix, Self::Tls, Self::Ssh];

    /// `rnctl` on the manager's host, with the words of `line`.
    fn rnctl(self, manager: &Host, line: &str) -> Result<Command> {
        let mut command = manager.ns.command(binary("rnctl")?);
        command.env("RN_CONFIG", manager.dir().join("client")).stdin(Stdio::null());
        match self {
            Self::Unix => command.args(["-H", &manager.socket()]),
            Self::Tls => command.args(tls_flags(manager)),
            Self::Ssh => command
                .env("PATH", format!("{}:{}", manager.dir().display(), env::var("PATH")?))
                .args(["-H", "ssh://localhost"]),
        };
        command.args(words(line));
        Ok(command)
    }
}

fn tls_flags(host: &Host) -> [String; 5] {
    let file = |flag: &str, name: &str| format!("--{flag}={}", host.dir().join(name).display());
    let address = "--host=tcp://127.0.0.1:2376".to_owned();
    [
        address,
        "--tlsverify".into(),
        file("tlscacert", "ca.pem"),
        file("tlscert", "cert.pem"),
        file("tlskey", "key.pem"),
    ]
}

/// A manager that has all transports, and a worker. The service `web` runs on the worker, and lets nobody call it.
fn swarm() -> Result<Cluster> {
    let mut cluster = Cluster::without_swarm(2)?;
    let manager = &mut cluster.hosts[0];
    run(Command::new("sh").args(["-ec", CERTIFICATES]).current_dir(manager.dir()))?;
    // Stands in for ssh: it runs here what would run on the other machine.
    let ssh = manager.dir().join("ssh");
    let rnctl = binary("rnctl")?;
    fs::write(
        &ssh,
        format!("#!/bin/sh\nexec '{}' -H '{}' system dial-stdio\n", rnctl.display(), manager.socket()),
    )?;
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o700))?;
    manager.stop(Signal::SIGTERM)?;
    let flags = tls_flags(manager);
    manager.flags.extend(flags);
    manager.start()?;
    cluster.form(1)?;
    cluster.manager().rnctl(&words("network create -d overlay app"))?;
    cluster.service(&words(
        "--name web --network app --allow-from nobody --isolate --user www --constraint node.hostname==host2 \
         --hostname slot{{.Task.Slot}} --restart-delay 0s",
    ))?;
    cluster.wait_running("web", 1)?;
    Ok(cluster)
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// A client in the background, which is killed when this is dropped.
struct Background {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Background {
    fn start(command: &mut Command) -> Result<Self> {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let stdout = BufReader::new(child.stdout.take().context("no output")?);
        Ok(Self { child, stdout })
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        ensure!(!line.is_empty(), "the client has ended: {:?}", self.end()?);
        Ok(line.trim_end().to_owned())
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().try_into()?), signal)?)
    }

    /// Waits for its end. Returns its exit code and standard error.
    fn end(&mut self) -> Result<(Option<i32>, String)> {
        std::io::copy(&mut self.stdout, &mut std::io::sink())?;
        let errors = std::io::read_to_string(self.child.stderr.take().context("it has ended before")?)?;
        Ok((self.child.wait()?.code(), errors))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// More than all buffers on the way hold, with every value of a byte.
fn many_bytes() -> Vec<u8> {
    (0..=255).chain(0..=250).cycle().take(12 << 20).collect()
}
