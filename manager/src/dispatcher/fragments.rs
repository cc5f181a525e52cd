//! Cuts large assignments into fragments, so that no state is too large to deliver.

use prost::Message;
use proto::pb;

/// Size of a fragment in bytes. Messages up to this size are sent as they are.
const FRAGMENT: usize = 1 << 20;

/// The message, or the fragments of its bytes.
pub fn of(message: pb::AssignmentsMessage) -> Vec<pb::AssignmentsMessage> {
    if message.encoded_len() <= FRAGMENT {
        return vec![message];
    }
    let bytes = message.encode_to_vec();
    drop(message);
    let count = bytes.len().div_ceil(FRAGMENT);
    let fragment = |(index, chunk): (usize, &[u8])| pb::AssignmentsMessage {
        fragment: Some(pb::Fragment { bytes: chunk.to_vec(), last: index + 1 == count }),
        ..Default::default()
    };
    bytes.chunks(FRAGMENT).enumerate().map(fragment).collect()
}
