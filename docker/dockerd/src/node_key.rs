//! `swarm-node.key`: a node's private key and, in its headers, the keys of a manager's raft files.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls_pki_types::PrivateKeyDer;

use crate::envelope;

const UNLOCK_KEY_PREFIX: &str = "SWMKEY-1-";
/// The second exists while the key is being replaced.
const RAFT_KEY_HEADERS: [&str; 2] = ["raft-dek", "raft-dek-pending"];

pub struct NodeKey {
    pub tls: PrivateKeyDer<'static>,
    pub raft: Vec<Vec<u8>>,
}

impl NodeKey {
    /// `unlock` is empty without autolock.
    pub fn open(file: &[u8], unlock: &str) -> Result<Self, String> {
        let block = pem::parse(file).map_err(|error| error.to_string())?;
        let unlock = STANDARD_NO_PAD.decode(unlock.trim_start_matches(UNLOCK_KEY_PREFIX));
        let unlock = unlock.map_err(|_| "dockerd's unlock key has an unknown form")?;
        let der = match block.tag() {
            "ENCRYPTED PRIVATE KEY" => {
                let clear = EncryptedPrivateKeyInfoRef::try_from(block.contents())
                    .and_then(|key| key.decrypt(&unlock));
                clear
                    .map_err(|error| format!("the unlock key does not open it: {error}"))?
                    .as_bytes()
                    .to_vec()
            }
            _ => block.contents().to_vec(),
        };
        let raft_key = |header: &&str| {
            envelope::open(
                &STANDARD.decode(block.headers().get(header)?).ok()?,
                std::slice::from_ref(&unlock),
            )
        };
        Ok(Self { raft: RAFT_KEY_HEADERS.iter().filter_map(raft_key).collect(), tls: der.try_into()? })
    }
}
