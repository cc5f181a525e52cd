//! Tells whether a table's chains and rules are still as they were created.
//!
//! The digest of a table's text says what was meant to be in it; `nft flush table` leaves that chain alone. So a new table is
//! read back from the kernel, and the hash of what the kernel reports becomes the name of a second empty chain: the seal. Any
//! daemon can check it later, without knowing how `nft` compiles the text.

use ring::digest::{Context, SHA256};

use crate::{
    error::Cause,
    linux::Namespace,
    netlink::{
        abi::*,
        socket::nfgen,
        wire::{Message, attrs, text},
    },
    ruleset::Family,
};

/// Prefix of the seal's name.
pub(super) const PREFIX: &str = "rn-seal-";

/// What the kernel reports about a table.
pub(crate) struct Reading {
    /// The hash of its flags, chains and rules.
    pub(crate) fingerprint: String,
    /// It has the seal that belongs to that.
    pub(crate) is_sealed: bool,
}

/// Seals a table that was just created.
pub(crate) fn seal(ns: &Namespace, family: Family, table: &str) -> Result<(), Cause> {
    let name = format!("{PREFIX}{}", read(ns, family, table)?.fingerprint);
    let mut chain = Message::new(NFT_MSG_NEWCHAIN, NLM_F_CREATE, &nfgen(family.number(), 0));
    chain.text(NFTA_CHAIN_TABLE, table).text(NFTA_CHAIN_NAME, &name);
    ns.netfilter().transaction(vec![chain])
}

/// Reads a table's flags, chains and rules: three dumps.
pub(crate) fn read(ns: &Namespace, family: Family, table: &str) -> Result<Reading, Cause> {
    let mut socket = ns.netfilter();
    // In tables, chains and rules alike, the first attribute is the table's name.
    let mut dump = |kind| {
        let mut ask = Message::new(kind, 0, &nfgen(family.number(), 0));
        ask.text(NFTA_TABLE_NAME, table);
        socket.dump(ask, |m| {
            let is_ours = attr(m.payload, NFTA_TABLE_NAME).is_some_and(|name| text(name) == table);
            Ok(is_ours.then(|| m.payload.to_vec()))
        })
    };
    let (mut hash, mut seals) = (Context::new(&SHA256), Vec::new());
    for table in dump(NFT_MSG_GETTABLE)? {
        hash.update(attr(&table, NFTA_TABLE_FLAGS).unwrap_or_default());
    }
    for chain in dump(NFT_MSG_GETCHAIN)? {
        let name = attr(&chain, NFTA_CHAIN_NAME).map(text).unwrap_or_default();
        if let Some(seal) = name.strip_prefix(PREFIX) {
            seals.push(seal.to_owned());
            continue;
        }
        for kind in [NFTA_CHAIN_NAME, NFTA_CHAIN_HOOK, NFTA_CHAIN_POLICY, NFTA_CHAIN_TYPE] {
            hash.update(attr(&chain, kind).unwrap_or_default());
        }
    }
    for rule in dump(NFT_MSG_GETRULE)? {
        hash.update(attr(&rule, NFTA_RULE_CHAIN).unwrap_or_default());
        let expressions = attrs(attr(&rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default(), 0);
        expressions.filter(|(_, e)| !is_counter(e)).for_each(|(_, expression)| hash.update(expression));
    }
    let fingerprint: String = hash.finish().as_ref().iter().take(8).map(|b| format!("{b:02x}")).collect();
    Ok(Reading { is_sealed: seals.contains(&fingerprint), fingerprint })
}

fn attr(payload: &[u8], wanted: u16) -> Option<&[u8]> {
    attrs(payload, 4).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// Counters are the only expressions in our rules that change by themselves.
fn is_counter(expression: &[u8]) -> bool {
    attrs(expression, 0).any(|(kind, name)| kind == NFTA_EXPR_NAME && text(name) == "counter")
}
