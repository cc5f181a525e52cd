//! Datagrams that released daemons have sent, captured on the wire: a worker joins, runs the task of a service `web` on an overlay and
//! on `ingress`, and stops it. The first line of each file has the swarm's key; each other line is a datagram. They never change.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{collections::BTreeSet, time::Instant};

use proto::model::{KeySubsystem, NetworkKey};

use super::notice::{Message, Notice};
use crate::{
    EndpointState, KeyRing,
    codec::Codec,
    sealed::{Channel, DatagramOpener},
    wire::Serialiser,
};

const RELEASED: [&str; 2] =
    [include_str!("../../tests/frozen/format-1.hex"), include_str!("../../tests/frozen/format-2.hex")];

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn capture(text: &str) -> (KeyRing, Vec<Vec<u8>>) {
    let mut lines = text.lines();
    let (lamport, key) = lines.next().unwrap().split_once(' ').unwrap();
    let key =
        NetworkKey { subsystem: KeySubsystem::Gossip, lamport: lamport.parse().unwrap(), key: bytes(key) };
    (KeyRing::new(&[key]), lines.map(bytes).collect())
}

#[tokio::test]
async fn released_datagrams_are_read_whole() {
    for (ring, datagrams) in RELEASED.map(capture) {
        let (mut opener, mut codec) = (DatagramOpener::new("me".parse().unwrap()), Codec::default());
        let (mut states, mut rounds) = (BTreeSet::new(), 0);
        for mut datagram in datagrams {
            let Some(received) = opener.open(&ring, &mut datagram, Instant::now()) else { continue };
            if received.channel != Channel::DirectMessage {
                codec.decode(&received.message).await.expect("a message of chitchat");
                rounds += 1;
            } else if let Message::Notice(notice) = Message::decode(&received.message).unwrap() {
                let Notice { fact, changes, .. } = *notice;
                assert_eq!((fact.hostname.as_str(), fact.vtep.to_string().as_str()), ("host2", "10.77.0.2"));
                for change in changes {
                    assert!(change.record.iter().all(|r| r.service_name == "web" && r.addrs[0].is_ipv4()));
                    states.insert(change.record.map(|record| record.state));
                }
            }
        }
        assert!(opener.dropped.is_empty() && rounds > 0, "{:?}, {rounds}", opener.dropped);
        assert!(
            states.is_superset(&[None, Some(EndpointState::Ready), Some(EndpointState::Draining)].into())
        );
    }
}

#[test]
fn answers_keep_their_form() {
    for (message, frozen) in [
        (Message::Seen { id: 7 }, r#"{"k":"seen","id":7}"#),
        (Message::Ack { id: 7 }, r#"{"k":"ack","id":7}"#),
    ] {
        assert_eq!(serde_json::to_string(&message).unwrap(), frozen);
    }
}
