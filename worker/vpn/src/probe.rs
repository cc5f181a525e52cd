//! The datagrams by which two nodes try a path, and tell each other their public keys. Pure.
//!
//! ```text
//! FIRST_BYTE, the sender's number (2), nonce (12), then encrypted with the pair's key:
//! 0 or 1 for an answer, stamp (8), endpoint (16 and 2), the sender's key (32), the receiver's key or zeros (32); later versions may add more
//! ```

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use proto::model::{ProbeKey, VpnNumber, WireguardKey};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// WireGuard's own messages begin with 1 to 4.
pub const FIRST_BYTE: u8 = 0xf2;
const HEADER_BYTES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    pub is_answer: bool,
    /// The asker's clock. The answer repeats it, which proves that it is no replay.
    pub stamp: u64,
    /// Where the question was sent. The answer repeats it.
    pub endpoint: SocketAddr,
    pub sender_key: WireguardKey,
    /// What the sender's device has for the receiver.
    pub receiver_key: Option<WireguardKey>,
}

fn cipher(key: &ProbeKey) -> Option<LessSafeKey> {
    UnboundKey::new(&CHACHA20_POLY1305, &key.0).ok().map(LessSafeKey::new)
}

/// Who claims to have sent it.
pub fn sender(datagram: &[u8]) -> Option<VpnNumber> {
    let [FIRST_BYTE, high, low] = *datagram.first_chunk()? else { return None };
    Some(VpnNumber(u16::from_be_bytes([high, low])))
}

impl Probe {
    pub fn seal(&self, from: VpnNumber, key: &ProbeKey, nonce: [u8; NONCE_LEN]) -> Option<Vec<u8>> {
        let [high, low] = from.0.to_be_bytes();
        let header = [FIRST_BYTE, high, low];
        let addr = match self.endpoint.ip() {
            IpAddr::V4(addr) => addr.to_ipv6_mapped(),
            IpAddr::V6(addr) => addr,
        };
        let mut body = [
            &[self.is_answer.into()][..],
            &self.stamp.to_be_bytes(),
            &addr.octets(),
            &self.endpoint.port().to_be_bytes(),
            &self.sender_key.0,
            &self.receiver_key.map_or([0; 32], |key| key.0),
        ]
        .concat();
        cipher(key)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(header), &mut body)
            .ok()?;
        Some([&header[..], &nonce, &body].concat())
    }

    pub fn open(datagram: &[u8], key: &ProbeKey) -> Option<Self> {
        let (header, rest) = datagram.split_first_chunk::<HEADER_BYTES>()?;
        let (nonce, sealed) = rest.split_first_chunk()?;
        Self::read(
            cipher(key)?
                .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(header), &mut sealed.to_vec())
                .ok()?,
        )
    }

    fn read(body: &[u8]) -> Option<Self> {
        let (kind, rest) = body.split_first()?;
        let (stamp, rest) = rest.split_first_chunk()?;
        let (addr, rest) = rest.split_first_chunk::<16>()?;
        let (port, rest) = rest.split_first_chunk()?;
        let (sender_key, rest) = rest.split_first_chunk()?;
        Some(Self {
            is_answer: *kind != 0,
            stamp: u64::from_be_bytes(*stamp),
            endpoint: SocketAddr::new(Ipv6Addr::from(*addr).to_canonical(), u16::from_be_bytes(*port)),
            sender_key: WireguardKey(*sender_key),
            receiver_key: Some(WireguardKey(*rest.first_chunk()?)).filter(|key| key.0 != [0; 32]),
        })
    }
}

/// No bytes open without the key, and whatever a member may send survives a round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    let key = ProbeKey([1; 32]);
    assert_eq!(sender(bytes).and(Probe::open(bytes, &key)), None);
    let probe = Probe::read(bytes);
    assert_eq!(
        probe.and_then(|probe| Probe::open(&probe.seal(VpnNumber(1), &key, [0; NONCE_LEN])?, &key)),
        probe
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_opens_only_whole_and_with_its_key() {
        let (key, endpoint) = (ProbeKey([7; 32]), "192.0.2.1:51820".parse().unwrap());
        let probe = Probe {
            is_answer: true,
            stamp: 9,
            endpoint,
            sender_key: WireguardKey([3; 32]),
            receiver_key: None,
        };
        let sealed = probe.seal(VpnNumber(300), &key, [5; NONCE_LEN]).unwrap();
        assert_eq!((sender(&sealed), Probe::open(&sealed, &key)), (Some(VpnNumber(300)), Some(probe)));
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(Probe::open(&changed, &key), None, "byte {at}");
            fuzz(&sealed[..=at]);
        }
    }
}
