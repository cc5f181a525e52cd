//! The API on TCP, with Debian's `docker` client: with certificates on both sides, and without TLS only on loopback addresses.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Output,
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, docker::CLIENT, wait};
use nix::sys::signal::Signal;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};

/// A certificate authority.
struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: &str) -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key)?.pem();
        Ok(Self { pem, issuer: Issuer::new(params, key) })
    }

    /// Writes a certificate, its key, and the certificate of the trusted authority to `dir`.
    fn issue(&self, dir: &Path, trusted: &Self, addr: std::net::IpAddr, expired: bool) -> Result<()> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "rn test");
        params.subject_alt_names = vec![SanType::IpAddress(addr)];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = if expired { date_time_ymd(2021, 1, 1) } else { date_time_ymd(2100, 1, 1) };
        fs::create_dir_all(dir)?;
        fs::write(dir.join("cert.pem"), params.signed_by(&key, &self.issuer)?.pem())?;
        fs::write(dir.join("key.pem"), key.serialize_pem())?;
        fs::write(dir.join("ca.pem"), &trusted.pem)?;
        Ok(())
    }
}

fn docker(host: &Host, at: &str, flags: &[&str], args: &[&str]) -> Result<Output> {
    Ok(host.docker_command(&[&["-H", at], flags, args].concat()).env_remove("DOCKER_HOST").output()?)
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn clients_with_a_certificate_of_the_authority_are_let_in_and_nobody_else() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let mut cluster = Cluster::daemons(1)?;
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    let (ours, theirs) = (Authority::new("ours")?, Authority::new("theirs")?);
    let base = host.dir().to_owned();
    let dir = |name: &str| -> PathBuf { base.join(name) };
    let addr = host.v4();
    ours.issue(&dir("server"), &ours, addr, false)?;
    ours.issue(&dir("client"), &ours, addr, false)?;
    ours.issue(&dir("expired"), &ours, addr, true)?;
    theirs.issue(&dir("stranger"), &ours, addr, false)?;
    ours.issue(&dir("doubter"), &theirs, addr, false)?;
    let readers = Authority::new("readers")?;
    readers.issue(&dir("reader"), &ours, addr, false)?;
    fs::write(dir("readers.pem"), &readers.pem)?;
    let file = |of: &str, name: &str| dir(of).join(name).display().to_string();
    let second = format!("unix://{}", dir("docker.sock").display());
    let at = format!("tcp://{addr}:2376");
    host.flags = ["-H", &second, "-H", &at, "--tlsverify"].iter().map(|f| (*f).to_owned()).collect();
    for (flag, name) in [("--tlscacert", "ca.pem"), ("--tlscert", "cert.pem"), ("--tlskey", "key.pem")] {
        host.flags.extend([flag.to_owned(), file("server", name)]);
    }
    host.flags.push(format!("--read-only-tlscacert={}", dir("readers.pem").display()));
    let of = |name: &str| {
        vec![
            "--tlsverify".to_owned(),
            format!("--tlscacert={}", file(name, "ca.pem")),
            format!("--tlscert={}", file(name, "cert.pem")),
            format!("--tlskey={}", file(name, "key.pem")),
        ]
    };
    let known: Vec<_> =
        ["client", "reader", "expired", "stranger", "doubter"].map(|name| (name, of(name))).into();
    host.start()?;
    let host = &cluster.hosts[0];
    let format = ["version", "--format", "{{.Server.Os}}"];
    for (name, flags) in &known {
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let output = docker(host, &at, &flags, &format)?;
        let said = text(&output);
        println!("{name}: {said}");
        let is_known = ["client", "reader"].contains(name);
        ensure!(output.status.success() == is_known, "{name}: {said}");
        ensure!(is_known || said.contains("certificate"), "{name}: {said}");
        let created = docker(host, &at, &flags, &["volume", "create", name])?;
        ensure!(created.status.success() == (*name == "client"), "{name}: {}", text(&created));
        ensure!(*name != "reader" || text(&created).contains("read-only"), "{}", text(&created));
    }
    let ca = format!("--tlscacert={}", host.dir().join("client/ca.pem").display());
    let none = docker(host, &at, &["--tlsverify", &ca], &format)?;
    ensure!(!none.status.success() && text(&none).contains("certificate"), "{}", text(&none));
    let plain = docker(host, &at, &[], &format)?;
    ensure!(
        !plain.status.success() && text(&plain).contains("Client sent an HTTP request to an HTTPS server"),
        "{}",
        text(&plain)
    );
    // Both Unix sockets and the TCP socket lead to the same daemon.
    let id = ["info", "--format", "{{.ID}}"];
    let flags: Vec<&str> = known[0].1.iter().map(String::as_str).collect();
    let first = host.docker(&id)?;
    for (at, flags) in [(second.as_str(), &[][..]), (at.as_str(), &flags[..])] {
        ensure!(text(&docker(host, at, flags, &id)?).trim() == first);
    }
    ensure!(!host.docker(&["info"])?.contains("API is accessible"));
    Ok(())
}

#[test]
fn without_tls_the_api_is_said_to_be_open() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let mut cluster = Cluster::daemons(1)?;
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    host.flags = vec!["-H".into(), "tcp://127.0.0.1:2375".into()];
    host.start()?;
    let said = text(&docker(host, "tcp://127.0.0.1:2375", &[], &["info"])?);
    ensure!(said.contains("API is accessible on http://127.0.0.1:2375 without encryption"), "{said}");
    ensure!(fs::read_to_string(host.log())?.contains("without encryption"));
    host.stop(Signal::SIGTERM)?;
    for (flags, words) in [
        (vec!["-H", "fd://"], "no sockets found via socket activation"),
        (vec!["-H", "tcp://127.0.0.1:2376", "--tlsverify"], "cannot read certificate /etc/rn/ca.pem"),
        (vec!["--group", "nosuch"], "group nosuch not found"),
    ] {
        host.flags = flags.iter().map(|f| (*f).to_owned()).collect();
        host.launch()?;
        wait::until("the daemon says why it does not start", wait::SHORT, || {
            ensure!(fs::read_to_string(host.log())?.contains(words), "{flags:?} should say {words:?}");
            Ok(())
        })?;
        let _ = host.stop(Signal::SIGKILL);
    }
    Ok(())
}
