//! A swarm of a released version, with one of everything that it can store and run.

use std::{collections::BTreeMap, fs};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, image::IMAGE, wait};
use tempfile::TempDir;

use super::{release::Release, shown::Shown};

/// Runs `rnctl` with the words of this line.
pub fn rnctl(host: &Host, line: &str) -> Result<String> {
    host.rnctl(&line.split_whitespace().collect::<Vec<_>>())
}

/// The same with one more argument, which may have spaces.
pub fn rnctl_with(host: &Host, line: &str, last: &str) -> Result<String> {
    host.rnctl(&line.split_whitespace().chain([last]).collect::<Vec<_>>())
}

/// Hosts that have started with a released version.
pub struct Released {
    pub cluster: Cluster,
    pub release: Release,
    // Dropped after the hosts.
    dir: TempDir,
}

/// The hosts with containers by hand: a manager and the worker.
pub const BY_HAND: [usize; 2] = [0, 3];
/// Each of them publishes it for a container on a local bridge.
pub const BRIDGED_PORT: u16 = 9081;

/// The service that is updated again and again.
pub const MOVING: &str = "moving";

/// It is in other maps of the mesh's table than a plain port. There is none with `affinity`: with that, the released versions
/// hold up the kernel, which all hosts share, for a minute at each change of the tasks.
const PORT_OF_INTERFACE: &str = "-p published=8083,target=80,interface=eth0";

/// Writes a line to the writable layer and to each volume, at the first start only.
const MARK: &str =
    "[ -e /marked ] || for f in /marked /named/mark /anonymous/mark; do echo $$ $(date) >$f; done";

/// Lookups wait longer than the usual 10 s, since an upgrade test keeps a daemon stopped for a whole election.
const PATIENT_RESOLVER: &str = "export RES_OPTIONS=attempts:5";

/// A script that serves, with a client in the background for each name, which logs whether its requests are answered.
pub fn asking(names: &str) -> String {
    format!(
        "for name in {names}; do while sleep 0.5; do \
         if said=$(rn-testd get $name:80 2>&1); then echo answered; else echo failed $(date) $name $said; fi; \
         done & done; exec rn-testd"
    )
}

const STACK: &str = "
services:
  front:
    image: testweb:1
    command: [rn-testd]
    ports: ['8082:80']
    networks: [default, app]
    secrets: [key]
    configs: [page]
    volumes: ['data:/data']
    deploy: {mode: global}
networks: {app: {external: true}}
volumes: {data: {}}
secrets: {key: {file: ./key}}
configs: {page: {file: ./page}}
";

/// A container's output, from its files: released daemons do not show what later shims write in Docker's form.
fn logged(host: &Host, container: &str) -> Result<String> {
    let id = host.rnctl(&["inspect", "--format", "{{.Id}}", container])?;
    let mut lines = Vec::new();
    for (file, field) in [("log.json".to_owned(), "l"), (format!("{id}-json.log"), "log")] {
        let text = std::fs::read_to_string(host.data_root().join("containers").join(&id).join(file));
        for record in text.unwrap_or_default().lines().flat_map(serde_json::from_str::<serde_json::Value>) {
            lines.extend(record[field].as_str().map(|line| line.trim_end().to_owned()));
        }
    }
    Ok(lines.join("\n"))
}

