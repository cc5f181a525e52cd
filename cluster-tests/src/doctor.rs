//! `rnctl doctor`: swarms in which it has nothing to find, what it says about a fault, and its repairs.

use std::{
    ops::{Deref, DerefMut},
    process::{Child, Stdio},
};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::{Cluster, Host, Namespace, Site, host::binary, wait};

/// Hosts whose name server answers: dnsmasq on the client, which knows no names. That of this machine is out of their reach.
pub struct Healthy {
    cluster: Cluster,
    name_server: NameServer,
}

/// It ends when the value is dropped.
pub struct NameServer(Child);

impl Healthy {
    /// `n` hosts whose daemons are not started yet.
    pub fn hosts(n: usize) -> Result<Self> {
        Self::hosts_at(Site::chosen()?, n)
    }

    /// The same on this site. If it has a router, that is the name server, because an overlay may hide the client.
    pub fn hosts_at(site: Site, n: usize) -> Result<Self> {
        let mut cluster = Cluster::at(site, n, Host::new)?;
        let (ns, addr) = match cluster.lan.router() {
            Some(router) => (router, cluster.lan.gateways().0.into()),
            None => (&cluster.client, cluster.client_port.first_addr()),
        };
        for host in &mut cluster.hosts {
            host.flags.extend(["--dns".into(), addr.to_string()]);
        }
        let flags = [
            "--keep-in-foreground",
            "--conf-file=/dev/null",
            "--pid-file=",
            "--no-resolv",
            "--no-hosts",
            "--address=/#/",
        ];
        let mut dnsmasq = ns.command("dnsmasq");
        // The directory in its command line tells `make demo-down` that it is ours.
        dnsmasq.args(flags).arg("--log-facility").arg(cluster.hosts[0].dir().with_file_name("dnsmasq.log"));
        let name_server = dnsmasq.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("dnsmasq")?;
        Ok(Self { cluster, name_server: NameServer(name_server) })
    }

    /// `n` hosts with daemons, which get these flags.
    pub fn daemons(n: usize, flags: &[&str]) -> Result<Self> {
        Self::daemons_at(Site::chosen()?, n, flags)
    }

    /// The same on this site.
    pub fn daemons_at(site: Site, n: usize, flags: &[&str]) -> Result<Self> {
        let mut healthy = Self::hosts_at(site, n)?;
        for host in &mut healthy.hosts {
            host.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
            host.start()?;
        }
        Ok(healthy)
    }

    /// A converged swarm of `n` nodes. Each has a task of `web`, on the network `app` and with port 8080.
    pub fn swarm(managers: usize, n: usize, flags: &[&str]) -> Result<Self> {
        let healthy = Self::daemons(n, flags)?;
        healthy.form(managers)?;
        healthy.import()?;
        healthy.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
        healthy.service(&[
            "--name",
            "web",
            "--mode",
            "global",
            "--network",
            "app",
            "--publish",
            "8080:80",
        ])?;
        healthy.wait_running("web", n)?;
        healthy.manager().rnctl(&["wait", "--converged", "--timeout", "120s"])?;
        Ok(healthy)
    }

    /// The process of the name server.
    pub fn name_server(&self) -> u32 {
        self.name_server.0.id()
    }

    /// The hosts, and their name server.
    pub fn into_parts(self) -> (Cluster, NameServer) {
        (self.cluster, self.name_server)
    }
}

