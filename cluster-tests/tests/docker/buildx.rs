//! `docker build` and `docker compose build` with buildx. `make test-clients` provides these clients.

use std::{
    env, fs,
    io::{self, Read, Write},
    net::Shutdown,
    os::unix::{
        fs::{PermissionsExt, symlink},
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    thread,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::dockerd::Dockerd,
    image::{self, IMAGE},
    lan::run,
    registry::{Registry, self_signed},
    stand_in::{answer, serve},
};
use nix::sys::signal::Signal;
use serde_json::json;

fn find(name: &str) -> Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).map(|dir| dir.join(name)).find(|path| path.exists()).context(name.to_owned())
}

/// Docker's client with its plugins, in a context, and a base image in a registry on the loopback device.
struct Client<'a> {
    host: &'a Host,
    dir: PathBuf,
    registry: Registry,
}

impl<'a> Client<'a> {
    fn new(host: &'a Host) -> Result<Self> {
        let [dir, plugins] = ["context", ".docker/cli-plugins"].map(|name| host.dir().join(name));
        [&dir, &plugins].into_iter().try_for_each(fs::create_dir_all)?;
        symlink(find("docker-compose")?, plugins.join("docker-compose"))?;
        // conda-forge's buildx does not know its own version, and compose refuses it for that.
        let metadata = json!({"SchemaVersion": "0.1.0", "Vendor": "conda-forge", "Version": "v0.17.0"});
        let script = format!(
            "#!/bin/sh\n[ \"$1\" = docker-cli-plugin-metadata ] || exec {} \"$@\"\necho '{metadata}'\n",
            find("docker-buildx")?.display()
        );
        fs::write(plugins.join("docker-buildx"), script)?;
        fs::set_permissions(plugins.join("docker-buildx"), fs::Permissions::from_mode(0o755))?;
        let registry =
            Registry::start(&host.ns, ([127, 0, 0, 1], 5000).into(), &host.dir().join("registry"), false)?;
        host.rnctl(&["tag", IMAGE, &registry.name("base")])?;
        host.rnctl(&["push", &registry.name("base")])?;
        Ok(Self { host, dir, registry })
    }

    fn docker(&self, line: &str) -> Result<String> {
        let mut command = self.host.docker_command(&Vec::from_iter(line.split(' ')));
        command.env_remove("DOCKER_BUILDKIT").env("DOCKER_CONFIG", self.host.dir().join(".docker"));
        Ok(String::from_utf8(run(command.current_dir(&self.dir))?.stdout)?.trim().to_owned())
    }

    /// Builds an image in which the script has run, and returns what it has printed.
    fn step(&self, flags: &str, script: &str) -> Result<String> {
        let base = self.registry.name("base");
        fs::write(self.dir.join("Dockerfile"), format!("FROM {base}\nRUN ({script}) >/made\nCMD cat /made"))?;
        self.host.rnctl(&["run", "--rm", &self.docker(&format!("build {flags} ."))?])
    }

    /// What works with any BuildKit.
    fn builds_pushes_and_prunes(&self) -> Result<()> {
        let (host, base, app) = (self.host, self.registry.name("base"), self.registry.name("app"));
        let steps = "RUN --mount=type=secret,id=token cat /run/secrets/token >/made\nCMD cat /made";
        fs::write(self.dir.join("Dockerfile"), format!("FROM {base}\n{steps}"))?;
        fs::write(self.dir.join("token"), "hush")?;
        let secret = "--secret id=token,src=token";
        ensure!(host.rnctl(&["run", "--rm", &self.docker(&format!("build -q {secret} ."))?])? == "hush");
        self.docker(&format!("build {secret} --push -t {app} ."))?;
        ensure!(
            host.rnctl(&["run", "--rm", &app])? == "hush"
                && host.rnctl(&["pull", &app])?.contains("up to date")
        );
        self.docker(&format!("build {secret} --output out ."))?;
        ensure!(fs::read_to_string(self.dir.join("out/made"))? == "hush");
        ensure!(
            self.step("-q --add-host=machine:host-gateway", "grep machine /etc/hosts")?
                .starts_with("172.17.0.1")
        );

        let service = |word| {
            format!(
                "{{build: {{dockerfile_inline: \"FROM {base}\\nRUN echo {word} >/made\"}}, command: cat /made}}"
            )
        };
        fs::write(
            self.dir.join("compose.yml"),
            format!("services: {{a: {}, b: {}}}", service("first"), service("second")),
        )?;
        let said = self.docker("compose up --build")?;
        ensure!(said.contains("first") && said.contains("second"), "{said}");

        let random = || self.step("-q", "cat /proc/sys/kernel/random/uuid");
        let cached = random()?;
        host.rnctl(&["system", "prune", "--force", "--filter=until=1h"])?;
        ensure!(random()? == cached, "a recent step was pruned");
        host.rnctl(&["system", "prune", "--force"])?;
        ensure!(random()? != cached, "the cache was not pruned");
        ensure!(self.docker("builder prune -af")?.contains("Total"));
        Ok(())
    }
}

