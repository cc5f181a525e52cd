//! Stores what a released version writes, for [`frozen`](super::frozen) and the tests of `shim-wire`. Existing files are never
//! overwritten, so this only does something for a new line in `data/releases`.
//!
//! The machine is a worker of a swarm. Its image has no programs: containers mount the busybox of the test's machine.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::{fd::AsRawFd, unix::net::UnixStream},
    path::Path,
    process::Command,
};

use anyhow::{Result, ensure};
use cluster_tests::{Host, lan::run, wait};
use nix::sys::signal::Signal;

use super::{
    release::Release,
    stock::{Released, rnctl, rnctl_with},
};

const BUSYBOX: &str = "--mount type=bind,src=/bin/busybox,dst=/bin/busybox,readonly";
const RUN: &str = "frozen:1 /bin/busybox sh -c";

/// Adds a line to a file in the writable layer and in two volumes, and prints those and one of the image.
const COUNT: &str = "for f in /written /named/file /anonymous/file; do echo $f >>$f; done; \
                     /bin/busybox cat /motd /written /named/file /anonymous/file; exit 3";
const SERVE: &str = "exec /bin/busybox httpd -f -p 80 -h /";
const TALK: &str = "trap 'echo out; echo err >&2; exit 3' TERM; echo ready; /bin/busybox sleep 1000 & wait";

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn a_new_release_is_frozen() -> Result<()> {
    Release::chosen().filter(|release| !release.frozen_root().exists()).try_for_each(freeze)
}

fn freeze(release: Release) -> Result<()> {
    let mut released = Released::daemons(release, 2)?;
    let cluster = &mut released.cluster;
    cluster.form(1)?;
    let (manager, host) = (&cluster.hosts[0], &cluster.hosts[1]);
    import(host)?;
    rnctl(manager, "network create -d overlay --attachable --subnet 10.9.0.0/24 app")?;
    let service =
        "service create -d --name web --network app --publish 8080:80 --constraint node.role==worker";
    let mounts = format!("{BUSYBOX} --mount type=volume,src=of-task,dst=/data");
    rnctl_with(manager, &format!("{service} --restart-delay 100ms -e OF=task {mounts} {RUN}"), SERVE)?;
    cluster.wait_running("web", 1)?;

    let options =
        format!("--network host -e A=b -l c=d --memory 64m -v named:/named -v /anonymous {BUSYBOX}");
    rnctl_with(host, &format!("run -d --name ended {options} {RUN}"), COUNT)?;
    rnctl(host, "wait ended")?;
    rnctl_with(host, &format!("create --name created --network host {BUSYBOX} {RUN}"), "echo first")?;
    rnctl_with(host, &format!("run -d --name member --network app -p 8081:80 {BUSYBOX} {RUN}"), SERVE)?;
    let mut objects = vec!["image frozen:1", "container ended", "container created", "container member"];
    if release.format > 1 {
        rnctl(
            host,
            "network create --subnet 10.8.0.0/24 --label e=f -o com.docker.network.driver.mtu=1400 lan",
        )?;
        rnctl(host, "volume create --label g=h -o type=tmpfs -o device=tmpfs -o o=size=1m mounted")?;
        let options = "--network lan --ip 10.8.0.7 --network-alias other -p 8082:80 -v mounted:/mounted";
        rnctl_with(
            host,
            &format!("run -d --name bridged --restart always {options} {BUSYBOX} {RUN}"),
            SERVE,
        )?;
        objects.extend([
            "network lan",
            "network bridge",
            "volume mounted",
            "volume named",
            "container bridged",
        ]);
    }
    talk(host, release)?;
    rnctl(manager, "wait --converged --timeout 60s")?;
    fs::write(host.dir().join("shown.json"), serde_json::to_vec_pretty(&release.shown(host, objects)?)?)?;

    let host = &mut cluster.hosts[1];
    host.stop(Signal::SIGTERM)?;
    fs::create_dir_all(release.frozen_root().parent().expect("a directory"))?;
    let mut tar = Command::new("tar");
    tar.args(["--numeric-owner", "--sort=name", "--xattrs", "-czf"]).arg(release.frozen_root());
    run(tar.arg("-C").arg(host.dir()).args(["shown.json", "data"])).map(drop)
}

fn import(host: &Host) -> Result<()> {
    let (root, archive) = (host.dir().join("image"), host.dir().join("image.tar"));
    fs::create_dir(&root)?;
    fs::write(root.join("motd"), "of the image\n")?;
    run(Command::new("tar").arg("-cf").arg(&archive).arg("-C").arg(&root).arg("."))?;
    host.rnctl(&["import", "--change", "ENV OF=image", &archive.display().to_string(), "frozen:1"])?;
    rnctl(host, "tag frozen:1 frozen:other").map(drop)
}

/// Notes what a shim answers to each request that it knows, and its files after the end of its container.
fn talk(host: &Host, release: Release) -> Result<()> {
    let id = rnctl_with(host, &format!("run -d --name talker --network host {BUSYBOX} {RUN}"), TALK)?;
    wait::until("it listens to signals", wait::SHORT, || {
        ensure!(rnctl(host, "logs talker")? == "ready");
        Ok(())
    })?;
    // The path is too long for a socket's address.
    let run_dir = fs::File::open(host.exec_root().join("containers").join(&id))?;
    let socket = format!("/proc/self/fd/{}/shim.sock", run_dir.as_raw_fd());
    let mut lines = String::new();
    let mut ask = |request: &str| -> Result<BufReader<UnixStream>> {
        let mut stream = BufReader::new(UnixStream::connect(&socket)?);
        stream.get_mut().write_all(format!("{request}\n").as_bytes())?;
        lines += &format!("> {request}\n< ");
        stream.read_line(&mut lines)?;
        Ok(stream)
    };
    ask(r#"{"do":"start"}"#)?;
    for verb in ["park", "unpark", "forget"] {
        ask(&format!(r#"{{"do":"{verb}","name":"set"}}"#))?;
    }
    let attached = (release.format > 1).then(|| ask(r#"{"do":"attach","stdin":false}"#)).transpose()?;
    let mut watching = ask(r#"{"do":"watch"}"#)?;
    ask(r#"{"do":"signal","signal":15}"#)?;
    lines += "< ";
    watching.read_line(&mut lines)?;

    let to = release.frozen_shim();
    fs::create_dir_all(&to)?;
    let keep = |name: &str, bytes: &[u8]| match to.join(name) {
        path if Path::exists(&path) => Ok(()),
        path => fs::write(path, bytes),
    };
    keep("socket.txt", lines.as_bytes())?;
    if let Some(mut attached) = attached {
        let mut frames = Vec::new();
        attached.read_to_end(&mut frames)?;
        keep("frames.bin", &frames)?;
    }
    let dir = host.data_root().join("containers").join(&id);
    for name in ["shim.json", "exit.json"] {
        keep(name, &fs::read(dir.join(name))?)?;
    }
    keep(
        "log.json",
        &fs::read(dir.join("log.json")).or_else(|_| fs::read(dir.join(format!("{id}-json.log"))))?,
    )?;
    rnctl(host, "wait talker")?;
    rnctl(host, "rm talker").map(drop)
}
