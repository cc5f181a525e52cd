//! Private keys: new ones, and those in the forms that other programs write.

use rcgen::KeyPair;
use rustls_pki_types::{AlgorithmIdentifier, PrivateKeyDer, alg_id, pem::PemObject};

use crate::CertError;

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
/// A new key of the one kind that every release accepts. The library's default changes between its versions.
pub(crate) fn generate() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// The integer 0.
const VERSION: [u8; 3] = [0x02, 1, 0];

/// Parses a key (PEM) in PKCS #8, in SEC 1 (`EC PRIVATE KEY`, from Docker, CFSSL and `openssl ecparam`) or in PKCS #1
/// (`RSA PRIVATE KEY`).
pub(crate) fn from_pem(what: &'static str, pem: &str) -> Result<KeyPair, CertError> {
    let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| CertError::malformed(what, e))?;
    let of = |algorithm| KeyPair::try_from(pkcs8(algorithm, der.secret_der()));
    let key = match &der {
        PrivateKeyDer::Sec1(_) => of(alg_id::ECDSA_P256).or_else(|_| of(alg_id::ECDSA_P384)),
        PrivateKeyDer::Pkcs1(_) => of(alg_id::RSA_ENCRYPTION),
        _ => KeyPair::try_from(der.secret_der()),
    };
    key.map_err(|e| CertError::malformed(what, e))
}

/// `PrivateKeyInfo` (RFC 5208, 5), the only form that ring reads.
fn pkcs8(algorithm: AlgorithmIdentifier, key: &[u8]) -> Vec<u8> {
    tagged(SEQUENCE, &[VERSION.to_vec(), tagged(SEQUENCE, &algorithm), tagged(OCTET_STRING, key)].concat())
}

/// A value in DER (X.690, 8.1).
fn tagged(tag: u8, content: &[u8]) -> Vec<u8> {
    let length: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    let head = match length[..] {
        [short] if short < 0x80 => vec![tag],
        _ => vec![tag, 0x80 | length.len() as u8],
    };
    [&head[..], &length, content].concat()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{process::Command, time::SystemTime};

    use crate::RootCa;

    #[test]
    fn a_root_with_a_key_of_openssl_signs() {
        for generate in [
            "ecparam -genkey -name prime256v1",
            "ecparam -genkey -noout -name secp384r1",
            "genrsa -traditional 2048",
            "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256",
        ] {
            let dir = tempfile::tempdir().unwrap();
            let openssl = |args: &str| {
                let output =
                    Command::new("openssl").args(args.split(' ')).current_dir(&dir).output().unwrap();
                String::from_utf8(output.stdout).unwrap()
            };
            let key = openssl(generate);
            std::fs::write(dir.path().join("key"), &key).unwrap();
            let root = RootCa::from_pem(&openssl("req -x509 -key key -subj /CN=root"), &key).unwrap();
            // Stored in the form that managers of every release read.
            rcgen::KeyPair::from_pem(root.key_pem()).unwrap();
            let now = SystemTime::now();
            root.certify(RootCa::create(now).unwrap().certificate(), now).unwrap();
        }
    }
}
