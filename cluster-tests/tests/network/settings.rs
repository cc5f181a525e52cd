//! Network settings in `daemon.json`, and their effect on containers and packets.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::{IpAddr, SocketAddr, TcpListener},
    path::PathBuf,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    bench::running::Running,
    host::binary,
    image::IMAGE,
    lan::ip,
    probe::{self, Answer},
    wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use skip::Need;
use tempfile::TempDir;

/// The example from Docker's documentation.
const EXAMPLE: &str = include_str!("../../data/docker-daemon.json");

/// A machine whose daemon has a configuration file.
struct Machine {
    cluster: Cluster,
    file: PathBuf,
    _dir: TempDir,
}

impl Machine {
    fn new(settings: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("daemon.json");
        fs::write(&file, settings)?;
        let cluster = Cluster::daemons_with(1, &["--config-file", &file.display().to_string()])?;
        cluster.import()?;
        Ok(Self { cluster, file, _dir: dir })
    }

    fn host(&self) -> &Host {
        &self.cluster.hosts[0]
    }

    fn write(&self, settings: &str) -> Result<()> {
        Ok(fs::write(&self.file, settings)?)
    }

    fn restart(&mut self, settings: &str) -> Result<()> {
        self.write(settings)?;
        let host = &mut self.cluster.hosts[0];
        host.stop(Signal::SIGTERM)?;
        host.start()
    }

    /// Changes the file, sends SIGHUP, waits until the log contains `word`, and returns the new lines of the log.
    fn reload(&self, settings: &str, word: &str) -> Result<String> {
        self.write(settings)?;
        let before = fs::read_to_string(self.host().log())?.len();
        kill(Pid::from_raw(self.host().pid().context("no daemon")?), Signal::SIGHUP)?;
        wait::until(&format!("the log says {word:?}"), wait::SHORT, || {
            let log = fs::read_to_string(self.host().log())?;
            let new = log.get(before..).unwrap_or_default();
            ensure!(new.contains(word), "{new}");
            Ok(new.to_owned())
        })
    }

    /// Runs `rnctl` with these arguments, separated by spaces.
    fn run(&self, line: &str) -> Result<String> {
        Client::Rnctl.run(self.host(), line)
    }

    fn serve(&self, name: &str, flags: &str) -> Result<()> {
        Client::Rnctl.serve(self.host(), name, flags)
    }

    fn addr(&self, name: &str, v4: bool) -> Result<IpAddr> {
        Client::Rnctl.address(self.host(), name, v4)
    }

    fn bridge(&self) -> Result<String> {
        self.host().rnctl(&["network", "inspect", "bridge", "--format", "{{json .IPAM.Config}}"])
    }

    fn asks(&self, from: &str, to: SocketAddr) -> Result<String> {
        self.host().exec(from, &["rn-testd", "get", &to.to_string()])
    }

    /// Whether a client outside of the machine gets an answer.
    fn is_open(&self, to: SocketAddr) -> bool {
        probe::get_from(&self.cluster.client.path(), to, "/").is_ok()
    }

    /// Whether it gets no answer within a short time.
    fn is_closed(&self, to: SocketAddr) -> bool {
        probe::is_open(&self.cluster.client.path(), to).is_err()
    }

    fn outside(&self, v4: bool) -> IpAddr {
        self.cluster.client_port.addr(v4)
    }
}

