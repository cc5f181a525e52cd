//! TLS to a log server.

use std::{io, path::Path, sync::Arc};

use concurrency::blocking;
use proto::model::LogTls;
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

pub(super) async fn connect(
    stream: TcpStream,
    host: &str,
    settings: &LogTls,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    // Read anew for each connection, because certificates are replaced.
    let config = blocking(|| config(settings))?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

fn config(settings: &LogTls) -> io::Result<ClientConfig> {
    let trusted = match &settings.ca {
        _ if settings.skip_verify => None,
        None => Some(tls_client::system_authorities()),
        Some(ca) => Some(certificates(ca)?),
    };
    let builder = tls_client::trusting(trusted).map_err(io::Error::other)?;
    match &settings.own {
        None => Ok(builder.with_no_client_auth()),
        Some((certificate, key)) => {
            let key = PrivateKeyDer::from_pem_file(key).map_err(io::Error::other)?;
            builder.with_client_auth_cert(certificates(certificate)?, key).map_err(io::Error::other)
        }
    }
}

fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_file_iter(path).map_err(io::Error::other)?;
    all.collect::<Result<_, _>>().map_err(io::Error::other)
}
