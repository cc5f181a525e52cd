//! Whom we trust as a registry, and how we prove ourselves to it: the system's CAs and the files of `certs.d`.

use std::{fs, io, path::Path, sync::Arc};

use rustls::{
    ClientConfig, SignatureScheme,
    client::ResolvesClientCert,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use crate::{ImageError, Result};

/// The files for one registry, named as for dockerd: CAs in `*.crt`, clients' certificates in `*.cert` with `*.key`.
#[derive(Debug, Default)]
pub struct Certificates {
    authorities: Vec<CertificateDer<'static>>,
    identities: Identities,
}

impl Certificates {
    /// Reads those of the directories that exist. Blocks.
    pub fn read(dirs: impl IntoIterator<Item = impl AsRef<Path>>) -> Result<Self> {
        let mut all = Self::default();
        for dir in dirs {
            let mut paths: Vec<_> = match fs::read_dir(&dir) {
                Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(ImageError::io("read", dir.as_ref())(error)),
            };
            paths.sort();
            paths.iter().try_for_each(|path| all.add(path))?;
        }
        Ok(all)
    }

    fn add(&mut self, path: &Path) -> Result<()> {
        let bad = |why: &str| ImageError::Invalid(format!("{}: {why}", path.display()));
        let read = |path: &Path| fs::read(path).map_err(ImageError::io("read", path));
        let chain = || Result::Ok(CertificateDer::pem_slice_iter(&read(path)?).flatten().collect::<Vec<_>>());
        let key = path.with_extension("key");
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => self.authorities.extend(chain()?),
            Some("cert") if !key.exists() => {
                return Err(bad(
                    "missing key for client certificate; CA certificates must use the extension .crt",
                ));
            }
            Some("cert") => {
                let key = PrivateKeyDer::from_pem_slice(&read(&key)?)
                    .map_err(|error| bad(&format!("its key cannot be read: {error}")))?;
                // The pair is not compared: that would refuse certificates of version 1, which `openssl x509 -req` makes.
                let key = ring::sign::any_supported_type(&key)
                    .map_err(|error| bad(&format!("its key cannot be used: {error}")))?;
                let chain = Some(chain()?).filter(|chain| !chain.is_empty());
                let chain = chain.ok_or_else(|| bad("it has no certificate in PEM format"))?;
                self.identities.0.push(Arc::new(CertifiedKey::new(chain, key)));
            }
            Some("key") if !path.with_extension("cert").exists() => {
                return Err(bad("missing client certificate for key; it must have the extension .cert"));
            }
            _ => {}
        }
        Ok(())
    }

    /// The settings for connections. Without `verify`, any server is accepted. Blocks.
    pub fn config(self, verify: bool) -> Result<ClientConfig> {
        let trusted = verify.then(|| [self.authorities, tls_client::system_authorities()].concat());
        let builder = tls_client::trusting(trusted)
            .map_err(|error| ImageError::Io { what: "set up TLS".to_owned(), cause: error.to_string() })?;
        Ok(builder.with_client_cert_resolver(Arc::new(self.identities)))
    }
}

#[derive(Debug, Default)]
struct Identities(Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for Identities {
    /// The first certificate from one of the CAs that the server names, if it names any.
    fn resolve(&self, issuers: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let is_named = |der: &CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, c)| issuers.contains(&c.issuer().as_raw()))
        };
        self.0.iter().find(|identity| issuers.is_empty() || identity.cert.iter().any(is_named)).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use rcgen::{CertificateParams, KeyPair};
    use rustls::{
        ClientConnection, RootCertStore, ServerConfig, ServerConnection, server::WebPkiClientVerifier,
    };

    use super::*;

    #[test]
    fn files_of_a_directory_make_a_mutual_handshake() {
        let (dir, provider) = (tempfile::tempdir().unwrap(), tls_client::provider());
        let write = |name: &str, pem: String| fs::write(dir.path().join(name), pem).unwrap();
        let named = |name: &str| {
            let (mut params, key) =
                (CertificateParams::new([name.to_owned()]).unwrap(), KeyPair::generate().unwrap());
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            (params.self_signed(&key).unwrap(), key)
        };
        let [server, stranger, client] = ["reg.example", "a", "b"].map(named);
        write("ca.crt", server.0.pem());
        for (name, (certificate, key)) in [("a", &stranger), ("b", &client)] {
            write(&format!("{name}.cert"), certificate.pem());
            write(&format!("{name}.key"), key.serialize_pem());
        }
        let mut clients = RootCertStore::empty();
        clients.add(client.0.der().clone()).unwrap();
        let clients =
            WebPkiClientVerifier::builder_with_provider(clients.into(), provider.clone()).build().unwrap();
        let theirs =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let key = server.1.serialize_der().try_into().unwrap();
        let theirs =
            theirs.with_client_cert_verifier(clients).with_single_cert(vec![server.0.der().clone()], key);
        let ours = Certificates::read([dir.path(), Path::new("/nonexistent")]).unwrap().config(true).unwrap();

        let (mut near, mut far) = UnixStream::pair().unwrap();
        let mut ours = ClientConnection::new(ours.into(), "reg.example".try_into().unwrap()).unwrap();
        let connecting = std::thread::spawn(move || ours.complete_io(&mut near).map(|_| near));
        let mut theirs = ServerConnection::new(theirs.unwrap().into()).unwrap();
        theirs.complete_io(&mut far).unwrap();
        connecting.join().unwrap().unwrap();
        assert_eq!(theirs.peer_certificates(), Some(&[client.0.der().clone()][..]));
    }

    #[test]
    fn half_a_client_certificate_is_named() {
        for (file, words) in [("client.cert", "missing key"), ("client.key", "missing client certificate")] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(file), "").unwrap();
            let error = Certificates::read([dir.path()]).unwrap_err().to_string();
            assert!(error.contains(file) && error.contains(words), "{error}");
        }
    }
}