#[test]
fn the_example_of_dockers_documentation_works_as_it_stands() -> Result<()> {
    if skip::unless(&[Need::Tool { program: "dnsmasq", package: "dnsmasq-base" }]) {
        return Ok(());
    }
    let m = Machine::new(EXAMPLE)?;
    let (host, client) = (m.host(), &m.cluster.client);
    // The LAN of that example, with its name server.
    ip(&format!("-n {} addr add 10.20.1.2/24 dev eth0", client.name()))?;
    ip(&format!("-n {} route add 10.20.1.0/24 via {}", host.ns.name(), m.outside(true)))?;
    let mut names = client.command("dnsmasq");
    names.args([
        "--keep-in-foreground",
        "--no-resolv",
        "--no-hosts",
        "--conf-file=/dev/null",
        "--user=root",
        "--pid-file=",
    ]);
    names.args([
        "--listen-address=10.20.1.2",
        "--bind-interfaces",
        "--host-record=printer.example,10.20.1.77",
    ]);
    let _names = Running::start(&mut names, None)?;
    let _web = Running::web(&client.path(), SocketAddr::new(m.outside(true), 80))?;

    m.serve("web", "-p 8080:80")?;
    m.serve("shell", "")?;
    let subnets = m.bridge()?;
    for part in ["192.168.1.0/24", "192.168.1.0/25", "192.168.1.5", "2001:db8::/64"] {
        ensure!(subnets.contains(&format!("\"{part}\"")), "{part}: {subnets}");
    }
    for v4 in [true, false] {
        let addr = m.addr("web", v4)?;
        ensure!(addr.to_string().starts_with(if v4 { "192.168.1." } else { "2001:db8::" }), "{addr}");
        m.asks("shell", SocketAddr::new(addr, 80)).with_context(|| format!("web at {addr}"))?;
        let out = m.asks("shell", SocketAddr::new(m.outside(v4), 80)).context("the way out")?;
        let machine = host.port.addr(v4);
        ensure!(Answer::parse(&out)?.client == machine, "{out}");
        ensure!(m.is_open(SocketAddr::new(machine, 8080)), "the published port, by {machine}");
    }
    let routes = host.exec("shell", &["ip", "route"])?;
    ensure!(routes.contains("default via 192.168.1.5"), "{routes}");
    ensure!(host.exec("shell", &["ip", "link", "show", "eth0"])?.contains("mtu 1500"));
    let found = wait::until("the name server is asked", wait::SHORT, || {
        host.exec("shell", &["nslookup", "-type=a", "printer.example"])
    })?;
    ensure!(found.contains("10.20.1.77"), "{found}");
    let log = fs::read_to_string(host.log())?;
    ensure!(log.contains("default-gateway 10.20.1.1 is in no subnet"), "what is not as it says is said");
    Ok(())
}

