//! Connections by certificates whose files an administrator names.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use rustls::{
    ClientConfig,
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName,
        pem::{self, PemObject},
    },
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Files in PEM format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA that signs the server's certificate; none = one that the machine trusts.
    pub ca: Option<PathBuf>,
    /// Client certificate and key; none = no client authentication.
    pub own: Option<(PathBuf, PathBuf)>,
    /// Any server will do.
    pub skip_verify: bool,
}

impl TlsFiles {
    /// Secures a connection to `host`, which is a name or an address.
    ///
    /// # Errors
    /// A file cannot be used, or the handshake fails.
    pub async fn connect(&self, stream: TcpStream, host: &str) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        // Read anew for each connection, because certificates are replaced.
        let config = blocking(|| self.config())?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    fn config(&self) -> io::Result<ClientConfig> {
        let trusted = match &self.ca {
            _ if self.skip_verify => None,
            None => Some(crate::system_authorities()),
            Some(ca) => Some(certificates(ca)?),
        };
        let builder = crate::trusting(trusted).map_err(io::Error::other)?;
        match &self.own {
            None => Ok(builder.with_no_client_auth()),
            Some((certificate, key)) => {
                let key = PrivateKeyDer::from_pem_file(key).map_err(unreadable(key))?;
                crate::identified(builder, certificates(certificate)?, &key).map_err(io::Error::other)
            }
        }
    }
}

fn unreadable(path: &Path) -> impl Fn(pem::Error) -> io::Error {
    move |error| io::Error::other(format!("{}: {error}", path.display()))
}

fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_file_iter(path).map_err(unreadable(path))?;
    all.collect::<Result<_, _>>().map_err(unreadable(path))
}
