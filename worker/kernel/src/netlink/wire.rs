//! Writing and reading netlink messages and attributes.

use std::net::IpAddr;

use netlink_packet_core::{Emitable, NlaBuffer, NlasIterator, Parseable};
use rtnetlink::packet_route::{
    RouteNetlinkMessage, address::AddressHeader, link::LinkHeader, neighbour::NeighbourHeader,
    route::RouteHeader, rule::RuleHeader, tc::TcHeader,
};

use super::abi::NLA_TYPE_MASK;
use crate::error::Cause;

/// Length of `struct nlmsghdr`.
pub(crate) const HEADER: usize = 16;

/// A message being written. [`Message::finish`] fills in its length.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    buf: Vec<u8>,
    /// Why its content could not be encoded. A socket refuses to send it.
    fault: Option<String>,
}

impl Message {
    /// Starts a message. `flags` are `NLM_F_*`, `fixed` is the fixed part before the attributes.
    pub(crate) fn new(kind: u16, flags: u16, fixed: &[u8]) -> Self {
        let mut buf = Vec::with_capacity(256);
        buf.extend_from_slice(&[0; 4]);
        buf.extend_from_slice(&kind.to_ne_bytes());
        buf.extend_from_slice(&flags.to_ne_bytes());
        buf.extend_from_slice(&[0; 8]);
        buf.extend_from_slice(fixed);
        let mut message = Self { buf, fault: None };
        message.pad();
        message
    }

    /// A request for a `NETLINK_ROUTE` socket.
    pub(crate) fn route(request: RouteNetlinkMessage, flags: u16) -> Self {
        let mut message = Self::new(request.message_type(), flags, &[]);
        message.fault = request.emit(&mut message.buf).err().map(|error| error.to_string());
        message
    }

    /// Fails unless all of its content was encoded.
    pub(crate) fn check(&self) -> Result<(), Cause> {
        self.fault.clone().map_or(Ok(()), |fault| Err(Cause::Invalid(fault)))
    }

    fn pad(&mut self) {
        self.buf.resize(self.buf.len().next_multiple_of(4), 0);
    }

    /// Adds an attribute.
    pub(crate) fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let len = u16::try_from(value.len() + 4).unwrap_or(u16::MAX);
        self.buf.extend_from_slice(&len.to_ne_bytes());
        self.buf.extend_from_slice(&kind.to_ne_bytes());
        self.buf.extend_from_slice(value);
        self.pad();
        self
    }

    /// Adds a byte.
    pub(crate) fn u8(&mut self, kind: u16, value: u8) -> &mut Self {
        self.bytes(kind, &[value])
    }

    /// Adds a 16-bit number in the machine's byte order.
    pub(crate) fn u16(&mut self, kind: u16, value: u16) -> &mut Self {
        self.bytes(kind, &value.to_ne_bytes())
    }

    /// Adds a 32-bit number in the machine's byte order.
    pub(crate) fn u32(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_ne_bytes())
    }

    /// Adds a 32-bit number in network byte order.
    pub(crate) fn be32(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    /// Adds a NUL-terminated string.
    pub(crate) fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.bytes(kind, &bytes)
    }

    /// Adds an address.
    pub(crate) fn addr(&mut self, kind: u16, addr: IpAddr) -> &mut Self {
        match addr {
            IpAddr::V4(a) => self.bytes(kind, &a.octets()),
            IpAddr::V6(a) => self.bytes(kind, &a.octets()),
        }
    }

    /// Adds a nested attribute with what `inside` writes.
    pub(crate) fn nest(&mut self, kind: u16, inside: impl FnOnce(&mut Self)) -> &mut Self {
        let start = self.buf.len();
        self.bytes(kind, &[]);
        inside(self);
        let len = u16::try_from(self.buf.len() - start).unwrap_or(u16::MAX);
        self.buf[start..start + 2].copy_from_slice(&len.to_ne_bytes());
        self
    }

    /// Adds flags to the header.
    pub(crate) fn flag(&mut self, flags: u16) {
        let old = u16::from_ne_bytes([self.buf[6], self.buf[7]]);
        self.buf[6..8].copy_from_slice(&(old | flags).to_ne_bytes());
    }

    /// The finished message with its length and sequence number.
    pub(crate) fn finish(&mut self, seq: u32) -> &[u8] {
        let len = u32::try_from(self.buf.len()).unwrap_or(u32::MAX);
        self.buf[0..4].copy_from_slice(&len.to_ne_bytes());
        self.buf[8..12].copy_from_slice(&seq.to_ne_bytes());
        &self.buf
    }

    /// Its length.
    pub(crate) fn len(&self) -> usize {
        self.buf.len()
    }
}

/// A received message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Received<'a> {
    /// Its type.
    pub(crate) kind: u16,
    /// `NLM_F_*`.
    pub(crate) flags: u16,
    /// The sequence number of the request that it answers.
    pub(crate) seq: u32,
    /// In a notification, the port of the socket that has asked for the change; 0 if the kernel does not say, or none has.
    pub(crate) port: u32,
    /// What follows the header.
    pub(crate) payload: &'a [u8],
}

impl<'a> Received<'a> {
    /// The attributes that follow the message's fixed part.
    pub(crate) fn after<H: FixedPart>(self, _header: &H) -> &'a [u8] {
        self.payload.get(H::BYTES..).unwrap_or_default()
    }
}

/// What precedes the attributes in a message of `NETLINK_ROUTE`.
pub(crate) trait FixedPart {
    const BYTES: usize;
}

