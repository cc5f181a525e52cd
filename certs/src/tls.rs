//! TLS configurations: TLS 1.3 only, ALPN `h2`, no resumption (a resumed session would keep an identity that has since been
//! replaced).

use std::sync::{Arc, OnceLock};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring, verify_tls13_signature},
    server::{
        NoServerSessionStorage, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::{CertError, Identity, root::certificates, transport::Lane};

/// How long an expired certificate can still be used to request a new one, so that a machine that was switched off recovers
/// by itself.
pub const RENEWAL_GRACE: std::time::Duration = std::time::Duration::from_secs(365 * 24 * 3600);

const ALPN: &[u8] = b"h2";

/// The crypto provider. Passed explicitly, so that no process-wide default is needed.
#[expect(deprecated, reason = "the alternative, aws-lc, is a large C library, and ring is linked anyway")]
pub(crate) fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| Arc::new(ring::default_provider()))
}

pub(crate) fn root_store(root_pem: &str) -> Result<Arc<RootCertStore>, CertError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(root_pem, "root certificate")? {
        store.add(certificate).map_err(|e| CertError::malformed("root certificate", e))?;
    }
    Ok(Arc::new(store))
}

/// For accepting connections. A client may have no certificate (a joining node) or one of this cluster that expired less
/// than [`RENEWAL_GRACE`] ago or is not valid yet. What each may do is decided for each call, by [`crate::ConnInfo`].
pub(crate) fn server_config(
    roots: Arc<RootCertStore>,
    pair: Arc<CertifiedKey>,
) -> Result<ServerConfig, CertError> {
    let inner = WebPkiClientVerifier::builder_with_provider(roots, provider().clone())
        .allow_unauthenticated()
        .build()
        .map_err(|e| CertError::malformed("root certificate", e))?;
    let mut config = ServerConfig::builder_with_provider(provider().clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(MemberVerifier { inner }))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    config.alpn_protocols =
        [Lane::Pulse.alpn(), Lane::Entries.alpn(), ALPN].into_iter().map(<[u8]>::to_vec).collect();
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// For connecting as a member.
pub(crate) fn member_client_config(
    roots: Arc<RootCertStore>,
    pair: Arc<CertifiedKey>,
) -> Result<ClientConfig, CertError> {
    let config = ClientConfig::builder_with_provider(provider().clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    Ok(finished(config))
}

/// For connecting without a certificate. The server is verified by the root that matched the digest in the token.
pub fn joiner_client_config(root_pem: &str) -> Result<ClientConfig, CertError> {
    let config = ClientConfig::builder_with_provider(provider().clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(root_store(root_pem)?)
        .with_no_client_auth();
    Ok(finished(config))
}

/// Only for fetching the root certificate: accepts any server. The result is compared with the digest in the token.
pub fn unverified_client_config() -> Result<ClientConfig, CertError> {
    let config = ClientConfig::builder_with_provider(provider().clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(BelieveAnyServer))
        .with_no_client_auth();
    Ok(finished(config))
}

/// For requests to an external CA whose certificate chains to one of `roots_pem`. Authenticates with this node's
/// certificate. The CA is not a member, so this allows HTTP/1.1 and TLS 1.2.
pub fn external_ca_client_config(own: &Identity, roots_pem: &str) -> Result<ClientConfig, CertError> {
    let mut config = ClientConfig::builder_with_provider(provider().clone())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(root_store(roots_pem)?)
        .with_client_cert_resolver(own.client_config().client_auth_cert_resolver.clone());
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Whether members would now accept a certificate issued by these roots, both as the server called `name` and as a client.
pub(crate) fn verify_member(
    leaf: &CertificateDer<'_>,
    roots: Arc<RootCertStore>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), CertError> {
    let unusable = |e| CertError::malformed("root certificate", e);
    let server = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider().clone());
    server.build().map_err(unusable)?.verify_server_cert(leaf, &[], name, &[], now)?;
    let client = WebPkiClientVerifier::builder_with_provider(roots, provider().clone());
    client.build().map_err(unusable)?.verify_client_cert(leaf, &[], now)?;
    Ok(())
}

/// The same configuration for a [`Lane`]. A server that knows no lanes treats it like any other connection.
pub(crate) fn on_lane(config: &ClientConfig, lane: Lane) -> ClientConfig {
    let mut config = config.clone();
    config.alpn_protocols = vec![lane.alpn().to_vec(), ALPN.to_vec()];
    config
}

fn finished(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config
}

/// WebPKI, but accepts certificates that expired within [`RENEWAL_GRACE`], and those of a CA whose clock was ahead.
#[derive(Debug)]
struct MemberVerifier {
    inner: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for MemberVerifier {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.inner.verify_client_cert(end_entity, intermediates, now) {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }))
                if time.as_secs().saturating_sub(not_after.as_secs()) <= RENEWAL_GRACE.as_secs() =>
            {
                // Everything else about it is checked as of its last valid second.
                self.inner.verify_client_cert(end_entity, intermediates, not_after)
            }
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. })) => {
                self.inner.verify_client_cert(end_entity, intermediates, not_before)
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Accepts any certificate, as long as the server has its key.
#[derive(Debug)]
struct BelieveAnyServer;

impl ServerCertVerifier for BelieveAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::PeerIncompatible(rustls::PeerIncompatible::Tls12NotOffered))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signature, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
