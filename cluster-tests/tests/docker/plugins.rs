//! Managed plugins: Debian's rclone, packaged and pushed by dockerd.

use std::{fs, net::SocketAddr, os::unix::fs::symlink};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    bench::{dockerd::Dockerd, packages::unpacked},
    docker::CLIENT,
    image::{self, IMAGE},
    registry::Registry,
    wait,
};
use nix::sys::signal::Signal;
use serde_json::json;
use skip::Need;

#[test]
fn rclone_is_installed_serves_volumes_and_starts_before_its_users() -> Result<()> {
    if skip::unless(&[CLIENT, Need::Tool { program: "fusermount3", package: "fuse3" }]) {
        return Ok(());
    }
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    let (package, remote) = (host.dir().join("package"), host.dir().join("remote"));
    let root = package.join("rootfs");
    image::copy_program(&unpacked(&["rclone"])?.join("usr/bin/rclone"), &root)?;
    image::copy_program("/usr/bin/fusermount3".as_ref(), &root)?;
    symlink("fusermount3", root.join("bin/fusermount"))?;
    for dir in [&remote, &root.join("etc"), &root.join("remote"), &root.join("state")] {
        fs::create_dir_all(dir)?;
    }
    let config = json!({
        "description": "rclone",
        "interface": {"socket": "rclone.sock", "types": ["docker.volumedriver/1.0"]},
        "entrypoint": ["/bin/rclone", "serve", "docker", "--base-dir=/mnt", "--cache-dir=/state", "--config=/state/conf"],
        "env": [{"name": "PATH", "value": "/bin"}, {"name": "RCLONE_VERBOSE", "value": "0", "settable": ["value"]}],
        "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/fuse"}]},
        "network": {"type": "host"},
        "mounts": [{"name": "remote", "source": "/nowhere", "destination": "/remote", "type": "bind", "options": ["rbind"], "settable": ["source"]},
                   {"source": "/var/lib/docker/plugins/rn-test", "destination": "/state", "type": "bind", "options": ["rbind"]}],
        "propagatedMount": "/mnt",
    });
    fs::write(package.join("config.json"), config.to_string())?;
    let registry = Registry::start(
        &host.ns,
        SocketAddr::from(([127, 0, 0, 1], 5000)),
        &host.dir().join("registry"),
        false,
    )?;
    let name = registry.name("rclone:1");
    let dockerd = Dockerd::within(host.ns.clone(), &["--bridge=none", "--iptables=false"])?;
    dockerd.run(&format!("plugin create {name} {}", package.display()))?;
    dockerd.run(&format!("plugin push {name}"))?;
    drop(dockerd);

    let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
    let docker = |host: &cluster_tests::Host, line: &str| {
        host.docker(&Vec::from_iter(words(line).iter().map(String::as_str)))
    };
    docker(host, &format!("plugin install --grant-all-permissions --disable --alias rclone {name}"))?;
    host.docker_says(&["plugin", "enable", "rclone"], 1, &["/nowhere"])?;
    docker(host, &format!("plugin set rclone remote.source={} RCLONE_VERBOSE=1", remote.display()))?;
    docker(host, "plugin enable rclone")?;
    ensure!(host.rnctl(&["plugin", "ls", "--format", "{{.Name}} {{.Enabled}}"])? == "rclone:latest true");
    ensure!(
        docker(host, "ps -aq")?.is_empty() && docker(host, "images -q")?.lines().count() == 1,
        "its container or image shows"
    );

    fs::write(remote.join("note"), "from afar")?;
    docker(host, "volume create -d rclone -o type=local -o path=/remote far")?;
    docker(
        host,
        &format!("run -d --name user --restart always --network none -v far:/far {IMAGE} /bin/rn-testd"),
    )?;
    let reads = |host: &cluster_tests::Host| {
        wait::until("the container reads the remote", wait::LONG, || {
            ensure!(host.exec("user", &["cat", "/far/note"])? == "from afar");
            Ok(())
        })
    };
    reads(host)?;
    ensure!(host.data_root().join("managed-plugins/state/rn-test/docker-plugin.state").exists());
    host.docker_says(&["plugin", "disable", "rclone"], 1, &["in use"])?;
    host.stop(Signal::SIGKILL)?;
    host.start()?;
    reads(host)?;
    host.reboot()?;
    reads(host)?;

    docker(host, "rm -f user")?;
    wait::until("the plugin is free", wait::SHORT, || docker(host, "plugin disable rclone"))?;
    let _again = Registry::start(
        &host.ns,
        SocketAddr::from(([127, 0, 0, 1], 5001)),
        &host.dir().join("registry"),
        false,
    )?;
    docker(
        host,
        "plugin upgrade --grant-all-permissions --skip-remote-check rclone 127.0.0.1:5001/rclone:1",
    )?;
    ensure!(docker(host, "plugin inspect -f {{.Settings.Env}} rclone")?.contains("RCLONE_VERBOSE=1"));
    docker(host, "plugin rm rclone")?;
    ensure!(
        docker(host, "plugin ls -q")?.is_empty() && fs::read_to_string(remote.join("note"))? == "from afar"
    );
    Ok(())
}
