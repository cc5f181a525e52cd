//! swarmkit's `MaybeEncryptedRecord`, which is around all that a manager stores.

use crypto_secretbox::{KeyInit, XSalsa20Poly1305, aead::Aead};
use prost::Message;

const NOT_ENCRYPTED: i32 = 0;
const SECRETBOX: i32 = 1;

#[derive(Message)]
struct Envelope {
    #[prost(int32, tag = "1")]
    algorithm: i32,
    #[prost(bytes, tag = "2")]
    data: Vec<u8>,
    #[prost(bytes, tag = "3")]
    nonce: Vec<u8>,
}

/// None if no key fits, or for the cipher of FIPS mode.
pub fn open(sealed: &[u8], keys: &[Vec<u8>]) -> Option<Vec<u8>> {
    let Envelope { algorithm, data, nonce } = Envelope::decode(sealed).ok()?;
    match algorithm {
        NOT_ENCRYPTED => Some(data),
        SECRETBOX => {
            let nonce = <[u8; 24]>::try_from(nonce).ok()?.into();
            keys.iter()
                .find_map(|key| XSalsa20Poly1305::new_from_slice(key).ok()?.decrypt(&nonce, &*data).ok())
        }
        _ => None,
    }
}

#[cfg(test)]
pub fn clear(data: Vec<u8>) -> Vec<u8> {
    Envelope { data, ..Envelope::default() }.encode_to_vec()
}
