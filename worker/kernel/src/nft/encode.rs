//! Keys and values in the form in which nftables stores them.
//!
//! A single field has its own length; in a concatenation each field is padded to 32 bits. All fields are in network byte
//! order except numbers that the kernel makes itself (marks, `numgen`, `jhash`), which are in the machine's order. In sets
//! with intervals those are in network byte order too, because nft converts them before the look-up.

use std::net::{Ipv4Addr, Ipv6Addr};

use proto::model::{Mac, Vni};

use super::super::{
    error::Cause,
    netlink::{
        abi::*,
        wire::{Message, attrs, be32, text, u32_at},
    },
    ruleset::{Part, Value, Verdict},
};

/// Length of an `ifname` (`IFNAMSIZ`).
const IFNAME: usize = 16;
/// Bits per field in the type number of a concatenation (`TYPE_BITS` in nft).
const TYPE_BITS: u32 = 6;

/// Writes an element: its key, and its value if it is in a map.
pub(super) fn element(m: &mut Message, key: &[Part], value: Option<&Value>) -> Result<(), Cause> {
    let first = encode(key, |range| &range.0)?;
    m.nest(NFTA_SET_ELEM_KEY | NLA_F_NESTED, |m| {
        m.bytes(NFTA_DATA_VALUE, &first);
    });
    if key.iter().any(|part| matches!(part, Part::Range(_))) {
        let last = encode(key, |range| &range.1)?;
        m.nest(NFTA_SET_ELEM_KEY_END | NLA_F_NESTED, |m| {
            m.bytes(NFTA_DATA_VALUE, &last);
        });
    }
    match value {
        None => {}
        Some(Value::Data(parts)) => {
            let data = encode(parts, |range| &range.0)?;
            m.nest(NFTA_SET_ELEM_DATA | NLA_F_NESTED, |m| {
                m.bytes(NFTA_DATA_VALUE, &data);
            });
        }
        Some(Value::Verdict(verdict)) => {
            let (code, chain) = match verdict {
                Verdict::Goto(chain) => (NFT_GOTO, Some(chain)),
                Verdict::Jump(chain) => (NFT_JUMP, Some(chain)),
                Verdict::Accept => (NFT_ACCEPT, None),
                Verdict::Drop => (NFT_DROP, None),
                Verdict::Return => (NFT_RETURN, None),
            };
            m.nest(NFTA_SET_ELEM_DATA | NLA_F_NESTED, |m| {
                m.nest(NFTA_DATA_VERDICT | NLA_F_NESTED, |m| {
                    m.be32(NFTA_VERDICT_CODE, code as u32);
                    if let Some(chain) = chain {
                        m.text(NFTA_VERDICT_CHAIN, chain);
                    }
                });
            });
        }
    }
    Ok(())
}

/// The fields as bytes; `end` selects the first or the last value of a range.
fn encode(parts: &[Part], end: impl Fn(&(Part, Part)) -> &Part) -> Result<Vec<u8>, Cause> {
    let mut out = Vec::with_capacity(32);
    for part in parts {
        let (part, in_range) = match part {
            Part::Range(range) => (end(range), true),
            part => (part, false),
        };
        match part {
            Part::Ipv4(a) => out.extend(a.octets()),
            Part::Ipv6(a) => out.extend(a.octets()),
            Part::Proto(n) => out.push(*n),
            Part::Port(n) => out.extend(n.to_be_bytes()),
            Part::U16(n) if in_range => out.extend(n.to_be_bytes()),
            Part::U32(n) if in_range => out.extend(n.to_be_bytes()),
            Part::U16(n) => out.extend(n.to_ne_bytes()),
            Part::U32(n) => out.extend(n.to_ne_bytes()),
            Part::Vni(n) => out.extend(&n.0.to_be_bytes()[1..]),
            Part::Mac(m) => out.extend(m.0),
            Part::IfName(name) if name.len() < IFNAME => {
                out.extend(name.as_bytes());
                out.resize(out.len() + IFNAME - name.len(), 0);
            }
            Part::IfName(name) => return Err(Cause::Invalid(format!("{name:?} cannot be a link's name"))),
            Part::Range(_) => return Err(Cause::Invalid(format!("{part} is a range of ranges"))),
        }
        if parts.len() > 1 {
            out.resize(out.len().next_multiple_of(4), 0);
        }
    }
    Ok(out)
}

/// The type of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Ipv4,
    Ipv6,
    Proto,
    Port,
    U16,
    U32,
    Vni,
    Mac,
    IfName,
}