impl Released {
    /// Starts `n` daemons that are in no swarm.
    pub fn daemons(release: Release, n: usize) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("rn-test-").tempdir()?;
        let mut released = Self { cluster: Cluster::daemons(0)?, release, dir };
        for k in 1..=n {
            let mut host = Host::new(&released.cluster.lan, released.dir.path(), &format!("host{k}"))?;
            host.release = Some(release.programs()?);
            host.start()?;
            released.cluster.hosts.push(host);
        }
        Ok(released)
    }

    /// Three managers and a worker, with everything running.
    pub fn stocked(release: Release) -> Result<Self> {
        let released = Self::daemons(release, 4)?;
        let cluster = &released.cluster;
        cluster.form(3)?;
        cluster.import()?;
        let manager = cluster.manager();
        rnctl(manager, "node update --label-add rack=2 host4")?;
        rnctl(manager, "network create -d overlay --attachable --subnet 10.6.0.0/24 --label a=b app")?;
        let create = "service create -d --network app --restart-delay 100ms --name";
        let volume = "--mount type=volume,src=of-web,dst=/data";
        let ports = if release.format > 1 { PORT_OF_INTERFACE } else { "" };
        rnctl(
            manager,
            &format!("{create} web --replicas 2 -p 8080:80 {ports} -e A=b -l c=d {volume} {IMAGE} rn-testd"),
        )?;
        // The first release takes a task without a health check as ready before it listens.
        let health = "--health-interval 10s --health-start-period 60s --health-start-interval 200ms";
        let update = "--update-order start-first --update-monitor 200ms";
        let mut moving: Vec<&str> =
            [create, MOVING, "-p 8081:80", health, update].iter().flat_map(|s| s.split(' ')).collect();
        moving.extend(["--health-cmd", "rn-testd get 127.0.0.1:80", IMAGE, "rn-testd"]);
        manager.rnctl(&moving)?;
        cluster.wait_running("web", 2)?;
        cluster.wait_running(MOVING, 1)?;

        for host in BY_HAND.map(|k| &cluster.hosts[k]) {
            let run = "run -d --restart always -v /anonymous --name";
            let overlaid = format!("{run} overlaid-{} --network app -p 9080:80 -v first:/named", host.name);
            let overlaid = format!("{overlaid} --ip 10.6.0.{}", 200 + host.port.v4.octets()[3]);
            let script = format!("{MARK}; {PATIENT_RESOLVER}; {}", asking("web"));
            rnctl_with(host, &format!("{overlaid} {IMAGE} sh -c"), &script)?;
            // Release 0.1 answers with an error if the container ends before its start is reported.
            let ended = format!("run -d --name ended --network host {IMAGE} sh -c");
            let started = rnctl_with(host, &ended, "echo last; exit 3");
            ensure!(rnctl(host, "wait ended")? == "3", "{started:?}");
            if release.format > 1 {
                rnctl(host, "network create --subnet 10.8.0.0/24 --label e=f lan")?;
                rnctl(host, "volume create --label g=h second")?;
                let bridged = format!("{run} bridged --network lan -p {BRIDGED_PORT}:80 -v second:/named");
                rnctl_with(host, &format!("{bridged} {IMAGE} sh -c"), &format!("{MARK}; exec rn-testd"))?;
            }
        }
        if release.format > 1 {
            let dir = released.dir.path();
            for (name, text) in [("stack.yml", STACK), ("key", "sesame\n"), ("page", "hello\n")] {
                fs::write(dir.join(name), text)?;
            }
            rnctl(manager, &format!("stack deploy --detach -c {} shop", dir.join("stack.yml").display()))?;
        }
        // The last is a container by hand. Released daemons do not know its name in their first moments.
        let script = format!("{PATIENT_RESOLVER}; {}", asking(&format!("web {MOVING} 10.6.0.205")));
        rnctl_with(manager, &format!("{create} caller --mode global {IMAGE} sh -c"), &script)?;
        Ok(released)
    }

    /// The ports that are published on every host.
    pub fn mesh_ports(&self) -> &'static [u16] {
        if self.release.format > 1 { &[8080, 8081, 8082, 8083] } else { &[8080, 8081] }
    }

    /// The ports of containers by hand.
    pub fn host_ports(&self) -> &'static [u16] {
        if self.release.format > 1 { &[9080, BRIDGED_PORT] } else { &[9080] }
    }

    /// What each host of [`BY_HAND`] shows of what is stored; the manager also of the swarm.
    pub fn stored(&self) -> Result<[Shown; 2]> {
        let has_all = self.release.format > 1;
        let of = |k: usize| {
            let host = &self.cluster.hosts[k];
            let (image, overlaid) = (format!("image {IMAGE}"), format!("container overlaid-{}", host.name));
            let mut objects = vec![image.as_str(), overlaid.as_str(), "container ended"];
            objects.extend(["container bridged", "network lan", "volume second"].iter().filter(|_| has_all));
            if k == 0 {
                objects.extend(["service web", "service caller", "network app", "network ingress"]);
                objects.extend(["node host1", "node host4"]);
                let of_stack =
                    ["service shop_front", "network shop_default", "secret shop_key", "config shop_page"];
                objects.extend(of_stack.iter().filter(|_| has_all));
            }
            self.release.shown(host, objects)
        };
        Ok([of(BY_HAND[0])?, of(BY_HAND[1])?])
    }

    /// What containers have in their files, volumes and logs.
    pub fn contents(&self) -> Result<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        for host in BY_HAND.map(|k| &self.cluster.hosts[k]) {
            let mut lines =
                vec!["logs ended".to_owned(), "inspect --format {{.State.ExitCode}} ended".to_owned()];
            let marks = |name: &str| format!("exec {name} cat /marked /named/mark /anonymous/mark");
            lines.push(marks(&format!("overlaid-{}", host.name)));
            if self.release.format > 1 {
                lines.push(marks("bridged"));
                let front = self.cluster.container(host, "shop_front")?;
                let files = host.exec(&front, &["cat", "/run/secrets/key", "/page"])?;
                ensure!(files == "sesame\nhello", "{files}");
            }
            for line in lines {
                all.insert(format!("{}: {line}", host.name), rnctl(host, &line)?);
            }
        }
        Ok(all)
    }

    /// The running containers except those of [`MOVING`]: id, process, and the kernel's number of each interface with its
    /// addresses.
    pub fn running(&self) -> Result<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        for host in &self.cluster.hosts {
            for name in host.containers()?.into_iter().filter(|name| !name.starts_with(MOVING)) {
                let process = host.rnctl(&["inspect", "--format", "{{.Id}} {{.State.Pid}}", &name])?;
                let addrs =
                    host.exec(&name, &["sh", "-c", "ip -o addr | awk '{print $1, $2, $4}' | sort"])?;
                all.insert(format!("{}: {name}", host.name), format!("{process}\n{addrs}"));
            }
        }
        Ok(all)
    }

    /// What the clients in containers have logged, for each of them.
    pub fn asked_inside(&self) -> Result<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        for host in &self.cluster.hosts {
            let asks = |name: &String| name.starts_with("caller.") || name.starts_with("overlaid-");
            for name in host.containers()?.into_iter().filter(asks) {
                all.insert(format!("{}: {name}", host.name), logged(host, &name)?);
            }
        }
        Ok(all)
    }

    /// Waits until the swarm has converged, and everything answers.
    pub fn settle(&self) -> Result<()> {
        let cluster = &self.cluster;
        cluster.wait_ready(4)?;
        cluster.wait_managers(3)?;
        let mut attempts = 0;
        wait::until("it has converged", wait::LONG, || {
            let waited = rnctl(cluster.manager(), "wait --converged --timeout 5s");
            // A leader of format 1 waits for ever if the last entry of its log has changed nothing.
            if waited.is_err() && self.release.format == 1 {
                attempts += 1;
                rnctl(cluster.manager(), &format!("node update --label-add attempts={attempts} host2"))?;
            }
            waited
        })?;
        Ok(())
    }
}
