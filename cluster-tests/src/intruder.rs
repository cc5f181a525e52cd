//! Sends requests to managers as nodes do, with any certificate and headers.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::Request;
use percent_encoding::percent_decode_str;
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{Host, lan::enter, wait};

/// Longest time to wait for a connection or an answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// A client of managers that presents a certain certificate, or none. Clones present the same one.
#[derive(Clone)]
pub struct Intruder {
    config: Arc<ClientConfig>,
}

/// A manager's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The gRPC code: 0 is success, 7 is permission denied.
    pub code: u32,
    /// The message of an error.
    pub message: String,
}

/// gRPC code: permission denied.
pub const DENIED: u32 = 7;
/// gRPC code: resource exhausted.
pub const EXHAUSTED: u32 = 8;

impl Intruder {
    /// Presents no certificate.
    pub fn anonymous() -> Result<Self> {
        Self::showing(None)
    }

    /// Presents this certificate, with its key (PEM).
    pub fn with(cert: &str, key: &str) -> Result<Self> {
        Self::showing(Some((cert, key)))
    }

    /// Presents the certificate in the data root of a host. Its daemon may be replacing key and certificate, one file
    /// after the other, so this retries until they match.
    pub fn stolen_from(host: &Host) -> Result<Self> {
        let dir = host.data_root().join("swarm/certificates");
        let read = |file: &str| std::fs::read_to_string(dir.join(file)).with_context(|| file.to_owned());
        wait::until("key and certificate belong together", wait::SHORT, || {
            Self::with(&read("swarm-node.crt")?, &read("swarm-node.key")?)
        })
    }

    fn showing(pair: Option<(&str, &str)>) -> Result<Self> {
        let provider = tls_client::provider();
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Anyone));
        let mut config = match pair {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let chain: Vec<_> =
                    CertificateDer::pem_slice_iter(cert.as_bytes()).collect::<Result<_, _>>()?;
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
                builder.with_client_auth_cert(chain, key)?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { config: Arc::new(config) })
    }

    /// Calls `Service/Method` of the manager at `to`, from the namespace at `ns`. `message` is encoded protobuf.
    ///
    /// # Errors
    /// The connection is refused or closed, so there is no answer.
    pub fn call(
        &self,
        ns: &Path,
        to: SocketAddr,
        rpc: &str,
        headers: &[(&str, &str)],
        message: &[u8],
    ) -> Result<Reply> {
        enter(ns, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let call = async { ask(self.connect(to).await?, rpc, headers, message).await };
                timeout(PATIENCE, call).await.context("no answer")?
            })
        })?
    }

    /// Opens a connection and completes the handshake.
    pub(crate) async fn connect(&self, to: SocketAddr) -> Result<TlsStream<TcpStream>> {
        let tcp = TcpStream::connect(to).await?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from("swarm-manager")?;
        Ok(TlsConnector::from(self.config.clone()).connect(name, tcp).await?)
    }

    /// The first message of a TLS handshake.
    pub(crate) fn hello(&self) -> Result<Vec<u8>> {
        let name = ServerName::try_from("swarm-manager")?;
        let mut client = rustls::ClientConnection::new(self.config.clone(), name)?;
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes)?;
        Ok(bytes)
    }
}

/// Makes one call on this connection.
pub(crate) async fn ask(
    io: TlsStream<TcpStream>,
    rpc: &str,
    headers: &[(&str, &str)],
    message: &[u8],
) -> Result<Reply> {
    let (sender, connection) = h2::client::handshake(io).await?;
    let driver = tokio::spawn(connection);
    let mut request = Request::post(format!("https://swarm-manager/rn.v1.{rpc}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let mut sender = sender.ready().await?;
    let (response, mut body) = sender.send_request(request.body(())?, false)?;
    let length = u32::try_from(message.len())?.to_be_bytes();
    let frame: Vec<u8> = [&[0][..], &length, message].concat();
    // The manager may answer before it has read the whole request.
    let _ = body.send_data(Bytes::from(frame), true);
    let response = response.await?;
    let mut status = response.headers().clone();
    if !status.contains_key("grpc-status") {
        let mut body = response.into_body();
        while let Some(data) = body.data().await {
            let length = data?.len();
            let _ = body.flow_control().release_capacity(length);
        }
        status = body.trailers().await?.context("no trailers")?;
    }
    driver.abort();
    let text = |name: &str| status.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let Ok(code) = text("grpc-status").parse() else { bail!("no grpc-status: {status:?}") };
    Ok(Reply { code, message: percent_decode_str(text("grpc-message")).decode_utf8_lossy().into() })
}

/// Encodes a protobuf field of type string or bytes.
pub fn field(number: u8, text: &str) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    let mut length = text.len();
    while length >= 0x80 {
        out.push(u8::try_from(length & 0x7f).unwrap_or(0) | 0x80);
        length >>= 7;
    }
    out.push(u8::try_from(length).unwrap_or(0));
    out.extend_from_slice(text.as_bytes());
    out
}

/// Accepts any server certificate.
#[derive(Debug)]
struct Anyone;

impl ServerCertVerifier for Anyone {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        tls_client::provider().signature_verification_algorithms.supported_schemes()
    }
}
