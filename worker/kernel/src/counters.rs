//! Reads the counters of nftables rules and elements.

use std::{collections::BTreeMap, net::IpAddr};

use proto::model::Port;

use crate::{
    error::Cause,
    linux::Namespace,
    netlink::{
        abi::*,
        socket::nfgen,
        wire::{Message, addr, attrs, text, value_of},
    },
    nft::forward::comment,
    ruleset::Family,
    step::Ns,
};

/// An element of a set whose key is `saddr . daddr . l4proto . dport`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlowKey {
    pub src: IpAddr,
    pub dst: IpAddr,
    /// The IP protocol number.
    pub protocol: u8,
    pub port: Port,
}

impl FlowKey {
    /// Each field is padded to four bytes.
    fn read(key: &[u8]) -> Option<Self> {
        let (addrs, [protocol, _, _, _, high, low, _, _]) = key.split_last_chunk()?;
        let (src, dst) = addrs.split_at(addrs.len() / 2);
        Some(Self {
            src: addr(src)?,
            dst: addr(dst)?,
            protocol: *protocol,
            port: Port::from_be_bytes([*high, *low]),
        })
    }
}

/// The counters in the tables of a namespace, which this keeps alive. A missing table or set has none.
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

    /// The packets that the rules have counted in the `inet`, `bridge` and `netdev` tables of this name, by their comments.
    ///
    /// # Errors
    /// The kernel does not tell.
    pub fn by_comment(&self, table: &str) -> Result<BTreeMap<String, u64>, Cause> {
        let mut sums = BTreeMap::<String, u64>::new();
        // Without a family, the kernel would stop after the first table of this name.
        for family in [Family::Inet, Family::Bridge, Family::Netdev] {
            let mut ask = Message::new(NFT_MSG_GETRULE, 0, &nfgen(family.number(), 0));
            ask.text(NFTA_RULE_TABLE, table);
            for (comment, packets) in self.dump(ask, rule)? {
                let sum = sums.entry(comment).or_default();
                *sum = sum.saturating_add(packets);
            }
        }
        Ok(sums)
    }

    /// The packets that the elements of a set of ports have counted.
    ///
    /// # Errors
    /// The kernel does not tell.
    pub fn by_port(&self, table: &str, set: &str) -> Result<BTreeMap<Port, u64>, Cause> {
        Ok(self.dump(ask_for_elements(table, set), ports)?.into_iter().flatten().collect())
    }

    /// The same for a set of flows.
    ///
    /// # Errors
    /// The kernel does not tell.
    pub fn by_flow(&self, table: &str, set: &str) -> Result<BTreeMap<FlowKey, u64>, Cause> {
        Ok(self.dump(ask_for_elements(table, set), flows)?.into_iter().flatten().collect())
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

fn ask_for_elements(table: &str, set: &str) -> Message {
    let mut ask = Message::new(NFT_MSG_GETSETELEM, 0, &nfgen(Family::Inet.number(), 0));
    ask.text(NFTA_SET_ELEM_LIST_TABLE, table).text(NFTA_SET_ELEM_LIST_SET, set);
    ask
}

pub(crate) fn ports(payload: &[u8]) -> Option<Vec<(Port, u64)>> {
    elements(payload, |key| key.try_into().ok().map(Port::from_be_bytes))
}

pub(crate) fn flows(payload: &[u8]) -> Option<Vec<(FlowKey, u64)>> {
    elements(payload, FlowKey::read)
}

fn elements<K>(payload: &[u8], read: impl Fn(&[u8]) -> Option<K>) -> Option<Vec<(K, u64)>> {
    let counted = |(_, element)| {
        let key = value_of(value_of(element, NFTA_SET_ELEM_KEY), NFTA_DATA_VALUE);
        Some((read(key)?, packets(value_of(element, NFTA_SET_ELEM_EXPR))?))
    };
    Some(attrs(value_of(payload.get(4..)?, NFTA_SET_ELEM_LIST_ELEMENTS), 0).filter_map(counted).collect())
}

/// The value of an expression that is a counter.
fn packets(expression: &[u8]) -> Option<u64> {
    let packets = value_of(value_of(expression, NFTA_EXPR_DATA), NFTA_COUNTER_PACKETS).try_into().ok()?;
    (text(value_of(expression, NFTA_EXPR_NAME)) == "counter").then(|| u64::from_be_bytes(packets))
}
