//! What probers say to each other, as JSON in gossip's encrypted datagrams. Fields may be added.

use diagnosis::facts::Passage;
use proto::model::Port;
use serde::{Deserialize, Serialize};

/// Pairs an answer with its request.
pub(crate) type RequestId = u64;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Message {
    Request(RequestId, Request),
    /// What was sent, or why nothing could be.
    Answer(RequestId, Result<Sent, String>),
}

/// Asks for packets. The default asks for none, and only shows that gossip works.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Request {
    /// Sizes of IP packets, which the sender limits to its MTU.
    pub sizes: Vec<u32>,
    /// Where to send them.
    pub udp: Port,
    /// Where to open a connection and send data.
    pub tcp: Option<Port>,
    pub without_offload: bool,
    /// Follow the first size through the sender's firewalls, and send other bytes to the VXLAN port too.
    pub traced: bool,
    /// The sender limits the sizes to what its routes carry, instead of the MTU of its overlays.
    pub beyond_overlays: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sent {
    /// The sender's MTU inside VXLAN.
    pub mtu: u32,
    /// Bytes written to the connection; 0 if it was not established.
    pub written: usize,
    /// How long its handshake took.
    pub rtt_micros: u64,
    /// The rest only if traced.
    pub leaving: Option<Passage>,
    pub route: Option<diagnosis::facts::Route>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_form_and_may_grow() {
        let read = |text| serde_json::from_str::<Message>(text).unwrap();
        let request = Request {
            sizes: vec![64],
            udp: 1,
            tcp: Some(2),
            without_offload: true,
            traced: true,
            beyond_overlays: false,
        };
        let text = r#"{"request":[7,{"sizes":[64],"udp":1,"tcp":2,"without_offload":true,"traced":true,"later":1}]}"#;
        assert_eq!(read(text), Message::Request(7, request));
        let request = Request { beyond_overlays: true, ..Request::default() };
        assert_eq!(read(r#"{"request":[7,{"beyond_overlays":true}]}"#), Message::Request(7, request));
        let sent = Sent { mtu: 1450, written: 9, rtt_micros: 3, leaving: Some(Passage::Passed), route: None };
        let text = r#"{"answer":[7,{"Ok":{"mtu":1450,"written":9,"rtt_micros":3,"leaving":"Passed"}}]}"#;
        assert_eq!(read(text), Message::Answer(7, Ok(sent)));
    }
}
