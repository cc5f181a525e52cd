//! Debian's `dockerd`, as a baseline or as another daemon on the same machine. It is unpacked but not installed.
//! `RN_DOCKERD_SUITE=trixie` takes it from that release of Debian.

use std::{
    ffi::OsStr,
    os::unix::net::UnixStream,
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

use super::packages::{search_path, unpacked, unpacked_from};
use crate::{
    host::{Host, append, binary, sweep},
    image::{self, IMAGE},
    lan::{Namespace, run},
    wait,
};

/// A running `dockerd`.
pub struct Dockerd {
    /// The network namespace in which it runs.
    pub ns: Arc<Namespace>,
    dir: TempDir,
    path: String,
    launch: Command,
    child: Child,
}

impl Dockerd {
    /// Starts a `dockerd` in a new network namespace, with its usual bridge and firewall rules.
    ///
    /// # Errors
    /// The package cannot be downloaded, or the daemon does not start.
    pub fn start() -> Result<Self> {
        Self::within(Arc::new(Namespace::new("dockerd")?), &[])
    }

    /// Starts a `dockerd` in an existing network namespace.
    ///
    /// # Errors
    /// See [`Dockerd::start`].
    pub fn within(ns: Arc<Namespace>, flags: &[&str]) -> Result<Self> {
        Self::named("dockerd", ns, flags, chosen_suite().as_deref())
    }

    /// Starts a `dockerd` on a host, under its name.
    ///
    /// # Errors
    /// See [`Dockerd::start`].
    pub fn beside(host: &Host) -> Result<Self> {
        Self::beside_with(host, &[])
    }

    /// The same with these flags.
    ///
    /// # Errors
    /// See [`Dockerd::start`].
    pub fn beside_with(host: &Host, flags: &[&str]) -> Result<Self> {
        Self::named(&host.name, host.ns.clone(), flags, chosen_suite().as_deref())
    }

    /// The same from this release of Debian.
    ///
    /// # Errors
    /// See [`Dockerd::start`].
    pub fn of_suite(suite: &str, host: &Host, flags: &[&str]) -> Result<Self> {
        Self::named(&host.name, host.ns.clone(), flags, Some(suite))
    }

    fn named(hostname: &str, ns: Arc<Namespace>, flags: &[&str], suite: Option<&str>) -> Result<Self> {
        let path = search_path(&match suite {
            // Debian 13's runc needs a newer C library than Debian 12 has, so that is the machine's own.
            Some(suite) => unpacked_from(suite, &["docker.io", "docker-cli", "containerd"])?,
            None => unpacked(&["docker.io", "containerd", "runc"])?,
        })?;
        let dir = tempfile::tempdir()?;
        let file = |name: &str| dir.path().join(name).display().to_string();
        let log = append(&dir.path().join("log"))?;
        let mut launch = ns.command("unshare");
        launch
            .args(["--uts", "sh", "-c", r#"hostname "$0" && exec dockerd "$@""#, hostname])
            .env("PATH", &path)
            .args(["--data-root", &file("data"), "--exec-root", &file("exec"), "--pidfile", &file("pid")])
            .args(["-H", &format!("unix://{}", file("sock"))])
            .args(flags)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = launch.spawn().context("dockerd")?;
        let daemon = Self { ns, dir, path, launch, child };
        daemon.await_answer()?;
        Ok(daemon)
    }

    fn await_answer(&self) -> Result<()> {
        wait::until("dockerd answers", wait::LONG, || self.docker(&["version"]).map(drop))
    }

    /// Ends the daemon, which stops its containers.
    pub fn stop(&mut self) -> Result<()> {
        // The pid of one that has been waited for may be another process's.
        if self.child.try_wait()?.is_none() {
            kill(Pid::from_raw(self.pid()?), Signal::SIGTERM)?;
            self.child.wait()?;
        }
        Ok(())
    }

    /// Starts it again after [`Dockerd::stop`].
    pub fn restart(&mut self) -> Result<()> {
        self.child = self.launch.spawn().context("dockerd")?;
        self.await_answer()
    }

    /// The directory of its files, which identifies its processes.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A connection to its socket.
    pub fn connect(&self) -> Result<UnixStream> {
        Ok(UnixStream::connect(self.dir.path().join("sock"))?)
    }

    /// The daemon's pid.
    pub fn pid(&self) -> Result<i32> {
        Ok(i32::try_from(self.child.id())?)
    }

    /// The `docker` client, connected to this daemon.
    pub fn command(&self, args: &[&str]) -> Command {
        self.client("docker", args)
    }

    /// Another client, such as buildx.
    pub fn client(&self, program: impl AsRef<OsStr>, args: &[&str]) -> Command {
        let mut command = self.ns.command(program);
        command
            .env("PATH", &self.path)
            .env("DOCKER_HOST", format!("unix://{}", self.dir.path().join("sock").display()))
            .env("HOME", self.dir.path())
            .args(args)
            .stdin(Stdio::null());
        command
    }

    /// `rnctl`, connected to this daemon.
    pub fn rnctl_command(&self, args: &[&str]) -> Result<Command> {
        let mut command = self.ns.command(binary("rnctl")?);
        command
            .args(["-H", &format!("unix://{}", self.dir.path().join("sock").display())])
            .env("HOME", self.dir.path())
            .args(args)
            .stdin(Stdio::null());
        Ok(command)
    }

    /// Runs the `docker` client, which must succeed.
    pub fn docker(&self, args: &[&str]) -> Result<String> {
        let output = self.command(args).output().context("docker")?;
        let text = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        ensure!(
            output.status.success(),
            "docker {}: {text}{}",
            args.join(" "),
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(text)
    }

    /// Like [`Dockerd::docker`], with arguments that are separated by spaces.
    pub fn run(&self, line: &str) -> Result<String> {
        self.docker(&Vec::from_iter(line.split_whitespace()))
    }

    /// Imports the test image.
    pub fn import(&self) -> Result<()> {
        let archive = self.dir.path().join("testweb.tar");
        image::build(&archive, true)?;
        self.docker(&["import", &archive.display().to_string(), IMAGE]).map(drop)
    }
}

fn chosen_suite() -> Option<String> {
    std::env::var("RN_DOCKERD_SUITE").ok()
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        // Its swarm would replace the containers.
        drop(self.docker(&["swarm", "leave", "--force"]));
        if let Ok(ids) = self.docker(&["ps", "-aq"])
            && !ids.is_empty()
        {
            let mut args = vec!["rm", "-f"];
            args.extend(ids.lines());
            drop(self.docker(&args));
        }
        drop(self.stop());
        // The daemon leaves mounts in its directory, whose contents must not be deleted with it. Late shims may take a
        // moment to end.
        drop(wait::until("its folder is free", Duration::from_secs(5), || {
            sweep(self.dir.path());
            run(Command::new("rm").args(["-rf", "--one-file-system"]).arg(self.dir.path())).map(drop)
        }));
    }
}