/// Lets a socket lead to the BuildKit within a dockerd, as if that were a `buildkitd`.
fn expose_buildkit(dockerd: &Dockerd, socket: &Path) -> Result<()> {
    let (listener, api) = (UnixListener::bind(socket)?, dockerd.dir().join("sock"));
    let pass = |mut from: UnixStream, mut to: UnixStream| {
        thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)))
    };
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, mut server) = (listener.accept()?.0, UnixStream::connect(&api)?);
            server.write_all(
                b"POST /grpc HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n",
            )?;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                server.read_exact(&mut byte)?;
                head.extend(byte);
            }
            pass(client.try_clone()?, server.try_clone()?);
            pass(server, client);
        }
    });
    Ok(())
}

/// With containerd's store, dockerd's BuildKit has the exporters of a `buildkitd`.
#[test]
#[ignore = "needs docker-compose 2 or later and docker-buildx 0.17 or later on the PATH"]
fn running_buildkit_builds_into_the_store() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let client = Client::new(host)?;
    let refusal = format!("{:?}", client.step("-q", "true").unwrap_err());
    ensure!(refusal.contains("DOCKER_BUILDKIT=0"), "{refusal}");

    let settings = host.dir().join("dockerd.json");
    fs::write(
        &settings,
        json!({"features": {"containerd-snapshotter": true}, "host-gateway-ip": "192.0.2.9"}).to_string(),
    )?;
    let flags = ["--bip=172.30.0.1/24", "--iptables=false", &format!("--config-file={}", settings.display())];
    let dockerd = Dockerd::of_suite("trixie", host, &flags)?;
    let run_dir = host.exec_root().join("buildkit");
    fs::create_dir_all(&run_dir)?;
    expose_buildkit(&dockerd, &run_dir.join("buildkitd.sock"))?;
    client.builds_pushes_and_prunes()
}

/// Neither Debian nor conda-forge has a `buildkitd`, so the image is made of the machine's.
#[test]
#[ignore = "needs buildkitd on the PATH too"]
fn buildkit_container_has_the_machines_certificates_and_isolates_steps() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    let [root, etc, work] = ["buildkit", "etc", "work"].map(|name| host.dir().join(name));
    [&root, &etc, &work].into_iter().try_for_each(fs::create_dir_all)?;
    let script = format!(
        "mount -t overlay overlay -o lowerdir=/etc,upperdir={},workdir={} /etc && exec \"$@\"",
        etc.display(),
        work.display()
    );
    host.stop(Signal::SIGTERM)?;
    host.wrapper = ["unshare", "--mount", "sh", "-c", &script, "sh"].map(str::to_owned).into();
    host.start()?;
    image::copy_program(&find("runc")?, &root)?;
    fs::copy(find("buildkitd")?, root.join("bin/buildkitd"))?;
    fs::write(
        root.join("Dockerfile"),
        format!("FROM {IMAGE}\nCOPY . /\nVOLUME /var/lib/buildkit\nENTRYPOINT [\"buildkitd\"]"),
    )?;
    host.rnctl(&["build", "-t", "moby/buildkit:buildx-stable-1", root.to_str().unwrap()])?;
    Client::new(host)?.step("-q", "true")?;
    // The container outlives the daemon that has started it.
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    fs::remove_dir_all(host.dir().join(".docker"))?;
    let client = Client::new(host)?;
    client.builds_pushes_and_prunes()?;

    let local = serve(host, |_, _| answer("200 OK", "the machine"))?;
    let ask = format!("wget -qO- http://{local}/ || echo refused");
    ensure!(client.step("-q", &ask)? == "refused");
    ensure!(client.step("-q --network=host", &ask)? == "the machine");
    let outside = cluster_tests::lan::url_host(host.v4());
    ensure!(
        client
            .step("-q", &format!("ping -c1 {outside} >/dev/null && ip route"))?
            .contains("default via 172.17.0.1")
    );

    let (certificate, key) = self_signed(&host.v4().to_string())?;
    let [certificate_file, key_file] = ["registry.crt", "registry.key"].map(|name| host.dir().join(name));
    fs::write(&certificate_file, certificate.pem())?;
    fs::write(&key_file, key.serialize_pem())?;
    let tls = json!({"http": {"tls": {"certificate": certificate_file, "key": key_file}}});
    let private = Registry::configured(&host.ns, host.at(5001)[0], &host.dir().join("registry"), tls)?;
    fs::write(client.dir.join("Dockerfile"), format!("FROM {}", private.name("base")))?;
    let daemons_etc = PathBuf::from(format!("/proc/{}/root/etc", host.pid().context("no daemon")?));
    for place in
        [format!("docker/certs.d/{}/ca.crt", private.addr), "ssl/certs/ca-certificates.crt".to_owned()]
    {
        let refusal = format!("{:?}", client.docker("build --pull .").unwrap_err());
        ensure!(refusal.contains("x509"), "{refusal}");
        let place = daemons_etc.join(place);
        fs::create_dir_all(place.parent().unwrap())?;
        fs::write(&place, certificate.pem())?;
        client.docker("build --pull .")?;
        fs::remove_file(place)?;
    }

    host.rnctl(&["stop", "rn-buildkit"])?;
    host.rnctl(&["system", "prune", "--force"])?;
    ensure!(!host.rnctl(&["volume", "ls", "-q"])?.contains("rn-buildkit"));
    Ok(())
}
