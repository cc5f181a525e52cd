//! An external certificate authority that speaks CFSSL's protocol.

use std::{
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned, server::WebPkiClientVerifier};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde_json::{Value, json};

use crate::Namespace;

/// Pause between two attempts to accept a connection.
const PERIOD: Duration = Duration::from_millis(10);
/// Longest time that a client may be silent.
const PATIENCE: Duration = Duration::from_secs(10);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// A running authority. It signs requests from clients with a certificate that it trusts.
pub struct ExternalCa {
    /// The URL for signing requests.
    pub url: String,
    /// Its root certificate, PEM.
    pub root_pem: String,
    addr: SocketAddr,
    shared: Arc<Shared>,
    server: Option<Server>,
}

struct Shared {
    issuer: Issuer<'static, KeyPair>,
    /// The server's certificate and key, PEM.
    own: (String, String),
    config: Mutex<Arc<ServerConfig>>,
    /// The certificates that it has signed, PEM.
    issued: Mutex<Vec<String>>,
    lies: AtomicBool,
}

struct Server {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// Makes a certificate valid from an hour ago, for `life`.
fn set_life(params: &mut CertificateParams, life: Duration) -> Result<()> {
    let now = Duration::from_secs(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + (now - Duration::from_secs(3600));
    params.not_after = epoch + (now + life);
    Ok(())
}

/// Accepts only clients with a certificate of these roots (PEM).
fn config((cert, key): &(String, String), trusted: &str) -> Result<Arc<ServerConfig>> {
    let provider = tls_client::provider();
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(trusted.as_bytes()) {
        roots.add(root?)?;
    }
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build()?;
    let chain = vec![CertificateDer::from_pem_slice(cert.as_bytes())?];
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes())?)?;
    Ok(Arc::new(config))
}

impl ExternalCa {
    /// Starts an authority with a new root, which listens at `addr` in the namespace. It trusts only its own root at first.
    pub fn start(ns: &Namespace, addr: SocketAddr) -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "our house");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_life(&mut params, YEAR * 10)?;
        let root_pem = params.self_signed(&key)?.pem();
        let issuer = Issuer::new(params, key);

        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(vec![addr.ip().to_string()])?;
        set_life(&mut params, YEAR)?;
        let own = (params.signed_by(&key, &issuer)?.pem(), key.serialize_pem());
        let config = Mutex::new(config(&own, &root_pem)?);
        let shared = Shared { issuer, own, config, issued: Mutex::default(), lies: AtomicBool::new(false) };
        let url = format!("https://{addr}/api/v1/cfssl/sign");
        let mut ca = Self { url, root_pem, addr, shared: Arc::new(shared), server: None };
        ca.up(ns)?;
        Ok(ca)
    }

    /// The key of its root, PEM.
    pub fn key_pem(&self) -> String {
        self.shared.issuer.key().serialize_pem()
    }

    /// The value of `--external-ca`.
    pub fn spec(&self) -> String {
        format!("protocol=cfssl,url={}", self.url)
    }

    /// Also signs for clients with a certificate of this root (PEM).
    pub fn trust(&self, root_pem: &str) -> Result<()> {
        let trusted = format!("{}\n{root_pem}", self.root_pem);
        *self.shared.config.lock() = config(&self.shared.own, &trusted)?;
        Ok(())
    }

    /// If `lies`, certificates are issued for another node than the requested one.
    pub fn lie(&self, lies: bool) {
        self.shared.lies.store(lies, Ordering::Relaxed);
    }

    /// Whether this text contains a certificate that it has signed.
    pub fn has_signed(&self, text: &str) -> bool {
        self.shared.issued.lock().iter().any(|pem| text.contains(pem.trim()))
    }

    /// Listens again after [`Self::down`].
    pub fn up(&mut self, ns: &Namespace) -> Result<()> {
        let listener = ns.enter(|| TcpListener::bind(self.addr))??;
        listener.set_nonblocking(true)?;
        let (stop, shared) = (Arc::new(AtomicBool::new(false)), self.shared.clone());
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((stream, _)) => {
                        if let Err(error) = shared.serve(stream) {
                            println!("external CA: {error:#}");
                        }
                    }
                    Err(e) if e.kind() == ErrorKind::WouldBlock => std::thread::sleep(PERIOD),
                    Err(error) => println!("external CA: {error}"),
                }
            }
        });
        self.server = Some(Server { stop, thread });
        Ok(())
    }

    /// Stops listening.
    pub fn down(&mut self) {
        if let Some(Server { stop, thread }) = self.server.take() {
            stop.store(true, Ordering::Relaxed);
            let _ = thread.join();
        }
    }
}

impl Drop for ExternalCa {
    fn drop(&mut self) {
        self.down();
    }
}

impl Shared {
    /// Answers one request.
    fn serve(&self, stream: TcpStream) -> Result<()> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut stream = StreamOwned::new(ServerConnection::new(self.config.lock().clone())?, stream);
        let (mut read, mut piece) = (Vec::new(), [0; 4096]);
        let request: Value = loop {
            let n = stream.read(&mut piece)?;
            ensure!(n != 0, "half a request");
            read.extend_from_slice(&piece[..n]);
            let head = read.windows(4).position(|end| end == b"\r\n\r\n");
            if let Some(Ok(request)) = head.map(|at| serde_json::from_slice(&read[at + 4..])) {
                break request;
            }
        };
        let answer = match self.sign(&request) {
            Ok(pem) => {
                self.issued.lock().push(pem.clone());
                json!({"success": true, "result": {"certificate": pem}, "errors": [], "messages": []})
            }
            Err(error) => {
                let errors = [json!({"code": 1000, "message": format!("{error:#}")})];
                json!({"success": false, "result": null, "errors": errors, "messages": []})
            }
        };
        let body = answer.to_string();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all(format!("{head}{body}").as_bytes())?;
        stream.conn.send_close_notify();
        Ok(stream.flush()?)
    }

    fn sign(&self, request: &Value) -> Result<String> {
        let text = |value: &Value| value.as_str().map(str::to_owned).context("no text");
        let mut asked = CertificateSigningRequestParams::from_pem(&text(&request["certificate_request"])?)?;
        // A new root of the swarm, which this authority cross-signs.
        if request["profile"] == "CA" {
            set_life(&mut asked.params, YEAR)?;
            return Ok(asked.signed_by(&self.issuer)?.pem());
        }
        let hosts = request["hosts"].as_array().context("no hosts")?;
        let (subject, unit) = (&request["subject"], &request["subject"]["names"][0]);
        let mut params = CertificateParams::new(hosts.iter().map(text).collect::<Result<Vec<_>>>()?)?;
        let name = &mut params.distinguished_name;
        *name = DistinguishedName::new();
        let lies = self.lies.load(Ordering::Relaxed);
        name.push(DnType::CommonName, if lies { "somebody".into() } else { text(&subject["CN"])? });
        name.push(DnType::OrganizationalUnitName, text(&unit["OU"])?);
        name.push(DnType::OrganizationName, text(&unit["O"])?);
        if let Ok(number) = text(&subject["SerialNumber"]) {
            name.push(DnType::CustomDnType(vec![2, 5, 4, 5]), number);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        set_life(&mut params, YEAR)?;
        Ok(params.signed_by(&asked.public_key, &self.issuer)?.pem())
    }
}
