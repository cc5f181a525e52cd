//! Answers questions from the service table. Pure.

use std::net::IpAddr;

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, RData, Record, RecordType, rdata},
    serialize::binary::{BinEncodable, BinEncoder},
};
use network::services::{Addresses, ServedPort, ServiceTable};
use proto::model::NetworkId;

use super::{TTL, cache::Dnssec};

/// What to do with a question.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// Answer with these records. None of them if the name exists but has no records of this type (NODATA, RFC 2308 section
    /// 2.2).
    Records(Vec<RData>),
    /// Not one of our names: forward it to upstream servers.
    Forward,
}

/// Answers a question as seen from `networks`. `turn` rotates lists of addresses, so that clients use different ones.
pub fn answer(table: &ServiceTable, networks: &[NetworkId], query: &Query, turn: usize) -> Answer {
    // An empty alias, which an unset variable leaves in a stack file, does not stand for the root.
    if query.query_class() != DNSClass::IN || query.name().is_root() {
        return Answer::Forward;
    }
    if query.query_type() == RecordType::PTR {
        return pointer(table, networks, query.name());
    }
    let name = key(query.name());
    if query.query_type() == RecordType::SRV
        && let Some(served) = table.served(networks, &name)
    {
        return ports(&served, turn);
    }
    let found = table.resolve(networks, &name);
    found.map_or(Answer::Forward, |addrs| addresses(&addrs, query.query_type(), turn))
}

/// Whether a question is for one of our names that has no address of either family.
pub(super) fn has_no_address(table: &ServiceTable, networks: &[NetworkId], query: &Query) -> bool {
    table
        .resolve(networks, &key(query.name()))
        .is_some_and(|addrs| addrs.v4.is_empty() && addrs.v6.is_empty())
}

/// The addresses of the requested type.
pub(super) fn addresses(addrs: &Addresses, kind: RecordType, turn: usize) -> Answer {
    let v4 = turned(&addrs.v4, turn).map(|a| RData::A(rdata::A(*a)));
    let v6 = turned(&addrs.v6, turn).map(|a| RData::AAAA(rdata::AAAA(*a)));
    Answer::Records(match kind {
        RecordType::A => v4.collect(),
        RecordType::AAAA => v6.collect(),
        RecordType::ANY => v4.chain(v6).collect(),
        _ => Vec::new(),
    })
}

/// The whole list, rotated by `turn`.
fn turned<T>(all: &[T], turn: usize) -> impl Iterator<Item = &T> {
    let (tail, head) = all.split_at(turn % all.len().max(1));
    head.iter().chain(tail)
}

/// SRV records, all with the same priority and weight.
fn ports(served: &[ServedPort], turn: usize) -> Answer {
    let record = |port: &ServedPort| {
        let mut host = Name::from_str_relaxed(&port.host).ok()?;
        host.set_fqdn(true);
        Some(RData::SRV(rdata::SRV::new(0, 0, port.port, host)))
    };
    Answer::Records(turned(served, turn).filter_map(record).collect())
}

fn pointer(table: &ServiceTable, networks: &[NetworkId], name: &Name) -> Answer {
    let Ok(net) = name.parse_arpa_name() else { return Answer::Forward };
    let whole = net.prefix_len() == net.max_prefix_len();
    let addr: IpAddr = net.addr();
    match table.reverse(networks, addr).filter(|_| whole).map(Name::from_str_relaxed) {
        Some(Ok(mut target)) => {
            target.set_fqdn(true);
            Answer::Records(vec![RData::PTR(rdata::PTR(target))])
        }
        _ => Answer::Forward,
    }
}

/// A name as used in the table's keys: lower case, without a trailing dot.
pub fn key(name: &Name) -> String {
    let mut text = String::with_capacity(name.len());
    for label in name {
        if !text.is_empty() {
            text.push('.');
        }
        text.extend(label.iter().map(|b| char::from(b.to_ascii_lowercase())));
    }
    text
}

