//! Runs the `console` blocks of the manual as they stand, and checks its links.
//!
//! A line `host2$ …` runs on that host, `$ …` on the first, and must succeed. Each line below it must be in
//! its output, with `…` for any text. A `yaml` block is written to the file that its first line names. Only
//! addresses, the join token, the data root and `systemctl` are replaced by those of the test's hosts. A command that ends
//! with `&` runs until the reader has finished.

use std::{
    env, fs,
    path::Path,
    process::{Child, Command},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::{packages::unpacked, running::Running},
    borders::{outside, upstream::Upstream},
    front,
    host::binary,
    image,
    lan::run,
    repository,
    site::Site,
    wait,
};
use nix::sys::signal::Signal;
use tempfile::TempDir;

/// Commands that change nothing, which a reader repeats until they show the result.
const QUERIES: [&str; 7] = ["curl ", " ls", " logs ", " inspect ", " info", " ps ", " doctor"];

/// Adds Debian's nginx, unpacked in `$1`, to the test image in `nginx.tar`.
const ADD_NGINX: &str = r#"
    mkdir -p root/etc/nginx root/var/lib/nginx root/var/log/nginx root/run root/usr/share/nginx root/bin
    cp "$1/usr/sbin/nginx" root/bin
    cp -r "$1/usr/share/nginx/html" root/usr/share/nginx
    cp --parents $(ldd root/bin/nginx | grep -o '/[^ ]*') root
    echo 'daemon off; user www; events {}
          http { access_log /dev/stdout; server { root /usr/share/nginx/html; } }' >root/etc/nginx/nginx.conf
    tar -C root -xf nginx.tar && chmod 755 root && tar -C root -cf nginx.tar ."#;

/// Somebody who follows the manual.
struct Reader {
    jobs: Vec<Job>,
    cluster: Cluster,
    /// The working directory on all hosts.
    dir: TempDir,
    /// The join token that was printed last.
    token: String,
}

/// A command in the background, which is killed when this is dropped.
struct Job(Child);

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Reader {
    fn new(cluster: Cluster) -> Result<Self> {
        let reader = Self { jobs: Vec::new(), cluster, dir: tempfile::tempdir()?, token: String::new() };
        image::build(&reader.dir.path().join("nginx.tar"), false)?;
        let packages = unpacked(&["nginx", "nginx-common"])?;
        run(Command::new("sh").args(["-ec", ADD_NGINX, "sh"]).arg(packages).current_dir(&reader.dir))?;
        reader.cluster.hosts.iter().try_for_each(|host| reader.import_nginx(host))?;
        Ok(reader)
    }

    /// Imported images are looked up in no registry.
    fn import_nginx(&self, host: &Host) -> Result<()> {
        self.shell(host, r#"rnctl import -c 'CMD ["nginx"]' -c 'EXPOSE 80' nginx.tar nginx"#)?;
        host.rnctl(&["tag", "nginx", "nginx:alpine"]).map(drop)
    }

    fn follow(&mut self, text: &str) -> Result<()> {
        ensure!(text.contains("```console\n"), "no commands in {text}");
        let text = self.cluster.hosts.iter().fold(text.to_owned(), |text, host| {
            text.replace(&host.name.replace("host", "192.0.2."), &host.v4().to_string())
        });
        for block in text.split("```").skip(1).step_by(2) {
            if let Some((name, content)) = block.strip_prefix("yaml\n# ").and_then(|b| b.split_once('\n')) {
                fs::write(self.dir.path().join(name), content)?;
            }
            let lines: Vec<_> = block.strip_prefix("console\n").unwrap_or_default().lines().collect();
            for step in lines.chunk_by(|_, next| !next.contains("$ ")) {
                println!("{}", step[0]);
                self.enter(step[0], &step[1..]).with_context(|| step[0].to_owned())?;
            }
        }
        Ok(())
    }

    fn enter(&mut self, line: &str, expected: &[&str]) -> Result<()> {
        let (prompt, command) = line.split_once("$ ").context("no prompt")?;
        let hosts = &mut self.cluster.hosts;
        let index = hosts.iter().position(|host| host.name.starts_with(prompt)).context("no such host")?;
        match command {
            "systemctl stop rnd" => return hosts[index].stop(Signal::SIGTERM),
            "systemctl start rnd" => return hosts[index].start(),
            _ => ensure!(!command.contains("systemctl"), "that would reach this machine's systemd"),
        }
        if let Some(command) = command.strip_suffix(" &") {
            return self.start_job(index, command, expected);
        }
        let attempt = || {
            let output = self.shell(&self.cluster.hosts[index], command)?;
            ensure_shown(expected, &output).map(|()| output)
        };
        let is_query = QUERIES.iter().any(|query| command.contains(query));
        let output = if is_query { wait::until("it shows", wait::LONG, attempt) } else { attempt() }?;
        if let Some(token) = output.split_whitespace().find(|word| word.starts_with("SWMTKN-")) {
            self.token = token.into();
        }
        Ok(())
    }

    fn start_job(&mut self, host: usize, command: &str, expected: &[&str]) -> Result<()> {
        let output = tempfile::NamedTempFile::new()?;
        let mut bash = self.bash(&self.cluster.hosts[host], &format!("exec {command} 2>&1"))?;
        self.jobs.push(Job(bash.stdout(output.reopen()?).spawn()?));
        wait::until("it shows", wait::LONG, || ensure_shown(expected, &fs::read_to_string(&output)?))
    }

    fn shell(&self, host: &Host, command: &str) -> Result<String> {
        let output = run(&mut self.bash(host, command)?)?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    }

    fn bash(&self, host: &Host, command: &str) -> Result<Command> {
        let command = command
            .replace("SWMTKN-1-…", &self.token)
            .replace("/var/lib/rn", &host.data_root().to_string_lossy());
        let path = format!("{}:{}", binary("rnctl")?.with_file_name("").display(), env::var("PATH")?);
        let mut bash = host.ns.command("bash");
        bash.args(["-o", "pipefail", "-c", &command]).current_dir(&self.dir).env_clear();
        bash.env("PATH", path).env("HOME", self.dir.path()).env("RN_HOST", host.socket());
        Ok(bash)
    }

    /// Destroys a host without a word to the others.
    fn lose(&mut self, index: usize) -> Result<()> {
        let mut host = self.cluster.hosts.remove(index);
        self.cluster.lan.cut(&host.port)?;
        host.stop(Signal::SIGKILL)
    }

    fn assert_clean(&self) -> Result<()> {
        for host in &self.cluster.hosts {
            let state = host.rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}} {{.Containers}}"])?;
            ensure!(state == "inactive 0", "{}: {state}", host.name);
        }
        Ok(())
    }
}

