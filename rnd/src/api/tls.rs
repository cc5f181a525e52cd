//! TLS on the API's TCP sockets. The authority that has signed a client's certificate decides its role.

use std::{io, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};
use rustls::{
    RootCertStore, ServerConfig,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::access::Role;
use crate::host::TlsFiles;

/// Timeout for a TLS handshake.
pub const HANDSHAKE: Duration = Duration::from_secs(10);

/// First byte of a TLS handshake record (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// The answer of Go's server to clients without TLS, which they display.
const PLAIN: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// The server's side of TLS.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    /// Knows the administrators' certificates and the readers', if there are both.
    roles: Option<[Arc<dyn ClientCertVerifier>; 2]>,
}

impl Tls {
    /// TLS with the daemon's certificate. If authorities are given, clients need a certificate from one of them.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn load(files: &TlsFiles) -> Result<Self> {
        let builder = ServerConfig::builder_with_provider(tls_client::provider())
            .with_safe_default_protocol_versions()?;
        let (builder, roles) = match (files.ca.as_deref(), files.read_only_ca.as_deref()) {
            (None, _) => (builder.with_no_client_auth(), None),
            (Some(admins), None) => (builder.with_client_cert_verifier(verifier(&[admins])?), None),
            (Some(admins), Some(readers)) => {
                let roles = [verifier(&[admins])?, verifier(&[readers])?];
                (builder.with_client_cert_verifier(verifier(&[admins, readers])?), Some(roles))
            }
        };
        let key = PrivateKeyDer::from_pem_file(&files.key)
            .with_context(|| format!("cannot read key {}", files.key.display()))?;
        let mut config = builder.with_single_cert(certificates(&files.cert)?, key).with_context(|| {
            format!("certificate {} and key {}", files.cert.display(), files.key.display())
        })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), roles })
    }

    /// Performs the handshake. Tells clients without TLS that they need it.
    ///
    /// # Errors
    /// The client has no valid certificate, or does not speak TLS.
    pub async fn accept(&self, mut stream: TcpStream) -> io::Result<(TlsStream<TcpStream>, Role)> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE_RECORD] {
            stream.write_all(PLAIN).await?;
            stream.shutdown().await?;
            return Err(io::Error::other("the client does not use TLS"));
        }
        let stream = self.acceptor.accept(stream).await?;
        let role = self.role(stream.get_ref().1.peer_certificates().unwrap_or_default());
        Ok((stream, role))
    }

    /// A certificate that both authorities vouch for is a reader's: one of them may have signed the other.
    fn role(&self, chain: &[CertificateDer<'_>]) -> Role {
        let Some([admins, readers]) = &self.roles else { return Role::Admin };
        let now = UnixTime::now();
        let is_of = |verifier: &Arc<dyn ClientCertVerifier>| {
            chain.split_first().is_some_and(|(own, rest)| verifier.verify_client_cert(own, rest, now).is_ok())
        };
        if is_of(admins) && !is_of(readers) { Role::Admin } else { Role::Reader }
    }
}

fn verifier(authorities: &[&Path]) -> Result<Arc<dyn ClientCertVerifier>> {
    let mut roots = RootCertStore::empty();
    for path in authorities {
        for certificate in certificates(path)? {
            roots.add(certificate).with_context(|| format!("authority {}", path.display()))?;
        }
    }
    let provider = tls_client::provider();
    Ok(WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()?)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let read = || CertificateDer::pem_file_iter(path)?.collect::<Result<Vec<_>, _>>();
    let all = read().with_context(|| format!("cannot read certificate {}", path.display()))?;
    if all.is_empty() {
        bail!("{} contains no certificate in PEM format", path.display());
    }
    Ok(all)
}
