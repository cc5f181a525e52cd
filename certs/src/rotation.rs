//! Root rotation: the old root cross-signs the new one, so that nodes that trust only the old root accept certificates from
//! the new one.

use std::time::SystemTime;

use proto::model::{ClusterId, NodeId, Role};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyUsagePurpose,
    SubjectPublicKeyInfo,
};
use x509_parser::{
    asn1_rs::Tag,
    prelude::{FromDer, X509Certificate, X509Name},
};

use crate::{
    CertError, Identity, RootCa, RootCertificate, Subject, clock,
    issue::{DEFAULT_VALIDITY, new_csr},
    root::set_validity,
};

/// Minimum remaining validity of a root that a user supplies (swarmkit: a year).
pub const MIN_ROOT_LIFE: std::time::Duration = std::time::Duration::from_secs(365 * 24 * 3600);

impl RootCa {
    /// Cross-signs `next` with this root. The result belongs into the chain of every certificate that `next` issues while
    /// some nodes trust only this root.
    ///
    /// # Errors
    /// The name of `next` cannot be encoded again, or signing fails.
    pub fn certify(&self, next: &RootCertificate, now: SystemTime) -> Result<String, CertError> {
        let key = SubjectPublicKeyInfo::from_der(next.public_key())?;
        let mut params = authority(next)?;
        // A node that was away has no other way to the new root, so this must not begin in the future.
        set_validity(&mut params, now.min(clock::floor()), next.not_after().min(self.not_after()));
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&key, &self.issuer)?.pem())
    }

    /// A signing request (PEM) for [`Self::certify`], if an external CA has the old root's key. `self` is the new root.
    ///
    /// # Errors
    /// Its name cannot be encoded again, or signing fails.
    pub fn cross_request(&self) -> Result<String, CertError> {
        Ok(authority(self.certificate())?.serialize_request(self.issuer.key())?.pem()?)
    }

    /// Whether `cross_pem`, the answer to [`Self::cross_request`], makes nodes that trust only `old` accept what this root
    /// issues.
    ///
    /// # Errors
    /// Signing fails.
    pub fn is_cross_trusted(
        &self,
        old: &RootCertificate,
        cross_pem: &str,
        now: SystemTime,
    ) -> Result<bool, CertError> {
        // Issues a test certificate and verifies it.
        let subject =
            Subject { node_id: NodeId::random(), role: Role::Worker, cluster_id: ClusterId::random() };
        let (key, csr) = new_csr()?;
        let leaf = self.issue(&csr, &subject, DEFAULT_VALIDITY, now)?;
        Ok(Identity::new(old.pem(), &format!("{leaf}{cross_pem}"), &key).is_ok())
    }
}

/// CA certificate parameters with a root's name.
fn authority(root: &RootCertificate) -> Result<CertificateParams, CertError> {
    let (_, parsed) =
        X509Certificate::from_der(root.der()).map_err(|e| CertError::malformed("root certificate", e))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = name(parsed.subject())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// The same name, byte by byte, since issuers are matched that way.
fn name(of: &X509Name<'_>) -> Result<DistinguishedName, CertError> {
    let mut name = DistinguishedName::new();
    for attribute in of.iter_attributes() {
        let unreadable = |e: &dyn std::fmt::Display| CertError::malformed("root certificate", e);
        let oid: Vec<u64> = attribute
            .attr_type()
            .iter()
            .map(Iterator::collect)
            .ok_or_else(|| unreadable(&"an attribute of its name is too long"))?;
        let text = attribute.as_str().map_err(|e| unreadable(&e))?;
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => {
                DnValue::PrintableString(text.try_into().map_err(|e: rcgen::Error| unreadable(&e))?)
            }
            Tag::Ia5String => DnValue::Ia5String(text.try_into().map_err(|e: rcgen::Error| unreadable(&e))?),
            _ => DnValue::Utf8String(text.to_owned()),
        };
        name.push(DnType::from_oid(&oid), value);
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use rcgen::CertificateSigningRequestParams;

    use super::*;

    #[test]
    fn what_the_next_root_issues_is_believed_by_who_knows_the_old_one() {
        let now = SystemTime::now();
        let (old, next) = (RootCa::create(now).unwrap(), RootCa::create(now).unwrap());
        let cross = old.certify(next.certificate(), now).unwrap();
        let (key, csr) = new_csr().unwrap();
        let subject =
            Subject { node_id: NodeId::random(), role: Role::Worker, cluster_id: ClusterId::random() };
        let leaf = next.issue(&csr, &subject, DEFAULT_VALIDITY, now).unwrap();
        assert!(Identity::new(old.cert_pem(), &leaf, &key).is_err(), "without the chain it is a stranger's");
        let chain = format!("{leaf}{cross}");
        let before = Identity::new(old.cert_pem(), &chain, &key).unwrap();
        let both = Identity::new(&format!("{}{}", old.cert_pem(), next.cert_pem()), &chain, &key).unwrap();
        let after = Identity::new(next.cert_pem(), &chain, &key).unwrap();
        assert_eq!(before.issuer(), None, "by way of the old one only");
        assert_eq!(both.issuer(), Some(next.digest()));
        assert_eq!(after.issuer(), Some(next.digest()));
    }

    #[test]
    fn a_root_of_another_name_can_follow() {
        let now = SystemTime::now();
        let old = RootCa::create(now).unwrap();
        let key = crate::key::generate().unwrap();
        let mut params = CertificateParams::default();
        set_validity(&mut params, now, now + MIN_ROOT_LIFE * 2);
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CountryName, DnValue::PrintableString("CH".try_into().unwrap()));
        params.distinguished_name.push(DnType::OrganizationName, "Our house");
        params.distinguished_name.push(DnType::CommonName, "our root");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = RootCa::from_pem(&params.self_signed(&key).unwrap().pem(), &key.serialize_pem()).unwrap();
        let cross = old.certify(own.certificate(), now).unwrap();
        let (key, csr) = new_csr().unwrap();
        let subject =
            Subject { node_id: NodeId::random(), role: Role::Manager, cluster_id: ClusterId::random() };
        let leaf = own.issue(&csr, &subject, DEFAULT_VALIDITY, now).unwrap();
        assert!(Identity::new(old.cert_pem(), &format!("{leaf}{cross}"), &key).is_ok());
    }

    #[test]
    fn who_has_the_old_roots_key_elsewhere_certifies_the_next_by_a_request() {
        let now = SystemTime::now();
        let (old, next) = (RootCa::create(now).unwrap(), RootCa::create(now).unwrap());
        let request = CertificateSigningRequestParams::from_pem(&next.cross_request().unwrap()).unwrap();
        assert!(matches!(request.params.is_ca, IsCa::Ca(_)));
        let cross = old.certify(next.certificate(), now).unwrap();
        assert!(next.is_cross_trusted(old.certificate(), &cross, now).unwrap());
        let another = old.certify(RootCa::create(now).unwrap().certificate(), now).unwrap();
        for wrong in [another.as_str(), next.cert_pem(), ""] {
            assert!(!next.is_cross_trusted(old.certificate(), wrong, now).unwrap(), "{wrong}");
        }
    }
}