fn page(path: impl AsRef<Path>) -> Result<String> {
    Ok(fs::read_to_string(repository::path("").join(path))?)
}

fn ensure_shown(expected: &[&str], output: &str) -> Result<()> {
    for pattern in expected {
        let found = output.lines().any(|line| matches(&squeeze(pattern), &squeeze(line)));
        ensure!(found, "{pattern:?} is not in:\n{output}");
    }
    Ok(())
}

fn squeeze(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('…') else { return pattern == line };
    line.strip_prefix(start)
        .is_some_and(|line| (0..=line.len()).filter_map(|at| line.get(at..)).any(|end| matches(rest, end)))
}

#[test]
fn quick_start_serves_and_cleans_up() -> Result<()> {
    let mut reader = Reader::new(Cluster::daemons(2)?)?;
    reader.follow(&page("README.md")?)?;
    reader.assert_clean()
}

#[test]
fn tutorial_serves_and_cleans_up() -> Result<()> {
    let mut reader = Reader::new(Cluster::daemons(3)?)?;
    reader.follow(&page("docs/tutorial.md")?)?;
    reader.assert_clean()
}

fn follow_guides(guides: &[&str]) -> Result<()> {
    let mut reader = Reader::new(Cluster::swarm(3)?)?;
    guides.iter().try_for_each(|guide| reader.follow(&page(format!("docs/guides/{guide}.md"))?))
}

#[test]
fn guides_run_as_written() -> Result<()> {
    follow_guides(&["updates", "stacks", "nodes"])
}

#[test]
fn guide_to_volumes_runs_as_written() -> Result<()> {
    follow_guides(&["volumes"])
}

#[test]
fn guides_to_networks_run_as_written() -> Result<()> {
    follow_guides(&["networks", "ports", "callers"])
}

#[test]
fn guides_to_services_run_as_written() -> Result<()> {
    follow_guides(&["health", "placement", "jobs", "autolock"])
}

#[test]
fn guide_to_any_node_runs_as_written() -> Result<()> {
    let mut reader = Reader::new(Cluster::swarm(2)?)?;
    for host in &reader.cluster.hosts {
        host.rnctl(&["tag", "nginx", "busybox"])?;
    }
    reader.follow(&page("docs/guides/any-node.md")?)
}

#[test]
fn guide_to_locking_down_runs_as_written() -> Result<()> {
    let mut cluster = Cluster::at(Site::default(), 2, Host::new)?;
    outside::set_up(&cluster)?;
    let _upstream = Upstream::start(&mut cluster)?;
    let _server = Running::web(&cluster.client.path(), (outside::address(10, true), 8000).into())?;
    cluster.hosts.iter_mut().try_for_each(Host::start)?;
    cluster.form(1)?;
    Reader::new(cluster)?
        .follow(&page("docs/guides/locking-down.md")?.replace("pay.example.com", "one.example"))
}

#[test]
fn guides_to_the_edge_run_as_written() -> Result<()> {
    let mut reader = Reader::new(Cluster::daemons(2)?)?;
    reader.follow(&page("docs/guides/nodes-anywhere.md")?)?;
    reader.follow(&page("docs/guides/floating-addresses.md")?.replace("192.0.2.80", &front::V4.to_string()))
}

