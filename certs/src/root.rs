//! The cluster's root CA.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, DnValue, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData,
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{CertError, clock};

/// Lifetime of a root certificate (swarmkit `ca.RootCAExpiration`: 20 years of 365 days).
pub const ROOT_VALIDITY: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// How far certificates are backdated, so that nodes with a slow clock accept them (swarmkit `ca.CertBackdate`).
pub const BACKDATE: Duration = Duration::from_secs(3600);
/// Common name of every root certificate.
pub const ROOT_COMMON_NAME: &str = "swarm-ca";

/// SHA-256 over the DER of a bundle's root certificates, in their order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RootDigest([u8; 32]);

impl RootDigest {
    /// The digest of a bundle. White space and comments in the PEM do not matter.
    pub fn of_pem(root_pem: &str) -> Result<Self, CertError> {
        Ok(Self::of_der(&certificates(root_pem, "root certificate")?))
    }

    /// The digest of a parsed bundle.
    pub(crate) fn of_der(bundle: &[CertificateDer<'_>]) -> Self {
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        for certificate in bundle {
            context.update(certificate);
        }
        let mut digest = [0; 32];
        digest.copy_from_slice(context.finish().as_ref());
        Self(digest)
    }

    /// Makes a digest from its bytes.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for RootDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for RootDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A root certificate without its key.
#[derive(Clone)]
pub struct RootCertificate {
    pem: String,
    der: CertificateDer<'static>,
    public_key: Vec<u8>,
    not_after: SystemTime,
}

impl RootCertificate {
    /// Parses PEM text that contains exactly one certificate.
    pub fn from_pem(pem: &str) -> Result<Self, CertError> {
        let bundle = certificates(pem, "root certificate")?;
        let [der] = bundle.as_slice() else {
            return Err(CertError::malformed(
                "root certificate",
                format!("it contains {} certificates instead of one", bundle.len()),
            ));
        };
        let (_, parsed) =
            X509Certificate::from_der(der).map_err(|e| CertError::malformed("root certificate", e))?;
        if !parsed.is_ca() {
            return Err(CertError::malformed("root certificate", "it is not a CA certificate"));
        }
        Ok(Self {
            pem: pem.to_owned(),
            public_key: parsed.public_key().raw.to_vec(),
            not_after: time_of(parsed.validity().not_after.timestamp()),
            der: der.clone(),
        })
    }

    /// The certificate as PEM.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// The certificate as DER.
    pub(crate) fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Its public key (SubjectPublicKeyInfo, DER).
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }

    /// The digest in join tokens.
    pub fn digest(&self) -> RootDigest {
        RootDigest::of_der(std::slice::from_ref(&self.der))
    }

    /// End of its validity, which no certificate that it issues exceeds.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }

    /// Whether a PEM bundle contains it.
    pub fn is_in(&self, bundle_pem: &str) -> bool {
        certificates(bundle_pem, "root certificate").is_ok_and(|bundle| bundle.contains(&self.der))
    }
}

impl fmt::Debug for RootCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RootCertificate").field(&self.digest()).finish()
    }
}

/// A root certificate with its key, which can issue certificates.
pub struct RootCa {
    certificate: RootCertificate,
    key_pem: String,
    pub(crate) issuer: Issuer<'static, KeyPair>,
}

impl RootCa {
    /// A new ECDSA P-256 root, valid for [`ROOT_VALIDITY`] from `now`, and also by the right time if `now` is wrong.
    pub fn create(now: SystemTime) -> Result<Self, CertError> {
        Self::create_until(now, now + clock::validity(ROOT_VALIDITY, now))
    }

