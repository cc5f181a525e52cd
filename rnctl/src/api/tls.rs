//! TLS connections to a daemon, with a client certificate if there is one.

use std::{io, sync::Arc};

use rustls::ClientConfig;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{context::endpoint::Tls, exit::Failure};

/// Creates the TLS configuration.
///
/// # Errors
/// A certificate is not valid, or there is no CA to verify the daemon with.
pub fn config(tls: &Tls) -> Result<Arc<ClientConfig>, Failure> {
    let bad = |what: &str, e: &dyn std::fmt::Display| Failure::local(format!("invalid {what}: {e}"));
    let trusted = match &tls.ca {
        _ if !tls.verifies => None,
        Some(ca) => Some(certificates("ca.pem", ca)?),
        None => {
            return Err(Failure::local("there is no CA certificate to verify the daemon with")
                .with_help("specify it with --tlscacert, or save it as ~/.rn/ca.pem"));
        }
    };
    let builder = tls_client::trusting(trusted).map_err(|e| bad("TLS protocol versions", &e))?;
    let made = match (&tls.cert, &tls.key) {
        (Some(cert), Some(key)) => {
            let key = PrivateKeyDer::from_pem_slice(key).map_err(|e| bad("key.pem", &e))?;
            tls_client::identified(builder, certificates("cert.pem", cert)?, &key)
                .map_err(|e| bad("key.pem", &e))?
        }
        (None, None) => builder.with_no_client_auth(),
        _ => {
            return Err(Failure::local("a client certificate and its key must be used together")
                .with_help("specify both --tlscert and --tlskey"));
        }
    };
    Ok(Arc::new(made))
}

fn certificates(name: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match read {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(Failure::local(format!("{name} contains no certificate"))),
        Err(e) => Err(Failure::local(format!("invalid certificate in {name}: {e}"))),
    }
}

/// Performs the TLS handshake.
pub async fn connect(
    config: Arc<ClientConfig>,
    host: &str,
    tcp: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is not a host name")))?;
    TlsConnector::from(config).connect(name, tcp).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_said() {
        let error = |tls: Tls| config(&tls).err().map(|e| e.to_string()).unwrap_or_default();
        let some = |text: &str| Some(text.as_bytes().to_vec());
        assert!(error(Tls { verifies: true, ..Tls::default() }).contains("--tlscacert"));
        assert!(
            error(Tls { verifies: true, ca: some("x"), ..Tls::default() })
                .contains("ca.pem contains no certificate")
        );
        assert!(
            error(Tls { cert: some("x"), ..Tls::default() }).contains("a client certificate and its key")
        );
        assert!(error(Tls { cert: some("x"), key: some("y"), ..Tls::default() }).contains("invalid key.pem"));
        assert_eq!(error(Tls::default()), "");
    }
}
