//! Docker's socket and data root, on a machine with and without Docker. The daemon has a `/run` and a `/var/lib` of its own.

use std::{
    fs,
    os::unix::{fs::MetadataExt, net::UnixListener},
    process::Command,
};

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, host::binary, image::IMAGE, lan, wait};
use nix::sys::signal::Signal;

/// Mounts its first arguments at `/run` and `/var/lib`, hides this machine's Docker, and runs the rest.
const OWN_MOUNTS: &str = r#"
    for dockerd in /usr/bin/dockerd /usr/sbin/dockerd /usr/local/bin/dockerd; do
        [ ! -e $dockerd ] || mount --bind /dev/null $dockerd
    done
    mount --bind "$1" /run && mount --bind "$2" /var/lib && shift 2 && exec "$@""#;

/// Asks the daemon at `/api.sock` in a container for its name.
fn daemon_in(host: &Host, container: &str) -> Result<String> {
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", container])?;
    let socket = format!("unix:///proc/{pid}/root/api.sock");
    let said =
        lan::run(Command::new(binary("rnctl")?).args(["-H", &socket, "info", "--format", "{{.Name}}"]))?;
    Ok(String::from_utf8(said.stdout)?.trim().to_owned())
}

fn restart(host: &mut Host, flags: &str) -> Result<()> {
    host.stop(Signal::SIGTERM)?;
    host.flags = flags.split_whitespace().map(str::to_owned).collect();
    host.start()
}

#[test]
fn dockers_paths_lead_to_rnd_unless_docker_has_them() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    let [run, lib, bin] = ["run", "lib", "bin"].map(|name| host.dir().join(name));
    [&run, &lib, &bin].into_iter().try_for_each(fs::create_dir)?;
    let (run_dir, lib_dir) = (run.display().to_string(), lib.display().to_string());
    host.wrapper =
        ["unshare", "--mount", "sh", "-c", OWN_MOUNTS, "sh", &run_dir, &lib_dir].map(str::to_owned).into();
    let socket = run.join("docker.sock");
    let rnctl = |host: &Host, line: &str| Client::Rnctl.run(host, line);
    let bind = "--mount type=bind,source=/var/run/docker.sock,target=/api.sock";

    restart(host, "")?;
    ensure!(fs::symlink_metadata(&socket).is_err(), "only the daemon on the default socket creates the link");

    // A Docker that was removed has left its socket behind.
    drop(UnixListener::bind(&socket)?);
    restart(host, "-H unix:///run/rn/rn.sock --group 4711")?;
    let there = fs::metadata(&socket)?;
    ensure!((there.ino(), there.gid()) == (fs::metadata(run.join("rn/rn.sock"))?.ino(), 4711));
    let root = "--mount type=bind,source=/var/lib/docker,target=/docker,readonly";
    let volumes = "--mount type=bind,source=/var/lib/docker/volumes,target=/volumes";
    let logs = "--mount type=bind,source=/var/lib/docker/containers,target=/containers,readonly";
    rnctl(host, "swarm init --advertise-addr 127.0.0.1")?;
    rnctl(host, &format!("service create --name agent {bind} {root} {volumes} {logs} {IMAGE} rn-testd"))?;
    let agent = rnctl(host, "ps -q")?;
    ensure!(daemon_in(host, &agent)? == host.name);
    let script = "echo stored > /data/file; echo logged";
    let id = host.rnctl(&["run", "-d", "-v", "shop:/data", IMAGE, "sh", "-c", script])?;
    wait::until("the agent reads the log", wait::SHORT, || {
        let log = host.exec(&agent, &["cat", &format!("/containers/{id}/{id}-json.log")])?;
        ensure!(log.starts_with(r#"{"log":"logged\n","stream":"stdout""#), "{log}");
        Ok(())
    })?;
    ensure!(
        host.exec(&agent, &["cat", "/volumes/shop/_data/file", "/docker/volumes/shop/_data/file"])?
            == "stored\nstored"
    );
    ensure!(!lib.join("docker").exists(), "a later Docker would take what is there for its own");
    rnctl(host, "swarm leave --force")?;
    host.stop(Signal::SIGTERM)?;
    ensure!(fs::symlink_metadata(&socket).is_err(), "the link goes with the socket");

    // Docker is installed, and then runs.
    fs::write(bin.join("dockerd"), "")?;
    host.env.push(("PATH", format!("{}:{}", std::env::var("PATH")?, bin.display())));
    host.start()?;
    ensure!(fs::symlink_metadata(&socket).is_err());
    Client::Rnctl.fails(host, &format!("run {bind} {IMAGE} true"), "\"docker-paths\": true")?;
    let _docker = UnixListener::bind(&socket)?;
    let dockers = fs::metadata(&socket)?.ino();
    ensure!(rnctl(host, &format!("run {bind} {IMAGE} stat -c %i /api.sock"))? == dockers.to_string());
    restart(host, "-H unix:///run/rn/rn.sock --docker-paths")?;
    rnctl(host, &format!("run -d --name proxy --network none {bind} {IMAGE} rn-testd"))?;
    ensure!(daemon_in(host, "proxy")? == host.name && fs::metadata(&socket)?.ino() == dockers);
    rnctl(host, "rm -f proxy").map(drop)
}
