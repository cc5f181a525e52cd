//! Reads the counters of nftables rules and elements.

use std::collections::BTreeMap;

use proto::model::Port;

use crate::{
    error::Cause,
    linux::Namespace,
    netlink::{
        abi::*,
        socket::nfgen,
        wire::{Message, attrs, text, value_of},
    },
    nft::forward::comment,
    ruleset::Family,
    step::Ns,
};

/// The counters in the `inet` tables of a namespace, which this keeps alive. A missing table or set has none.
#[derive(Debug)]
pub struct Counters(Namespace);

impl Counters {
    /// Opens a namespace.
    ///
    /// # Errors
    /// It is gone.
    pub fn open(ns: &Ns) -> Result<Self, Cause> {
        Namespace::open(ns).map(Self)
    }

    /// The packets that a table's rules have counted, by their comments.
    ///
    /// # Errors
    /// The kernel does not tell.
    pub fn by_comment(&self, table: &str) -> Result<BTreeMap<String, u64>, Cause> {
        let mut ask = Message::new(NFT_MSG_GETRULE, 0, &nfgen(Family::Inet.number(), 0));
        ask.text(NFTA_RULE_TABLE, table);
        let mut sums = BTreeMap::<String, u64>::new();
        for (comment, packets) in self.dump(ask, rule)? {
            let sum = sums.entry(comment).or_default();
            *sum = sum.saturating_add(packets);
        }
        Ok(sums)
    }

    /// The packets that the elements of a set of ports have counted.
    ///
    /// # Errors
    /// The kernel does not tell.
    pub fn by_port(&self, table: &str, set: &str) -> Result<BTreeMap<Port, u64>, Cause> {
        let mut ask = Message::new(NFT_MSG_GETSETELEM, 0, &nfgen(Family::Inet.number(), 0));
        ask.text(NFTA_SET_ELEM_LIST_TABLE, table).text(NFTA_SET_ELEM_LIST_SET, set);
        Ok(self.dump(ask, ports)?.into_iter().flatten().collect())
    }

    fn dump<T>(&self, ask: Message, read: fn(&[u8]) -> Option<T>) -> Result<Vec<T>, Cause> {
        match self.0.netfilter().dump(ask, |m| Ok(read(m.payload))) {
            Err(cause) if cause.errno() == Some(libc::ENOENT) => Ok(Vec::new()),
            found => found,
        }
    }
}

pub(crate) fn rule(payload: &[u8]) -> Option<(String, u64)> {
    let rule = payload.get(4..)?;
    let mut expressions = attrs(value_of(rule, NFTA_RULE_EXPRESSIONS), 0);
    Some((comment(value_of(rule, NFTA_RULE_USERDATA))?, expressions.find_map(|(_, e)| packets(e))?))
}

pub(crate) fn ports(payload: &[u8]) -> Option<Vec<(Port, u64)>> {
    let port = |(_, element)| {
        let key = value_of(value_of(element, NFTA_SET_ELEM_KEY), NFTA_DATA_VALUE);
        Some((Port::from_be_bytes(key.try_into().ok()?), packets(value_of(element, NFTA_SET_ELEM_EXPR))?))
    };
    Some(attrs(value_of(payload.get(4..)?, NFTA_SET_ELEM_LIST_ELEMENTS), 0).filter_map(port).collect())
}

/// The value of an expression that is a counter.
fn packets(expression: &[u8]) -> Option<u64> {
    let packets = value_of(value_of(expression, NFTA_EXPR_DATA), NFTA_COUNTER_PACKETS).try_into().ok()?;
    (text(value_of(expression, NFTA_EXPR_NAME)) == "counter").then(|| u64::from_be_bytes(packets))
}
