//! The list of members, and claims to a node, as they are sent and stored, byte by byte. These never change.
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

#[test]
fn claims_and_challenges_keep_their_form() {
    let session = pb::SessionRequest { instance: 7, tenure: 9, ..Default::default() };
    assert_eq!(session.encode_to_vec(), b"\x19\x07\0\0\0\0\0\0\0\x20\x09");
    let standing = pb::claim_request::Standing::Refused.into();
    let claim = pb::ClaimRequest { standing, hostname: "h".into(), waited: 9 };
    assert_eq!(claim.encode_to_vec(), b"\x08\x02\x12\x01h\x18\x09");
    assert_eq!(pb::ClaimReply { granted: true }.encode_to_vec(), b"\x08\x01");
    assert_eq!(pb::SessionMessage { challenge: 3, ..Default::default() }.encode_to_vec(), b"\x50\x03");
    assert_eq!(pb::HeartbeatRequest { challenge: 3, ..Default::default() }.encode_to_vec(), b"\x50\x03");
}

#[test]
fn heartbeat_of_a_starting_daemon_keeps_its_form() {
    assert_eq!(pb::HeartbeatRequest { starting: true, ..Default::default() }.encode_to_vec(), b"\x58\x01");
}

#[test]
fn reply_about_pending_volumes_keeps_its_form() {
    assert_eq!(
        pb::HeartbeatReply { volumes_pending: true, ..Default::default() }.encode_to_vec(),
        b"\x10\x01"
    );
}

#[test]
fn changed_description_keeps_its_form() {
    let request = pb::DescribeRequest { session_id: "s".into(), description: Some(Default::default()) };
    assert_eq!(request.encode_to_vec(), b"\x0a\x01s\x12\x00");
}

#[test]
fn endpoint_without_ipv6_keeps_its_form() {
    assert_eq!(pb::Endpoint { ipv4_only: true, ..Default::default() }.encode_to_vec(), b"\x40\x01");
}

#[test]
fn image_of_a_container_keeps_its_form() {
    let definition = pb::ContainerDefinition { image_id: "i".into(), ..Default::default() };
    assert_eq!(definition.encode_to_vec(), b"\x8a\x01\x01i");
}

#[test]
fn policy_of_the_swarm_keeps_its_form() {
    let bytes = b"\xa2\x01\x18\x0a\x0a10.0.0.0/8\x12\x0a192.0.2.80";
    let policy = proto::model::policy::SwarmPolicy {
        default_clients: Some("10.0.0.0/8".parse().unwrap()),
        egress_addrs: ["192.0.2.80".parse().unwrap()].into(),
    };
    let message = super::assignments::to_message(&Assigned { policy, ..Assigned::default() });
    assert_eq!(pb::AssignmentsMessage::decode(&bytes[..]).unwrap().policy, message.policy);
}
