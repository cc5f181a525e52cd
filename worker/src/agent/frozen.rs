//! The list of members as it is sent and stored, byte by byte. These never change.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{collections::BTreeMap, fs, sync::Arc};

use gossip::Roster;
use network::assigned::Assigned;
use prost::Message;
use proto::{model::members_digest, pb};

use super::{persist::WorkerDir, roster};

/// A roster with two members, which is also the content of `members.pb`.
const MEMBERS: &[u8] = b"\x22\x13\x0a\x01a\x12\x0e192.0.2.1:7946\x22\x17\x0a\x01b\x12\x12[2001:db8::2]:7947";
/// A roster that leaves them out.
const SAME_MEMBERS: &[u8] = b"\x28\x01";
/// The request of a node that knows them.
const REQUEST: &[u8] = b"\x0a\x01s\x10\x01\x18\x01\x21\x1d\xac\x2e\x39\x49\x03\x79\x2f";

#[test]
fn members_are_sent_and_stored_in_their_frozen_form() {
    let members = [("a", "192.0.2.1:7946"), ("b", "[2001:db8::2]:7947")];
    let members: BTreeMap<_, _> = members.map(|(n, addr)| (n.parse().unwrap(), addr.parse().unwrap())).into();
    assert_eq!(roster::members_to_message(&members).encode_to_vec(), MEMBERS);
    assert!(pb::Roster::decode(SAME_MEMBERS).unwrap().same_members);
    assert_eq!(
        pb::AssignmentsRequest::decode(REQUEST).unwrap().members_digest,
        Some(members_digest(&members))
    );

    let root = tempfile::tempdir().unwrap();
    let dir = WorkerDir::open(root.path()).unwrap();
    dir.save_assigned(&Assigned { roster: Some(Roster::default()), ..Assigned::default() }).unwrap();
    let stored = || dir.assigned().unwrap().unwrap().roster.unwrap().members;
    assert!(stored().is_empty(), "earlier releases have no such file");
    durable::save(&root.path().join("worker/members.pb"), MEMBERS, durable::PRIVATE).unwrap();
    assert_eq!(stored(), Arc::new(members));
    fs::write(root.path().join("worker/members.pb"), b"\xff\xff\xff").unwrap();
    assert!(stored().is_empty(), "a damaged list costs no assignments");
}