/// `make test-kernel` runs the tests of modules with these names.
mod encrypted {
    use skip::Need;

    #[test]
    fn guide_runs_as_written() -> anyhow::Result<()> {
        if skip::unless(&[Need::Esp, Need::Device("wireguard")]) {
            return Ok(());
        }
        super::follow_guides(&["encryption"])
    }
}

mod macvlan {
    use skip::Need;

    use super::*;

    #[test]
    fn guide_runs_as_written() -> Result<()> {
        if skip::unless(&[Need::Device("macvlan")]) {
            return Ok(());
        }
        let guide = page("docs/guides/lan.md")?;
        let (macvlan, ipvlan) = guide.split_once("\n## ipvlan").context("no section on ipvlan")?;
        let mut reader = Reader::new(Cluster::swarm(3)?)?;
        reader.follow(macvlan)?;
        if skip::unless(&[Need::Device("ipvlan")]) {
            return Ok(());
        }
        reader.follow(ipvlan)
    }
}

/// The parts of the guide on recovery, and a reader with the swarm of its examples.
fn recovery() -> Result<([String; 5], Reader)> {
    let guide = page("docs/guides/recovery.md")?.replace("\n### ", "\n## ");
    let parts: Vec<_> = guide.split("\n## ").skip(1).map(str::to_owned).collect();
    let reader = Reader::new(Cluster::managed(3, 4)?)?;
    let create = "echo hush | rnctl secret create key - &&
                  rnctl service create --name web --replicas 4 --secret key --publish 8080:80 nginx";
    reader.shell(reader.cluster.manager(), create)?;
    Ok((parts.try_into().unwrap(), reader))
}

#[test]
fn recovery_guide_restores_a_backup() -> Result<()> {
    let ([backup, _, restore, ..], mut reader) = recovery()?;
    let survivor = reader.cluster.container(reader.cluster.host("host4")?, "web")?;
    reader.follow(&backup)?;
    (0..3).try_for_each(|_| reader.lose(0))?;
    let mut fresh = Host::new(&reader.cluster.lan, reader.dir.path(), "host5")?;
    fresh.start()?;
    reader.import_nginx(&fresh)?;
    reader.cluster.hosts.push(fresh);
    reader.follow(&restore)?;
    ensure!(reader.cluster.host("host4")?.containers()?.contains(&survivor));
    Ok(())
}

#[test]
fn recovery_guide_restores_the_swarm() -> Result<()> {
    let ([_, lost_quorum, _, backup, restore], mut reader) = recovery()?;
    let survivor = reader.cluster.container(reader.cluster.host("host4")?, "web")?;
    reader.follow(&backup)?;
    reader.cluster.wait_managers(3)?;

    reader.lose(2)?;
    reader.lose(1)?;
    reader.cluster.manager().says(&["service", "scale", "web=4"], &["leader"])?;
    reader.follow(&lost_quorum)?;
    reader.cluster.wait_running("web", 4)?;
    reader.enter("$ rnctl service create --name later --mode global nginx", &[])?;

    let address = reader.cluster.manager().port.v4;
    reader.lose(0)?;
    let mut replacement = Host::new(&reader.cluster.lan, reader.dir.path(), "host1")?;
    replacement.renumber(address)?;
    replacement.start()?;
    reader.import_nginx(&replacement)?;
    reader.cluster.hosts.insert(0, replacement);
    reader.follow(&restore)?;

    for host in &reader.cluster.hosts {
        ensure!(host.exec(&reader.cluster.container(host, "web")?, &["cat", "/run/secrets/key"])? == "hush");
        let url = format!("http://{}:8080/?[1-20]", host.v4());
        run(reader.cluster.client.command("curl").args([
            "-fsSm10",
            "--noproxy",
            "*",
            "--fail-early",
            "-0",
            &url,
        ]))?;
    }
    wait::until("the worker has the backup's tasks", wait::LONG, || {
        let names = reader.cluster.host("host4")?.containers()?;
        ensure!(names.contains(&survivor) && names.iter().all(|name| name.starts_with("web.")), "{names:?}");
        Ok(())
    })
}

#[test]
fn relative_links_resolve() -> Result<()> {
    let root = repository::path("");
    let find = ". ( -name target -o -name node_modules -o -name .git ) -prune -o -name *.md -print";
    let files =
        String::from_utf8(run(Command::new("find").args(find.split(' ')).current_dir(&root))?.stdout)?;
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    };
    let mut broken = Vec::new();
    for file in files.lines() {
        for (link, _) in page(file)?.split("](").skip(1).filter_map(|rest| rest.split_once(')')) {
            let (path, section) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { root.join(file) } else { root.join(file).with_file_name(path) };
            let is_section = |line: &str| line.starts_with('#') && anchor(line) == section;
            let resolves = target.exists() && (section.is_empty() || page(&target)?.lines().any(is_section));
            if !resolves && !link.contains("://") {
                broken.push(format!("{file}: {link}"));
            }
        }
    }
    ensure!(broken.is_empty(), "{broken:#?}");
    Ok(())
}
