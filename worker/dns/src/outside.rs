//! What the border needs to know of questions for outside names, and of their answers. Pure.

use std::net::IpAddr;

use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RData, RecordType},
};

use crate::answer;

/// The name as rules have it. None if a label has other characters than those of host names, such as a dot, by which it could pass
/// for another.
pub fn host_name(name: &Name) -> Option<String> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.iter().flatten().all(is_plain).then(|| answer::key(name))
}

/// The addresses for the name that was asked, or for those to which its aliases lead.
pub fn addresses(reply: &Message) -> Vec<IpAddr> {
    reply.answers.iter().filter_map(|record| record.data.ip_addr()).collect()
}

/// Whether a program has learnt something that it may need although no connection to this name follows, as from SRV or TXT.
pub fn has_other_records(query: &Query, reply: &Message) -> bool {
    let kind = query.query_type();
    let is_about_address =
        matches!(kind, RecordType::A | RecordType::AAAA | RecordType::PTR | RecordType::HTTPS);
    !is_about_address && reply.answers.iter().any(|record| RData::record_type(&record.data) == kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_with_a_dot_or_a_line_break_is_no_host_name() {
        let name = |labels: &[&str]| {
            host_name(&Name::from_labels(labels.iter().map(|label| label.as_bytes())).unwrap())
        };
        assert_eq!(name(&["_srv", "API", "example"]).as_deref(), Some("_srv.api.example"));
        assert_eq!(name(&["secret.example", "com"]), None);
        assert_eq!(name(&["a\n192.0.2.1 b", "example"]), None);
    }
}