    /// The same with another end.
    pub fn create_until(now: SystemTime, not_after: SystemTime) -> Result<Self, CertError> {
        let key = crate::key::generate()?;
        let mut params = CertificateParams::default();
        set_validity(&mut params, now.min(clock::floor()), not_after);
        params.distinguished_name = rcgen::DistinguishedName::new();
        // PrintableString, as Go encodes it: a CFSSL server that cross-signs this root encodes the name anew, and issuers
        // are matched byte by byte.
        let name = DnValue::PrintableString(ROOT_COMMON_NAME.try_into()?);
        params.distinguished_name.push(DnType::CommonName, name);
        // No path length limit: during a rotation the old root signs the new one as an intermediate.
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key)?;
        Self::from_pem(&cert.pem(), &key.serialize_pem())
    }

    /// Parses certificate and key (PEM). Fails if they do not belong together.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, CertError> {
        let key = crate::key::from_pem("root key", key_pem)?;
        let certificate = RootCertificate::from_pem(cert_pem)?;
        if certificate.public_key != key.subject_public_key_info() {
            return Err(CertError::KeyMismatch { what: "root key" });
        }
        let key_pem = key.serialize_pem();
        let issuer = Issuer::from_ca_cert_der(&certificate.der, key)?;
        Ok(Self { certificate, key_pem, issuer })
    }

    /// The certificate.
    pub fn certificate(&self) -> &RootCertificate {
        &self.certificate
    }

    /// The certificate as PEM.
    pub fn cert_pem(&self) -> &str {
        &self.certificate.pem
    }

    /// The private key. It belongs in the replicated store and nowhere else.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// The digest in join tokens.
    pub fn digest(&self) -> RootDigest {
        self.certificate.digest()
    }

    /// End of its validity, which no certificate that it issues exceeds.
    pub fn not_after(&self) -> SystemTime {
        self.certificate.not_after
    }
}

impl fmt::Debug for RootCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootCa").field("digest", &self.digest()).finish_non_exhaustive()
    }
}

/// All certificates in PEM text; at least one.
pub(crate) fn certificates(pem: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, CertError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|e| CertError::malformed(what, e))?;
    if found.is_empty() { Err(CertError::malformed(what, "it contains no certificate")) } else { Ok(found) }
}

/// Sets the validity of a certificate issued at `now`, backdated by [`BACKDATE`], in whole seconds.
pub(crate) fn set_validity(params: &mut CertificateParams, now: SystemTime, not_after: SystemTime) {
    let seconds =
        |time: SystemTime| Duration::from_secs(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    // rcgen takes the `time` crate's dates; starting from the epoch avoids a dependency on it.
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + seconds(now).saturating_sub(BACKDATE);
    params.not_after = epoch + seconds(not_after);
}

/// Converts the time in a certificate field.
pub(crate) fn time_of(timestamp: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(timestamp).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn a_root_survives_its_pem() {
        let root = RootCa::create(SystemTime::now()).unwrap();
        let read = RootCa::from_pem(root.cert_pem(), root.key_pem()).unwrap();
        assert_eq!(read.digest(), root.digest());
        let years = read.not_after().duration_since(SystemTime::now()).unwrap().as_secs() / (365 * 24 * 3600);
        assert!((19..=20).contains(&years), "{years}");
    }

    #[test]
    fn root_made_by_a_wrong_clock_is_valid_by_the_right_one() {
        for wrong in [UNIX_EPOCH, SystemTime::now() + ROOT_VALIDITY] {
            let root = RootCa::create(wrong).unwrap();
            let cross = RootCa::create(wrong).unwrap().certify(root.certificate(), wrong).unwrap();
            for pem in [root.cert_pem(), &cross] {
                let der = certificates(pem, "certificate").unwrap().remove(0);
                assert!(X509Certificate::from_der(&der).unwrap().1.validity().is_valid(), "{wrong:?}");
            }
        }
    }

    #[test]
    fn the_digest_ignores_white_space_and_tells_roots_apart() {
        let (one, two) =
            (RootCa::create(SystemTime::now()).unwrap(), RootCa::create(SystemTime::now()).unwrap());
        let spaced = format!("# our root\n\n{}\n\n", one.cert_pem());
        assert_eq!(RootDigest::of_pem(&spaced).unwrap(), one.digest());
        assert_ne!(one.digest(), two.digest());
        let bundle = format!("{}{}", one.cert_pem(), two.cert_pem());
        assert_ne!(RootDigest::of_pem(&bundle).unwrap(), one.digest());
    }

    #[test]
    fn a_foreign_key_or_no_certificate_is_refused() {
        let (one, two) =
            (RootCa::create(SystemTime::now()).unwrap(), RootCa::create(SystemTime::now()).unwrap());
        assert!(matches!(
            RootCa::from_pem(one.cert_pem(), two.key_pem()),
            Err(CertError::KeyMismatch { .. })
        ));
        assert!(matches!(RootCa::from_pem("", one.key_pem()), Err(CertError::Malformed { .. })));
        assert!(RootDigest::of_pem("nothing").is_err());
    }
}
