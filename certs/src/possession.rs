//! Proof that a renewal comes from the node itself.
//!
//! A certificate does not prove that: whoever has the root's key can make one in any node's name. But the node's private key
//! has never left it. So the node signs its request with that key, and the managers compare the key with those that they have
//! certified.

use proto::model::NodeKey;
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};

use crate::{CertError, Identity, issue};

/// What is signed. The prefix keeps the signature from being valid for anything else.
fn message(csr_pem: &str) -> Vec<u8> {
    [b"rn certificate renewal\0", csr_pem.as_bytes()].concat()
}

/// The public key of `current`, and its signature of a signing request.
pub fn prove(current: &Identity, csr_pem: &str) -> Result<(NodeKey, Vec<u8>), CertError> {
    let key = KeyPair::from_pem(current.key_pem())?;
    Ok((NodeKey(key.der_bytes().to_vec()), key.sign(&message(csr_pem))?))
}

/// Whether `proof` is the signature of this signing request by `key`.
pub fn is_proven(key: &NodeKey, csr_pem: &str, proof: &[u8]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &key.0).verify(&message(csr_pem), proof).is_ok()
}

/// The key for which a signing request asks a certificate.
pub fn requested_key(csr_pem: &str) -> Result<NodeKey, CertError> {
    Ok(NodeKey(issue::requested(csr_pem)?.public_key.der_bytes().to_vec()))
}