/// Whether a request asks for the address of a single-label name. Such names belong to containers; external servers rarely
/// know any.
pub fn is_short(request: &Message) -> bool {
    request.queries.first().is_some_and(|query| {
        matches!(query.query_type(), RecordType::A | RecordType::AAAA) && query.name().iter().count() == 1
    })
}

/// An empty reply to `request`.
pub fn reply(request: &Message, code: ResponseCode) -> Message {
    let mut reply = Message::response(request.metadata.id, request.metadata.op_code);
    reply.metadata.message_type = MessageType::Response;
    reply.metadata.recursion_desired = request.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.metadata.checking_disabled = request.metadata.checking_disabled;
    reply.metadata.response_code = code;
    reply.queries.clone_from(&request.queries);
    reply
}

/// A reply with these records.
pub fn records(request: &Message, data: Vec<RData>) -> Message {
    let mut reply = reply(request, ResponseCode::NoError);
    reply.metadata.authoritative = false;
    if let Some(query) = request.queries.first() {
        for item in data {
            reply.add_answer(Record::from_rdata(query.name().clone(), TTL, item));
        }
    }
    reply
}

/// The question of a request, if it has exactly one that can be answered.
pub fn question(request: &Message) -> Result<&Query, ResponseCode> {
    if request.metadata.message_type != MessageType::Query {
        return Err(ResponseCode::FormErr);
    }
    if request.metadata.op_code != OpCode::Query {
        return Err(ResponseCode::NotImp);
    }
    if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        return Err(ResponseCode::BADVERS);
    }
    match request.queries.as_slice() {
        [query] => Ok(query),
        _ => Err(ResponseCode::FormErr),
    }
}

/// Largest datagram, whatever size the client accepts. It never leaves the machine (RFC 6891 section 6.2.5).
pub const DATAGRAM: u16 = 4096;
/// The size for clients that do not specify one (RFC 1035 section 4.2.1).
const PLAIN_DATAGRAM: u16 = 512;
/// Length and type of an OPT record without options (RFC 6891 section 6.1.2).
const OPT_LENGTH: u16 = 11;
const OPT_TYPE: [u8; 2] = [0, 41];

/// Encodes a reply for UDP, with as many records as the client accepts, and TC set if some are missing.
pub fn encode_udp(request: &Message, reply: &Message) -> Option<Vec<u8>> {
    let asked = request.edns.as_ref().map_or(PLAIN_DATAGRAM, |edns| edns.max_payload());
    encode(request, reply, asked.clamp(PLAIN_DATAGRAM, DATAGRAM))
}

/// Encodes a reply for TCP, which has room for any message.
pub fn encode_tcp(request: &Message, reply: &Message) -> Option<Vec<u8>> {
    encode(request, reply, u16::MAX)
}

fn encode(request: &Message, reply: &Message, limit: u16) -> Option<Vec<u8>> {
    let edns = request.edns.is_some();
    let mut bytes = Vec::with_capacity(PLAIN_DATAGRAM.into());
    // Records that do not fit are left out completely, and TC is set. The OPT record is added afterwards, so that it always
    // fits.
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(if edns { limit - OPT_LENGTH } else { limit });
    reply.emit(&mut encoder).ok()?;
    // Remove the beginning of a record that did not fit.
    encoder.trim();
    if edns {
        bytes.push(0);
        bytes.extend_from_slice(&OPT_TYPE);
        bytes.extend_from_slice(&DATAGRAM.to_be_bytes());
        // Upper bits of the response code, EDNS version 0, the request's DO bit (RFC 3225 section 3), no options.
        let flags = u8::from(Dnssec::of(request).records) << 7;
        bytes.extend_from_slice(&[reply.metadata.response_code.high(), 0, flags, 0, 0, 0]);
        let additional = bytes.get_mut(10..12)?;
        let count = u16::from_be_bytes(additional.try_into().ok()?);
        additional.copy_from_slice(&count.checked_add(1)?.to_be_bytes());
    }
    Some(bytes)
}

#[cfg(test)]
mod tests;