impl Kind {
    /// By nft's number (`enum datatypes`). The kernel only stores it.
    fn of(number: u32) -> Option<Self> {
        match number {
            7 => Some(Kind::Ipv4),
            8 => Some(Kind::Ipv6),
            9 => Some(Kind::Mac),
            12 => Some(Kind::Proto),
            13 => Some(Kind::Port),
            // integer, mark, classid
            4 | 19 | 23 => Some(Kind::U32),
            41 => Some(Kind::IfName),
            _ => None,
        }
    }

    fn len(self) -> usize {
        match self {
            Kind::Proto => 1,
            Kind::Port | Kind::U16 => 2,
            Kind::Vni => 3,
            Kind::Ipv4 | Kind::U32 => 4,
            Kind::Mac => 6,
            Kind::Ipv6 | Kind::IfName => 16,
        }
    }

    fn read(self, data: &[u8]) -> Option<Part> {
        let data = data.get(..self.len())?;
        Some(match self {
            Kind::Ipv4 => Part::Ipv4(Ipv4Addr::from(<[u8; 4]>::try_from(data).ok()?)),
            Kind::Ipv6 => Part::Ipv6(Ipv6Addr::from(<[u8; 16]>::try_from(data).ok()?)),
            Kind::Proto => Part::Proto(data[0]),
            Kind::Port => Part::Port(u16::from_be_bytes(data.try_into().ok()?)),
            Kind::U16 => Part::U16(u16::from_ne_bytes(data.try_into().ok()?)),
            Kind::U32 => Part::U32(u32_at(data, 0)),
            Kind::Vni => Part::Vni(Vni(u32::from_be_bytes([0, data[0], data[1], data[2]]))),
            Kind::Mac => Part::Mac(Mac(data.try_into().ok()?)),
            Kind::IfName => Part::IfName(text(data)),
        })
    }
}

/// The types of the fields of a set's key or data, `len` bytes long. `None` if we do not use one of the types.
pub(super) fn kinds(mut number: u32, len: u32) -> Option<Vec<Kind>> {
    let mut kinds = Vec::new();
    while number > 0 {
        kinds.push(Kind::of(number & ((1 << TYPE_BITS) - 1))?);
        number >>= TYPE_BITS;
    }
    // The first field is in the highest bits.
    kinds.reverse();
    // The type "integer" does not tell its length.
    match (kinds.as_slice(), len) {
        ([Kind::U32], 2) => Some(vec![Kind::U16]),
        ([Kind::U32], 3) => Some(vec![Kind::Vni]),
        _ => Some(kinds),
    }
}

/// Reads an element's key in a set with intervals, from its first and last value; `last` is `None` for a single value.
pub(super) fn ranges(kinds: &[Kind], first: &[u8], last: Option<&[u8]>) -> Option<Vec<Part>> {
    let (first, last) = (data(kinds, first)?, data(kinds, last.unwrap_or(first))?);
    let turned = |part| match part {
        Part::U16(n) => Part::U16(u16::from_be_bytes(n.to_ne_bytes())),
        Part::U32(n) => Part::U32(u32::from_be_bytes(n.to_ne_bytes())),
        part => part,
    };
    Some(first.into_iter().zip(last).map(|(a, b)| Part::range(turned(a), turned(b))).collect())
}

/// Reads the content of a key or data attribute.
pub(super) fn data(kinds: &[Kind], attr: &[u8]) -> Option<Vec<Part>> {
    let mut data = attrs(attr, 0).find(|(kind, _)| *kind == NFTA_DATA_VALUE)?.1;
    kinds
        .iter()
        .map(|kind| {
            let part = kind.read(data)?;
            data = data.get(kind.len().next_multiple_of(4)..).unwrap_or_default();
            Some(part)
        })
        .collect()
}

/// Reads a verdict.
pub(super) fn verdict(attr: &[u8]) -> Option<Verdict> {
    let inner = attrs(attr, 0).find(|(kind, _)| *kind == NFTA_DATA_VERDICT)?.1;
    let (mut code, mut chain) = (None, String::new());
    for (kind, value) in attrs(inner, 0) {
        match kind {
            NFTA_VERDICT_CODE => code = Some(be32(value) as i32),
            NFTA_VERDICT_CHAIN => chain = text(value),
            _ => {}
        }
    }
    match code? {
        NFT_GOTO => Some(Verdict::Goto(chain)),
        NFT_JUMP => Some(Verdict::Jump(chain)),
        NFT_ACCEPT => Some(Verdict::Accept),
        NFT_DROP => Some(Verdict::Drop),
        NFT_RETURN => Some(Verdict::Return),
        _ => None,
    }
}