#[test]
fn the_default_bridge_follows_its_settings_once_nobody_runs_on_it() -> Result<()> {
    let mut m = Machine::new(r#"{"bip": "10.31.0.1/24", "ipv6": false}"#)?;
    m.serve("old", "--restart always -p 8080:80")?;
    ensure!(m.addr("old", true)?.to_string() == "10.31.0.2");
    ensure!(m.addr("old", false).is_err(), "ipv6 is off");

    m.restart(r#"{"bip": "10.32.0.1/24", "mtu": 1400, "ipv6": false}"#)?;
    let port = m.host().first_at(8080);
    ensure!(m.is_open(port), "it goes on");
    m.serve("beside", "")?;
    ensure!(m.addr("beside", true)?.to_string() == "10.31.0.3", "a neighbour of what runs there");
    m.asks("beside", SocketAddr::new(m.addr("old", true)?, 80))?;
    m.run("rm -f old beside")?;
    m.serve("new", "--restart always -p 8080:80")?;
    ensure!(m.addr("new", true)?.to_string() == "10.32.0.2");
    ensure!(m.host().exec("new", &["ip", "link", "show", "eth0"])?.contains("mtu 1400"));
    ensure!(m.is_open(port));

    // After a reboot, the bridge can be changed before containers are restarted.
    m.write(r#"{"fixed-cidr": "10.33.0.0/24", "ipv6": false}"#)?;
    m.cluster.hosts[0].reboot()?;
    wait::until("it has started again", wait::SHORT, || {
        let addr = m.addr("new", true)?;
        ensure!(addr.to_string().starts_with("10.33.0."), "{addr}");
        ensure!(m.is_open(port), "not open");
        Ok(())
    })?;
    m.run("rm -f new")?;
    m.restart(r#"{"default-address-pools": [{"base": "10.34.0.0/16", "size": 24}, {"base": "fd34::/48", "size": 64}]}"#)?;
    m.serve("last", "")?;
    ensure!(m.addr("last", true)?.to_string() == "10.34.0.2", "{}", m.bridge()?);
    ensure!(m.addr("last", false)?.to_string() == "fd34::2", "{}", m.bridge()?);
    m.run("network create --ipv6 app")?;
    let app = m.host().rnctl(&["network", "inspect", "app", "--format", "{{json .IPAM.Config}}"])?;
    ensure!(app.contains("10.34.1.0/24") && app.contains("fd34:0:0:1::/64"), "{app}");
    Ok(())
}

/// The setting `bridge`: `none`, or the name of a bridge that the administrator has created.
#[test]
fn there_may_be_no_default_network_or_one_on_a_bridge_of_the_administrators() -> Result<()> {
    let mut m = Machine::new(r#"{"bridge": "none"}"#)?;
    ensure!(!m.run("network ls --format {{.Name}}")?.contains("bridge"));
    ensure!(!m.run(&format!("run --rm {IMAGE} ip link"))?.contains("eth0"));
    m.run(&format!("run --rm --network none {IMAGE} true"))?;

    let ns = m.host().ns.name().to_owned();
    m.write(r#"{"bridge": "br0", "fixed-cidr": "10.41.0.128/25"}"#)?;
    let host = &mut m.cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    host.launch()?;
    wait::until("the daemon says what is missing", wait::SHORT, || {
        let missing = fs::read_to_string(host.log())?;
        ensure!(missing.contains("bridge br0") && missing.contains("ip link add br0"), "{missing}");
        Ok(())
    })?;
    ip(&format!("-n {ns} link add br0 type bridge"))?;
    ip(&format!("-n {ns} link set br0 up"))?;
    ip(&format!("-n {ns} addr add 10.41.0.7/24 dev br0"))?;
    // The daemon ends by itself because of the error, but may still be running.
    host.stop(Signal::SIGKILL)?;
    host.start()?;
    m.serve("web", "-p 8080:80")?;
    ensure!(m.addr("web", true)?.to_string() == "10.41.0.128");
    ensure!(m.host().exec("web", &["ip", "route"])?.contains("default via 10.41.0.7"));
    ensure!(m.is_open(m.host().first_at(8080)));
    m.run("rm -f web")?;
    m.restart(r#"{"bridge": "none"}"#)?;
    let left = String::from_utf8(ip(&format!("-n {ns} addr show dev br0"))?.stdout)?;
    ensure!(left.contains("10.41.0.7/24"), "it is its administrator's: {left}");
    Ok(())
}

/// Errors in `daemon.json` are reported with their line, by `--validate` and after SIGHUP, which then changes nothing.
#[test]
fn a_mistake_is_named_by_line_and_changes_nothing() -> Result<()> {
    let m = Machine::new("{\"labels\": [\"rack=1\"]}")?;
    let check = |text: &str| -> Result<(bool, String)> {
        let file = m.file.with_file_name("other.json");
        fs::write(&file, text)?;
        let output =
            Command::new(binary("rnd")?).arg("--validate").arg("--config-file").arg(&file).output()?;
        Ok((output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned()))
    };
    ensure!(check(EXAMPLE)? == (true, "configuration OK\n".into()));
    for (text, words) in [
        ("{\n\"bip\": \"10.0.0.1\"}", "line 2: bip: \"10.0.0.1\" is not an address"),
        ("{\n\n\"bipp\": 1}", "line 3: unknown key \"bipp\""),
        (
            "{\n\"bip\": \"10.0.0.1/24\",\n\"fixed-cidr\": \"10.9.0.0/24\"}",
            "line 3: fixed-cidr: 10.9.0.0/24 is not within",
        ),
    ] {
        let (good, said) = check(text)?;
        ensure!(!good && said.contains(words), "{text}: {said}");
        println!("{said}");
        let log = m.reload(text, "cannot reload the settings")?;
        ensure!(log.contains(&words[..20]), "{log}");
    }
    let labels = || m.host().rnctl(&["info", "--format", "{{json .Labels}}"]);
    ensure!(labels()? == "[\"rack=1\"]", "{}", labels()?);
    Ok(())
}

/// After SIGHUP, new settings apply to new containers and networks. The log names those that need a restart.
#[test]
fn sighup_reloads_live_settings() -> Result<()> {
    let m = Machine::new(r#"{"labels": ["rack=1"], "mtu": 1500}"#)?;
    let addr = m.host().advertised();
    m.run(&format!("swarm init --advertise-addr {addr}"))?;
    let log = m.reload(
        r#"{"labels": ["rack=2"], "mtu": 1300, "debug": true, "dns": ["10.20.1.9"], "dns-search": ["corp.example"],
            "default-network-opts": {"bridge": {"com.docker.network.driver.mtu": "1337"}},
            "default-ulimits": {"nofile": {"Name": "nofile", "Soft": 1234, "Hard": 2345}}, "default-shm-size": "8M",
            "default-address-pools": [{"base": "10.61.0.0/16", "size": 24}], "proxies": {"http-proxy": "http://me:secret@proxy:1"}}"#,
        "when the daemon is restarted",
    )?;
    ensure!(log.contains("mtu") && log.contains("settings reloaded"), "{log}");
    wait::until("the managers know the label", wait::SHORT, || {
        let labels = m.host().rnctl(&[
            "node",
            "inspect",
            "self",
            "--format",
            "{{json .Description.Engine.Labels}}",
        ])?;
        ensure!(labels.contains("\"rack\":\"2\""), "{labels}");
        Ok(())
    })?;
    let info = m.host().rnctl(&["info", "--format", "{{json .Labels}} {{.Debug}} {{.HttpProxy}}"])?;
    ensure!(info == "[\"rack=2\"] true http://xxxxx:xxxxx@proxy:1", "{info}");
    m.run("network create app")?;
    m.serve("web", "--network app")?;
    // The first subnet is reserved for the default bridge.
    ensure!(m.addr("web", true)?.to_string() == "10.61.1.2");
    ensure!(m.host().exec("web", &["ip", "link", "show", "eth0"])?.contains("mtu 1337"));
    ensure!(m.host().exec("web", &["cat", "/etc/resolv.conf"])?.contains("search corp.example"));
    let files = m.host().exec("web", &["grep", "open files", "/proc/1/limits"])?;
    ensure!(files.contains("1234") && files.contains("2345"), "{files}");
    let memory = m.host().exec("web", &["grep", "/dev/shm", "/proc/mounts"])?;
    ensure!(memory.contains("size=8192k"), "{memory}");
    m.run("network create --opt com.docker.network.driver.mtu=1400 other")?;
    let options = m.host().rnctl(&["network", "inspect", "other", "--format", "{{json .Options}}"])?;
    ensure!(options.contains("1400"), "{options}");
    Ok(())
}

/// The settings `icc`, `ip-masq`, `ip`, `allow-direct-routing` and `bridge-accept-fwmark`.
#[test]
fn default_bridge_settings_set_reachability_and_source_address() -> Result<()> {
    let m = Machine::new(
        r#"{"bip": "10.42.0.1/24", "bip6": "fd42::1/64", "icc": false, "ip-masq": false, "ip": "127.0.0.1",
            "allow-direct-routing": true, "bridge-accept-fwmark": "0x100/0x100"}"#,
    )?;
    let (host, client) = (m.host(), &m.cluster.client);
    ip(&format!("-n {} route add 10.42.0.0/24 via {}", client.name(), host.v4()))?;
    ip(&format!("-n {} -6 route add fd42::/64 via {}", client.name(), host.v6()))?;
    let _web = Running::web(&client.path(), SocketAddr::new(m.outside(true), 80))?;
    m.serve("web", "-p 8080:80 -p 0.0.0.0:8081:80 -p [::]:8081:80")?;
    m.serve("shell", "")?;
    m.run("exec -d web rn-testd 81")?;
    for v4 in [true, false] {
        let web = m.addr("web", v4)?;
        ensure!(m.asks("shell", SocketAddr::new(web, 80)).is_err(), "icc: {web}");
        let out = m.asks("shell", SocketAddr::new(m.outside(v4), 80))?;
        ensure!(Answer::parse(&out)?.client == m.addr("shell", v4)?, "ip-masq: {out}");
        if !m.is_open(SocketAddr::new(web, 80)) {
            let rules = host.ns.command("nft").args(["list", "table", "inet", "rn-bridge"]).output()?;
            anyhow::bail!("allow-direct-routing: {web}: {}", String::from_utf8_lossy(&rules.stdout));
        }
        ensure!(m.is_closed(SocketAddr::new(web, 81)), "and to what is published only: {web}");
        let machine = host.port.addr(v4);
        ensure!(m.is_open(SocketAddr::new(machine, 8081)));
        ensure!(m.is_closed(SocketAddr::new(machine, 8080)), "ip: {machine}");
    }
    host.ns.enter(|| probe::get("127.0.0.1:8080".parse().unwrap(), "/"))??;

    // The administrator uses a packet mark to allow connections between two networks.
    for name in ["one", "two"] {
        m.run(&format!("network create --opt com.docker.network.bridge.name=br-{name} {name}"))?;
        m.serve(&format!("on-{name}"), &format!("--network {name}"))?;
    }
    let two = SocketAddr::new(m.addr("on-two", true)?, 80);
    ensure!(m.asks("on-one", two).is_err(), "bridges are kept apart");
    let rule = "insert rule inet rn-user RN-USER iifname br-one oifname br-two meta mark set 0x100";
    cluster_tests::lan::run(host.ns.command("nft").args(rule.split(' ')))?;
    m.asks("on-one", two).context("bridge-accept-fwmark")?;
    let one = SocketAddr::new(m.addr("on-one", true)?, 80);
    ensure!(m.asks("on-two", one).is_err(), "one way only");
    Ok(())
}

/// With `icc` off, a link opens the linked container's exposed ports, and no others, to the container that has it.
#[test]
fn link_opens_exposed_ports_without_icc() -> Result<()> {
    let m = Machine::new(r#"{"icc": false}"#)?;
    m.serve("db", "--expose 80")?;
    m.run("exec -d db rn-testd 81")?;
    m.serve("web", "--link db --expose 80")?;
    m.serve("other", "")?;
    let at = |name: &str, v4, port| m.addr(name, v4).map(|addr| SocketAddr::new(addr, port));
    for v4 in [true, false] {
        let said = m.asks("web", at("db", v4, 80)?)?;
        ensure!(Answer::parse(&said)?.client == m.addr("web", v4)?, "{said}");
    }
    ensure!(m.asks("web", at("db", true, 81)?).is_err(), "not exposed");
    ensure!(m.asks("other", at("db", true, 80)?).is_err(), "not linked");
    ensure!(m.asks("db", at("web", true, 80)?).is_err(), "one way only");
    m.run("restart -t 0 db")?;
    wait::until("the link follows", wait::SHORT, || m.asks("web", at("db", true, 80)?))?;
    m.run("rm --link web/db")?;
    ensure!(m.asks("web", at("db", true, 80)?).is_err(), "the link is removed");
    Ok(())
}

/// Images are pulled through the daemon's proxy, except from registries in `no-proxy`.
#[test]
fn images_are_asked_for_by_the_proxy() -> Result<()> {
    let m = Machine::new(
        r#"{"proxies": {"https-proxy": "http://127.0.0.1:3128", "no-proxy": "*.direct.example"}}"#,
    )?;
    let proxy = m.host().ns.enter(|| TcpListener::bind("127.0.0.1:3128"))??;
    proxy.set_nonblocking(true)?;
    let pull = |image: &str| m.host().rnctl_command(&["pull", image]).and_then(|mut c| Ok(c.spawn()?));
    let mut pulling = pull("registry.example:5000/app:1")?;
    let (asked, _) = wait::until("the proxy is asked", wait::SHORT, || Ok(proxy.accept()?))?;
    asked.set_nonblocking(false)?;
    let mut line = String::new();
    BufReader::new(asked).read_line(&mut line)?;
    ensure!(line.starts_with("CONNECT registry.example:5000 "), "{line}");
    pulling.kill()?;
    pulling.wait()?;
    ensure!(!pull("registry.direct.example:5000/app:1")?.wait()?.success());
    // Requests for the first image may still arrive.
    while let Ok((asked, _)) = proxy.accept() {
        asked.set_nonblocking(false)?;
        let mut line = String::new();
        BufReader::new(asked).read_line(&mut line)?;
        ensure!(!line.contains("direct"), "{line}");
    }
    Ok(())
}
