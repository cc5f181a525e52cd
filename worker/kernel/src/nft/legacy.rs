//! Load balancing with an `nft` before 1.0.6, such as Ubuntu 22.04's 1.0.2 and Amazon Linux 2023's 1.0.4.
//!
//! The key of a backend ends in its slot, which `numgen` or `jhash` draws. The kernels can do that, but these programs cannot say it:
//!
//! * Before 1.0.3 they refuse such a number in a concatenation. So the rule stores it as the packet's priority, and looks that up.
//!   Only the first packet of a connection meets these rules.
//! * They leave it in the machine's byte order, in which intervals make no sense. So the conversion is added to the compiled rule.

use std::collections::BTreeSet;

use crate::{
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, attrs, be32, text},
    },
    program,
    ruleset::Ruleset,
};

/// The first version that needs none of this.
const RECENT_VERSION: [u32; 3] = [1, 0, 6];
/// How a slot begins that is the last field of a key.
const SLOT_FIELDS: [&str; 2] = [" . numgen ", " . jhash "];
/// Size of a slot in bytes.
const SLOT_LEN: u32 = 4;

/// Whether a table has slots that the installed `nft` cannot compile. This is asked each time, since a package may replace it.
pub(crate) fn is_needed(ns: &Namespace, ruleset: &Ruleset) -> bool {
    let is_old = || program::run(ns, "nft", &["--version"], "").is_ok_and(|said| is_legacy(&said));
    slot_start(&ruleset.body).is_some() && is_old()
}

/// Reads `nftables v1.0.2 (Lester Gooch)`.
pub(crate) fn is_legacy(version: &str) -> bool {
    let numbers = version.split(' ').nth(1).unwrap_or_default().trim_start_matches('v').split('.');
    let numbers: Result<Vec<u32>, _> = numbers.map(str::parse).collect();
    numbers.is_ok_and(|numbers| numbers[..] < RECENT_VERSION[..])
}

fn slot_start(text: &str) -> Option<usize> {
    SLOT_FIELDS.iter().find_map(|field| text.find(field))
}

/// The same script, with the packet's priority in the place of each slot.
pub(crate) fn rewritten(script: &str) -> String {
    script.lines().map(|line| rewritten_line(line).unwrap_or_else(|| line.to_owned()) + "\n").collect()
}

fn rewritten_line(line: &str) -> Option<String> {
    let (before, rest) = line.split_at(slot_start(line)?);
    if let Some((slot, map)) = rest.split_once(" map @") {
        let slot = slot.trim_start_matches(" . ");
        return Some(format!("meta priority set {slot} {before} . meta priority map @{map}"));
    }
    let (_, value_type) = rest.split_once(" : ")?;
    Some(format!("{before} . meta priority : {value_type}"))
}

/// The register of a slot that the expression `load` leaves in the machine's byte order, if `lookup` then looks it up in one of
/// the `interval_sets`.
pub(super) fn unconverted_slot(load: &[u8], lookup: &[u8], interval_sets: &BTreeSet<String>) -> Option<u32> {
    let set = text(attribute(lookup, "lookup", NFTA_LOOKUP_SET)?);
    let key = be32(attribute(load, "meta", NFTA_META_KEY)?);
    let register = be32(attribute(load, "meta", NFTA_META_DREG)?);
    (key == NFT_META_PRIORITY && interval_sets.contains(&set)).then_some(register)
}

/// An attribute of an expression, if that has this name.
fn attribute<'a>(expression: &'a [u8], name: &str, wanted: u16) -> Option<&'a [u8]> {
    let find = |list, wanted| attrs(list, 0).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    if text(find(expression, NFTA_EXPR_NAME)?) != name {
        return None;
    }
    find(find(expression, NFTA_EXPR_DATA)?, wanted)
}

/// Appends the expression that turns a slot into network byte order.
pub(super) fn convert(expressions: &mut Message, register: u32) {
    expressions.nest(NFTA_LIST_ELEM | NLA_F_NESTED, |expression| {
        expression.text(NFTA_EXPR_NAME, "byteorder").nest(NFTA_EXPR_DATA | NLA_F_NESTED, |data| {
            data.be32(NFTA_BYTEORDER_SREG, register).be32(NFTA_BYTEORDER_DREG, register);
            data.be32(NFTA_BYTEORDER_OP, NFT_BYTEORDER_HTON);
            data.be32(NFTA_BYTEORDER_LEN, SLOT_LEN).be32(NFTA_BYTEORDER_SIZE, SLOT_LEN);
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_before_1_0_6_are_legacy() {
        for version in
            ["nftables v0.9.8 (E.D.S.)\n", "nftables v1.0.2 (Lester Gooch)\n", "nftables v1.0.5 (x)"]
        {
            assert!(is_legacy(version), "{version}");
        }
        for version in
            ["nftables v1.0.6 (Lester Gooch #5)\n", "nftables v1.0.6.1 (x)", "nftables v1.0.10 (x)", ""]
        {
            assert!(!is_legacy(version), "{version}");
        }
    }

    #[test]
    fn slots_go_through_the_priority() {
        let script = "map m { typeof ip daddr . numgen random mod 65536 : ip daddr; }\n\
                      dnat ip to ip daddr . jhash ip saddr mod 8 seed 0x1 map @m\n\
                      numgen random mod 2 0 accept\n";
        let expected = "map m { typeof ip daddr . meta priority : ip daddr; }\n\
                        meta priority set jhash ip saddr mod 8 seed 0x1 dnat ip to ip daddr . meta priority map @m\n\
                        numgen random mod 2 0 accept\n";
        assert_eq!(rewritten(script), expected);
    }

    #[test]
    fn slot_is_converted_once_and_only_for_intervals() {
        let expression = |fill: &dyn Fn(&mut Message)| {
            let mut m = Message::new(0, 0, &[]);
            fill(&mut m);
            // Without the headers of the message and of the list's element.
            m.finish(1)[20..].to_vec()
        };
        let named = |name: &str, fill: &dyn Fn(&mut Message)| {
            expression(&|m| {
                m.nest(NFTA_LIST_ELEM, |m| _ = m.text(NFTA_EXPR_NAME, name).nest(NFTA_EXPR_DATA, fill));
            })
        };
        let load = named("meta", &|m| _ = m.be32(NFTA_META_DREG, 11).be32(NFTA_META_KEY, NFT_META_PRIORITY));
        let lookup = |set: &str| named("lookup", &|m| _ = m.text(NFTA_LOOKUP_SET, set));
        let intervals = BTreeSet::from(["ranges".to_owned()]);
        assert_eq!(unconverted_slot(&load, &lookup("ranges"), &intervals), Some(11));
        assert_eq!(unconverted_slot(&load, &lookup("ports"), &intervals), None);
        assert_eq!(unconverted_slot(&expression(&|m| convert(m, 11)), &lookup("ranges"), &intervals), None);
    }
}
