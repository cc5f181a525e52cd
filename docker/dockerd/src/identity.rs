//! TLS between daemons that are not in one swarm of rn yet. A manager of Docker's swarm can run anything as root on its nodes, so
//! whoever has such a certificate gains nothing by using a node's rnd.

use std::{error::Error, io, sync::Arc};

use rustls::{ClientConfig, RootCertStore, ServerConfig, server::WebPkiClientVerifier};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

const MANAGER_ROLE: &str = "swarm-manager";

/// What swarmkit writes into a certificate's subject. An external CA may sign for several swarms.
struct Subject {
    swarm: String,
    role: String,
}

impl Subject {
    fn of(chain: Option<&[CertificateDer<'_>]>) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(chain?.first()?).ok()?;
        let subject = certificate.subject();
        Some(Self {
            swarm: subject.iter_organization().next()?.as_str().ok()?.to_owned(),
            role: subject.iter_organizational_unit().next()?.as_str().ok()?.to_owned(),
        })
    }
}

/// This machine as a node of Docker's swarm.
pub struct Identity {
    swarm: String,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl Identity {
    pub(crate) fn new(
        roots: &[u8],
        chain: &[u8],
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, Box<dyn Error>> {
        let mut trusted = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(roots) {
            trusted.add(root?)?;
        }
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>()?;
        let Subject { swarm, .. } =
            Subject::of(Some(&chain)).ok_or("the node's certificate names no swarm")?;
        let (trusted, provider) = (Arc::new(trusted), tls_client::provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(trusted.clone(), provider.clone()).build()?;
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), key.clone_key())?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(trusted)
            .with_client_auth_cert(chain, key)?;
        Ok(Self { swarm, acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }

    /// # Errors
    /// The client is not a manager of this swarm.
    pub async fn accept_manager(&self, stream: TcpStream) -> io::Result<server::TlsStream<TcpStream>> {
        let stream = self.acceptor.accept(stream).await?;
        match Subject::of(stream.get_ref().1.peer_certificates()) {
            Some(peer) if peer.swarm == self.swarm && peer.role == MANAGER_ROLE => Ok(stream),
            _ => Err(io::Error::other("its certificate is not that of a manager of Docker's swarm")),
        }
    }

    /// # Errors
    /// The server is not the node with this id.
    pub async fn connect(&self, node: &str, stream: TcpStream) -> io::Result<client::TlsStream<TcpStream>> {
        let name = ServerName::try_from(node.to_owned()).map_err(io::Error::other)?;
        let stream = self.connector.connect(name, stream).await?;
        match Subject::of(stream.get_ref().1.peer_certificates()) {
            Some(peer) if peer.swarm == self.swarm => Ok(stream),
            _ => Err(io::Error::other("its certificate is of another swarm")),
        }
    }
}
