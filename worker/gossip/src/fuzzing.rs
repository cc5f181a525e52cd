//! Entry points for fuzzing gossip, shared by the fuzz targets and a short test: datagrams from strangers, and messages from
//! members with a valid key but bad intentions.

use std::time::Instant;

use proto::model::{KeySubsystem, NetworkKey};

use super::{
    cells,
    control::Control,
    keyring::KeyRing,
    level6::notice,
    record,
    record::{EndpointRecord, NodeFact},
    sealed::{self, DatagramOpener},
};

/// A datagram from anybody.
pub fn datagram(bytes: &[u8]) {
    let key = NetworkKey { subsystem: KeySubsystem::Gossip, lamport: 1, key: vec![7; 16] };
    let Ok(me) = "me".parse() else { return };
    let _ = DatagramOpener::new(me).open(&KeyRing::new(&[key]), &mut bytes.to_vec(), Instant::now());
}

/// The decrypted content of members' datagrams, each preceded by its length in two bytes.
pub fn pieces(mut bytes: &[u8]) {
    let mut pieces = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<2>() {
        let length = usize::from(u16::from_be_bytes(*length)).min(rest.len());
        let (piece, rest) = rest.split_at(length);
        pieces.push(piece);
        bytes = rest;
    }
    sealed::assemble_all(&pieces);
}

/// A message from a member.
pub fn message(bytes: &[u8]) {
    let _ = serde_json::from_slice::<Control>(bytes);
    if let Some(message) = cells::Message::decode(bytes) {
        assert_eq!(cells::Message::decode(&message.encode()), Some(message));
    }
    if let Ok(message) = notice::Message::decode(bytes) {
        let text = serde_json::to_vec(&message).unwrap_or_default();
        assert_eq!(notice::Message::decode(&text).ok(), Some(message));
    }
}

/// A record of a member.
pub fn record(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = record::task_of_key(text);
    let _ = record::decode::<NodeFact>("node", text);
    if let Ok(endpoint) = record::decode::<EndpointRecord>("ep/t", text) {
        assert_eq!(record::decode("ep/t", &record::encode(&endpoint)).ok(), Some(endpoint));
    }
}

/// A chitchat message from a member.
pub fn chitchat(bytes: &[u8]) {
    super::codec::decode_one(bytes);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[test]
    fn what_strangers_send_is_dropped() {
        let key = NetworkKey { subsystem: KeySubsystem::Gossip, lamport: 1, key: vec![7; 16] };
        let mut sealer = sealed::Sealer::new("you".parse().unwrap(), 1);
        let sealed =
            sealer.seal(&KeyRing::new(&[key]), &sealed::Channel::DirectMessage, b"{\"k\":\"ack\",\"id\":1}");
        smoke::smoke(sealed, 3000, datagram);
    }

    #[test]
    fn what_members_send_is_read_or_dropped() {
        let piece = |index: u8, count: u8| [&[0, 11, 2, 0, 0, 0, 0, 9, index, count][..], b"abc"].concat();
        smoke::smoke([[piece(0, 2), piece(1, 2)].concat(), piece(0, 1), piece(63, 64)], 3000, pieces);
        let fact = r#"{"node":"a","vtep":"10.0.0.1","gossip_addr":"10.0.0.1:7946","gen":5,"networks":["n"]}"#;
        let endpoint =
            r#"{"network":"n","task":"t1","node":"a","service":"s","name":"web.1.t1","addrs":["10.0.1.5"]}"#;
        let change = format!(r#"{{"task":"t1","seq":4,"record":{endpoint}}}"#);
        let notice = format!(r#"{{"k":"notice","id":3,"fact":{fact},"network":"n","changes":[{change}]}}"#);
        smoke::smoke([notice.as_str(), r#"{"k":"ack","id":1}"#], 3000, message);
        smoke::smoke([fact, endpoint], 3000, record);
    }
}
