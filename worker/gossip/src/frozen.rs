//! The forms of messages and facts, which nodes of different releases exchange. They never change.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use super::control::{Control, Summary};

#[test]
fn probes_and_suspicions_keep_their_form() {
    for (message, frozen) in [
        (Control::Ping { id: 7, summary: None }, r#"{"k":"ping","id":7}"#),
        (
            Control::Ack { id: 7, summary: Some(Summary { epoch: 1, fact: 2, networks: 3 }) },
            r#"{"k":"ack","id":7,"summary":{"epoch":1,"fact":2,"networks":3}}"#,
        ),
        (Control::Suspects { nodes: vec!["a".parse().unwrap()] }, r#"{"k":"suspects","nodes":["a"]}"#),
        (Control::Returned { nodes: vec!["a".parse().unwrap()] }, r#"{"k":"returned","nodes":["a"]}"#),
        (Control::Outranked { generation: 7 }, r#"{"k":"outranked","generation":7}"#),
        (Control::Binding { id: 7 }, r#"{"k":"binding","id":7}"#),
        (
            Control::Mapped { id: 7, source: [192, 0, 2, 1].into(), reply: true },
            r#"{"k":"mapped","id":7,"source":"192.0.2.1","reply":true}"#,
        ),
    ] {
        assert_eq!(serde_json::to_string(&message).unwrap(), frozen);
        assert_eq!(serde_json::from_str::<Control>(frozen).unwrap(), message);
    }
}

#[test]
fn epoch_of_a_node_keeps_its_form() {
    let frozen =
        r#"{"node":"a","vtep":"192.0.2.1","gossip_addr":"192.0.2.1:7946","epoch":7,"superseded":true}"#;
    let fact: super::NodeFact = serde_json::from_str(frozen).unwrap();
    assert_eq!((fact.epoch, fact.superseded), (Some(7), true));
    assert!(serde_json::to_string(&fact).unwrap().contains(r#""epoch":7,"superseded":true"#));
}

#[test]
fn lans_of_a_claim_keep_their_form() {
    let frozen = include_str!("../tests/frozen/node_with_lans.json");
    let fact: super::NodeFact = serde_json::from_str(frozen).unwrap();
    let frozen: serde_json::Value = serde_json::from_str(frozen).unwrap();
    assert_eq!(serde_json::to_value(&fact).unwrap()["claims"], frozen["claims"]);
}

#[test]
fn ports_of_a_claim_keep_their_form() {
    let frozen = r#"{"state":"holding","term":1,"moved_at":0,"host_ports":2,"is_unanswered":true}"#;
    let claim: proto::model::AddressClaim = serde_json::from_str(frozen).unwrap();
    assert_eq!(serde_json::to_string(&claim).unwrap(), frozen);
}