impl Deref for Healthy {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Healthy {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// What `doctor --format json` prints.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Diagnosis {
    pub findings: Vec<serde_json::Value>,
    pub skipped: Vec<serde_json::Value>,
    pub paths: Vec<serde_json::Value>,
}

/// Runs `doctor`, and checks its exit code. Notes are left out: they tell of nothing wrong.
pub fn diagnose(host: &Host) -> Result<Diagnosis> {
    let output = host.try_rnctl(&["doctor", "--format", "json"])?;
    let mut diagnosis: Diagnosis = serde_json::from_slice(&output.stdout)
        .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    diagnosis.findings.retain(|finding| finding["Severity"] != "info");
    ensure!(output.status.code() == Some((!diagnosis.findings.is_empty()).into()), "{}", output.status);
    Ok(diagnosis)
}

/// Waits until `doctor` has checked everything, and finds nothing.
pub fn finds_nothing(host: &Host) -> Result<()> {
    wait::until("doctor finds nothing", wait::LONG, || {
        let Diagnosis { findings, skipped, .. } = diagnose(host)?;
        ensure!(findings.is_empty() && skipped.is_empty(), "{:#}", serde_json::json!([findings, skipped]));
        Ok(())
    })
}

/// Waits until `doctor` has exactly one finding, with this code and all of these words. Returns what it has printed.
pub fn finds(host: &Host, code: &str, words: &[&str]) -> Result<String> {
    wait::until(&format!("doctor finds only {code}, with {words:?}"), wait::LONG, || {
        let (took, output) = crate::host::timed(|| host.try_rnctl(&["doctor"]))?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        let codes: Vec<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix(['✗', '!'])?.split_whitespace().next())
            .collect();
        if !codes.is_empty() {
            println!("{}$ rnctl doctor   # {took:.1?}\n{text}", host.name);
        }
        ensure!(codes == [code] && words.iter().all(|word| text.contains(word)), "{text}");
        ensure!(output.status.code() == Some(1), "{}", output.status);
        Ok(text)
    })
}

/// Like [`finds`], for a swarm that has other findings too.
pub fn finds_among_others(host: &Host, code: &str, words: &[&str]) -> Result<String> {
    wait::until(&format!("doctor finds {code}, with {words:?}"), wait::LONG, || {
        let text = String::from_utf8(host.try_rnctl(&["doctor"])?.stdout)?;
        ensure!(text.contains(code) && words.iter().all(|word| text.contains(word)), "{text}");
        Ok(text)
    })
}

/// Waits until one run of `doctor` has a finding for each list of words, and no others. Returns what it has printed.
pub fn finds_each(host: &Host, wanted: &[&[&str]]) -> Result<String> {
    wait::until("doctor finds each of them", wait::LONG, || {
        let text = String::from_utf8(host.try_rnctl(&["doctor"])?.stdout)?;
        let findings: Vec<_> = text.split("\n\n").filter(|part| part.starts_with(['✗', '!'])).collect();
        for words in wanted {
            let is_found = findings.iter().any(|finding| words.iter().all(|word| finding.contains(word)));
            ensure!(is_found, "no finding has {words:?}:\n{text}");
        }
        ensure!(findings.len() == wanted.len(), "{text}");
        println!("{}$ rnctl doctor\n{text}", host.name);
        Ok(text)
    })
}

/// The address in the advice to run `swarm follow`, if `doctor` gives that.
pub fn manager_to_follow(host: &Host) -> Result<Option<std::net::SocketAddr>> {
    let text = String::from_utf8(host.try_rnctl(&["doctor"])?.stdout)?;
    let words: Vec<_> = text.split_whitespace().collect();
    Ok(words.windows(2).filter(|pair| pair[0] == "follow").find_map(|pair| pair[1].parse().ok()))
}

/// The repairs in what `doctor` has printed: where, and the command.
pub fn repairs(printed: &str) -> Result<Vec<(&str, &str)>> {
    let all: Vec<_> = printed
        .lines()
        .filter_map(|line| line.trim().strip_prefix("repair:  on ")?.split_once(", "))
        .collect();
    if all.is_empty() {
        bail!("there is no repair in:\n{printed}");
    }
    Ok(all)
}

/// Runs the repairs as printed, and waits until they have helped.
pub fn repair(cluster: &Cluster, printed: &str) -> Result<()> {
    for (node, command) in repairs(printed)? {
        let host = if node == "a manager" { cluster.manager() } else { cluster.host(node)? };
        let rnctl = format!("rnctl() {{ {} -H {} \"$@\"; }}", binary("rnctl")?.display(), host.socket());
        shell(&host.ns, &format!("{rnctl}; {command}"))?;
    }
    finds_nothing(cluster.manager())
}

/// Runs a script in a namespace, which must succeed.
pub fn shell(ns: &Namespace, script: &str) -> Result<()> {
    ns.shell(script)
}