impl FixedPart for AddressHeader {
    const BYTES: usize = 8;
}

impl FixedPart for LinkHeader {
    const BYTES: usize = 16;
}

impl FixedPart for NeighbourHeader {
    const BYTES: usize = 12;
}

impl FixedPart for RouteHeader {
    const BYTES: usize = 12;
}

impl FixedPart for RuleHeader {
    const BYTES: usize = 12;
}

impl FixedPart for TcHeader {
    const BYTES: usize = 20;
}

/// Attributes in the form that `rtnetlink`'s types are parsed from.
pub(crate) fn nlas(data: &[u8]) -> impl Iterator<Item = NlaBuffer<'_>> {
    NlasIterator::new(data).into_iter().flatten()
}

/// Parses attributes one by one, so that one in a form that the crate does not know costs no other.
pub(crate) fn parsed<'a, T: Parseable<NlaBuffer<'a>>>(data: &'a [u8]) -> impl Iterator<Item = T> {
    nlas(data).filter_map(|nla| T::parse(&nla).ok())
}

/// The value of the first attribute of a kind; empty if there is none.
pub(crate) fn value_of(data: &[u8], wanted: u16) -> &[u8] {
    attrs(data, 0).find(|(kind, _)| *kind == wanted).map_or(&[], |(_, value)| value)
}

/// The messages in a datagram; a truncated last one is skipped.
pub(crate) fn messages(mut data: &[u8]) -> impl Iterator<Item = Received<'_>> {
    std::iter::from_fn(move || {
        let header = data.get(..HEADER)?;
        let len = usize::try_from(u32_at(header, 0)).ok()?;
        let message = Received {
            kind: u16::from_ne_bytes([header[4], header[5]]),
            flags: u16::from_ne_bytes([header[6], header[7]]),
            seq: u32_at(header, 8),
            port: u32_at(header, 12),
            payload: data.get(HEADER..len)?,
        };
        data = data.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// The attributes in a payload, after its fixed part of `skip` bytes.
pub(crate) fn attrs(payload: &[u8], skip: usize) -> impl Iterator<Item = (u16, &[u8])> {
    let mut data = payload.get(skip.next_multiple_of(4)..).unwrap_or_default();
    std::iter::from_fn(move || {
        let header = data.get(..4)?;
        let len = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let kind = u16::from_ne_bytes([header[2], header[3]]) & NLA_TYPE_MASK;
        let value = data.get(4..len)?;
        data = data.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// A 16-bit number in the machine's byte order; 0 if `data` is too short.
pub(crate) fn u16_of(data: &[u8]) -> u16 {
    data.get(..2).and_then(|b| b.try_into().ok()).map_or(0, u16::from_ne_bytes)
}

/// The 32-bit number at `at`, in the machine's byte order; 0 if `data` is too short.
pub(crate) fn u32_at(data: &[u8], at: usize) -> u32 {
    data.get(at..at + 4).and_then(|b| b.try_into().ok()).map_or(0, u32::from_ne_bytes)
}

/// A 32-bit number in network byte order; 0 if `data` is too short.
pub(crate) fn be32(data: &[u8]) -> u32 {
    data.get(..4).and_then(|b| b.try_into().ok()).map_or(0, u32::from_be_bytes)
}

/// A NUL-terminated string.
pub(crate) fn text(data: &[u8]) -> String {
    let end = data.iter().position(|b| *b == 0).unwrap_or(data.len());
    String::from_utf8_lossy(&data[..end]).into_owned()
}

/// An IPv4 or IPv6 address, depending on its length.
pub(crate) fn addr(data: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(data).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(data).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[test]
    fn messages_round_trip() {
        let mut m = Message::new(16, 5, &[1, 2, 3, 4, 5]);
        m.text(3, "eth0").nest(18, |m| {
            m.u32(1, 7).bytes(2, &[0, 80]);
        });
        let bytes = m.finish(9).to_vec();
        let got: Vec<_> = messages(&bytes).collect();
        assert_eq!(got.len(), 1);
        assert_eq!((got[0].kind, got[0].flags, got[0].seq), (16, 5, 9));
        let found: Vec<_> = attrs(got[0].payload, 5).collect();
        assert_eq!(text(found[0].1), "eth0");
        let inner: Vec<_> = attrs(found[1].1, 0).collect();
        assert_eq!((inner[0].0, u32_at(inner[0].1, 0)), (1, 7));
        assert_eq!(inner[1], (2, &[0u8, 80][..]));
    }

    #[test]
    fn fixed_parts_are_as_long_as_their_encodings() {
        fn check<H: FixedPart + Emitable + Default>() {
            let mut bytes = Vec::new();
            H::default().emit(&mut bytes).unwrap();
            assert_eq!(bytes.len(), H::BYTES);
        }
        check::<AddressHeader>();
        check::<LinkHeader>();
        check::<NeighbourHeader>();
        check::<RouteHeader>();
        check::<RuleHeader>();
        check::<TcHeader>();
    }

    #[test]
    fn rubbish_ends_the_reading_and_nothing_worse() {
        assert_eq!(messages(&[1, 2, 3]).count(), 0);
        assert_eq!(messages(&[255; 40]).count(), 0);
        assert_eq!(attrs(&[2, 0, 0, 0, 9, 9], 0).count(), 0);
        assert_eq!(attrs(&[255, 255, 0, 0], 0).count(), 0);
    }
}
