//! Certificates signed by an external CA: the request, and the check of the answer.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{CertificateParams, DistinguishedName, PublicKeyData};
use rustls_pki_types::{ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{
    CertError, Peer, RootCertificate, Subject,
    issue::{StateVersion, requested, role_name},
    root::certificates,
    tls,
};

/// Minimum remaining life of a new certificate. The time of renewal is computed from its start, which other CAs may set up
/// to an hour off.
const MIN_LIFE: Duration = Duration::from_secs(2 * 3600);

/// A request for a node's certificate.
#[derive(Debug, Clone)]
pub struct SigningRequest {
    csr_pem: String,
    key: Vec<u8>,
    subject: Subject,
    version: StateVersion,
}

impl SigningRequest {
    /// A request to certify the key in `csr_pem`, with the fields that [`crate::RootCa::issue_as_of`] would set.
    ///
    /// # Errors
    /// The CSR is invalid, or asks for more than a node may have.
    pub fn new(csr_pem: &str, subject: Subject, version: StateVersion) -> Result<Self, CertError> {
        let request = requested(csr_pem)?;
        let mut key_alone = CertificateParams::default();
        key_alone.distinguished_name = DistinguishedName::new();
        // An external CA sees the whole CSR, and its signing profile may copy names and usages from it.
        if request.params != key_alone {
            return Err(CertError::malformed("signing request", "it must contain nothing but the key"));
        }
        let key = request.public_key.der_bytes().to_vec();
        Ok(Self { csr_pem: csr_pem.to_owned(), key, subject, version })
    }

    /// The CSR that the node has signed, as PEM.
    pub fn csr_pem(&self) -> &str {
        &self.csr_pem
    }

    /// Whom the certificate must name.
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// The version of the cluster's state that the certificate must carry, or none.
    pub fn version(&self) -> StateVersion {
        self.version
    }

    /// Checks the CA's answer (PEM), which may be wrong or forged.
    ///
    /// # Errors
    /// It is for another key, names somebody else, or members would refuse it.
    pub fn check(&self, cert_pem: &str, root: &RootCertificate, now: SystemTime) -> Result<(), CertError> {
        let chain = certificates(cert_pem, "certificate")?;
        let Some(leaf) = chain.first() else {
            return Err(CertError::malformed("certificate", "it contains no certificate"));
        };
        let (_, parsed) =
            X509Certificate::from_der(leaf).map_err(|e| CertError::malformed("certificate", e))?;
        if *parsed.public_key().subject_public_key.data != *self.key {
            return Err(CertError::NotAsAsked("it is for another key".into()));
        }
        let found = Peer::from_der(leaf)?;
        let Subject { node_id, role, cluster_id } = &self.subject;
        if (&found.node_id, found.role, &found.cluster_id) != (node_id, *role, cluster_id) {
            return Err(CertError::NotAsAsked(format!(
                "it names {} {} of swarm {}, not {role} {node_id} of swarm {cluster_id}",
                found.role, found.node_id, found.cluster_id
            )));
        }
        // Without a version, each manager decides by its own state, which is safe. A later version would override a
        // demotion.
        if found.version != self.version && found.version != StateVersion::default() {
            return Err(CertError::NotAsAsked(format!(
                "it has state version {}, not {}",
                found.version, self.version
            )));
        }
        if found.not_after < now + MIN_LIFE {
            return Err(CertError::NotAsAsked("it expires in less than two hours".into()));
        }
        let name = ServerName::try_from(role_name(*role)).map_err(|e| CertError::malformed("name", e))?;
        let roots = tls::root_store(root.pem())?;
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        // Only the root itself counts as issuer: a node with a certificate from an intermediate would renew it for ever, as
        // during a root rotation.
        tls::verify_member(leaf, roots, &name, now).map_err(|error| match error {
            CertError::Tls(error) => CertError::NotAsAsked(error.to_string()),
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::{ClusterId, NodeId, Revision, Role};

    use super::*;
    use crate::{RootCa, issue::DEFAULT_VALIDITY, new_csr};

    #[test]
    fn only_what_was_asked_for_is_taken() {
        let now = SystemTime::now();
        let (root, stranger) = (RootCa::create(now).unwrap(), RootCa::create(now).unwrap());
        let (_, csr) = new_csr().unwrap();
        let subject =
            Subject { node_id: NodeId::random(), role: Role::Manager, cluster_id: ClusterId::random() };
        let version = StateVersion { epoch: 1, revision: Revision(7) };
        let wanted = SigningRequest::new(&csr, subject.clone(), version).unwrap();
        let check = |cert: &str, at| wanted.check(cert, root.certificate(), at).map_err(|e| e.to_string());
        let issued = |root: &RootCa, csr: &str, subject: &Subject, version| {
            root.issue_as_of(csr, subject, version, DEFAULT_VALIDITY, now).unwrap()
        };
        let good = issued(&root, &csr, &subject, version);
        assert_eq!(check(&good, now), Ok(()));
        assert_eq!(check(&issued(&root, &csr, &subject, StateVersion::default()), now), Ok(()));

        let (_, other_csr) = new_csr().unwrap();
        let later = StateVersion { epoch: 1, revision: Revision(8) };
        let worker = Subject { role: Role::Worker, ..subject.clone() };
        let elsewhere = Subject { cluster_id: ClusterId::random(), ..subject.clone() };
        let another = Subject { node_id: NodeId::random(), ..subject.clone() };
        let intermediate = root.certify(stranger.certificate(), now).unwrap();
        let short = root.issue_as_of(&csr, &subject, version, MIN_LIFE / 2, now).unwrap();
        for (cert, words) in [
            (issued(&root, &other_csr, &subject, version), "another key"),
            (issued(&root, &csr, &worker, version), "it names worker"),
            (issued(&root, &csr, &elsewhere, version), "of swarm"),
            (issued(&root, &csr, &another, version), "it names manager"),
            (issued(&root, &csr, &subject, later), "state version 1.8"),
            (issued(&stranger, &csr, &subject, version), "invalid peer certificate"),
            (issued(&stranger, &csr, &subject, version) + &intermediate, "invalid peer certificate"),
            (short, "two hours"),
            (String::new(), "no certificate"),
            (root.cert_pem().to_owned(), "another key"),
        ] {
            let error = check(&cert, now).expect_err(words);
            assert!(error.contains(words), "{error}");
        }
        assert!(check(&good, now + DEFAULT_VALIDITY + Duration::from_secs(60)).is_err(), "it has expired");
        assert!(SigningRequest::new("nonsense", subject, version).is_err());
    }

    #[test]
    fn a_ca_that_copies_from_requests_finds_nothing_there() {
        let subject =
            Subject { node_id: NodeId::random(), role: Role::Worker, cluster_id: ClusterId::random() };
        let mut named = CertificateParams::new(vec!["swarm-manager".to_owned()]).unwrap();
        named.distinguished_name = DistinguishedName::new();
        let with_common_name = CertificateParams::default();
        for params in [named, with_common_name] {
            let csr = params.serialize_request(&crate::key::generate().unwrap()).unwrap().pem().unwrap();
            let refused = SigningRequest::new(&csr, subject.clone(), StateVersion::default()).unwrap_err();
            assert!(refused.to_string().contains("nothing but the key"), "{refused}");
        }
    }
}
